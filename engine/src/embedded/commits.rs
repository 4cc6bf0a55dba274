//! Decides the commits of one call: in bulk as far as possible, and the others one by one.

use std::sync::atomic::Ordering;

use seriatim_core::{
    Changes, CommitError, CommitNumber, Decision, Full, Scratch, SequencerTime, Status, Submission, WritePointer,
};

use super::Shared;
use super::log_writer::Step;
use crate::failure::Failure;

impl Shared {
    /// Decides the commits in order, and waits until all decisions are durable.
    pub(super) fn commit_all(
        &self,
        commits: &[(WritePointer, Submission<'_>)],
        scratch: &mut Scratch,
    ) -> Result<Vec<Result<CommitNumber, CommitError>>, Failure> {
        let mut list = std::mem::take(&mut scratch.commits);
        list.clear();
        // The list stays empty for a lone commit, which gains nothing from it.
        if commits.len() > 1 {
            commits.iter().for_each(|(tx, submission)| list.push(*tx, *submission));
        }
        let (now, mut latest, mut undecided) = (self.now(), None, Vec::new());
        let mut outcomes = Vec::with_capacity(commits.len());
        while let Some(&(tx, submission)) = commits.get(outcomes.len()) {
            if self.is_out_of_space.load(Ordering::Relaxed) {
                outcomes.push(Err(CommitError::Overloaded(Full::Disk)));
                continue;
            }
            if let Some(bulk) = self.core.commit_bulk(now, &mut list, outcomes.len(), scratch) {
                latest = latest.max(Some(bulk.ticket));
                outcomes.extend(bulk.numbers().map(Ok));
                continue;
            }
            let (outcome, ticket) = match self.commit_singly(now, tx, submission, scratch)? {
                Decision::Committed { csn, ticket } => (Ok(csn), Some(ticket)),
                Decision::Refused { error, ticket } => (Err(error), Some(ticket)),
                Decision::Denied(error) => (Err(error), None),
                Decision::Ending { ticket } => {
                    undecided.push(outcomes.len());
                    (Err(CommitError::NotInProgress { tx, ended: Status::Deciding }), Some(ticket))
                }
                Decision::Unknown => {
                    undecided.push(outcomes.len());
                    (Err(CommitError::NotInProgress { tx, ended: Status::Forgotten }), None)
                }
            };
            latest = latest.max(ticket);
            outcomes.push(outcome);
        }
        scratch.commits = list;
        self.wait_for(latest)?;
        for index in undecided {
            if let Err(CommitError::NotInProgress { tx, ended }) = &mut outcomes[index] {
                *ended = self.status(*tx);
            }
        }
        Ok(outcomes)
    }

    /// Decides one commit. If the event ring is full, writes a group and tries again.
    fn commit_singly(
        &self,
        now: SequencerTime,
        tx: WritePointer,
        submission: Submission<'_>,
        scratch: &mut Scratch,
    ) -> Result<Decision, Failure> {
        if let Changes::Given(changes) = submission.changes {
            self.note_large(tx, changes);
        }
        let decision = self.commit(now, tx, submission, scratch)?;
        if !matches!(decision, Decision::Denied(CommitError::Overloaded(_))) {
            return Ok(decision);
        }
        self.write_group(Step::Sync)?;
        self.commit(now, tx, submission, scratch)
    }
}
