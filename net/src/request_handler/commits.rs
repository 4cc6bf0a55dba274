//! Commits, checks and aborts, with their metrics and warnings.

use std::convert::Infallible;

use seriatim_core::feed::FeedError;
use seriatim_core::{
    Advice, ChangeId, ChangeSet, Changes, CommitList, Decision, Full, Scratch, Sequencer, Status, Submission,
    WritePointer,
};
use seriatim_engine::driver::LargeSets;
use seriatim_engine::driver::decide::{self, Answer, CommitAnswers, Commits, Due, Progress};
use seriatim_engine::{Counts, Now};
use seriatim_wal::Storage;
use seriatim_wire::{CommitItem, CommitItems, Pointers, feed};

use super::{Cost, Handler, LogView, Origin, PendingReply, RequestHandler};

/// A frame with at most 4 KiB of commits counts as small.
const SMALL_COMMITS_BYTES: usize = 4 << 10;

/// The submission of an item whose lists are in `changes`.
pub(super) fn submission<'c>(item: &CommitItem<'_>, changes: &'c ChangeSet) -> Submission<'c> {
    Submission {
        changes: item.checked.map_or(Changes::Given(changes), Changes::Checked),
        checkpoints: item.checkpoints,
    }
}

/// The decision of a commit, unless its feed has denied it.
pub(super) type FeedDecision = Result<Decision, FeedError>;

/// The cost of a frame of commits that was read now, with this many bytes of change IDs and writes.
pub(super) fn commit_cost(bytes: usize, now: Now) -> Cost {
    Cost { bytes, received_at: Some(now.monotonic) }
}

/// One thread's access to conflict detection: its working memory, and its warning of large sets.
#[derive(Default)]
pub(crate) struct Decider {
    scratch: Scratch,
    large_sets: LargeSets,
    /// The commits and aborts of this turn, which earn credit for begins (`overload.rs`).
    pub(super) ended: u64,
}

impl Decider {
    pub fn scratch(&mut self) -> &mut Scratch {
        &mut self.scratch
    }

    /// Warns of a set of this many change IDs, if it is large.
    pub fn note_size(&mut self, core: &Sequencer, now: Now, tx: WritePointer, ids: usize) {
        self.large_sets.note(core.limits(), now.monotonic, tx, ids);
    }

    pub fn check(&mut self, core: &Sequencer, now: Now, tx: WritePointer, changes: &ChangeSet) -> Advice {
        self.note_size(core, now, tx, changes.len());
        core.can_commit(now.sequencer, tx, changes, &mut self.scratch)
    }

    /// Decides the commits of a frame, which ends before the index `end`. `singly` decides one, and also returns its
    /// transaction and its number of change IDs.
    #[inline]
    pub fn commit(
        &mut self,
        (log, counts, now): (&impl Progress, &Counts, Now),
        (commits, end): (&mut Commits<'_>, usize),
        mut singly: impl FnMut(&CommitList, usize, &mut Scratch) -> (WritePointer, usize, FeedDecision),
    ) -> Due<Vec<CommitAnswers>> {
        self.ended += (end - commits.position()) as u64;
        let mut answers = Vec::with_capacity(1);
        let singly = |list: &CommitList, index, scratch: &mut Scratch| {
            let (tx, ids, decision) = singly(list, index, scratch);
            self.large_sets.note(log.core().limits(), now.monotonic, tx, ids);
            counts.note_feed_decision(&decision);
            Ok::<_, Infallible>((tx, decision))
        };
        let Ok(due) = commits.decide_to(end, log, &mut self.scratch, singly, |next| answers.push(next));
        due.map(|()| answers)
    }
}

impl<L: LogView> Handler<L> {
    pub(super) fn commit(&mut self, origin: Origin<'_>, items: CommitItems<'_>, now: Now) {
        if self.has_no_space_for(items.bytes()) {
            return origin.overloaded(Full::EventRing);
        }
        let (due, ids) = self.commit_items(origin.id, items, now);
        self.answer_with_cost(origin, due, commit_cost(size_of::<ChangeId>() * ids, now));
    }

    pub(super) fn commit_with_writes(&mut self, origin: Origin<'_>, items: feed::CommitItems<'_>, now: Now) {
        let bytes = items.bytes();
        if self.has_no_space_for(bytes) {
            return origin.overloaded(Full::EventRing);
        }
        let due = self.commit_items_with_writes(origin.id, items, now);
        self.answer_with_cost(origin, due, commit_cost(bytes, now));
    }

    /// Small frames get twice the limit, so large ones are denied first. The protocol reports this as a full ring.
    fn has_no_space_for(&self, frame_bytes: usize) -> bool {
        self.waiting_bytes() > self.waiting_bytes_max * if frame_bytes <= SMALL_COMMITS_BYTES { 2 } else { 1 }
    }

    /// Returns the reply, and the number of change IDs.
    pub(super) fn commit_items(&mut self, id: u64, mut items: CommitItems<'_>, now: Now) -> (Due<PendingReply>, usize) {
        let (len, ids, log) = (items.len(), items.list_into(&mut self.commits), &self.group_commit);
        let commits = (&mut Commits::new(&mut self.commits, now.sequencer), len);
        let due = self.decider.commit((log, &self.counts, now), commits, |_, index, scratch| {
            // Items are decoded a second time only up to the last one that needs it.
            let item = items.nth(items.len() - (len - index)).expect("the item is in the list");
            let decision = log.core().commit(now.sequencer, item.tx, submission(&item, &item.change_set()), scratch);
            (item.tx, item.ids_len(), Ok(decision))
        });
        (due.map(|answers| PendingReply::Commit(id, answers)), ids)
    }

    pub(super) fn commit_items_with_writes(
        &mut self,
        id: u64,
        mut items: feed::CommitItems<'_>,
        now: Now,
    ) -> Due<PendingReply> {
        self.commits.clear();
        items.append_to(&mut self.commits);
        let (len, log) = (items.len(), &self.group_commit);
        let commits = (&mut Commits::new(&mut self.commits, now.sequencer), len);
        let due = self.decider.commit((log, &self.counts, now), commits, |_, index, scratch| {
            let (item, writes) = items.nth(items.len() - (len - index)).expect("the item is in the list");
            let (tx, changes) = (item.tx, item.change_set());
            (
                tx,
                item.ids_len(),
                log.core().commit_with_writes(now.sequencer, tx, submission(&item, &changes), &writes, scratch),
            )
        });
        due.map(|answers| PendingReply::CommitWithWrites(id, answers))
    }

    pub(super) fn check_items(&mut self, id: u64, items: CommitItems<'_>, now: Now) -> Due<PendingReply> {
        let (log, decider) = (&self.group_commit, &mut self.decider);
        let checks = items
            .map(|item| decide::checked(log, item.tx, decider.check(log.core(), now, item.tx, &item.change_set())));
        checks.collect::<Due<_>>().map(|checks| PendingReply::Checks(id, checks))
    }
}

impl<S: Storage> RequestHandler<S> {
    pub fn abort(&mut self, tx: WritePointer) -> Result<Due<Answer<Status>>, Full> {
        let Some(due) = decide::abort(self.group_commit.core(), tx)? else {
            return self.group_commit.abort_absent(tx);
        };
        self.counts.aborted.add(matches!(due.answer, Answer::Known(_)).into());
        Ok(due)
    }

    pub(super) fn abort_items(&mut self, all: Pointers<'_>) -> Result<Due<Vec<Answer<Status>>>, Full> {
        let (all, mut due) = (all.iter().collect::<Vec<_>>(), Due::now(Vec::with_capacity(all.len())));
        self.decider.ended += all.len() as u64;
        while let rest @ [tx, ..] = &all[due.answer.len()..] {
            if let Some(bulk) = decide::abort_bulk(self.group_commit.core(), rest) {
                let count = due.absorb(bulk);
                self.counts.aborted.add(count as u64);
                due.answer.resize_with(due.answer.len() + count, || Answer::Known(Status::Aborted));
            } else {
                let answer = due.absorb(self.abort(*tx)?);
                due.answer.push(answer);
            }
        }
        Ok(due)
    }
}
