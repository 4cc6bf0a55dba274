//! Large change sets in an embedded sequencer. Their caller works in slices, so that other threads never wait long for a bucket of
//! the conflict index or for a group of the log.

use std::sync::{Arc, PoisonError};

use seriatim_core::feed::{FeedError, FeedWrites};
use seriatim_core::{Advice, ChangeSet, Changes, Decision, Scratch, SequencerTime, Submission, WritePointer};

use super::Shared;
use super::log_writer::Step;
use crate::failure::Failure;
use crate::slicing::Slicing;

const SLICING: Slicing = Slicing::DEFAULT;

impl Shared {
    /// Decides a commit of any size.
    #[inline]
    pub(super) fn commit(
        &self,
        now: SequencerTime,
        tx: WritePointer,
        submission: Submission<'_>,
        writes: Option<&FeedWrites<'_>>,
        scratch: &mut Scratch,
    ) -> Result<Result<Decision, FeedError>, Failure> {
        let checked;
        let changes = match submission.changes {
            Changes::Given(changes) => Some(changes),
            Changes::Checked(digest) => {
                checked = self.core.checked_changes(tx, digest);
                checked.as_deref()
            }
        };
        match (changes.filter(|changes| changes.len() > SLICING.large_ids), writes) {
            (Some(changes), _) => self.commit_large(tx, submission.checkpoints, changes, writes),
            (None, Some(writes)) => Ok(self.core.commit_with_writes(now, tx, submission, writes, scratch)),
            (None, None) => Ok(Ok(self.core.commit(now, tx, submission, scratch))),
        }
    }

    #[cold]
    fn commit_large(
        &self,
        tx: WritePointer,
        checkpoints: u32,
        changes: &ChangeSet,
        writes: Option<&FeedWrites<'_>>,
    ) -> Result<Result<Decision, FeedError>, Failure> {
        let _alone = self.large_commit.lock().unwrap_or_else(PoisonError::into_inner);
        let mut commit = match self.core.start_large(self.now(), tx, checkpoints, changes, tx.0) {
            Ok(commit) => commit,
            Err(decision) => return Ok(Ok(decision)),
        };
        if let Some(writes) = writes {
            commit.expect_writes(writes);
        }
        while !commit.check(SLICING.step_ids) {}
        loop {
            let mut writer = self.lock_writer()?;
            let (log, ids_max) = (&mut writer.group_commit, SLICING.group_ids);
            let decided = match writes {
                Some(writes) => log.advance_large_with_writes(tx, &mut commit, writes, ids_max, self.now()),
                None => log.advance_large(tx, &mut commit, ids_max, self.now()).map(Ok),
            };
            if let Some(decision) = decided {
                // Unlock first: dropping the commit stores its IDs in the conflict index, which takes long.
                drop(writer);
                return Ok(decision);
            }
            self.write_group_as(&mut writer, Step::Sync)?;
        }
    }

    /// Checks a change set of any size.
    pub(super) fn can_commit(&self, tx: WritePointer, changes: &ChangeSet) -> Advice {
        if changes.len() <= SLICING.large_ids {
            return self.core.can_commit(self.now(), tx, changes, &mut Scratch::default());
        }
        let (changes, mut done) = (Arc::new(changes.clone()), 0);
        loop {
            if let Some(advice) = self.core.can_commit_slice(self.now(), tx, &changes, &mut done, SLICING.step_ids) {
                return advice;
            }
        }
    }
}
