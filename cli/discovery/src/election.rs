//! Takes part in the leader election of Tephra's servers, so that none of them wins it.
//!
//! The node with the lowest number leads. A Tephra server behind our nodes waits, and would take over with stale state
//! as soon as our sessions end: at a restart, a crash or a long partition. So while one waits, a persistent node, the
//! *guard*, holds the first place.

use zookeeper_client::{CreateMode, Error};

use crate::session::{Node, Session};
use crate::{Rival, Settings};

/// The length of a UUID and a hyphen. Tephra parses the rest of every name as a number, and fails if it is none.
const PREFIX_LENGTH: usize = 37;
/// The guard's number, in ZooKeeper's format. The numbers that ZooKeeper assigns start at 0.
const GUARD_NUMBER: &str = "-000000001";

/// The other servers in the election.
pub(crate) enum Others {
    None,
    /// At least one waits behind this sequencer's nodes.
    Waiting {
        host: String,
        guard: String,
    },
    Leading(Rival),
}

pub(crate) struct Election {
    directory: String,
    /// The start of the paths of this sequencer's nodes, on all members.
    prefix: String,
    host: String,
}

impl Election {
    pub fn new(settings: &Settings) -> Election {
        let directory = format!("{}/tx.service/leader", settings.servers_and_chroot().1);
        let id = settings.sequencer.to_ascii_lowercase();
        let uuid = [&id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]].join("-");
        Election { prefix: format!("{directory}/{uuid}-"), directory, host: settings.host.clone() }
    }

    /// Ensures that the session has a node, and that the guard exists exactly while another server waits.
    pub async fn take_part(&self, session: &Session) -> Result<Others, Error> {
        let mut nodes = session.children(&self.directory).await?;
        if !nodes.iter().any(|node| node.is_own) {
            session.create(&self.prefix, self.host.as_bytes(), CreateMode::EphemeralSequential).await?;
            nodes = session.children(&self.directory).await?;
        }
        // A name without a number sorts first, and so counts as a rival.
        nodes.sort_by_key(|node| self.number(node));
        let guard = format!("{}{GUARD_NUMBER}", self.prefix);
        let is_guarded = nodes.iter().any(|node| node.path == guard);
        let Some(place) = nodes.iter().position(|node| !node.path.starts_with(&self.prefix)) else {
            if is_guarded {
                session.delete(&guard).await?;
            }
            return Ok(Others::None);
        };
        let host = String::from_utf8_lossy(&nodes[place].data).escape_debug().to_string();
        if place == 0 {
            return Ok(Others::Leading(Rival::Elected { node: nodes[0].path.clone(), host }));
        }
        // If the nodes ahead have gone since they were read, the guard hides a leader. Its announcement still shows it.
        if !is_guarded {
            session.create(&guard, self.host.as_bytes(), CreateMode::Persistent).await?;
        }
        Ok(Others::Waiting { host, guard })
    }

    fn number(&self, node: &Node) -> Option<i32> {
        node.path.get(self.directory.len() + 1 + PREFIX_LENGTH..)?.parse().ok()
    }
}
