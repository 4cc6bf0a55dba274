//! A network that can be cut: each member of a cluster has a host of its own in it, and this process looks on.
//!
//! ```text
//!  this process, clients ── bridge ──┬── eth0, member 1      a network namespace each, and in it a filter that drops
//!                                    ├── eth0, member 2      what is not to arrive or to leave
//!                                    └── eth0, member 3
//! ```
//! Nothing outside is touched, and nothing has to be cleaned up: the namespaces have no names, a shell holds each of them, and a
//! shell ends when its orders do, so with this process, however that ends.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::{Mutex, PoisonError};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::error::{CheckError, doing};
use seriatim_console::output::note;

/// What a shell says when it has carried an order out, before the exit code.
const DONE: &str = "done ";

/// Which way a member is cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// It hears nothing.
    In,
    /// It is not heard.
    Out,
    Both,
}

/// See the head of this file.
pub struct Network {
    hosts: Vec<Mutex<Host>>,
    /// Where the bridge is. It lives as long as the network.
    _bridge: Host,
}

/// A shell in a network namespace of its own.
struct Host {
    shell: Child,
    orders: ChildStdin,
    words: BufReader<ChildStdout>,
}

impl Network {
    /// Makes a network with so many hosts, and moves this thread into it, with all that it starts from now on.
    pub fn of(hosts: u8) -> Result<Network, CheckError> {
        let impossible = CheckError::Impossible(
            "cutting members off takes root and the programs unshare, ip and nft: see the packages util-linux, iproute2 and \
             nftables",
        );
        Network::build(hosts).map_err(|error| {
            note!("seriatim: no network of its own: {error}");
            impossible
        })
    }

    fn build(count: u8) -> io::Result<Network> {
        let mut bridge = Host::open()?;
        bridge.run("ip link set lo up && ip link add members type bridge && ip link set members up")?;
        bridge.run(&format!("ip address add {}/24 dev members", address(0)))?;
        let mut hosts = Vec::new();
        for number in 1..=count {
            let mut host = Host::open()?;
            let process = host.shell.id();
            bridge.run(&format!("ip link add member{number} type veth peer name eth0 netns {process}"))?;
            bridge.run(&format!("ip link set member{number} master members up"))?;
            host.run(&format!(
                "ip address add {}/24 dev eth0 && ip link set eth0 up && ip link set lo up",
                address(number)
            ))?;
            host.run("nft add table inet cut")?;
            for way in ["input", "output"] {
                host.run(&format!("nft 'add chain inet cut {way} {{ type filter hook {way} priority 0; }}'"))?;
            }
            hosts.push(Mutex::new(host));
        }
        enter(bridge.shell.id())?;
        Ok(Network { hosts, _bridge: bridge })
    }

    /// Where a member is reached.
    pub fn host(&self, place: usize) -> String {
        address(place as u8 + 1)
    }

    /// A process in the network of a member.
    pub fn process(&self, place: usize) -> u32 {
        self.with(place, |host| host.shell.id())
    }

    /// Cuts a member off from the other members, or from everybody.
    pub fn cut(&self, place: usize, way: Way, from_all: bool) -> Result<(), CheckError> {
        let others = (0..self.hosts.len()).filter(|other| *other != place).map(|other| self.host(other));
        let mut others: Vec<String> = others.collect();
        others.extend(from_all.then(|| address(0)));
        let others = others.join(", ");
        let order = |chain, side| format!("nft 'add rule inet cut {chain} ip {side} {{ {others} }} drop'");
        let (deaf, mute) = (order("input", "saddr"), order("output", "daddr"));
        let order = match way {
            Way::In => deaf,
            Way::Out => mute,
            Way::Both => format!("{deaf} && {mute}"),
        };
        self.with(place, |host| host.run(&order)).map_err(doing("cut a member off"))
    }

    /// Everybody reaches that member again.
    pub fn heal(&self, place: usize) -> Result<(), CheckError> {
        self.with(place, |host| host.run("nft flush table inet cut")).map_err(doing("reach a member again"))
    }

    fn with<T>(&self, place: usize, what: impl FnOnce(&mut Host) -> T) -> T {
        what(&mut self.hosts[place].lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Host {
    fn open() -> io::Result<Host> {
        let mut command = Command::new("unshare");
        // In a process group of its own, so that Ctrl-C at the terminal reaches the run alone.
        command.args(["--net", "sh"]).stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut shell = command.spawn()?;
        let orders = shell.stdin.take().expect("asked for above");
        let words = BufReader::new(shell.stdout.take().expect("asked for above"));
        let mut host = Host { shell, orders, words };
        // Before it answers it may still be in the network that it came from.
        host.run("true")?;
        Ok(host)
    }

    /// Runs a command there; its words are those of the error, if it fails.
    fn run(&mut self, command: &str) -> io::Result<()> {
        writeln!(self.orders, "{{ {command}; }} 2>&1; code=$?; echo; echo {DONE}$code")?;
        let mut said = String::new();
        loop {
            let start = said.len();
            if self.words.read_line(&mut said)? == 0 {
                return Err(io::Error::other("the shell has ended"));
            }
            match said[start..].strip_prefix(DONE) {
                Some(code) if code.trim() == "0" => return Ok(()),
                Some(_) => return Err(io::Error::other(format!("{command}: {}", said[..start].trim()))),
                None => {}
            }
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // The only error is that it has ended and was waited for.
        let _ = self.shell.kill();
        let _ = self.shell.wait();
    }
}

/// Moves this thread, and what it starts from now on, into the network of another process.
pub fn enter(process: u32) -> io::Result<()> {
    let network = File::open(format!("/proc/{process}/ns/net"))?;
    Ok(move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?)
}

/// 0 is this process.
fn address(number: u8) -> String {
    format!("10.200.0.{}", number + 1)
}
