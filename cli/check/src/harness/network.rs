//! A virtual network for partitions, with a network namespace for each cluster member.
//!
//! ```text
//!  this process, clients ── bridge ──┬── eth0, member 1      each namespace has an nftables filter that can drop
//!                                    ├── eth0, member 2      incoming or outgoing packets
//!                                    └── eth0, member 3
//! ```
//! The host's network is untouched and needs no cleanup. Each namespace is anonymous and kept alive by a shell,
//! which exits when its input closes, and thus whenever this process exits.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::{Mutex, PoisonError};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::error::{CheckError, doing};
use seriatim_console::output::note;

/// The marker that a shell prints after each command, before the exit code.
const DONE: &str = "done ";

/// The direction in which a member's packets are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    In,
    Out,
    Both,
}

/// The namespaces of the members and of the bridge.
pub struct Network {
    hosts: Vec<Mutex<Host>>,
    /// Keeps the bridge's namespace alive.
    _bridge: Host,
}

/// A shell in a network namespace of its own.
struct Host {
    shell: Child,
    orders: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Network {
    /// Creates a network of `hosts` members, and moves this thread and its future children into it.
    pub fn of(hosts: u8) -> Result<Network, CheckError> {
        let impossible = CheckError::Impossible(
            "network partitions require root and the programs unshare, ip and nft: see the packages util-linux, iproute2 and \
             nftables",
        );
        Network::build(hosts).map_err(|error| {
            note!("seriatim: cannot create the virtual network: {error}");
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
            for direction in ["input", "output"] {
                host.run(&format!(
                    "nft 'add chain inet cut {direction} {{ type filter hook {direction} priority 0; }}'"
                ))?;
            }
            hosts.push(Mutex::new(host));
        }
        enter(bridge.shell.id())?;
        Ok(Network { hosts, _bridge: bridge })
    }

    /// The IP address of a member.
    pub fn host(&self, index: usize) -> String {
        address(index as u8 + 1)
    }

    /// The ID of a process in a member's namespace.
    pub fn process(&self, index: usize) -> u32 {
        self.with(index, |host| host.shell.id())
    }

    /// Partitions a member from the other members and, with `from_all`, from the clients too.
    pub fn cut(&self, index: usize, direction: Direction, from_all: bool) -> Result<(), CheckError> {
        let others = (0..self.hosts.len()).filter(|other| *other != index).map(|other| self.host(other));
        let mut others: Vec<String> = others.collect();
        others.extend(from_all.then(|| address(0)));
        let others = others.join(", ");
        let order = |chain, side| format!("nft 'add rule inet cut {chain} ip {side} {{ {others} }} drop'");
        let (drop_input, drop_output) = (order("input", "saddr"), order("output", "daddr"));
        let order = match direction {
            Direction::In => drop_input,
            Direction::Out => drop_output,
            Direction::Both => format!("{drop_input} && {drop_output}"),
        };
        self.with(index, |host| host.run(&order)).map_err(doing("partition a member"))
    }

    /// Removes a member's partition.
    pub fn heal(&self, index: usize) -> Result<(), CheckError> {
        self.with(index, |host| host.run("nft flush table inet cut")).map_err(doing("remove a partition"))
    }

    fn with<T>(&self, index: usize, what: impl FnOnce(&mut Host) -> T) -> T {
        what(&mut self.hosts[index].lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Host {
    fn open() -> io::Result<Host> {
        let mut command = Command::new("unshare");
        // A separate process group, so that Ctrl-C reaches only the check.
        command.args(["--net", "sh"]).stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut shell = command.spawn()?;
        let orders = shell.stdin.take().expect("the stream is piped");
        let output = BufReader::new(shell.stdout.take().expect("the stream is piped"));
        let mut host = Host { shell, orders, output };
        // Until its first reply the shell may still be in the parent's namespace.
        host.run("true")?;
        Ok(host)
    }

    /// Runs a command in the namespace. On failure, the error contains its output.
    fn run(&mut self, command: &str) -> io::Result<()> {
        writeln!(self.orders, "{{ {command}; }} 2>&1; code=$?; echo; echo {DONE}$code")?;
        let mut text = String::new();
        loop {
            let start = text.len();
            if self.output.read_line(&mut text)? == 0 {
                return Err(io::Error::other("the shell has ended"));
            }
            match text[start..].strip_prefix(DONE) {
                Some(code) if code.trim() == "0" => return Ok(()),
                Some(_) => return Err(io::Error::other(format!("{command}: {}", text[..start].trim()))),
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

/// Moves this thread and its future children into the network namespace of `process`.
pub fn enter(process: u32) -> io::Result<()> {
    let network = File::open(format!("/proc/{process}/ns/net"))?;
    Ok(move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?)
}

/// The IP address of a host; number 0 is this process.
fn address(number: u8) -> String {
    format!("10.200.0.{}", number + 1)
}
