//! Proves a sync of a server that syncs by its own clock.
//!
//! Under `appendfsync everysec`, many versions of Redis and Valkey answer `WAITAOF` once a write is in the append-only file: before its
//! sync has begun, while it runs, and after it has failed. So the answer proves only that the write is in the file.
//!
//! A confirmation therefore takes two *rounds*, each a write and a wait for it, more than a second apart. When the server appends the
//! second write, it either has begun a sync since the first round, or begins one now. The second round ends only once `INFO` shows
//! that no sync is running and none has failed. That proves the first round's write, and not its own.
//!
//! Routine confirmations are a second apart anyway. Each is the second round of the one before, and so waits for no clock.
//!
//! Replicas answer as early, and their primary cannot see their syncs. The second round shows that they have begun theirs.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use redis::Value;

use super::settings::info_field;
use crate::store::StoreError;
use crate::store::partitions::Wait;
use crate::store::partitions::replicas::Counts;

/// The server's period, and a margin for the rate of its clock.
const SYNC_PERIOD: Duration = Duration::from_millis(1_020);
/// The time between two checks of [`Plan::is_closing`].
const PAUSE: Duration = Duration::from_millis(20);
/// The pairs of rounds that a confirmation tries.
const ATTEMPTS_MAX: usize = 3;

/// The append-only file of a primary that syncs by its own clock. Two rounds prove a sync only if they find it equal.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct AppendOnlyFile {
    /// The replication ID.
    server: Option<String>,
    /// In a cluster, the slots that were written there.
    slots: Vec<u16>,
    /// The writes that did not wait for a slow sync. Each may have put off the next sync by a second.
    delayed_syncs: Option<String>,
    /// Each rewrite opens a new file, and `INFO` does not show the last sync of the old one.
    rewrites: Option<String>,
}

impl AppendOnlyFile {
    /// From `INFO persistence`.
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

/// A write to some primaries, and the wait for it.
pub(super) struct Round {
    pub replies: Vec<Value>,
    pub counts: Counts,
    /// The files in which the write may not be synced yet.
    pub unproved: Vec<AppendOnlyFile>,
    pub ended: Instant,
}

/// What a confirmation waits for.
pub(super) struct Plan<'a> {
    /// The least number of replicas.
    pub replicas: u32,
    pub wait: Wait<'a>,
    /// The [`Proof::next`] of an earlier confirmation with the same calls, if its replies will do.
    pub earlier: Option<Arc<Round>>,
    /// Whether the caller no longer wants to wait for the server's clock.
    pub is_closing: &'a dyn Fn() -> bool,
}

impl<'a> Plan<'a> {
    /// For replies that are read from now on.
    pub fn fresh(replicas: u32, wait: Wait<'a>) -> Plan<'a> {
        Plan { replicas, wait, earlier: None, is_closing: &|| false }
    }
}

/// The replies of a write that the primaries have synced.
pub(super) struct Proof<T> {
    pub replies: Vec<T>,
    pub counts: Counts,
    /// A later round, which is not proved yet.
    pub next: Option<Arc<Round>>,
}

/// Runs rounds until one is proved.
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
                return Err(StoreError::Refused { action, source: "the database is closing".into() });
            }
            thread::sleep(left.min(PAUSE));
        }
        // A replica that has missed the first round is not waited for twice in one call.
        let lacks_replica = !first.counts.has_all(if is_fresh { replicas } else { 0 });
        let second = Arc::new(if lacks_replica && is_fresh { round(&|| Duration::ZERO) } else { round(wait) }?);
        if second.unproved == first.unproved {
            let counts = if lacks_replica { first.counts.clone() } else { second.counts.clone() };
            return Ok(Proof { replies: first.replies.clone(), counts, next: Some(second) });
        }
        (first, is_fresh) = (second, true);
    }
    let why = "the server keeps putting off the sync of its append-only file: check whether its disk is overloaded";
    Err(StoreError::Doubtful { action, source: why.into() })
}
