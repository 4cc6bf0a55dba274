//! Decides how much work a consumer gets in one transaction, from what became of its earlier transactions.
//!
//! - After a commit, the next work is sized to take a quarter of the lifetime and to have small effects.
//! - After a failure, the server cannot tell which commit was the cause, so it hands out that batch one commit at a time.
//! - A commit that has failed alone, by its size or twice by its time, is split into pieces (`take/split.rs`), if the
//!   consumer accepts pieces. An error of the function, a conflict or a crash never splits a commit, because the same commit may succeed whole next time.
//!
//! A pace is only advice, which each table server keeps in its memory. The consumer's record alone says which effects have
//! happened, so a pace that is lost or wrong costs only failed attempts. No lock is held during I/O.

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use seriatim_core::{CommitNumber, WritePointer};
use seriatim_wire::tables::ITEMS_MAX;

/// The size of the first work, when nothing is known about the function. A failed batch repeats the function's effects
/// outside the database, so this is well below the default batch.
const FIRST_ITEMS: usize = 16;
/// Work has at most this many times the items of work that has committed.
const GROWTH: usize = 4;
/// Work is sized to take the lifetime divided by this number, which leaves room for commits that are slower.
const LIFETIME_DIVISOR: u32 = 4;
/// Work is sized to have effects of this size, which fit the memory of a small server. Larger batches would save little.
const EFFECT_BYTES: usize = 2 << 20;
/// One attempt may outlast its lifetime by accident, as when its process is paused.
const OVERRUNS_BEFORE_SPLIT: u32 = 2;
/// A pace outlasts the pauses with which supervisors restart a failing process.
const KEPT: Duration = Duration::from_secs(3600);
/// A commit gets another chance to succeed whole for at most this many different lifetimes.
const LIFETIMES_MAX: usize = 4;

/// The work of one transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Unit {
    /// A hash of the stored record that the work follows.
    pub place: u64,
    /// The number of whole commits.
    pub commits: usize,
    /// The number of rows of the first copy.
    pub rows: usize,
    /// The number of changes and messages, if the work is a piece of a commit.
    pub of_piece: usize,
    /// The number of the commit, if the work is one whole commit that could be split.
    pub splittable: Option<CommitNumber>,
}

impl Unit {
    pub fn items(&self) -> usize {
        self.commits.saturating_add(self.rows).saturating_add(self.of_piece)
    }

    pub fn can_shrink(&self) -> bool {
        self.items() > 1 || self.splittable.is_some()
    }
}

/// Why work has not committed. Of several reports for the same work, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    Conflict,
    /// Any other reason, such as an error of the function or the end of its process.
    Unfinished,
    TooSlow,
    TooLarge,
}

/// What a function has needed for its work.
#[derive(Clone, Copy)]
pub(super) struct Cost {
    pub time: Duration,
    /// The time that the function could have taken.
    pub time_max: Duration,
    pub bytes: usize,
}

/// The limits of a consumer's next work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Allowance {
    /// The most commits and rows together.
    pub items: usize,
    /// The most changes and messages in a piece.
    pub of_piece: usize,
    /// The commit that has to be split.
    pub split: Option<CommitNumber>,
    /// Identifies this allowance in [`Pace::note_failure`].
    pub round: u64,
}

/// What the server has learnt about one consumer.
pub(super) struct Pace {
    items: usize,
    of_piece: usize,
    /// The number of commits that are still to be handed out one at a time.
    singles: usize,
    /// The place of the latest request. The four fields below hold only for this place.
    place: u64,
    /// The lifetimes that requests have had, at most [`LIFETIMES_MAX`].
    lifetimes_ms: Vec<Option<u64>>,
    /// A failure that the next request takes into account. Only that request shows that no other process has committed
    /// the same work.
    setback: Option<(Unit, Cause)>,
    overruns: u32,
    split: Option<CommitNumber>,
    /// Grows with each failure that has counted, so that processes which fail at the same time count once.
    round: u64,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace {
            items: FIRST_ITEMS,
            of_piece: 1,
            singles: 0,
            place: 0,
            lifetimes_ms: Vec::new(),
            setback: None,
            overruns: 0,
            split: None,
            round: 0,
        }
    }
}

impl Pace {
    /// The limits for a request that has read the record `place`. `too_large` is work whose effects the client has refused.
    pub fn allow(&mut self, place: u64, lifetime_ms: Option<u64>, too_large: Option<Unit>) -> Allowance {
        if place != self.place {
            (self.place, self.setback) = (place, None);
            self.lifetimes_ms.clear();
        }
        // With a new lifetime, the commit gets another chance to succeed whole. Processes with different lifetimes take
        // turns, and must not start the count of overruns anew each time.
        if !self.lifetimes_ms.contains(&lifetime_ms) && self.lifetimes_ms.len() < LIFETIMES_MAX {
            self.lifetimes_ms.push(lifetime_ms);
            self.forget_split();
        }
        if let Some(unit) = too_large {
            self.note_failure(unit, self.round, Cause::TooLarge);
        }
        if let Some((unit, cause)) = self.setback.take() {
            self.shrink(unit, cause);
        }
        let items = if self.singles > 0 { 1 } else { self.items };
        Allowance { items, of_piece: self.of_piece, split: self.split, round: self.round }
    }

    /// Gives the commit that has failed alone another chance to succeed whole.
    pub fn forget_split(&mut self) {
        (self.overruns, self.split) = (0, None);
    }

    pub fn note_failure(&mut self, unit: Unit, round: u64, cause: Cause) {
        let is_current = (unit.place, round) == (self.place, self.round);
        if is_current && self.setback.is_none_or(|(_, earlier)| earlier < cause) {
            self.setback = Some((unit, cause));
        }
    }

    fn shrink(&mut self, unit: Unit, cause: Cause) {
        self.round += 1;
        let limit = self.limit_for(unit);
        if cause == Cause::Conflict {
            // A shorter transaction with fewer keys conflicts less often.
            *limit = unit.items().div_ceil(2);
            return;
        }
        *limit = 1;
        self.singles = self.singles.max(unit.commits.min(ITEMS_MAX));
        if unit.of_piece > 0 && cause == Cause::Unfinished {
            // The function may refuse pieces. Its next version gets the commit whole, unless a piece has committed.
            self.forget_split();
        }
        let Some(commit) = unit.splittable else { return };
        self.overruns += u32::from(cause == Cause::TooSlow);
        if cause == Cause::TooLarge || self.overruns >= OVERRUNS_BEFORE_SPLIT {
            self.split = Some(commit);
            self.of_piece = 1;
        }
    }

    pub fn note_commit(&mut self, unit: Unit, cost: Cost) {
        let items = unit.items() as u128;
        let in_time = items * (cost.time_max / LIFETIME_DIVISOR).as_nanos() / cost.time.as_nanos().max(1);
        let in_size = items * EFFECT_BYTES as u128 / cost.bytes.max(1) as u128;
        let fitting = usize::try_from(in_time.min(in_size)).unwrap_or(usize::MAX);
        let limit = self.limit_for(unit);
        *limit = fitting.clamp(1, (*limit).max(GROWTH * unit.items()));
        self.singles = self.singles.saturating_sub(unit.commits + unit.rows);
    }

    fn limit_for(&mut self, unit: Unit) -> &mut usize {
        if unit.of_piece > 0 { &mut self.of_piece } else { &mut self.items }
    }
}

/// The pace of a consumer, which its open transactions share.
#[derive(Clone, Default)]
pub(super) struct SharedPace(Arc<Mutex<Pace>>);

impl SharedPace {
    pub fn lock(&self) -> MutexGuard<'_, Pace> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The paces of the consumers that have lately asked this server for work. A consumer's first transaction identifies the
/// consumer, and tells it from a removed consumer of the same name.
#[derive(Default)]
pub(super) struct Paces(Mutex<HashMap<WritePointer, (SharedPace, Instant)>>);

impl Paces {
    pub fn of(&self, started: WritePointer) -> SharedPace {
        let now = Instant::now();
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (pace, used) = all.entry(started).or_insert_with(|| (SharedPace::default(), now));
        *used = now;
        pace.clone()
    }

    pub fn forget_unused(&self) {
        let now = Instant::now();
        self.0.lock().unwrap_or_else(PoisonError::into_inner).retain(|_, (pace, used)| {
            if Arc::strong_count(&pace.0) > 1 {
                *used = now;
            }
            now < *used + KEPT
        });
    }
}
