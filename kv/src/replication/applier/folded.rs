//! What the rounds of prompt folds (`garbage/prompt_fold.rs`) have folded, and which work that spares the applier.
//!
//! A round has *passed* once the short bound has reached all its transactions. Every snapshot then sees its folds.
//!
//! - **An add is left out** of its step if a fold of a passed round covers it. That is the condition on which the collector
//!   removes a stored add: each reader finds the fold, in the store or in its mirror. The step raises the header's bound, by which an
//!   older snapshot notices. The fold usually comes later in the feed than the step ends, so the step also records that it
//!   depends on the fold (`garbage/left_out.rs`).
//! - **A fold is an overwrite** if no other commit has written the counter's own row since the fold's snapshot. The fold is then
//!   the row's newest version. No garbage record lists it, so the collector repeats the fold if it hides stored adds (`garbage/fold.rs`).
//!
//! All of this is in the memory of one process. An applier without it stores the adds and the folds as versions.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use seriatim_core::feed::{FeedPosition, Timeline};
use seriatim_core::{CommitNumber, WritePointer};

use crate::replication::feed::entry::{Decoded, Kind, Write};
use crate::replication::garbage::left_out::LastFold;
use crate::replication::injected_bugs::Hooks;
use crate::rows::row::ShortRow;

/// The last fold of one counter in a round.
struct Fold {
    version: WritePointer,
    csn: CommitNumber,
    /// Whether the counter's own row has no higher version up to this commit.
    is_newest: bool,
}

/// One round. It is for the adds with a pointer above `above` and up to `up_to`.
pub(crate) struct FoldRound {
    above: WritePointer,
    up_to: WritePointer,
    /// The last commit with folds of this round, and the highest transaction with such folds.
    last_csn: CommitNumber,
    last_tx: WritePointer,
    /// By the counter's own row.
    folds: HashMap<ShortRow, Fold>,
}

impl FoldRound {
    pub fn new(above: WritePointer, up_to: WritePointer) -> FoldRound {
        let (last_csn, last_tx) = (CommitNumber(0), WritePointer(0));
        FoldRound { above, up_to, last_csn, last_tx, folds: HashMap::default() }
    }

    /// Takes the folds from the entries that `is_own` accepts. `entries` must be consecutive, and start at or before the
    /// snapshots of these folds.
    pub fn note_folds(&mut self, entries: &[Decoded], is_own: impl Fn(CommitNumber) -> bool, hooks: Hooks) {
        let (own, others): (Vec<_>, Vec<_>) = entries.iter().partition(|entry| is_own(entry.csn));
        self.folds.reserve(own.iter().map(|entry| entry.write_count()).sum());
        for entry in own {
            self.last_csn = entry.csn;
            self.last_tx = self.last_tx.max(entry.tx);
            for Write { kind, row, version, .. } in entry.writes() {
                assert_eq!(kind, Kind::Fold(version), "a round commits only folds");
                self.folds.insert(ShortRow::from(row), Fold { version, csn: entry.csn, is_newest: true });
            }
        }
        for write in others.into_iter().flat_map(Decoded::writes) {
            if let Some(fold) = self.folds.get_mut(write.row) {
                fold.is_newest &= !hooks.folds_mind_other_writes();
            }
        }
    }
}

/// The rounds of one process on one timeline.
#[derive(Default)]
pub(crate) struct FoldRounds {
    timeline: Option<Timeline>,
    /// The rounds with folds that the stores may still lack, oldest first.
    rounds: VecDeque<Arc<FoldRound>>,
    /// No later round is for an add up to this pointer.
    examined_to: WritePointer,
    /// When the last round has ended, unless it has failed.
    ended_at: Option<Duration>,
    /// No round begins before this time.
    due: Duration,
}

impl FoldRounds {
    /// If a round is due, returns the pointer above which its adds are. The next round is due after `period`.
    pub fn begin(&mut self, timeline: Timeline, now: Duration, period: Duration) -> Option<WritePointer> {
        if self.timeline != Some(timeline) {
            *self = FoldRounds { timeline: Some(timeline), ..FoldRounds::default() };
        }
        if now < self.due {
            return None;
        }
        self.due = now + period;
        Some(self.examined_to)
    }

    /// Takes the result of the round that has begun last.
    pub fn end(&mut self, timeline: Timeline, round: FoldRound, now: Duration) {
        assert!(self.timeline == Some(timeline) && self.examined_to == round.above, "two rounds have overlapped");
        self.examined_to = self.examined_to.max(round.up_to);
        self.ended_at = Some(now);
        if !round.folds.is_empty() {
            self.rounds.push_back(Arc::new(round));
        }
    }

    /// Lets no round begin before `due`, and no entry wait for a round meanwhile.
    pub fn rest_until(&mut self, due: Duration) {
        self.due = due;
        self.ended_at = None;
    }

    /// Forgets the rounds whose entries are all at or before the start of the mirror.
    pub fn forget_up_to(&mut self, start: CommitNumber) {
        while self.rounds.pop_front_if(|round| round.last_csn <= start).is_some() {}
    }

    /// The pointer up to which adds have nothing to wait for, at this short `bound`. No add waits unless a round has ended
    /// since the time `recently`, because the next round may never come.
    pub fn folded_to(&self, timeline: Timeline, bound: WritePointer, recently: Duration) -> WritePointer {
        if self.timeline != Some(timeline) || self.ended_at.is_none_or(|ended_at| ended_at < recently) {
            return WritePointer::MAX;
        }
        self.rounds.iter().find(|round| round.last_tx > bound).map_or(self.examined_to, |round| round.above)
    }

    /// The rounds that the short `bound` has passed, for steps that start at `reached` or later.
    pub fn passed(&self, reached: FeedPosition, bound: WritePointer) -> Folded {
        let is_of_use = |round: &&Arc<FoldRound>| {
            self.timeline == Some(reached.timeline) && round.last_tx <= bound && round.last_csn > reached.csn
        };
        Folded(self.rounds.iter().filter(is_of_use).cloned().collect())
    }
}

/// Some rounds that have passed, oldest first.
#[derive(Default)]
pub(crate) struct Folded(Vec<Arc<FoldRound>>);

impl Folded {
    /// Whether a write is an add that may be left out.
    #[inline]
    pub fn covers(&self, write: Write<'_>) -> bool {
        let Some(round) = self.0.iter().find(|round| write.version <= round.up_to) else { return false };
        let fold = write.counter_of_add().and_then(|counter| round.folds.get(&counter[..]));
        fold.is_some_and(|fold| fold.version >= write.version)
    }

    /// Whether a write of the entry `csn` is a fold that may be an overwrite.
    pub fn is_newest(&self, csn: CommitNumber, write: Write<'_>) -> bool {
        let round = self.0.iter().find(|round| csn <= round.last_csn);
        round.and_then(|round| round.folds.get(write.row)).is_some_and(|fold| fold.csn == csn && fold.is_newest)
    }

    /// The last of the folds. `None` if there is no round.
    pub fn last(&self) -> Option<LastFold> {
        Some(LastFold { csn: self.0.last()?.last_csn, tx: self.0.iter().map(|round| round.last_tx).max()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::counter::rows;
    use crate::rows::row::Table;

    const TIMELINE: Timeline = Timeline(1);
    const SECOND: Duration = Duration::from_secs(1);

    fn row(key: &[u8]) -> Vec<u8> {
        Table::new("t").row(key).unwrap()
    }

    fn write(kind: Kind, row: &[u8], version: u64) -> Write<'_> {
        Write { kind, row, version: WritePointer(version), value: Some(&[0; 8]), partition: Some(0) }
    }

    fn fold(row: &[u8], version: u64) -> Write<'_> {
        write(Kind::Fold(WritePointer(version)), row, version)
    }

    /// One round for the adds up to 50. Its transaction 90 folds `a` and `b` in the entry 9, after a put of `b`.
    fn one_round() -> FoldRounds {
        let (a, b) = (row(b"a"), row(b"b"));
        let put = Decoded::of(CommitNumber(8), WritePointer(80), &[write(Kind::Counter, &b, 80)]).unwrap();
        let folds = Decoded::of(CommitNumber(9), WritePointer(90), &[fold(&a, 40), fold(&b, 50)]).unwrap();
        let mut rounds = FoldRounds::default();
        let above = rounds.begin(TIMELINE, SECOND, SECOND).unwrap();
        let mut round = FoldRound::new(above, WritePointer(50));
        round.note_folds(&[put, folds], |csn| csn.0 == 9, Hooks::default());
        rounds.end(TIMELINE, round, SECOND);
        rounds
    }

    fn passed(timeline: Timeline, bound: u64) -> Folded {
        one_round().passed(FeedPosition { timeline, csn: CommitNumber(1) }, WritePointer(bound))
    }

    fn covers(folded: &Folded, key: &[u8], version: u64) -> bool {
        let add = rows::of(&row(key), WritePointer(version), rows::Kind::Add);
        folded.covers(write(Kind::Plain, &add, version))
    }

    #[test]
    fn add_is_left_out_only_below_a_fold_that_every_snapshot_sees() {
        let folded = passed(TIMELINE, 90);
        assert!(covers(&folded, b"a", 40) && covers(&folded, b"b", 45));
        assert!(!covers(&folded, b"a", 45), "it is above the fold");
        assert!(!covers(&folded, b"c", 30), "its counter has no fold");
        assert!(!folded.covers(write(Kind::Counter, &row(b"a"), 30)), "it is a put");
        assert!(!covers(&passed(TIMELINE, 89), b"a", 40));
        assert!(!covers(&passed(Timeline(2), 90), b"a", 40));
    }

    #[test]
    fn fold_overwrites_unless_another_commit_has_written_its_row() {
        let folded = passed(TIMELINE, 90);
        assert!(folded.is_newest(CommitNumber(9), fold(&row(b"a"), 40)));
        assert!(!folded.is_newest(CommitNumber(9), fold(&row(b"b"), 50)));
        assert!(!folded.is_newest(CommitNumber(7), fold(&row(b"a"), 20)), "it is a collector's fold");
    }

    #[test]
    fn adds_wait_until_their_round_has_passed_or_rounds_stop() {
        let mut rounds = one_round();
        let folded_to =
            |rounds: &FoldRounds, bound, recently| rounds.folded_to(TIMELINE, WritePointer(bound), recently);
        assert_eq!([89, 90].map(|bound| folded_to(&rounds, bound, SECOND).0), [0, 50]);
        assert_eq!(folded_to(&rounds, 89, 2 * SECOND), WritePointer::MAX);
        rounds.rest_until(5 * SECOND);
        assert_eq!(folded_to(&rounds, 89, SECOND), WritePointer::MAX);
        assert_eq!([4, 5].map(|now| rounds.begin(TIMELINE, now * SECOND, SECOND)), [None, Some(WritePointer(50))]);
    }
}
