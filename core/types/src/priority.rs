//! How a transaction that is retried gets its turn on a hot key. `formats/wire/PROTOCOL.md` has the rule.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use crate::change_set::{ChangeId, ChangeSet};
use crate::feed::FeedId;
use crate::feed::rows::RowRanges;

/// The most change IDs that one begin may reserve.
pub const RESERVED_IDS_MAX: usize = 4096;

/// Failed attempts before one may reserve. Ordinary contention is over by then, and refuses nobody in advance.
const FAILURES_MIN: u32 = 3;

/// What a queued begin asks for, after earlier waits and attempts of the same work.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Priority {
    /// The change ID in whose queue it waits.
    pub queue: ChangeId,
    /// The time since the work first queued. Older begins go first.
    pub age_ms: u32,
    /// How long the others wait for the transaction. The sequencer grants at least 250 ms, and by default at most 60 s.
    pub lease_ms: u32,
    /// IDs that no other transaction may change during the lease; at most [`RESERVED_IDS_MAX`].
    pub reserved: Vec<ChangeId>,
    /// Whether the transaction only reads the queue's ID. It then takes its turn together with the other readers.
    pub is_reader: bool,
    /// How many IDs at the end of `reserved` the transaction only reads. Other readers may reserve those at the same time.
    pub reserved_reads: usize,
    /// Ranges of a feed's rows that no other transaction may change during the lease.
    #[doc(hidden)]
    pub reserved_ranges: Option<(FeedId, RowRanges)>,
}

impl Priority {
    /// The last place in a queue, with the shortest lease and no reservation.
    pub fn new(queue: ChangeId) -> Priority {
        Priority {
            queue,
            age_ms: 0,
            lease_ms: 0,
            reserved: Vec::new(),
            is_reader: false,
            reserved_reads: 0,
            reserved_ranges: None,
        }
    }

    /// The reserved IDs that the transaction may change, and those that it only reads.
    pub fn reserved_writes_and_reads(&self) -> (&[ChangeId], &[ChangeId]) {
        self.reserved.split_at(self.reserved.len().saturating_sub(self.reserved_reads))
    }

    /// Reserves no IDs but the first `len`, and no ranges if that leaves none.
    pub fn limit_reservation(&mut self, len: usize) {
        self.reserved_reads = self.reserved_reads.saturating_sub(self.reserved.len().saturating_sub(len));
        self.reserved.truncate(len);
        if self.reserved.is_empty() {
            self.reserved_ranges = None;
        }
    }

    /// Reserves the IDs of these conflicts, and as many other IDs of the change set as fit.
    fn reserve(&mut self, lost: &[ChangeId], changes: &ChangeSet) {
        let checked = lost.iter().chain(&changes.writes).chain(&changes.reads).take(RESERVED_IDS_MAX);
        let mut reads: HashSet<_> = checked.clone().collect();
        for changed in changes.writes.iter().chain(&changes.marks) {
            reads.remove(changed);
        }
        let (reads, writes): (Vec<_>, Vec<_>) = checked.partition(|id| reads.contains(id));
        self.reserved_reads = reads.len();
        self.reserved = [writes, reads].concat();
    }
}

/// Chooses the [`Priority`] of each attempt of one run. It reads the clock only for queued attempts.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct Contender {
    /// Most runs never queue, and would only copy the space for it.
    next: Option<Box<Priority>>,
    first_queued: Option<Instant>,
    begun: Option<Instant>,
    /// The IDs of all its conflicts. They are reserved first, in case the change set is too large.
    lost: Vec<ChangeId>,
    failures: u32,
}

impl Contender {
    /// `queue` is that of the first attempt.
    #[inline]
    pub fn new(queue: Option<ChangeId>) -> Contender {
        Contender { next: queue.map(|id| Box::new(Priority::new(id))), ..Contender::default() }
    }

    pub fn is_queued(&self) -> bool {
        self.next.is_some()
    }

    /// The priority of the next attempt, without its age.
    #[inline]
    pub fn next(&self) -> Option<&Priority> {
        self.next.as_deref()
    }

    /// The priority for a begin that is sent now, or `None` for an ordinary begin.
    #[inline]
    pub fn priority(&mut self, now: impl FnOnce() -> Instant) -> Option<&Priority> {
        let (next, now) = (self.next.as_mut()?, now());
        next.age_ms = millis(now - *self.first_queued.get_or_insert(now));
        Some(next)
    }

    /// Notes that the attempt's transaction has begun.
    #[inline]
    pub fn begun(&mut self, now: impl FnOnce() -> Instant) {
        self.begun = self.is_queued().then(now);
    }

    /// Notes a failed attempt, with the ID over which it `lost` a conflict. Returns true if the next one waits in a queue
    /// instead of pausing.
    pub fn failed(&mut self, lost: Option<ChangeId>, changes: &ChangeSet, now: Instant) -> bool {
        self.lost.extend(lost.filter(|id| !self.lost.contains(id)));
        self.failures = self.failures.saturating_add(1);
        let next = lost.map(|id| Box::new(Priority { is_reader: changes.only_reads(id), ..Priority::new(id) }));
        let last = std::mem::replace(&mut self.next, next);
        // An attempt with a reservation is no measure: it may have waited for a writer that it held up itself.
        let begun = self.begun.take().filter(|_| last.as_ref().is_some_and(|last| last.reserved.is_empty()));
        // The queue did not help: the winner is outside it, or the lease was too short.
        if let (Some(begun), Some(next)) = (begun, &mut self.next)
            && self.failures >= FAILURES_MIN
        {
            next.lease_ms = millis(2 * (now - begun));
            next.reserve(&self.lost, changes);
        }
        last.is_none() && self.is_queued()
    }

    /// If the next attempt reserves IDs, makes it reserve these ranges too.
    pub fn reserve_ranges(&mut self, ranges: impl FnOnce() -> Option<(FeedId, RowRanges)>) {
        if let Some(next) = self.next.as_mut().filter(|next| !next.reserved.is_empty()) {
            next.reserved_ranges = ranges();
        }
    }
}

fn millis(time: Duration) -> u32 {
    time.as_millis().try_into().unwrap_or(u32::MAX)
}
