//! The interface between the core and whatever drives it.

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::feed::{
    FeedError, FeedId, FeedInfo, FeedPage, FeedReply, FeedRequest, FeedWrites, Follow, HistoryInfo,
};
use seriatim_core::{CleanBound, CommitNumber, Snapshot, StoreName, WritePointer};

use crate::error::Error;
use crate::sequencer::{Begun, TransportError};
use crate::store::StoreError;
use crate::store::partitions::{Answer, Confirmation, Header, Partition, Read, Step};

/// The sequencer, the stores, the clock and randomness. The calls are those of [`Coordinator`](crate::Coordinator) and of
/// [`Partitions`](crate::store::partitions::Partitions). `store` is an index into the sorted names of the listed stores, or a
/// number from [`Io::unlisted`].
#[expect(async_fn_in_trait, reason = "each driver knows its own type, and whether its futures are `Send`")]
pub trait Io {
    /// A request about feeds. A refusal is [`Error::Feed`].
    async fn feed(&self, request: FeedRequest) -> Result<FeedReply, Error>;
    /// A snapshot with every commit that was acknowledged before this call.
    async fn snapshot(&self) -> Result<Arc<Snapshot>, Error>;
    /// Begins a deferred transaction.
    async fn begin(&self) -> Result<Begun, Error>;
    /// Commits with an empty change set. A commit in doubt need not be settled.
    async fn commit(&self, tx: WritePointer, writes: FeedWrites<'_>) -> Result<CommitNumber, Error>;
    /// As [`Io::commit`], for the marker of a move. It conflicts with the open transactions that write very long keys.
    async fn commit_marker(&self, tx: WritePointer, writes: FeedWrites<'_>) -> Result<CommitNumber, Error>;
    /// Aborts a transaction, unless it has ended.
    async fn abort(&self, tx: WritePointer) -> Result<(), Error>;
    /// The bounds for cleaning.
    async fn clean_bound(&self) -> Result<CleanBound, Error>;
    /// Registers the database.
    async fn register(&self, name: &StoreName) -> Result<(), Error>;
    /// Whether the database is registered. True if the sequencer cannot tell.
    async fn is_registered(&self, name: &StoreName) -> Result<bool, Error>;
    /// Reports the database as cleaned.
    async fn report_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), Error>;

    /// Whether the process is ending, and so should leave long work to the next one.
    fn is_ending(&self) -> bool {
        false
    }

    /// The number of a store that is not listed, which is the same at every call. Calls to it may fail with `Mismatch::Unlisted`.
    fn unlisted(&self, name: &StoreName) -> usize;
    /// The manifest of a store.
    async fn manifest(&self, store: usize) -> Result<Option<Vec<u8>>, StoreError>;
    /// Makes an empty store logged.
    async fn create(
        &self,
        store: usize,
        manifest: &[u8],
        partitions: &[Partition],
        header: Header,
    ) -> Result<Vec<u8>, StoreError>;
    /// Gives a store an empty partition, unless it has one of that number.
    async fn add(&self, store: usize, partition: Partition, header: Header) -> Result<Option<Header>, StoreError>;
    /// Reads from partitions.
    async fn read(&self, store: usize, reads: &[Read]) -> Result<Vec<Answer>, StoreError>;
    /// Applies steps.
    async fn apply(&self, store: usize, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError>;
    /// Replaces a header if it is `old`.
    async fn replace_header(
        &self,
        store: usize,
        partition: Partition,
        old: Header,
        new: Header,
    ) -> Result<Option<Header>, StoreError>;
    /// Makes headers durable.
    async fn confirm(
        &self,
        store: usize,
        partitions: &[Partition],
        replicas: u32,
        wait: Duration,
    ) -> Result<Confirmation, StoreError>;

    /// A monotonic time, from any origin.
    fn now(&self) -> Duration;
    /// A random number.
    fn random(&self) -> u64;
    /// Waits.
    async fn pause(&self, time: Duration);

    /// Receives each failure to apply, release or collect for a store. A call of the core returns only its first.
    fn note_failure(&self, _store: usize, _error: &Error) {}

    /// Lets the commits of this process that have their answers reach the mirror, which may save a reader its follow. Returns whether
    /// `is_covered` has become true.
    fn await_own_commits(&self, _is_covered: impl Fn() -> bool) -> bool {
        false
    }

    /// Runs a reader's follow. If a driver runs one at a time, each also serves the readers that have waited for it. Never nested.
    async fn in_turn<T>(&self, follow: impl Future<Output = T>) -> T {
        follow.await
    }
}

fn unexpected() -> Error {
    Error::Transport(TransportError::new("its reply does not fit the request about a feed", false))
}

pub(crate) async fn follow(io: &impl Io, follow: Follow) -> Result<FeedPage, Error> {
    match io.feed(FeedRequest::Follow(follow)).await? {
        FeedReply::Page(page) => Ok(page),
        _ => Err(unexpected()),
    }
}

/// `None` if the sequencer has no such feed.
pub(crate) async fn feed_info(io: &impl Io, feed: FeedId) -> Result<Option<FeedInfo>, Error> {
    match io.feed(FeedRequest::List(Some(feed))).await {
        Ok(FeedReply::Feeds(mut feeds)) => Ok(feeds.pop()),
        Ok(_) => Err(unexpected()),
        Err(Error::Feed(FeedError::UnknownFeed(_))) => Ok(None),
        Err(error) => Err(error),
    }
}

/// `None` from a sequencer of a release without histories.
pub(crate) async fn history_info(io: &impl Io, feed: FeedId) -> Result<Option<HistoryInfo>, Error> {
    match io.feed(FeedRequest::History(feed)).await {
        Ok(FeedReply::History(history)) => Ok(Some(history)),
        Ok(_) => Err(unexpected()),
        Err(Error::Feed(FeedError::Unsupported)) => Ok(None),
        Err(error) => Err(error),
    }
}
