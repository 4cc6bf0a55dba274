//! Client calls for feeds: commits that carry their writes, and the requests of those who follow them.

use std::sync::Arc;
use std::time::Instant;

use seriatim_types::feed::validation::Validation;
use seriatim_types::feed::{FeedId, FeedReply, FeedRequest, FeedWrites};
use seriatim_types::{BeginOptions, ChangeSet, CommitNumber, Submission, WritePointer};
use seriatim_wire::DecodeError;

use crate::blocking::client::Client;
use crate::blocking::pipeline::Pipelined;
use crate::blocking::tx::Tx;
use crate::connection::call::Call;
use crate::connection::call_retry::{self, poll_once};
use crate::connection::feed_calls;
use crate::error::{Cause, Error};

impl Client {
    /// As [`Client::commit`], and logs `writes` as an entry of a feed if the commit passes. Both take one sync.
    ///
    /// Writes of more than one [piece](seriatim_types::feed::PIECE_BYTES_MAX) are staged first, within the same time limit.
    /// Staged pieces stay with the transaction until it ends, and a repeated call that would stage others is refused.
    ///
    /// # Errors
    /// As [`Client::commit`]. [`Error::Feed`] if the writes were refused; nothing was decided then.
    pub fn commit_with_writes<'c>(
        &self,
        tx: WritePointer,
        submission: impl Into<Submission<'c>>,
        feed: FeedId,
        writes: &[u8],
    ) -> Result<CommitNumber, Error> {
        let deadline = self.connection().deadline();
        poll_once(feed_calls::commit(self.link(), tx, submission.into(), feed, writes, None, deadline))
    }

    /// As [`Client::commit_with_writes`], as a validating commit. Not a stable API.
    #[doc(hidden)]
    pub fn commit_validating(
        &self,
        tx: WritePointer,
        changes: &ChangeSet,
        feed: FeedId,
        writes: &[u8],
        validation: &Validation,
    ) -> Result<CommitNumber, Error> {
        let deadline = self.connection().deadline();
        poll_once(feed_calls::commit(self.link(), tx, changes.into(), feed, writes, Some(validation), deadline))
    }

    /// Several commits of one piece each, in one round trip. For each pair of options and label in `next`, that round trip has a chained
    /// begin. No such begin is repeated or awaited for long, because the outcomes of the commits wait for it. Not a stable API.
    #[doc(hidden)]
    pub fn commit_all_and_begin(
        &self,
        commits: &[(WritePointer, &ChangeSet, FeedWrites<'_>)],
        next: &[(BeginOptions, Option<Arc<str>>)],
    ) -> Pipelined<Tx> {
        let (link, deadline) = (self.link(), self.connection().deadline());
        let asked = Instant::now();
        let mut calls = Vec::with_capacity(commits.len() + next.len());
        for (tx, changes, writes) in commits {
            calls.push(Call::CommitWithWrites(*tx, (*changes).into(), writes));
        }
        for (options, label) in next {
            calls.push(Call::ChainedBegin(self.connection().declare(*options), label.as_ref()));
        }
        let mut answers = link.call_some_optionally(&calls, commits.len(), deadline);
        let begun = Vec::from_iter(answers.drain(commits.len()..).zip(next).map(|(answer, (options, label))| {
            let reply = answer.map_err(|failure| call_retry::error_of(link, failure, deadline))?;
            Tx::from_reply(reply, self.connection(), *options, label.as_ref(), asked)
        }));
        let outcomes = commits.iter().zip(answers).map(|((tx, changes, writes), first)| {
            poll_once(call_retry::commit(link, *tx, (*changes).into(), Some(writes), None, deadline, Some(first)))
        });
        Pipelined { begun, committed: outcomes.collect() }
    }

    /// Makes a request about feeds, and resends it after a lost connection or a change of leader. So a removal may fail to find
    /// what the first attempt removed.
    ///
    /// A follow has its `wait_ms` in addition to the request timeout, and delays no other call.
    ///
    /// # Errors
    /// [`Error::Feed`] if it was refused. Connection and server errors.
    pub fn feed(&self, request: &FeedRequest) -> Result<FeedReply, Error> {
        poll_once(feed_calls::ask(self.link(), self.connection(), request))
    }

    /// The short bound, up to which the stores of feeds may overwrite rows. Every open transaction, and every snapshot
    /// that was requested in the last second, sees all commits up to this bound. The role client may ask.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn short_bound(&self) -> Result<WritePointer, Error> {
        let FeedReply::ShortBound(bound) = self.feed(&FeedRequest::ShortBound)? else {
            let wrong = DecodeError::OutOfRange { what: "the number of short bounds in the reply", value: 0 };
            return Err(Error::Lost(Cause::Protocol(wrong.into())));
        };
        Ok(bound)
    }
}
