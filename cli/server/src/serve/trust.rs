//! `--trust-network`: the ports that other machines may reach without TLS and authentication.
//!
//! The operator names each such port, so that opening one port opens no other. Without a name, the setting stands for
//! the only port that needs it. A second port that loses its protection then stops the server from starting.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::str::FromStr;

use seriatim_net::TrustedPorts;

/// A port, as the operator names it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PortName {
    /// That of `--listen`.
    Clients,
    /// The port for clients of a table server's sequencer, whether that is built in or separate.
    Sequencer,
    /// That of `--peers`.
    Members,
    /// That of `--admin`.
    Admin,
    /// That of `--tephra`.
    Tephra,
}

impl PortName {
    const ALL: [PortName; 5] =
        [PortName::Clients, PortName::Sequencer, PortName::Members, PortName::Admin, PortName::Tephra];

    fn name(self) -> &'static str {
        match self {
            PortName::Clients => "clients",
            PortName::Sequencer => "sequencer",
            PortName::Members => "members",
            PortName::Admin => "admin",
            PortName::Tephra => "tephra",
        }
    }

    /// What the port allows without protection, and how to protect it.
    fn risk_and_remedy(self) -> &'static str {
        match self {
            PortName::Clients | PortName::Sequencer => {
                "which could read its traffic without TLS, and have full access without tokens: give --tls-cert, \
                 --tls-key and --tokens, or listen on 127.0.0.1"
            }
            PortName::Members => {
                "which could read all that the members replicate without TLS, and act as a member without a secret: \
                 give --tls-cert, --tls-key, --cluster-ca and --cluster-secret, or put --peers on 127.0.0.1"
            }
            PortName::Admin => "which could read the metrics: put --admin on 127.0.0.1",
            PortName::Tephra => "which could act as Tephra's clients: put --tephra on 127.0.0.1",
        }
    }
}

/// A port that other machines can reach, and that lacks TLS or authentication.
pub type ExposedPort = (PortName, SocketAddr);

/// The value of `--trust-network`.
#[derive(Clone, Debug)]
pub enum TrustNetwork {
    /// The only port that needs it.
    Unnamed,
    /// These ports.
    Named(Trusted),
}

/// The ports for which the operator trusts the network.
#[derive(Clone, Default, Debug)]
pub struct Trusted(BTreeSet<PortName>);

impl FromStr for TrustNetwork {
    type Err = String;

    fn from_str(text: &str) -> Result<TrustNetwork, String> {
        let port = |word: &str| {
            let known = PortName::ALL.into_iter().find(|port| port.name() == word.trim());
            known.ok_or_else(|| format!("name one or more of these ports: {}", list(PortName::ALL)))
        };
        match text {
            "true" => Ok(TrustNetwork::Unnamed),
            "false" => Ok(TrustNetwork::Named(Trusted::default())),
            _ => text.split(',').map(port).collect::<Result<_, _>>().map(Trusted).map(TrustNetwork::Named),
        }
    }
}

impl TrustNetwork {
    /// The trusted ports of a server whose `exposed` ports are these.
    ///
    /// # Errors
    /// If one of them is not trusted. The message has the value that would open them all.
    pub fn resolve(&self, exposed: &[ExposedPort]) -> Result<Trusted, String> {
        let (Trusted(named), ambiguity) = match (self, exposed) {
            (TrustNetwork::Named(named), _) => (named.clone(), ""),
            (TrustNetwork::Unnamed, []) => {
                return Err(format!(
                    "--trust-network names no port, and no port needs it: remove it, or name one or more of {}",
                    list(PortName::ALL)
                ));
            }
            (TrustNetwork::Unnamed, [(only, _)]) => return Ok(Trusted([*only].into())),
            (TrustNetwork::Unnamed, _) => (Trusted::default(), "--trust-network without a name opens only one port. "),
        };
        let untrusted = exposed.iter().filter(|(port, _)| !named.contains(port));
        let reasons = Vec::from_iter(untrusted.map(|(port, address)| {
            format!("{address} can be reached from other machines, {}", port.risk_and_remedy())
        }));
        if reasons.is_empty() {
            return Ok(Trusted(named));
        }
        let needed = BTreeSet::from_iter(exposed.iter().map(|(port, _)| *port).chain(named));
        Err(format!("{ambiguity}{}. To accept that, pass --trust-network {}", reasons.join(". "), list(needed)))
    }
}

impl Trusted {
    /// Whether the network is trusted for this port.
    pub fn has(&self, port: PortName) -> bool {
        self.0.contains(&port)
    }

    /// The options of a server whose port for clients has this name.
    pub fn ports(&self, for_clients: PortName) -> TrustedPorts {
        TrustedPorts {
            clients: self.has(for_clients),
            members: self.has(PortName::Members),
            tephra: self.has(PortName::Tephra),
        }
    }
}

fn list(ports: impl IntoIterator<Item = PortName>) -> String {
    Vec::from_iter(ports.into_iter().map(PortName::name)).join(",")
}
