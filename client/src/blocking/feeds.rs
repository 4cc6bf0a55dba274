//! Client calls for feeds: commits that carry their writes, and the requests of those who follow them.

use seriatim_types::feed::{FeedError, FeedId, FeedReply, FeedRequest, FeedWrites};
use seriatim_types::{ChangeSet, CommitNumber, Submission, WritePointer};

use crate::blocking::client::Client;
use crate::connection::call::Call;
use crate::connection::call_retry::{self, poll_once};
use crate::connection::feed_calls;
use crate::error::Error;

impl Client {
    /// As [`Client::commit`], and logs `writes` as an entry of a feed if the commit passes. Both take one sync.
    ///
    /// Writes of more than one [piece](seriatim_types::feed::PIECE_BYTES_MAX) are staged first, within the same time limit.
    /// Staged pieces stay with the transaction until it ends, and a repeated call that would stage others is refused.
    ///
    /// # Errors
    /// As [`Client::commit`]. [`Error::Feed`] if the writes were refused, or the server has no feeds; nothing was decided then.
    pub fn commit_with_writes<'c>(
        &self,
        tx: WritePointer,
        submission: impl Into<Submission<'c>>,
        feed: FeedId,
        writes: &[u8],
    ) -> Result<CommitNumber, Error> {
        poll_once(feed_calls::commit(self.link(), tx, submission.into(), feed, writes, self.connection().deadline()))
    }

    /// Several commits of one piece each, in one round trip. Not a stable API.
    #[doc(hidden)]
    pub fn commit_all_with_writes(
        &self,
        commits: &[(WritePointer, &ChangeSet, FeedWrites<'_>)],
    ) -> Vec<Result<CommitNumber, Error>> {
        let (link, deadline) = (self.link(), self.connection().deadline());
        let calls = commits.iter().map(|(tx, changes, writes)| Call::CommitWithWrites(*tx, (*changes).into(), writes));
        let answers = commits.iter().zip(link.call_all(&calls.collect::<Vec<_>>(), deadline));
        let outcomes = answers.map(|((tx, changes, writes), first)| {
            poll_once(call_retry::commit(link, *tx, (*changes).into(), Some(writes), None, deadline, Some(first)))
        });
        outcomes.collect()
    }

    /// Makes a request about feeds, and resends it after a lost connection or a change of leader. So a removal may fail to find
    /// what the first attempt removed.
    ///
    /// A follow has its `wait_ms` in addition to the request timeout, and delays no other call.
    ///
    /// # Errors
    /// [`Error::Feed`] if it was refused, or the server has no feeds. Connection and server errors.
    pub fn feed(&self, request: &FeedRequest) -> Result<FeedReply, Error> {
        poll_once(feed_calls::ask(self.link(), self.connection(), request))
    }

    /// The short bound, up to which the stores of feeds may overwrite rows. Every open transaction, and every snapshot
    /// that was requested in the last second, sees all commits up to this bound. The role client may ask. `None` if the
    /// server is of a release without a short bound.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn short_bound(&self) -> Result<Option<WritePointer>, Error> {
        match self.feed(&FeedRequest::ShortBound) {
            Ok(FeedReply::ShortBound(bound)) => Ok(Some(bound)),
            Ok(_) | Err(Error::Feed(FeedError::Unsupported)) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
