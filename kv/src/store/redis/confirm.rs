//! Waits until the last write of a connection is durable, on the primary and on its replicas.
//!
//! | | the primary | a replica |
//! |---|---|---|
//! | `Sync`, with `WAITAOF` | `WAITAOF` and `INFO`; unless it syncs each write, twice (`rounds.rs`) | `WAITAOF` |
//! | `Sync`, before Redis 7.2 | `appendfsync always` | `WAIT`, if the address declares `appendfsync always` for the replicas |
//! | `Process` | nothing | `WAIT` |
//!
//! `WAIT` proves that a replica has applied a write. It has also synced it only under `appendfsync always`, and a primary does not
//! know the settings of its replicas. Where `WAIT` is disabled, the offsets in `INFO` prove the same, up to a second later.
//!
//! Both commands compare offsets, which mean nothing if the server was demoted and promoted again since the write. Its replication ID
//! shows that.
//!
//! A replica never makes the wait fail. One that cannot be seen or proved counts as one that has not confirmed.

use std::thread;
use std::time::{Duration, Instant};

use redis::{Cmd, FromRedisValue, Value, cmd};

use super::replication::Replication;
use super::rounds::AppendOnlyFile;
use super::session::{Session, if_enabled};
use super::settings::{info_field, text};
use crate::store::connections::{Failure, Fault, Request};
use crate::store::partitions::replicas::{Counts, PAUSE_MAX, Tally, lagging};
use crate::store::partitions::{Unconfirmable, Wait};
use crate::store::socket::TIMEOUT;

/// The longest wait of one command, which has to end before the socket's timeout.
const BLOCK_MAX: Duration = TIMEOUT.saturating_sub(Duration::from_secs(1));
/// The pause between two looks at `INFO`.
const PAUSE: Duration = Duration::from_millis(10);

// Why replicas do not confirm.
const HIDDEN: &str = "the server does not list its replicas, so it may have some that lack a write: allow INFO if the user is \
    denied it. If the service hides them, accept that with --accept-volatile (Durability::Process in a program), and for an existing \
    database also run `seriatim feed set-replicas` with 0";
const UNPROVABLE: &str = "without WAITAOF the server cannot tell whether its replicas have synced a write: upgrade to Redis 7.2 and \
    allow WAITAOF, or set appendfsync always on every replica and add the option replica-appendfsync=always to the address";
const UNSYNCED: &str = "a replica has received the write, but has not synced it to an append-only file: set appendonly yes and \
    appendfsync everysec on every replica, also on one that is never promoted, and check its disk";

/// The primary before the write.
pub(super) struct Before {
    replication: Replication,
    uses_waitaof: bool,
    /// Whether the acknowledgement of a replica proves as much as the durability demands.
    can_prove_replicas: bool,
    /// Whether the durability demands a list of the replicas.
    needs_list: bool,
}

/// The primary at one moment.
struct Look {
    /// The reply to the command, if there was one.
    reply: Option<Value>,
    replication: Replication,
    /// `INFO persistence`, if it was asked for and is allowed.
    persistence: String,
}

/// Checks role and settings, and then sends the command, if any, and `INFO`.
fn look(session: &mut Session, command: Option<Cmd>, with_persistence: bool) -> Result<Look, Failure> {
    let has_command = command.is_some();
    let sections = ["replication"].into_iter().chain(with_persistence.then_some("persistence"));
    let commands: Vec<_> = command.into_iter().chain(sections.map(|name| cmd("INFO").arg(name).clone())).collect();
    let mut replies = session.exchange(Request::Read, true, &commands)?.into_iter();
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

    /// Why no wait can prove that all replicas have a write.
    fn obstacle(&self, now: &Replication) -> Option<&'static str> {
        if self.needs_list && !now.lists_replicas {
            Some(HIDDEN)
        } else if !self.can_prove_replicas && now.links().open > 0 {
            Some(UNPROVABLE)
        } else {
            None
        }
    }

    fn look(&self, session: &mut Session, command: Option<Cmd>) -> Result<Look, Failure> {
        let now = look(session, command, self.uses_waitaof)?;
        if now.replication.id != self.replication.id {
            return Err(Failure::new(Fault::Lost, "the server's replication ID has changed since the write"));
        }
        Ok(now)
    }

    /// Waits for the primary and for this many replicas. Returns the number that have acknowledged, unless `WAIT` is disabled.
    fn block(&self, session: &mut Session, replicas: u32, time: Duration) -> Result<(Option<u32>, Look), Failure> {
        let mut command = if self.uses_waitaof { cmd("WAITAOF").arg(1).clone() } else { cmd("WAIT") };
        // A timeout of 0 means none.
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

    /// Waits until the primary runs no sync in the background, and fails if its last one has failed. `persistence` is from the look
    /// after `WAITAOF`.
    fn await_sync(&self, session: &mut Session, mut persistence: String) -> Result<AppendOnlyFile, Failure> {
        let began = Instant::now();
        while info_field(&persistence, "aof_pending_bio_fsync").is_some_and(|pending| pending != "0") {
            if began.elapsed() >= BLOCK_MAX {
                return Err(no_sync());
            }
            thread::sleep(PAUSE);
            persistence = self.look(session, None)?.persistence;
        }
        // The server reads the status before the number of syncs, so a sync may have failed in between.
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
        "the server did not sync its append-only file within {BLOCK_MAX:?}: check its disk, and that appendfsync is everysec or always"
    );
    Failure::new(Fault::TimedOut, why)
}

/// Fails unless the replicas of the server can confirm a write. Returns its replication ID, if it shows one.
pub(super) fn check(session: &mut Session) -> Result<Option<String>, Failure> {
    let before = Before::of(session)?;
    match before.obstacle(&before.replication) {
        Some(why) => Err(Failure::new(Fault::Refused, Unconfirmable(why.into()))),
        None => Ok(before.replication.id),
    }
}

/// Waits for the primary, and for at most `wait` for all replicas, which are at least `expected`. Waits for several primaries
/// share the time at which they `began`. Also returns the primary's file, if its sync still has to be proved.
pub(super) fn wait(
    session: &mut Session,
    before: &Before,
    expected: u32,
    wait: Wait<'_>,
    began: &mut Option<Instant>,
) -> Result<(Counts, Option<AppendOnlyFile>), Failure> {
    let (mut counted, mut now) = before.block(session, 0, BLOCK_MAX)?;
    let unproved = match before.uses_waitaof && session.syncs_slowly {
        true => Some(before.await_sync(session, std::mem::take(&mut now.persistence))?),
        false => None,
    };
    let (written, began) = (now.replication.offset, *began.get_or_insert_with(Instant::now));
    let mut tally = Tally::new(before.replication.links().open);
    loop {
        let (links, behind) = (now.replication.links(), now.replication.behind(written));
        if let Some(why) = before.obstacle(&now.replication) {
            return Ok((Counts::new(links.names, 0).lacking(Some(why.into())), unproved));
        }
        let received = links.open - behind.len() as u32;
        let acknowledged = counted.unwrap_or(received);
        tally.note(links, if before.can_prove_replicas { acknowledged } else { 0 });
        let left = wait().saturating_sub(began.elapsed());
        let Some(awaited) = tally.awaited(expected).filter(|_| !left.is_zero()) else {
            let why = || match before.uses_waitaof && received > acknowledged {
                true => Some(UNSYNCED.into()),
                false => lagging(&behind),
            };
            return Ok((tally.counts().explained_by(why), unproved));
        };
        if counted.is_none() {
            thread::sleep(left.min(PAUSE));
        }
        (counted, now) = before.block(session, awaited, left.min(PAUSE_MAX))?;
    }
}

/// What a logged database risks on this server, which its durability has accepted.
pub(super) fn risk(session: &mut Session) -> Result<Option<String>, Failure> {
    const OUTCOME: &str = "The feed's history repairs that as far as it reaches back. A store that comes back empty, or older than the \
        history, is refused and needs a restore from a backup";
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
