//! The settings of an announcement, and their validation.

use std::net::{IpAddr, Ipv6Addr};

use crate::Error;

/// Where ZooKeeper is, and which address to announce there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// ZooKeeper's servers, as `host:port,host:port` with an optional `/chroot`. A missing port means 2181.
    pub quorum: String,
    /// The name that clients look up, their `data.tx.discovery.service.name`. Tephra's default is `transaction`.
    pub service: String,
    /// The host that clients connect to: a name, or an IP address without brackets.
    pub host: String,
    /// The port that clients connect to.
    pub port: u16,
    /// The sequencer ID in 32 hexadecimal digits. The members of a cluster share it.
    pub sequencer: String,
}

impl Settings {
    /// Checks the form of every field, without I/O.
    pub fn check(&self) -> Result<(), Error> {
        let require = |is_valid: bool, name, value: &str, expected| {
            if is_valid { Ok(()) } else { Err(Error::Setting { name, value: value.to_owned(), expected }) }
        };
        let chroot = self.servers_and_chroot().1;
        let is_quorum = self.servers().all(|server| is_server(&server)) && chroot.split('/').skip(1).all(is_node_name);
        require(is_quorum, "quorum", &self.quorum, "HOST:PORT[,HOST:PORT...][/CHROOT]")?;
        require(is_node_name(&self.service), "service", &self.service, "a name in ASCII, without slashes or spaces")?;
        let is_host = self.host.parse().map_or(is_host_name(&self.host), |ip: IpAddr| !ip.is_unspecified());
        require(is_host, "host", &self.host, "a name or IP address that clients can reach, without a port")?;
        require(self.port != 0, "port", &self.port.to_string(), "the port that the server listens on")?;
        let is_id = self.sequencer.len() == 32 && self.sequencer.bytes().all(|byte| byte.is_ascii_hexdigit());
        require(is_id, "sequencer", &self.sequencer, "its ID in 32 hexadecimal digits")
    }

    /// Each server as `host:port`.
    pub(crate) fn servers(&self) -> impl Iterator<Item = String> {
        self.servers_and_chroot().0.split(',').map(str::trim).map(|server| {
            let has_port = server.contains(':') && !server.ends_with(']');
            if has_port { server.to_owned() } else { format!("{server}:2181") }
        })
    }

    /// The two parts of the quorum. The chroot is empty or starts with a slash.
    pub(crate) fn servers_and_chroot(&self) -> (&str, &str) {
        let (servers, chroot) = self.quorum.split_at(self.quorum.find('/').unwrap_or(self.quorum.len()));
        (servers, if chroot == "/" { "" } else { chroot })
    }
}

fn is_server(server: &str) -> bool {
    let Some((host, port)) = server.rsplit_once(':') else { return false };
    let in_brackets = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    in_brackets.map_or(is_host_name(host), |ip| ip.parse::<Ipv6Addr>().is_ok())
        && port.parse::<u16>().is_ok_and(|port| port != 0)
}

fn is_host_name(host: &str) -> bool {
    !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

fn is_node_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/')
}
