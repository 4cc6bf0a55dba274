//! Snapshots for reading without a transaction.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_types::{CommitNumber, Snapshot, WritePointer};
use seriatim_wire::HelloReply;

use crate::connection::call::Done;
use crate::error::Error;
use crate::util::clock::{Clock, SystemClock};

/// A snapshot for reading without a transaction. It needs no commit or abort. It does not hold back garbage collection,
/// so it expires after a time that the server sets (60 s by default).
///
/// It has no writes of its own, so [visibility levels](seriatim_types::Visibility) do not apply.
#[derive(Clone)]
pub struct ReadSnapshot {
    snapshot: Arc<Snapshot>,
    asked: Instant,
    age_max: Duration,
    clock: Arc<dyn Clock>,
}

impl ReadSnapshot {
    /// A snapshot that expires `age_max` after `asked`. Read `asked` from `clock` before the request, so that the age
    /// is never underestimated.
    pub fn new(snapshot: Arc<Snapshot>, asked: Instant, age_max: Duration, clock: Arc<dyn Clock>) -> ReadSnapshot {
        ReadSnapshot { snapshot, asked, age_max, clock }
    }

    pub(crate) fn from_reply(reply: Done, asked: Instant, hello: &HelloReply) -> Result<ReadSnapshot, Error> {
        let Done::Snapshot(snapshot) = reply else { return Err(reply.unexpected()) };
        let age_max = Duration::from_millis(u64::from(hello.limits.snapshot_age_ms));
        Ok(ReadSnapshot::new(snapshot, asked, age_max, Arc::new(SystemClock)))
    }

    /// The snapshot.
    ///
    /// # Errors
    /// [`Error::SnapshotTooOld`] after it has expired, because versions that it needs may be gone.
    pub fn get(&self) -> Result<&Arc<Snapshot>, Error> {
        let (age, max) = (self.age(), self.age_max);
        if age <= max { Ok(&self.snapshot) } else { Err(Error::SnapshotTooOld { age, max }) }
    }

    /// True if the snapshot includes this version. Call it after reading the store: success then proves that the read
    /// came before the expiry.
    ///
    /// # Errors
    /// [`Error::SnapshotTooOld`] after it has expired.
    pub fn is_visible(&self, version: WritePointer) -> Result<bool, Error> {
        Ok(self.get()?.is_visible(version))
    }

    /// True if the version belongs to an invalid transaction, also one that a crash left. Cleaning removes those.
    ///
    /// # Errors
    /// [`Error::SnapshotTooOld`] after it has expired.
    pub fn is_invalid(&self, version: WritePointer) -> Result<bool, Error> {
        Ok(self.get()?.invalid.contains(version))
    }

    /// The number of the last commit that the snapshot includes. Available after expiry too.
    pub fn csn(&self) -> CommitNumber {
        self.snapshot.csn
    }

    /// The time since the snapshot was requested.
    pub fn age(&self) -> Duration {
        self.clock.now().saturating_duration_since(self.asked)
    }

    /// The time until it expires, or zero.
    pub fn time_left(&self) -> Duration {
        self.age_max.saturating_sub(self.age())
    }
}

impl fmt::Debug for ReadSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadSnapshot")
            .field("snapshot", &self.snapshot.id)
            .field("csn", &self.snapshot.csn)
            .field("time_left", &self.time_left())
            .finish_non_exhaustive()
    }
}
