//! Proves that a write has been synced on a Redis server that syncs only once a second.
//!
//! Under `appendfsync everysec`, many versions of Redis and Valkey answer `WAITAOF` as soon as a write is in the
//! append-only file. They answer before the file's sync has begun, while it runs, and even after it has failed. So the
//! answer proves only that the write is in the file.
//!
//! A *confirmation*, the proof that a write is durable, therefore takes two *rounds*, more than a second apart. Each
//! round is a write and a wait for that write. When the server appends the second write, it either has begun a sync
//! since the first round, or begins a sync now. The second round ends only once `INFO` shows that no sync is running
//! and none has failed. That proves that the first round's write is synced. It proves nothing about the second round's
//! own write.
//!
//! A database asks periodically which of its writes are durable, and these requests are a second apart anyway. Each
//! serves as the second round of the previous confirmation, and so need not sleep.
//!
//! Replicas answer `WAITAOF` too early in the same way, and their primary cannot see their syncs. For a replica, the
//! second round shows only that it has begun to sync the first write.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use redis::Value;

use super::settings::info_field;
use crate::StoreError;
use crate::partitions::Wait;
use crate::partitions::replicas::Counts;

/// The least time between the two writes that prove a sync: the server's sync period of one second, plus a margin in
/// case its clock runs slower than the client's.
const SYNC_PERIOD: Duration = Duration::from_millis(1_020);
/// The time between two calls of [`Plan::is_closing`], which ends the wait for a sync if the database is closing.
const PAUSE: Duration = Duration::from_millis(20);
/// The number of times that `prove` tries to prove a sync with a further write, before it gives up.
const ATTEMPTS_MAX: usize = 3;

/// The state of the append-only file of a primary that syncs only once a second. Two writes a second apart prove that
/// the first write is synced only if this state is the same after both.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct AppendOnlyFile {
    /// The server's replication ID, which changes in a failover.
    server: Option<String>,
    /// In a cluster, the hash slots that were written on this primary. They differ between two rounds if a slot has
    /// moved.
    slots: Vec<u16>,
    /// The counter `aof_delayed_fsync`: how often the server wrote to the file without waiting for a slow sync. Each
    /// such write may have put off the next sync by a second.
    delayed_syncs: Option<String>,
    /// The counter `aof_rewrites`. Each rewrite opens a new file, and `INFO` does not show whether the last sync of the
    /// old file succeeded.
    rewrites: Option<String>,
}

impl AppendOnlyFile {
    /// Reads the state from `info`, a reply to `INFO persistence`. `server` is the server's replication ID.
    pub fn of(server: Option<String>, info: &str) -> AppendOnlyFile {
        let field = |name| info_field(info, name).map(String::from);
        AppendOnlyFile {
            server,
            slots: Vec::new(),
            delayed_syncs: field("aof_delayed_fsync"),
            rewrites: field("aof_rewrites"),
        }
    }

    pub fn with_slots(self, slots: &[u16]) -> AppendOnlyFile {
        AppendOnlyFile { slots: slots.to_vec(), ..self }
    }
}

/// The result of one round of a confirmation (a proof that a write is durable): a write to one or more primaries, and
/// the wait for their acknowledgements.
pub(super) struct Round {
    pub replies: Vec<Value>,
    pub counts: Counts,
    /// The append-only files of the primaries that may not have synced the write yet. If the list is empty, no second
    /// round is needed.
    pub unproved: Vec<AppendOnlyFile>,
    pub ended: Instant,
}

/// The parameters of a confirmation, which waits until a write is durable on the primaries and their replicas.
pub(super) struct Plan<'a> {
    /// The number of replicas to wait for, even if fewer are connected.
    pub replicas: u32,
    pub wait: Wait<'a>,
    /// The last round of an earlier confirmation with the same calls (its [`Proof::next`]), if the caller accepts
    /// replies of that age. It serves as the first round, which saves the wait of a second.
    pub earlier: Option<Arc<Round>>,
    /// Returns true if the database is closing. The confirmation then stops waiting for the server's next sync, and
    /// fails.
    pub is_closing: &'a dyn Fn() -> bool,
}

impl<'a> Plan<'a> {
    /// A plan that reuses no earlier round, so that the replies show the store's state at or after this call.
    pub fn fresh(replicas: u32, wait: Wait<'a>) -> Plan<'a> {
        Plan { replicas, wait, earlier: None, is_closing: &|| false }
    }
}

/// The proof that a write is durable: the replies to a write that the primaries have synced, and how many replicas have
/// that write.
pub(super) struct Proof<T> {
    pub replies: Vec<T>,
    pub counts: Counts,
    /// The second round, whose write proved the sync of the first write and is not itself proved yet. The next proof
    /// can use it as its first round. `None` if one round was enough.
    pub next: Option<Arc<Round>>,
}

/// Calls `round`, which writes and waits for acknowledgements, until the write of one round is proved to be synced. A
/// server that syncs each write needs one round. A server that syncs once a second needs at least two.
pub(super) fn prove(
    action: &'static str,
    Plan { replicas, wait, earlier, is_closing }: Plan<'_>,
    round: impl Fn(Wait<'_>) -> Result<Round, StoreError>,
) -> Result<Proof<Value>, StoreError> {
    let mut is_fresh = earlier.is_none();
    let mut first = earlier.map_or_else(|| round(wait).map(Arc::new), Ok)?;
    for _ in 0..ATTEMPTS_MAX {
        if first.unproved.is_empty() {
            return Ok(Proof { replies: first.replies.clone(), counts: first.counts.clone(), next: None });
        }
        while let Some(left) = SYNC_PERIOD.checked_sub(first.ended.elapsed()) {
            if is_closing() {
                return Err(StoreError::refused(action, "the database is closing"));
            }
            thread::sleep(left.min(PAUSE));
        }
        // If the first round of this same call has waited in vain for a replica, the second round does not wait for
        // replicas again. The result lacks that replica either way.
        let lacks_replica = !first.counts.has_all(if is_fresh { replicas } else { 0 });
        let second = if lacks_replica && is_fresh { round(&|| Duration::ZERO)? } else { round(wait)? };
        let second = Arc::new(second);
        if second.unproved == first.unproved {
            let counts = if lacks_replica { first.counts.clone() } else { second.counts.clone() };
            return Ok(Proof { replies: first.replies.clone(), counts, next: Some(second) });
        }
        first = second;
        is_fresh = true;
    }
    let why = "the server keeps putting off the sync of its append-only file: check whether its disk is overloaded";
    Err(StoreError::doubtful(action, why))
}
