//! The message that a table server prints when it has started.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;

use serde::Serialize;

use super::flags::ADDRESS;

/// The start message.
#[derive(Serialize)]
pub struct Started {
    pub version: &'static str,
    pub address: SocketAddr,
    pub unix: Option<PathBuf>,
    pub admin: Option<SocketAddr>,
    pub data: Option<PathBuf>,
    pub stores: Vec<String>,
    pub database_id: String,
    pub created: bool,
    pub connections_max: usize,
    pub tls: bool,
    pub tokens: bool,
    /// The address of the built-in sequencer of external stores.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequencer: Option<SocketAddr>,
    /// Member ID and peer address, in a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peers: Option<SocketAddr>,
    /// The address for Tephra's clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tephra: Option<SocketAddr>,
}

pub fn write_started(started: &Started, out: &mut dyn Write) -> io::Result<()> {
    let Started { version, address, connections_max, .. } = started;
    let place = match (&started.data, &started.stores[..]) {
        (Some(directory), []) => directory.display().to_string(),
        (Some(directory), stores) => format!("{}, with its log in {}", stores.join(", "), directory.display()),
        (None, []) => "memory: all tables are lost at exit".to_owned(),
        (None, stores) => stores.join(", "),
    };
    writeln!(out, "seriatim {version} serves {} database in {place}", if started.created { "a new" } else { "the" })?;
    writeln!(out, "listening on {address} for up to {connections_max} connections")?;
    if let Some(path) = &started.unix {
        writeln!(out, "         and unix:{}", path.display())?;
    }
    if let (Some(member), Some(sequencer), Some(peers)) = (started.member, started.sequencer, started.peers) {
        writeln!(out, "member {member} of a cluster, sequencer at {sequencer}, peer address {peers}")?;
    }
    if let Some(tephra) = &started.tephra {
        writeln!(out, "listening for Tephra's clients on {tephra}")?;
    }
    if let Some(admin) = &started.admin {
        writeln!(out, "live page at http://{admin}/, metrics at /metrics")?;
    }
    let flags = [
        (address.to_string() != ADDRESS, &*format!(" --addr {address}")),
        (started.tls, " --tls-ca FILE"),
        (started.tokens, " --token-file FILE"),
    ];
    let flags = flags.map(|(is_needed, flag)| if is_needed { flag } else { "" }).concat();
    // A suggestion must not overwrite real data.
    match started.created {
        true => writeln!(
            out,
            "next:  seriatim tables put greetings hello world{flags}\n       seriatim tables scan greetings{flags}"
        ),
        false => writeln!(out, "next:  seriatim tables ls{flags}"),
    }
}
