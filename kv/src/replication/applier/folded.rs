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
//! Nearly all adds and folds of a round meet these conditions, so the round lists only the exceptions. A counter that was folded only in part
//! has all its adds stored, and one that was folded in several portions has its folds stored as versions. That is never wrong, so a hash
//! is enough to list a counter.
//!
//! All of this is in the memory of one process. An applier without it stores the adds and the folds as versions.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashSet;
use seriatim_core::feed::{FeedPosition, Timeline};
use seriatim_core::{CommitNumber, WritePointer};

use crate::replication::feed::entry::{Decoded, Kind, Write};
use crate::replication::feed::row_hash::RowHash;
use crate::replication::garbage::left_out::LastFold;
use crate::replication::injected_bugs::Hooks;
use crate::rows::counter::rows::counter_prefix;
use crate::rows::row::ShortRow;

/// A counter that a round is to fold.
#[derive(Clone)]
pub(crate) struct ToFold {
    /// The counter's own row.
    pub row: ShortRow,
    /// The highest pointer among the counter's adds in the round.
    pub newest: WritePointer,
}

/// One round. It is for the adds in the `examined` entries with a pointer above `above` and up to `up_to`.
pub(crate) struct FoldRound {
    above: WritePointer,
    up_to: WritePointer,
    examined: RangeInclusive<CommitNumber>,
    /// The commits with the round's folds, in their order.
    commits: Vec<CommitNumber>,
    /// The highest transaction of these commits.
    last_tx: WritePointer,
    /// The counters that have an add above their last fold.
    unfolded: FxHashSet<RowHash>,
    /// The rows that may have a higher version than a fold of this round.
    rewritten: FxHashSet<RowHash>,
}

impl FoldRound {
    pub fn new(above: WritePointer, up_to: WritePointer, examined: RangeInclusive<CommitNumber>) -> FoldRound {
        let (unfolded, rewritten) = (FxHashSet::default(), FxHashSet::default());
        FoldRound { above, up_to, examined, commits: Vec::new(), last_tx: WritePointer(0), unfolded, rewritten }
    }

    /// Takes the folds from the entries that `is_own` accepts. `entries` must be consecutive, and start at or before the
    /// snapshots of these folds. `counters` must have each counter of the round's adds, in ascending order.
    pub fn note_folds(
        &mut self,
        counters: &[ToFold],
        entries: &[Decoded],
        is_own: impl Fn(CommitNumber) -> bool,
        hooks: Hooks,
    ) {
        let (own, others): (Vec<_>, Vec<_>) = entries.iter().partition(|entry| is_own(entry.csn));
        self.commits.extend(own.iter().map(|entry| entry.csn));
        self.last_tx = own.iter().map(|entry| entry.tx).max().unwrap_or_default();
        let mut folds = own.into_iter().flat_map(Decoded::writes).peekable();
        for ToFold { row, newest } in counters {
            let mut folded_to = None;
            while let Some(Write { kind, version, .. }) = folds.next_if(|fold| *fold.row == **row) {
                assert_eq!(kind, Kind::Fold(version), "a round commits only folds");
                // A long backlog of adds is folded in several portions.
                if folded_to.replace(version).is_some() {
                    self.rewritten.insert(RowHash::of(row));
                }
            }
            if folded_to < Some(*newest) {
                self.unfolded.insert(RowHash::of(row));
            }
        }
        assert!(folds.next().is_none(), "a round folds only its counters, and in their order");
        if hooks.folds_mind_other_writes() {
            self.rewritten.extend(others.into_iter().flat_map(Decoded::hashes).filter(|hash| !hash.is_add()));
        }
    }

    /// The last commit with folds of this round.
    fn last_csn(&self) -> CommitNumber {
        self.commits.last().copied().unwrap_or_default()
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
        if !round.commits.is_empty() {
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
        while self.rounds.pop_front_if(|round| round.last_csn() <= start).is_some() {}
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
            self.timeline == Some(reached.timeline) && round.last_tx <= bound && round.last_csn() > reached.csn
        };
        Folded(self.rounds.iter().filter(is_of_use).cloned().collect())
    }
}

/// Some rounds that have passed, oldest first.
#[derive(Default)]
pub(crate) struct Folded(Vec<Arc<FoldRound>>);

impl Folded {
    /// Whether a write of the entry `csn` is an add that may be left out.
    #[inline]
    pub fn covers(&self, csn: CommitNumber, write: Write<'_>) -> bool {
        let Some(round) = self.0.iter().find(|round| write.version <= round.up_to) else { return false };
        write.version > round.above
            && round.examined.contains(&csn)
            && counter_prefix(write.row).is_some()
            && (round.unfolded.is_empty() || !round.unfolded.contains(&RowHash::of(write.row).key()))
    }

    /// Whether a write of the entry `csn` is a fold that may be an overwrite.
    pub fn is_newest(&self, csn: CommitNumber, write: Write<'_>) -> bool {
        let round = self.0.iter().find(|round| csn <= round.last_csn());
        round.is_some_and(|round| round.commits.contains(&csn) && !round.rewritten.contains(&RowHash::of(write.row)))
    }

    /// The last of the folds. `None` if there is no round.
    pub fn last(&self) -> Option<LastFold> {
        Some(LastFold { csn: self.0.last()?.last_csn(), tx: self.0.iter().map(|round| round.last_tx).max()? })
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

    /// One round for the adds up to 50 in the entries 2 to 7. Its transaction 90 folds in the entry 9, after a put of `b`. It leaves `c`
    /// out, folds `d` only in part, and `e` in two portions.
    fn one_round() -> FoldRounds {
        let rows @ [a, b, _, d, e] = &[b"a", b"b", b"c", b"d", b"e"].map(|key| row(key));
        let to_fold = |(row, newest): (&Vec<u8>, u64)| ToFold { row: row[..].into(), newest: WritePointer(newest) };
        let counters = Vec::from_iter(rows.iter().zip([40, 50, 30, 45, 45]).map(to_fold));
        let put = Decoded::of(CommitNumber(8), WritePointer(80), &[write(Kind::Counter, b, 80)]).unwrap();
        let folds = [fold(a, 40), fold(b, 50), fold(d, 20), fold(e, 20), fold(e, 45)];
        let folds = Decoded::of(CommitNumber(9), WritePointer(90), &folds).unwrap();
        let mut rounds = FoldRounds::default();
        let above = rounds.begin(TIMELINE, SECOND, SECOND).unwrap();
        let mut round = FoldRound::new(above, WritePointer(50), CommitNumber(2)..=CommitNumber(7));
        round.note_folds(&counters, &[put, folds], |csn| csn.0 == 9, Hooks::default());
        rounds.end(TIMELINE, round, SECOND);
        rounds
    }

    fn passed(timeline: Timeline, bound: u64) -> Folded {
        one_round().passed(FeedPosition { timeline, csn: CommitNumber(1) }, WritePointer(bound))
    }

    fn covers(folded: &Folded, key: &[u8], version: u64) -> bool {
        let add = rows::of(&row(key), WritePointer(version), rows::Kind::Add);
        folded.covers(CommitNumber(2), write(Kind::Plain, &add, version))
    }

    #[test]
    fn add_is_left_out_only_below_a_fold_that_every_snapshot_sees() {
        let folded = passed(TIMELINE, 90);
        assert!(covers(&folded, b"a", 40) && covers(&folded, b"b", 45) && covers(&folded, b"e", 45));
        assert!(!covers(&folded, b"d", 45) && !covers(&folded, b"a", 55), "they are above their folds");
        let unexamined = rows::of_add(&row(b"z"), WritePointer(30));
        assert!([1, 8].iter().all(|csn| !folded.covers(CommitNumber(*csn), write(Kind::Plain, &unexamined, 30))));
        assert!(!covers(&folded, b"c", 30), "its counter has no fold");
        assert!(!folded.covers(CommitNumber(2), write(Kind::Counter, &row(b"a"), 30)), "it is a put");
        assert!(!covers(&passed(TIMELINE, 89), b"a", 40));
        assert!(!covers(&passed(Timeline(2), 90), b"a", 40));
    }

    #[test]
    fn fold_overwrites_unless_another_commit_has_written_its_row() {
        let folded = passed(TIMELINE, 90);
        assert!(folded.is_newest(CommitNumber(9), fold(&row(b"a"), 40)));
        assert!(!folded.is_newest(CommitNumber(9), fold(&row(b"b"), 50)));
        assert!(!folded.is_newest(CommitNumber(9), fold(&row(b"e"), 20)), "a later portion follows");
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
