//! The directory in which clients look for servers. They read every node in it, and pick one at random.

use serde_json::{Value, json};
use zookeeper_client::{CreateMode, Error};

use crate::session::{Node, Session};
use crate::{Rival, Settings};

pub(crate) struct Registry {
    directory: String,
    /// The start of the paths of this sequencer's nodes, on all members.
    prefix: String,
    host: String,
    port: u16,
    /// The data of this server's node.
    record: String,
}

impl Registry {
    pub fn new(settings: &Settings) -> Registry {
        let Settings { service, host, port, sequencer, .. } = settings;
        let directory = format!("{}/discoverable/{service}", settings.servers_and_chroot().1);
        let prefix = format!("{directory}/{}-", sequencer.to_ascii_lowercase());
        let record = json!({ "service": service, "hostname": host, "port": port, "payload": [] }).to_string();
        Registry { directory, prefix, host: host.clone(), port: *port, record }
    }

    pub async fn read(&self, session: &Session) -> Result<Vec<Node>, Error> {
        session.children(&self.directory).await
    }

    /// Finds a node that sends clients to another sequencer. One with this server's address does not, regardless of its writer.
    pub fn rival(&self, nodes: &[Node]) -> Option<Rival> {
        nodes.iter().filter(|node| !node.path.starts_with(&self.prefix)).find_map(|node| {
            let (host, port) = address(node)?;
            let is_here = host.eq_ignore_ascii_case(&self.host) && port == u64::from(self.port);
            let address = format!("{}:{port}", host.escape_debug());
            (!is_here).then(|| Rival::Announced { node: node.path.clone(), address })
        })
    }

    /// Ensures that the session has a node, and deletes the older nodes of this sequencer.
    ///
    /// Those belong to dead or deposed leaders. Two members that both believe they lead replace each other's node once
    /// in each round, until one learns better. Neither deletes a newer node, so clients always find one.
    pub async fn announce(&self, session: &Session, mut nodes: Vec<Node>) -> Result<bool, Error> {
        if !nodes.iter().any(|node| node.is_own) {
            session.create(&self.prefix, self.record.as_bytes(), CreateMode::EphemeralSequential).await?;
            nodes = self.read(session).await?;
        }
        let Some(own) = nodes.iter().filter(|node| node.is_own).map(|node| node.created).max() else {
            return Ok(false);
        };
        for node in nodes.iter().filter(|node| node.path.starts_with(&self.prefix) && node.created < own) {
            session.delete(&node.path).await?;
        }
        Ok(true)
    }

    /// Deletes the session's nodes.
    pub async fn withdraw(&self, session: &Session, nodes: &[Node]) -> Result<(), Error> {
        for node in nodes.iter().filter(|node| node.is_own) {
            session.delete(&node.path).await?;
        }
        Ok(())
    }
}

/// Finds a node that clients cannot parse. It keeps them from learning of all the others.
pub(crate) fn malformed(nodes: &[Node]) -> Option<String> {
    nodes.iter().find(|node| address(node).is_none()).map(|node| node.path.clone())
}

fn address(node: &Node) -> Option<(String, u64)> {
    let record: Value = serde_json::from_slice(&node.data).ok()?;
    // Clients also accept a port in quotes.
    let port = record["port"].as_u64().or_else(|| record["port"].as_str()?.parse().ok())?;
    Some((record["hostname"].as_str()?.to_owned(), port))
}
