//! The quorum of a standalone server: a group is committed once it is durable in the local log.

use std::collections::VecDeque;

use seriatim_wal::{
    AppendError, Group, ImageFailed, Log, Lsn, Poisoned, RecordBuffer, SaveError, Stamp, Storage, SubmitError,
    Submitted,
};

use crate::two_phase::{AbortEffect, CommitError, Outcome, Prepared, QuorumCommit, ReplicatedLog, Term};

/// A quorum of one.
pub struct Solo<S: Storage> {
    log: Log<S>,
    /// The groups in flight, the oldest first.
    prepared: VecDeque<Prepared>,
}

impl<S: Storage> Solo<S> {
    /// Wraps an open log.
    pub fn new(log: Log<S>) -> Solo<S> {
        Solo { log, prepared: VecDeque::new() }
    }

    /// Its log.
    pub fn log(&self) -> &Log<S> {
        &self.log
    }

    /// Its log.
    pub fn log_mut(&mut self) -> &mut Log<S> {
        &mut self.log
    }

    /// Unwraps the log.
    pub fn into_log(self) -> Log<S> {
        self.log
    }

    /// Waits for the oldest group in flight, if there is one and the disk is not full. Returns whether a group was committed.
    ///
    /// # Errors
    /// If the log is poisoned.
    pub fn wait(&mut self) -> Result<bool, Poisoned> {
        let is_durable = self.log.wait_unless_full()?.is_some();
        self.prepared.pop_front_if(|_| is_durable);
        Ok(is_durable)
    }

    /// As [`Solo::wait`], without waiting.
    ///
    /// # Errors
    /// If the log is poisoned.
    pub fn poll(&mut self) -> Result<bool, Poisoned> {
        let is_durable = self.log.poll()?.is_some();
        self.prepared.pop_front_if(|_| is_durable);
        Ok(is_durable)
    }

    fn note(&mut self, submitted: Option<Submitted>, stamp: &Stamp) -> Option<Prepared> {
        submitted?;
        let (token, commit_time_ms) = (Term(stamp.token), self.log.latest_time_ms());
        let prepared = Prepared { token, commit_time_ms, digest: self.log.written_digest() };
        self.prepared.push_back(prepared);
        Some(prepared)
    }

    /// See [`crate::Quorum::prepare_overlapping`].
    pub(crate) fn prepare_overlapping(&mut self, stamp: &Stamp) -> Result<Option<Prepared>, SubmitError> {
        let submitted = self.log.submit_overlapping(stamp)?;
        Ok(self.note(submitted, stamp))
    }

    /// See [`crate::Quorum::may_overlap`].
    pub(crate) fn may_overlap(&self) -> bool {
        self.log.may_overlap(self.log.open_bytes())
    }

    /// Writes an empty closing group: see [`Log::close_group`].
    ///
    /// # Errors
    /// If the log is poisoned.
    pub fn close_group(&mut self, stamp: &Stamp) -> Result<Option<Prepared>, SubmitError> {
        let submitted = self.log.close_group(stamp)?;
        Ok(self.note(submitted, stamp))
    }
}

impl<S: Storage> ReplicatedLog for Solo<S> {
    fn append(&mut self, kind: u8, payload: &[u8]) -> Result<(), AppendError> {
        self.log.append(kind, payload).map(|_| ())
    }

    fn try_append_all(&mut self, records: &RecordBuffer) -> bool {
        self.log.try_append_all(records)
    }

    fn open_len(&self) -> u32 {
        self.log.open_len()
    }

    fn open_bytes(&self) -> usize {
        self.log.open_bytes()
    }

    fn group(&self) -> Option<Group<'_>> {
        self.log.durable_group()
    }

    fn committed(&self) -> Lsn {
        self.log.durable()
    }

    fn save_image(&mut self, state: Box<dyn FnOnce() -> Vec<u8> + Send>) -> Result<(), SaveError> {
        self.log.save_image(self.log.durable(), Box::new(move |out| out.write_all(&state())))
    }

    fn image_saved(&mut self) -> Option<Result<Lsn, ImageFailed>> {
        self.log.image_saved()
    }
}

impl<S: Storage> QuorumCommit for Solo<S> {
    fn leader_term(&self) -> Option<Term> {
        Some(Term(0))
    }

    fn prepare_2phase(&mut self, stamp: &Stamp) -> Result<Option<Prepared>, SubmitError> {
        let submitted = self.log.submit(stamp)?;
        Ok(self.note(submitted, stamp))
    }

    fn is_prepared(&self) -> bool {
        self.log.is_in_flight()
    }

    fn commit_2phase(&mut self, asked: &Prepared) -> Result<Outcome, CommitError> {
        let prepared = *self.prepared.front().ok_or(CommitError::NotPrepared)?;
        if prepared != *asked {
            return Err(CommitError::Differs { asked: *asked, prepared });
        }
        Ok(if self.poll()? { Outcome::Committed } else { Outcome::Pending })
    }

    /// Keeps the open group: there is no other leader that could supersede it.
    fn abort_2phase(&mut self, _term: Term) -> AbortEffect {
        if self.log.is_in_flight() { AbortEffect::TooLate } else { AbortEffect::IgnoredUnseen }
    }
}
