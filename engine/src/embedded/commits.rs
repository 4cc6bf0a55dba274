//! Decides the commits of one call.

use std::cell::Cell;

use seriatim_core::feed::{FeedError, FeedWrites};
use seriatim_core::{
    Changes, CommitError, CommitNumber, Decision, Full, Scratch, SequencerTime, Status, Submission, WritePointer,
};

use super::Shared;
use super::log_writer::Step;
use crate::decide::{Answer, CommitAnswers, Commits, Progress, committed, not_in_progress};
use crate::failure::Failure;

const PREFETCHED_IDS_MAX: usize = 64;

thread_local! {
    /// For the calls that bring none.
    static SCRATCH: Cell<Option<Box<Scratch>>> = const { Cell::new(None) };
}

impl Shared {
    /// Decides one commit without writes, and waits until that is durable.
    pub(super) fn commit_one(
        &self,
        tx: WritePointer,
        submission: Submission<'_>,
    ) -> Result<Result<CommitNumber, CommitError>, Failure> {
        if self.has_run_out_of_space() {
            return Ok(Err(CommitError::Overloaded(Full::Disk)));
        }
        let mut scratch = SCRATCH.try_with(Cell::take).ok().flatten().unwrap_or_default();
        let called_at = self.started.0.elapsed();
        let now = self.time_at(called_at);
        let plain = match submission {
            Submission { changes: Changes::Given(changes), checkpoints: 0 } => {
                self.core.commit_plain(now, tx, changes, &mut scratch)
            }
            _ => None,
        };
        let outcome = match plain {
            Some((ticket, csn)) => {
                self.try_publish(now);
                self.wait_for(Some(ticket)).map(|()| Ok(csn))
            }
            None => self.commit_unusual(now, tx, submission, &mut scratch),
        };
        _ = SCRATCH.try_with(|kept| kept.set(Some(scratch)));
        self.note_commit_time(called_at, 1);
        outcome
    }

    #[inline(never)]
    fn commit_unusual(
        &self,
        now: SequencerTime,
        tx: WritePointer,
        submission: Submission<'_>,
        scratch: &mut Scratch,
    ) -> Result<Result<CommitNumber, CommitError>, Failure> {
        let decision = self.commit_singly(now, tx, submission, None, scratch)?;
        self.block_on(committed(self, tx, decision.expect("only writes are refused by a feed")), not_in_progress)
    }

    /// Decides the commits in order, each with the writes at its index, and waits until all decisions are durable.
    pub(super) fn commit_all<E: From<CommitError>>(
        &self,
        commits: &[(WritePointer, Submission<'_>)],
        writes: &[FeedWrites<'_>],
        scratch: &mut Scratch,
        of_feed: impl Fn(FeedError) -> E,
    ) -> Result<Vec<Result<CommitNumber, E>>, Failure> {
        let mut list = std::mem::take(&mut scratch.commits);
        list.clear();
        // The list stays empty for a lone commit, which gains nothing from it.
        if commits.len() > 1 {
            for (index, (tx, submission)) in commits.iter().enumerate() {
                list.push(*tx, *submission);
                writes.get(index).into_iter().for_each(|writes| list.attach(writes));
            }
        }
        let called_at = self.started.0.elapsed();
        let (now, mut outcomes, mut lookups) = (self.time_at(called_at), Vec::with_capacity(commits.len()), Vec::new());
        let mut absent = Vec::new();
        let mut due = Commits::new(&mut list, now).decide_to(
            commits.len(),
            self,
            scratch,
            |_, index, scratch| {
                let (tx, submission) = commits[index];
                self.commit_singly(now, tx, submission, writes.get(index), scratch).map(|decision| match decision {
                    // Their statuses need the writer's lock, which may take a sync to get. So they share it, below.
                    Ok(Decision::Unknown) => {
                        absent.push((index, tx));
                        (tx, Ok(Decision::Denied(CommitError::NotInProgress { tx, ended: Status::Forgotten })))
                    }
                    decision => (tx, decision),
                })
            },
            |answers| match answers {
                CommitAnswers::Bulk(bulk) => outcomes.extend(bulk.numbers().map(Ok)),
                CommitAnswers::One(Answer::Known(outcome)) => outcomes.push(outcome.map_err(E::from)),
                CommitAnswers::Denied(error) => outcomes.push(Err(of_feed(*error))),
                CommitAnswers::One(Answer::Lookup(tx)) => {
                    lookups.push((outcomes.len(), tx));
                    outcomes.push(Err(CommitError::NotInProgress { tx, ended: Status::Deciding }.into()));
                }
            },
        )?;
        scratch.commits = list;
        if !absent.is_empty()
            && let Ok(writer) = self.lock_writer()
        {
            for (index, tx) in absent {
                outcomes[index] = due
                    .absorb(committed(&*writer.group_commit, tx, Decision::Unknown))
                    .resolve(|tx| {
                        lookups.push((index, tx));
                        Err(CommitError::NotInProgress { tx, ended: Status::Deciding })
                    })
                    .map_err(E::from);
            }
        }
        if due.ticket.is_some_and(|ticket| !self.is_released(ticket)) {
            self.try_publish(now);
        }
        self.wait_for(due.ticket)?;
        self.note_commit_time(called_at, commits.len());
        // If the log has failed since, these outcomes stay unknown. The others are durable, and must not be lost with them.
        if !lookups.is_empty()
            && let Ok(writer) = self.lock_writer()
        {
            for (index, tx) in lookups {
                outcomes[index] = not_in_progress(writer.group_commit.published(), tx).map_err(E::from);
            }
        }
        Ok(outcomes)
    }

    /// Decides one commit. If the event ring is full, writes a group and tries again.
    #[inline]
    fn commit_singly(
        &self,
        now: SequencerTime,
        tx: WritePointer,
        submission: Submission<'_>,
        writes: Option<&FeedWrites<'_>>,
        scratch: &mut Scratch,
    ) -> Result<Result<Decision, FeedError>, Failure> {
        if let Changes::Given(changes) = submission.changes {
            // Claims are atomic operations, which would wait for one bucket after the other.
            if changes.len() <= PREFETCHED_IDS_MAX {
                self.core.prefetch(tx, submission.changes);
            }
            self.note_large(tx, changes);
        }
        let mut decision = self.commit(now, tx, submission, writes, scratch)?;
        if matches!(decision, Ok(Decision::Denied(CommitError::Overloaded(_))) | Err(FeedError::Overloaded(_))) {
            self.write_group(Step::Sync)?;
            decision = self.commit(now, tx, submission, writes, scratch)?;
        }
        if self.monitoring.is_on() {
            self.monitoring.counts.note_feed_decision(&decision);
        }
        Ok(decision)
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::{BeginOptions, ChangeSet};

    use super::*;
    use crate::embedded::log_writer::LOCKS;
    use crate::{Embedded, Options};

    #[test]
    fn stale_commits_of_a_list_share_the_writers_lock() {
        let (embedded, changes) = (Embedded::in_memory(&Options::default()).unwrap(), ChangeSet::default());
        let tx = embedded.begin(&BeginOptions::default()).unwrap().first;
        let ended = Status::Committed(embedded.commit(tx, &changes).unwrap());
        LOCKS.set(0);
        let outcomes = embedded.commit_many([(tx, &changes); 100], &mut Scratch::default()).unwrap();
        assert_eq!((LOCKS.get(), outcomes), (1, vec![Err(CommitError::NotInProgress { tx, ended }); 100]));
    }
}
