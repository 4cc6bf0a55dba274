//! Waits until the last write of a connection is durable, on the primary and on its replicas.
//!
//! | | the primary | a replica |
//! |---|---|---|
//! | `Sync`, with `WAITAOF` | `WAITAOF` | `WAITAOF` |
//! | `Sync`, before Redis 7.2 | `appendfsync always` | `WAIT`, if the address declares `appendfsync always` for the replicas |
//! | `Process` | nothing | `WAIT` |
//!
//! `WAIT` proves that a replica has applied a write. It has also synced it only under `appendfsync always`, and a primary does not
//! know the settings of its replicas.
//!
//! Both commands compare offsets, which mean nothing if the server was demoted and promoted again since the write. Its replication ID
//! shows that.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use redis::{Cmd, FromRedisValue, Value, cmd};

use super::session::Session;
use crate::store::connections::{Failure, Fault, Request};
use crate::store::partitions::replicas::{Links, PAUSE_MAX, Tally};
use crate::store::partitions::{Unconfirmable, Wait};
use crate::store::socket::TIMEOUT;

/// The option of an address with which an operator declares the setting of all replicas.
const REPLICAS_SYNC: &str = "replica-appendfsync=always";
/// The longest wait of one command, which has to end before the socket's timeout.
const BLOCK_MAX: Duration = TIMEOUT.saturating_sub(Duration::from_secs(1));

/// The replicas that a primary has, and those that have confirmed.
#[derive(Clone, Copy)]
pub(super) struct Counts {
    pub replicas: u32,
    pub confirmed: u32,
}

/// The primary before the write.
pub(super) struct Before {
    replication: Replication,
    uses_waitaof: bool,
    /// Whether the acknowledgement of a replica proves as much as the durability demands.
    can_prove_replicas: bool,
}

struct Replication {
    id: String,
    links: Links,
}

impl Replication {
    /// Parses `INFO replication`. A download of a snapshot, which announces no port, is no replica.
    fn parse(info: &str) -> Option<Replication> {
        let id = info.lines().find_map(|line| line.strip_prefix("master_replid:"))?.to_owned();
        let links = info.lines().filter_map(|line| line.strip_prefix("slave")?.split_once(":ip="));
        let replicas = links.filter_map(|(number, fields)| match fields.split_once(",state=")? {
            (address, state) if address.ends_with(",port=0") => state.starts_with("online").then_some(number),
            (address, _) => Some(address),
        });
        let (open, names) = (replicas.clone().count() as u32, replicas.collect::<HashSet<_>>().len() as u32);
        Some(Replication { id, links: Links { open, names } })
    }
}

/// Checks role and settings, and then sends the command, if any, and `INFO`.
fn ask(session: &mut Session, command: Option<&Cmd>) -> Result<(Value, Replication), Failure> {
    let commands: Vec<_> = command.into_iter().chain([&*cmd("INFO").arg("replication")]).cloned().collect();
    let mut replies = session.exchange(Request::Read, true, &commands)?;
    let info = replies.pop().and_then(|info| String::from_redis_value(info).ok());
    let reply = Session::answers(Request::Read, replies)?.pop().unwrap_or(Value::Nil);
    match info.as_deref().and_then(Replication::parse) {
        Some(replication) => Ok((reply, replication)),
        None => Err(Failure::unavailable(Unconfirmable("the server does not list its replicas: allow INFO".into()))),
    }
}

impl Before {
    /// The replication ID, which no other primary has.
    pub fn server(&self) -> &str {
        &self.replication.id
    }

    fn require_proof(&self, replicas: u32) -> Result<(), Failure> {
        if replicas == 0 || self.can_prove_replicas {
            return Ok(());
        }
        let why = format!(
            "without WAITAOF the server cannot tell whether its replicas have synced a write: upgrade to Redis 7.2 and \
             allow WAITAOF, or set appendfsync always on every replica and add the option {REPLICAS_SYNC} to the address"
        );
        Err(Failure::new(Fault::Refused, Unconfirmable(why)))
    }
}

/// Fails unless the server can confirm a write.
pub(super) fn check(session: &mut Session) -> Result<Before, Failure> {
    let uses_waitaof = session.is_sync() && session.has_waitaof()?;
    let can_prove_replicas = uses_waitaof || session.replicas_sync || !session.is_sync();
    let before = Before { replication: ask(session, None)?.1, uses_waitaof, can_prove_replicas };
    before.require_proof(before.replication.links.open).map(|()| before)
}

/// Waits for the primary, and for at most `wait` for all replicas, which are at least `expected`. Waits for several primaries
/// share the time at which they `began`.
pub(super) fn wait(
    session: &mut Session,
    before: &Before,
    expected: u32,
    wait: Wait<'_>,
    began: &mut Option<Instant>,
) -> Result<Counts, Failure> {
    let mut block = |replicas: u32, time: Duration| {
        let mut command = if before.uses_waitaof { cmd("WAITAOF").arg(1).clone() } else { cmd("WAIT") };
        // A timeout of 0 means none.
        command.arg(replicas).arg(time.min(BLOCK_MAX).as_millis().max(1) as u64);
        let (reply, now) = ask(session, Some(&command))?;
        if now.id != before.replication.id {
            return Err(Failure::new(Fault::Lost, "the server's replication ID has changed since the write"));
        }
        let (local, confirmed): (u32, u32) = if before.uses_waitaof {
            FromRedisValue::from_redis_value(reply)
        } else {
            u32::from_redis_value(reply).map(|count| (1, count))
        }
        .map_err(|error| Failure::new(Fault::Lost, error))?;
        if local == 0 {
            let why = format!(
                "the server did not sync its append-only file within {BLOCK_MAX:?}: check its disk, and that appendfsync is everysec or always"
            );
            return Err(Failure::new(Fault::TimedOut, why));
        }
        before.require_proof(now.links.open.max(confirmed)).map(|()| (now.links, confirmed))
    };
    let (mut tally, (links, acknowledged)) = (Tally::new(before.replication.links.open), block(0, BLOCK_MAX)?);
    tally.note(links, acknowledged);
    let began = *began.get_or_insert_with(Instant::now);
    while let Some(awaited) = tally.awaited(expected).filter(|_| began.elapsed() < wait()) {
        let (links, acknowledged) = block(awaited, wait().saturating_sub(began.elapsed()).min(PAUSE_MAX))?;
        tally.note(links, acknowledged);
    }
    let (replicas, confirmed) = tally.counts();
    Ok(Counts { replicas, confirmed })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_replica_counts_once_and_a_download_not_at_all() {
        let info = "role:master|connected_slaves:6|slave0:ip=10.0.0.1,port=6379,state=online,offset=1,lag=50|\
            slave1:ip=10.0.0.1,port=6379,state=online,offset=9,lag=0|slave2:ip=10.0.0.2,port=6379,state=wait_bgsave|\
            slave3:ip=10.0.0.3,port=0,state=send_bulk|slave4:ip=::1,port=0,state=online|slave5:ip=::1,port=0,state=online|\
            master_replid:abc|master_replid2:def|";
        let replication = Replication::parse(&info.replace('|', "\r\n")).unwrap();
        assert_eq!((&*replication.id, replication.links), ("abc", Links { open: 5, names: 4 }));
    }
}
