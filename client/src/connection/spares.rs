//! Spares: transactions at a table server that begin with a commit, for a later transaction that only writes.
//!
//! "Spares" in `formats/wire/TABLES.md` has the rules. The link's lock guards the pool. Whichever caller reads the
//! commit's reply puts the spare in, a lost connection empties the pool, and the [`super::keeper`] aborts the spares
//! that stay unused.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use seriatim_types::WritePointer;
use seriatim_wire::tables::Begin;

/// A spare is aborted when it has been unused for this long.
pub(super) const AGE: Duration = Duration::from_millis(100);
const TIMEOUTS_MS: RangeInclusive<u64> = 1000..=30_000;
const READY_MAX: usize = 4096;
const OPTIONS_MAX: usize = 64;
const PAUSE_MIN: u32 = 4;
const PAUSE_MAX: u32 = 4096;

/// The options that a spare must share with the transaction that uses it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct SpareOptions {
    is_serializable: bool,
    timeout_ms: u64,
    label: Option<Arc<str>>,
}

impl SpareOptions {
    /// `None` if a transaction with this begin takes no spare.
    pub fn of(begin: &Begin<'_>, label: Option<&Arc<str>>) -> Option<SpareOptions> {
        let Begin { is_serializable, timeout_ms, .. } = *begin;
        let has_usual_timeout = timeout_ms == 0 || TIMEOUTS_MS.contains(&timeout_ms);
        has_usual_timeout.then(|| SpareOptions { is_serializable, timeout_ms, label: label.cloned() })
    }

    /// The begin of such a spare.
    pub fn begin(&self) -> Begin<'_> {
        let SpareOptions { is_serializable, timeout_ms, .. } = *self;
        Begin { is_serializable, timeout_ms, label: self.label.as_deref().unwrap_or_default(), ..Begin::default() }
    }
}

/// How one transaction commits.
#[derive(Default)]
pub(crate) struct Plan {
    /// The spare to commit in.
    pub spare: Option<WritePointer>,
    /// Whether the commit should ask for a spare.
    pub wants_next: bool,
}

#[derive(Debug)]
pub(super) struct Spare {
    options: SpareOptions,
    pub(super) tx: WritePointer,
    pub(super) expires_at: Instant,
}

/// The spares of one connection.
#[derive(Debug, Default)]
pub(crate) struct Spares {
    /// Oldest first.
    pub(super) ready: VecDeque<Spare>,
    /// The commits that have asked for a spare and have no reply yet, by request ID.
    pub(super) asked: FxHashMap<u64, SpareOptions>,
    /// The time of the last commit with each set of options.
    committed_at: FxHashMap<SpareOptions, Instant>,
    /// The length of the next pause follows from it.
    pause: u32,
    /// The number of transactions that the current pause has left.
    pub(super) skips: u32,
    /// When the keeper calls `Link::expire_spares`. It stays set between two commits, so that they need not wake it.
    pub check_at: Option<Instant>,
}

impl Spares {
    /// Takes the newest spare with these options, if there is one.
    pub fn take(&mut self, options: &SpareOptions, now: Instant) -> Plan {
        if self.skips > 0 {
            self.skips -= 1;
            return Plan::default();
        }
        let newest = self.ready.iter().rposition(|spare| spare.options == *options && now < spare.expires_at);
        let spare = newest.and_then(|index| self.ready.remove(index)).map(|spare| spare.tx);
        let follows_closely = self.committed_at.get(options).is_some_and(|at| now < *at + AGE);
        Plan { spare, wants_next: (spare.is_some() || follows_closely) && self.ready.len() < READY_MAX }
    }

    /// Is told of each reply, with the spare that it has brought.
    #[inline]
    pub fn arrived(&mut self, request: u64, tx: Option<WritePointer>) {
        if !self.asked.is_empty()
            && let Some((options, tx)) = self.asked.remove(&request).zip(tx)
        {
            self.ready.push_back(Spare { options, tx, expires_at: Instant::now() + AGE });
        }
    }

    /// Records the commit, or the failed condition, of a transaction that could have used a spare.
    pub fn note_commit(&mut self, options: SpareOptions, used_spare: bool, now: Instant) {
        if self.committed_at.len() >= OPTIONS_MAX {
            self.committed_at.clear();
        }
        self.committed_at.insert(options, now);
        if used_spare {
            self.pause /= 2;
        }
    }

    /// Records that the commit of a spare has failed.
    pub fn note_miss(&mut self) {
        self.pause = (4 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX);
        self.skips = self.pause;
    }

    pub(super) fn count(&self) -> usize {
        self.ready.len() + self.asked.len()
    }
}
