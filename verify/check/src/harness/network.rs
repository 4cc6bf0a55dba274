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
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Mutex;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use seriatim_kit::Process;

use super::threads::lock;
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
    shell: Process,
    orders: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Network {
    /// A network in which members can be partitioned.
    pub fn with_filters(count: u8) -> Result<Network, CheckError> {
        let chain = |way| format!("nft 'add chain inet cut {way} {{ type filter hook {way} priority 0; }}'");
        let filters = format!("nft add table inet cut && {} && {}", chain("input"), chain("output"));
        let network = Network::of(count)
            .and_then(|network| network.hosts.iter().try_for_each(|host| lock(host).run(&filters)).map(|()| network));
        network.map_err(|error| {
            note!("seriatim: cannot create the virtual network: {error}");
            CheckError::Impossible(
                "network partitions require root and the programs unshare, ip and nft: see the packages util-linux, iproute2 and \
                 nftables",
            )
        })
    }

    /// Creates a network of `count` members, and moves this thread and its future children into it.
    pub fn of(count: u8) -> io::Result<Network> {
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
        lock(&self.hosts[index]).shell.id()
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
        lock(&self.hosts[index]).run(&order).map_err(doing("partition a member"))
    }

    /// Removes a member's partition.
    pub fn heal(&self, index: usize) -> Result<(), CheckError> {
        lock(&self.hosts[index]).run("nft flush table inet cut").map_err(doing("remove a partition"))
    }

    /// Removes a member's address, so that no packet passes in either direction.
    pub fn unplug(&self, index: usize) -> Result<(), CheckError> {
        lock(&self.hosts[index]).run("ip address flush dev eth0").map_err(doing("unplug a host"))
    }
}

impl Host {
    fn open() -> io::Result<Host> {
        let mut command = Command::new("unshare");
        // A separate process group, so that Ctrl-C reaches only the check.
        command.args(["--net", "sh"]).stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut shell = Process::spawn(&mut command)?;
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

/// Moves this thread and its future children into the network namespace of `process`.
pub fn enter(process: u32) -> io::Result<()> {
    let network = File::open(format!("/proc/{process}/ns/net"))?;
    Ok(move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?)
}

/// The IP address of a host; number 0 is this process.
pub fn address(number: u8) -> String {
    format!("10.200.0.{}", number + 1)
}
