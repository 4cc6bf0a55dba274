//! The value of `--members`: the fixed list of a cluster's machines, which is the same on each of them.

use std::net::{IpAddr, UdpSocket};
use std::str::FromStr;

use seriatim_server::serve::listen_address::ListenAddress;

/// The port of a member's sequencer, unless its entry names another.
pub const SEQUENCER_PORT: u16 = 7600;
/// A member's port for the other members is this far above that of its sequencer, as with the defaults of `serve`.
const PEER_PORT_OFFSET: u16 = 2;

/// The members, in the order in which they were given. Never empty.
#[derive(Clone)]
pub struct MemberList(Vec<ListedMember>);

/// One entry of the list.
#[derive(Clone)]
pub struct ListedMember {
    /// A host name or an IP address. An IPv6 address is in brackets.
    pub host: String,
    address: ListenAddress,
}

/// What a server knows about itself, to find its entry in the list.
pub struct OwnMarks<'a> {
    /// The value of `--advertise`.
    pub host: Option<&'a str>,
    /// The port of `--sequencer-listen`.
    pub port: Option<u16>,
    /// The address on which the sequencer listens. It may stand for all interfaces.
    pub listen: IpAddr,
}

impl FromStr for MemberList {
    type Err = String;

    fn from_str(text: &str) -> Result<MemberList, String> {
        let mut members: Vec<ListedMember> = Vec::new();
        for entry in text.split(',') {
            let member = ListedMember::parse(entry.trim())
                .ok_or("write each member as HOST or HOST:PORT, with commas between them, such as db1,db2,db3")?;
            if members.contains(&member) {
                return Err(format!("{} is listed twice: name each member once", member.host));
            }
            members.push(member);
        }
        Ok(MemberList(members))
    }
}

impl MemberList {
    pub fn all(&self) -> &[ListedMember] {
        &self.0
    }

    /// The addresses of all sequencers, with commas.
    pub fn sequencer_addresses(&self) -> String {
        self.0.iter().map(ListedMember::sequencer_address).collect::<Vec<_>>().join(",")
    }

    /// The number of members that are more than half of all.
    pub fn majority(&self) -> usize {
        self.0.len() / 2 + 1
    }

    /// The one entry that means this server.
    pub fn own_entry(&self, marks: &OwnMarks<'_>) -> Result<&ListedMember, String> {
        let fitting: Vec<_> = self.0.iter().filter(|member| member.fits(marks)).collect();
        match (&fitting[..], marks.host) {
            ([own], _) => Ok(*own),
            ([], Some(host)) => Err(format!(
                "no entry of --members has the host {host} of --advertise, and this server's port: correct one of them"
            )),
            ([], None) if !marks.listen.is_unspecified() => Err(format!(
                "no entry of --members leads to {}, where this server listens: give --listen this member's address, \
                 or 0.0.0.0:7650 for all interfaces",
                marks.listen
            )),
            ([], None) => Err("no entry of --members leads to this machine: correct the list, or name this machine's \
                               entry with --advertise"
                .to_owned()),
            _ => Err("several entries of --members lead to this machine: choose one by its host with --advertise, or \
                      by its port with --sequencer-listen"
                .to_owned()),
        }
    }
}

impl ListedMember {
    fn parse(entry: &str) -> Option<ListedMember> {
        let has_port = entry.contains(':') && !entry.ends_with(']');
        let text = if has_port { entry.to_owned() } else { format!("{entry}:{SEQUENCER_PORT}") };
        let address: ListenAddress = text.parse().ok()?;
        let (host, _) = text.rsplit_once(':')?;
        let has_usable_ports = (1..=u16::MAX - PEER_PORT_OFFSET).contains(&address.port());
        has_usable_ports.then(|| ListedMember { host: host.to_ascii_lowercase(), address })
    }

    pub fn sequencer_port(&self) -> u16 {
        self.address.port()
    }

    pub fn peer_port(&self) -> u16 {
        self.sequencer_port() + PEER_PORT_OFFSET
    }

    /// Where table servers reach this member's sequencer.
    pub fn sequencer_address(&self) -> String {
        format!("{}:{}", self.host, self.sequencer_port())
    }

    /// Where the other members reach it.
    pub fn peer_address(&self) -> String {
        format!("{}:{}", self.host, self.peer_port())
    }

    fn fits(&self, marks: &OwnMarks<'_>) -> bool {
        if marks.port.is_some_and(|port| port != self.sequencer_port()) {
            return false;
        }
        if let Some(host) = marks.host {
            return self.host.eq_ignore_ascii_case(host);
        }
        let Ok(address) = self.address.resolve() else { return false };
        match marks.listen.is_unspecified() {
            // Only an address of this machine can be bound. Nothing is sent.
            true => UdpSocket::bind((address.ip(), 0)).is_ok(),
            false => address.ip() == marks.listen,
        }
    }
}

impl PartialEq for ListedMember {
    fn eq(&self, other: &ListedMember) -> bool {
        self.host == other.host && self.sequencer_port() == other.sequencer_port()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_have_a_default_port_and_mistakes_are_refused() {
        let list: MemberList = "DB1, 127.0.0.2:7610,[::1]".parse().unwrap();
        assert_eq!(list.sequencer_addresses(), "db1:7600,127.0.0.2:7610,[::1]:7600");
        assert_eq!(list.all()[1].peer_address(), "127.0.0.2:7612");
        for wrong in ["", "a,,b", "a,a:7600", "a:0", "a:65534", "::1", "redis://a"] {
            assert!(wrong.parse::<MemberList>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn server_finds_exactly_one_entry_or_says_what_to_set() {
        let list: MemberList = "127.0.0.1,127.0.0.2,127.0.0.2:7610".parse().unwrap();
        let own = |host, port, listen: [u8; 4]| {
            list.own_entry(&OwnMarks { host, port, listen: listen.into() }).map(ListedMember::sequencer_address)
        };
        assert_eq!(own(None, None, [127, 0, 0, 1]).unwrap(), "127.0.0.1:7600");
        assert_eq!(own(Some("127.0.0.1"), None, [0; 4]).unwrap(), "127.0.0.1:7600");
        assert_eq!(own(None, Some(7610), [0; 4]).unwrap(), "127.0.0.2:7610");
        assert!(own(None, None, [0; 4]).unwrap_err().contains("several entries"));
        assert!(own(None, None, [127, 0, 0, 9]).unwrap_err().contains("give --listen"));
        assert!(own(Some("db9"), None, [0; 4]).unwrap_err().contains("db9"));
    }
}
