//! How a transaction that is retried gets its turn on a hot key. `formats/wire/PROTOCOL.md` has the rule.

use std::time::{Duration, Instant};

use crate::change_set::{ChangeId, ChangeSet};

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
}

impl Priority {
    /// The last place in a queue, with the shortest lease and no reservation.
    pub fn new(queue: ChangeId) -> Priority {
        Priority { queue, age_ms: 0, lease_ms: 0, reserved: Vec::new() }
    }
}

/// Chooses the [`Priority`] of each attempt of one run. It reads the clock only for queued attempts.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct Contender {
    next: Option<Priority>,
    first_queued: Option<Instant>,
    begun: Option<Instant>,
    /// The IDs of all its conflicts. They are reserved first, in case the change set is too large.
    lost: Vec<ChangeId>,
    failures: u32,
}

impl Contender {
    /// `queue` is that of the first attempt.
    pub fn new(queue: Option<ChangeId>) -> Contender {
        Contender { next: queue.map(Priority::new), ..Contender::default() }
    }

    pub fn is_queued(&self) -> bool {
        self.next.is_some()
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
        let last = std::mem::replace(&mut self.next, lost.map(Priority::new));
        // An attempt with a reservation is no measure: it may have waited for a writer that it held up itself.
        let begun = self.begun.take().filter(|_| last.as_ref().is_some_and(|last| last.reserved.is_empty()));
        // The queue did not help: the winner is outside it, or the lease was too short.
        if let (Some(begun), Some(next)) = (begun, &mut self.next)
            && self.failures >= FAILURES_MIN
        {
            next.lease_ms = millis(2 * (now - begun));
            let checked = self.lost.iter().chain(&changes.writes).chain(&changes.reads).copied();
            next.reserved = checked.take(RESERVED_IDS_MAX).collect();
        }
        last.is_none() && self.is_queued()
    }
}

fn millis(time: Duration) -> u32 {
    time.as_millis().try_into().unwrap_or(u32::MAX)
}
