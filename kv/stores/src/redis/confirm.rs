//! Waits until the last write of a connection is durable, on the primary and on its replicas.
//!
//! | durability | proof for the primary | proof for a replica |
//! |---|---|---|
//! | `Sync`, with `WAITAOF` | `WAITAOF` and `INFO`; twice if it syncs periodically (`rounds.rs`) | `WAITAOF` |
//! | `Sync`, before Redis 7.2 | `appendfsync always` | `WAIT`, if the address has `replica-appendfsync=always` |
//! | `Process` | nothing | `WAIT` |
//!
//! `WAIT` proves that a replica has applied a write. The replica has also synced the write only if it runs with
//! `appendfsync always`, and a primary does not know the settings of its replicas. Where `WAIT` is disabled, the
//! replicas' offsets in `INFO` prove as much as `WAIT`, up to a second later.
//!
//! `WAIT` and `WAITAOF` compare offsets in the replication stream. These mean nothing if the server was demoted and
//! promoted again since the write. A changed replication ID reveals that, and fails the wait.
//!
//! A replica never makes the wait fail. A replica that cannot be seen, or whose sync cannot be proved, counts as
//! lacking the write.

use std::thread;
use std::time::{Duration, Instant};

use redis::{Cmd, FromRedisValue, Value, cmd};

use super::replication::Replication;
use super::rounds::AppendOnlyFile;
use super::session::{Checks, Session, if_enabled};
use super::settings::{info_field, text};
use crate::connections::{Failure, Fault, Request};
use crate::partitions::replicas::{Counts, PAUSE_MAX, Tally, lagging};
use crate::partitions::{Unconfirmable, Wait};
use crate::socket::TIMEOUT;

/// The longest time for which one `WAIT` or `WAITAOF` may block. The command has to return before the socket's read
/// times out.
const BLOCK_MAX: Duration = TIMEOUT.saturating_sub(Duration::from_secs(1));
/// The pause between two `INFO` commands while the driver polls the server for a sync or for its replicas.
const PAUSE: Duration = Duration::from_millis(10);

// Messages for the operator, each with a reason why a write cannot be proved durable on the replicas, and the remedy.
const HIDDEN: &str = "the server does not list its replicas, so it may have some that lack a write: allow INFO if the \
    user is denied it. If the service hides them, accept that with --accept-volatile (Durability::Process in a \
    program), and for an existing database also run `seriatim feed set-replicas` with 0";
const UNPROVABLE: &str = "without WAITAOF the server cannot tell whether its replicas have synced a write: upgrade to \
    Redis 7.2 and allow WAITAOF, or set appendfsync always on every replica and add the option \
    replica-appendfsync=always to the address";
const UNSYNCED: &str = "a replica has received the write, but has not synced it to an append-only file: set \
    appendonly yes and appendfsync everysec on every replica, also on one that is never promoted, and check its disk";

/// The state of a primary just before a write, and the means by which this server can prove the write durable. Later
/// states are compared with this state, to notice a failover and replicas that have reconnected.
pub(super) struct Before {
    replication: Replication,
    uses_waitaof: bool,
    /// Whether a replica's acknowledgement is enough for the store's durability. It is not enough if writes must be
    /// synced, the server lacks `WAITAOF`, and the address does not declare that replicas sync each write.
    can_prove_replicas: bool,
    /// Whether the server must list its replicas in `INFO`. It must under `Durability::Sync`, because a replica that
    /// `INFO` hides could lack a write and be promoted.
    needs_list: bool,
}

/// The result of one poll of a primary: its state according to `INFO`, and the reply to a command that ran just before.
struct Look {
    /// The reply to the `WAIT` or `WAITAOF` that was sent before `INFO`, if the poll included such a command.
    reply: Option<Value>,
    replication: Replication,
    /// The reply to `INFO persistence`. It is empty if that section was not asked for, or if the user may not read it.
    persistence: String,
}

/// Polls the primary in one round trip. It runs `command` if there is one, and then reads `INFO replication` and, if
/// requested, `INFO persistence`. Fails if the server has become a replica, or its settings for syncing or eviction
/// have become unsafe.
fn look(session: &mut Session, command: Option<Cmd>, with_persistence: bool) -> Result<Look, Failure> {
    let has_command = command.is_some();
    let sections = ["replication"].into_iter().chain(with_persistence.then_some("persistence"));
    let commands: Vec<_> = command.into_iter().chain(sections.map(|name| cmd("INFO").arg(name).clone())).collect();
    let mut replies = session.exchange(Request::Read, Checks::RoleAndSettings, &commands)?.into_iter();
    let reply = if has_command { replies.next() } else { None };
    let mut next_section = || {
        let section = replies.next().map(if_enabled).transpose()?.flatten();
        Ok::<_, Failure>(section.as_ref().and_then(text).unwrap_or_default().to_owned())
    };
    Ok(Look { reply, replication: Replication::parse(&next_section()?), persistence: next_section()? })
}

impl Before {
    pub fn of(session: &mut Session) -> Result<Before, Failure> {
        let uses_waitaof = session.is_sync() && session.has_waitaof()?;
        Ok(Before {
            replication: look(session, None, false)?.replication,
            uses_waitaof,
            can_prove_replicas: uses_waitaof || session.replicas_sync || !session.is_sync(),
            needs_list: session.is_sync(),
        })
    }

    /// Returns a message for the operator if no amount of waiting can prove that all replicas have a write.
    fn obstacle(&self, now: &Replication) -> Option<&'static str> {
        if self.needs_list && !now.lists_replicas {
            Some(HIDDEN)
        } else if !self.can_prove_replicas && now.links().open > 0 {
            Some(UNPROVABLE)
        } else {
            None
        }
    }

    /// Polls the primary after the write, and fails if its replication ID has changed, which means that it was a
    /// replica in between.
    fn look(&self, session: &mut Session, command: Option<Cmd>) -> Result<Look, Failure> {
        let now = look(session, command, self.uses_waitaof)?;
        if now.replication.id != self.replication.id {
            return Err(Failure::new(Fault::Lost, "the server's replication ID has changed since the write"));
        }
        Ok(now)
    }

    /// Runs one `WAITAOF` or `WAIT`, which blocks for at most `time` until the primary and `replicas` replicas have the
    /// write. Returns the number of replicas that have acknowledged, or `None` if `WAIT` is disabled, and the primary's
    /// state afterwards.
    fn block(&self, session: &mut Session, replicas: u32, time: Duration) -> Result<(Option<u32>, Look), Failure> {
        let mut command = if self.uses_waitaof { cmd("WAITAOF").arg(1).clone() } else { cmd("WAIT") };
        // Redis takes a timeout of 0 for "wait forever", so the timeout is at least 1 ms.
        command.arg(replicas).arg(time.min(BLOCK_MAX).as_millis().max(1) as u64);
        let mut now = self.look(session, Some(command))?;
        let reply = now.reply.take().unwrap_or(Value::Nil);
        if !self.uses_waitaof {
            let count = if_enabled(reply)?.map(u32::from_redis_value).transpose();
            return Ok((count.map_err(|error| Failure::new(Fault::Lost, error))?, now));
        }
        let (local, acknowledged): (u32, u32) = Session::answers(Request::Read, vec![reply])?.remove(0);
        if local == 0 { Err(no_sync()) } else { Ok((Some(acknowledged), now)) }
    }

    /// Waits until the primary has no background sync of its append-only file in progress, and fails if the last sync
    /// has failed. `persistence` is the reply to the `INFO persistence` that followed `WAITAOF`.
    fn await_sync(&self, session: &mut Session, mut persistence: String) -> Result<AppendOnlyFile, Failure> {
        let began = Instant::now();
        while info_field(&persistence, "aof_pending_bio_fsync").is_some_and(|pending| pending != "0") {
            if began.elapsed() >= BLOCK_MAX {
                return Err(no_sync());
            }
            thread::sleep(PAUSE);
            persistence = self.look(session, None)?.persistence;
        }
        // `INFO` is read once more. The server collects the status of the last sync before the number of pending syncs,
        // so the previous reply could miss a sync that failed between the two.
        let persistence = self.look(session, None)?.persistence;
        if info_field(&persistence, "aof_last_write_status").is_some_and(|status| status != "ok") {
            let why = "the server has failed to write or sync its append-only file: repair its disk, and restart it";
            return Err(Failure::new(Fault::TimedOut, why));
        }
        Ok(AppendOnlyFile::of(self.replication.id.clone(), &persistence))
    }
}

fn no_sync() -> Failure {
    let why = format!(
        "the server did not sync its append-only file within {BLOCK_MAX:?}: check its disk, and that appendfsync is \
         everysec or always"
    );
    Failure::new(Fault::TimedOut, why)
}

/// Fails if this server could never prove that its replicas have a write, because it hides them or cannot tell whether
/// they have synced. Returns the server's replication ID, unless the server hides it.
pub(super) fn check(session: &mut Session) -> Result<Option<String>, Failure> {
    let before = Before::of(session)?;
    match before.obstacle(&before.replication) {
        Some(why) => Err(Failure::new(Fault::Refused, Unconfirmable(why.into()))),
        None => Ok(before.replication.id),
    }
}

/// Waits until the session's last write is durable on the primary, and then for at most `wait` until all replicas have
/// it. It waits for at least `expected` replicas, even if fewer are connected. `began` is the start of the wait for
/// replicas: the first call sets it, so that the primaries of a cluster share one time limit.
///
/// Returns the counts of replicas. If the primary syncs only periodically, it also returns the state of its append-only
/// file, with which a second write, a second later, proves the sync (see `rounds.rs`).
pub(super) fn wait(
    session: &mut Session,
    before: &Before,
    expected: u32,
    wait: Wait<'_>,
    began: &mut Option<Instant>,
) -> Result<(Counts, Option<AppendOnlyFile>), Failure> {
    let (mut counted, mut now) = before.block(session, 0, BLOCK_MAX)?;
    let unproved = if before.uses_waitaof && session.syncs_slowly {
        Some(before.await_sync(session, std::mem::take(&mut now.persistence))?)
    } else {
        None
    };
    let written = now.replication.offset;
    let began = *began.get_or_insert_with(Instant::now);
    let mut tally = Tally::new(before.replication.links().open);
    loop {
        let links = now.replication.links();
        let behind = now.replication.behind(written);
        if let Some(why) = before.obstacle(&now.replication) {
            return Ok((Counts::new(links.names, 0).lacking(Some(why.into())), unproved));
        }
        let received = links.open - behind.len() as u32;
        let acknowledged = counted.unwrap_or(received);
        tally.note(links, if before.can_prove_replicas { acknowledged } else { 0 });
        let left = wait().saturating_sub(began.elapsed());
        let Some(awaited) = tally.awaited(expected).filter(|_| !left.is_zero()) else {
            let is_unsynced = before.uses_waitaof && received > acknowledged;
            let why = || if is_unsynced { Some(UNSYNCED.into()) } else { lagging(&behind) };
            return Ok((tally.counts().explained_by(why), unproved));
        };
        if counted.is_none() {
            thread::sleep(left.min(PAUSE));
        }
        (counted, now) = before.block(session, awaited, left.min(PAUSE_MAX))?;
    }
}

/// Returns a warning if this server may lose writes that were reported as durable, because it has no append-only file
/// or does not list its replicas. These are risks that the store's durability setting has accepted.
pub(super) fn risk(session: &mut Session) -> Result<Option<String>, Failure> {
    const OUTCOME: &str = "The feed's history repairs that as far as it reaches back. A store that comes back empty, \
        or older than the history, is refused and needs `seriatim tables rebuild`";
    let Look { replication, persistence, .. } = look(session, None, true)?;
    let restart = match info_field(&persistence, "aof_enabled") {
        Some("0") => Some("has no append-only file, so a restart takes it back to its last snapshot, or empties it"),
        None if !session.is_sync() => {
            Some("does not say whether it has an append-only file, so a restart may take it back")
        }
        _ => None,
    };
    let failover = (!replication.lists_replicas)
        .then_some("does not list its replicas, so a failover may take it back to any of them");
    let all: Vec<_> = restart.into_iter().chain(failover).collect();
    Ok((!all.is_empty()).then(|| format!("the Redis server {}. {OUTCOME}", all.join("; and it "))))
}
