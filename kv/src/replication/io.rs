//! The interface through which the logic of a database reaches everything outside its own memory.
//!
//! That logic, called the *core*, does no I/O and reads no clock by itself. A *driver* implements [`Io`] for it. The
//! driver in `blocking/` calls real stores and a real sequencer, and the simulator's driver calls simulated ones, so
//! both run the same code.

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::feed::{
    FeedError, FeedId, FeedInfo, FeedPage, FeedReply, FeedRequest, FeedWrites, Follow, HistoryInfo,
};
use seriatim_core::{ChangeIds, ChangeSet, CleanBound, CommitNumber, Snapshot, StoreName, WritePointer};

use super::setup::manifest::Manifest;
use crate::error::Error;
use crate::sequencer::{Begun, TransportError};
use crate::store::StoreError;
use crate::store::partitions::{Answer, Confirmation, Header, Partition, Read, Scanned, Step, StoreScan};

/// Access to the sequencer, the stores, the clock and randomness, for the logic of a database.
///
/// The calls to the sequencer correspond to methods of [`Coordinator`](crate::Coordinator), and the calls to a store to
/// methods of [`Store`](crate::store::partitions::Store). An argument `store` is an index into the sorted
/// names of the stores that the program passed to its `Db`, or a number that [`Io::unlisted`] has returned.
#[expect(async_fn_in_trait, reason = "each driver knows its own type, and whether its futures are `Send`")]
pub trait Io {
    /// Sends a request about feeds to the sequencer. If the sequencer refuses the request, the error is
    /// [`Error::Feed`].
    async fn feed(&self, request: FeedRequest) -> Result<FeedReply, Error>;
    /// Takes a snapshot that includes every commit that was acknowledged before this call.
    async fn snapshot(&self) -> Result<Arc<Snapshot>, Error>;
    /// Begins a deferred transaction, which promises to write nothing to a store before its commit is decided.
    async fn begin(&self) -> Result<Begun, Error>;
    /// Begins like [`Io::begin`], with a label that the transaction's entry in the feed carries.
    async fn begin_labeled(&self, _label: &'static str) -> Result<Begun, Error> {
        self.begin().await
    }
    /// Commits a transaction that appends `writes` to the feed. It declares no changed keys, so it makes no other
    /// transaction fail. It fails with a conflict if a key in `reads` has changed since its snapshot. If the reply is
    /// lost, the driver may return an error without finding out the outcome.
    async fn commit(&self, tx: WritePointer, reads: ChangeIds, writes: FeedWrites<'_>) -> Result<CommitNumber, Error>;
    /// Commits like [`Io::commit`], but with any change set, so that the commit can also make other transactions fail.
    async fn commit_changes(
        &self,
        tx: WritePointer,
        changes: ChangeSet,
        writes: FeedWrites<'_>,
    ) -> Result<CommitNumber, Error>;
    /// Commits the *marker* of a move: the empty entry that is written before a partition switches to another store.
    /// Unlike [`Io::commit`], this commit makes the open transactions that write very long keys fail with a conflict,
    /// because the new store may not hold such keys.
    async fn commit_marker(&self, tx: WritePointer, writes: FeedWrites<'_>) -> Result<CommitNumber, Error>;
    /// Aborts a transaction. Does nothing if the transaction has ended already.
    async fn abort(&self, tx: WritePointer) -> Result<(), Error>;
    /// Aborts a transaction for whose end nothing waits, and ignores a failure. A driver may send the abort later.
    async fn abandon(&self, tx: WritePointer) {
        drop(self.abort(tx).await);
    }
    /// Asks the sequencer for the write pointers up to which garbage collection may remove old versions.
    async fn clean_bound(&self) -> Result<CleanBound, Error>;
    /// Asks the sequencer for the *short bound*: the write pointer up to which every open transaction, and every
    /// snapshot of the last second, sees all commits.
    async fn short_bound(&self) -> Result<WritePointer, Error>;
    /// Whether a transaction is still open.
    async fn is_open(&self, tx: WritePointer) -> Result<bool, Error>;
    /// Enters the database under `name` in the sequencer's registry of stores. Programs refuse to open a database that
    /// is not in this registry.
    async fn register(&self, name: &StoreName) -> Result<(), Error>;
    /// Whether the sequencer's registry of stores has the database `name`.
    async fn is_registered(&self, name: &StoreName) -> Result<bool, Error>;
    /// Tells the sequencer's registry of stores that the database `name` has been cleaned up to the pointer `bound`.
    async fn report_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), Error>;

    /// Makes an embedded store flush its memtable. In a background thread, [`Io::confirm`] leaves the time of a flush to
    /// such a store, and returns the headers that are flushed already.
    async fn flush(&self, _store: usize) -> Result<(), StoreError> {
        Ok(())
    }

    /// Whether this process is shutting down. It then leaves long work, such as the repair of a store, to other
    /// processes.
    fn is_ending(&self) -> bool {
        false
    }

    /// Whether `error` reports lost partitions, and this process goes on with the others, as it does while a store is
    /// down.
    fn outlasts(&self, _error: &Error) -> bool {
        false
    }

    /// The manifest to assume for stores of which none has a manifest, because they were all wiped. With `None` they
    /// count as no database.
    async fn lost_manifest(&self) -> Result<Option<Manifest>, Error> {
        Ok(None)
    }

    /// The commit that a snapshot must have in order to read the partitions that were rebuilt (`rebuild.rs`).
    async fn rebuilt_from(&self, _feed: FeedId) -> Result<CommitNumber, Error> {
        Ok(CommitNumber(0))
    }

    /// Whether an operator can change rows without any entry in the feed, by accepting their loss (`feed/loss.rs`).
    fn may_lose_rows(&self) -> bool {
        false
    }

    /// Returns the number by which to address a store that belongs to the database, but that the program did not pass
    /// when it opened the `Db`. A name gets the same number at every call. Calls to such a store may fail with
    /// `Mismatch::Unlisted`.
    fn unlisted(&self, name: &StoreName) -> usize;
    /// Reads a store's encoded manifest, the record of its database. Returns `None` if the store is not part of a
    /// database.
    async fn manifest(&self, store: usize) -> Result<Option<Vec<u8>>, StoreError>;
    /// Makes an empty store part of a database, by giving it a manifest and empty partitions with this header.
    /// Returns the manifest that the store has afterwards, which may be from an earlier call.
    async fn create(
        &self,
        store: usize,
        manifest: &[u8],
        partitions: &[Partition],
        header: Header,
    ) -> Result<Vec<u8>, StoreError>;
    /// Gives a store an empty partition with this header, unless the store has that partition already. Returns the
    /// partition's header afterwards.
    async fn add(&self, store: usize, partition: Partition, header: Header) -> Result<Option<Header>, StoreError>;
    /// Reads from partitions of a store, and returns one answer for each read.
    async fn read(&self, store: usize, reads: &[Read]) -> Result<Vec<Answer>, StoreError>;
    /// Reads one page of the rows of several partitions of a store.
    async fn scan(&self, store: usize, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        Ok(scan.merge(self.read(store, &scan.reads()).await?))
    }
    /// Answers several scans of a store as [`Io::scan`] would. A driver may let them share round trips.
    async fn scan_many(&self, store: usize, scans: &[StoreScan<'_>]) -> Result<Vec<Scanned>, StoreError> {
        let mut answers = Vec::with_capacity(scans.len());
        for scan in scans {
            answers.push(self.scan(store, scan).await?);
        }
        Ok(answers)
    }
    /// Applies steps, each an atomic change of one partition, to a store. Returns the partition's header after each
    /// step.
    async fn apply(&self, store: usize, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError>;
    /// Sets a partition's header to `new` if it currently is `old`. Returns the header that the partition has
    /// afterwards.
    async fn replace_header(
        &self,
        store: usize,
        partition: Partition,
        old: Header,
        new: Header,
    ) -> Result<Option<Header>, StoreError>;
    /// Reads the headers of partitions, and makes the partitions durable up to these headers on the store's primary.
    /// Waits at most `wait` for the store's replicas, of which at least `replicas` are expected, and reports how many
    /// have the partitions up to these headers.
    async fn confirm(
        &self,
        store: usize,
        partitions: &[Partition],
        replicas: u32,
        wait: Duration,
    ) -> Result<Confirmation, StoreError>;
    /// Has a store give the space of removed versions back to its disk. Returns early once `is_stopping` returns true.
    fn reclaim_space(&self, _store: usize, _is_stopping: &mut dyn FnMut() -> bool) {}
    /// Whether this process's commits now pause in step with a store, so that none has to wait for the store's backlog.
    fn throttles_commits(&self, _store: usize) -> bool {
        false
    }
    /// Whether old versions take much of the free space on a store's volume. This must be cheap.
    fn is_short_of_room_for_versions(&self, _store: usize) -> bool {
        false
    }
    /// Whether a store is an embedded one, in this process or behind a table server. Only such a store gets prompt folds.
    fn is_embedded(&self, _store: usize) -> bool {
        false
    }
    /// Whether this process has the files of an embedded store, and so commits the prompt folds (`garbage/prompt_fold.rs`).
    fn folds_promptly(&self, _store: usize) -> bool {
        false
    }

    /// The time on a monotonic clock. The clock's origin is arbitrary, so only differences have a meaning.
    fn now(&self) -> Duration;
    /// Draws a random number.
    fn random(&self) -> u64;
    /// Sleeps for the given time.
    async fn pause(&self, time: Duration);

    /// Is told of each failure of the background work for a store: applying entries, reporting them as durable, or
    /// collecting garbage. A call that works on several stores returns only its first error, so the driver learns of
    /// the others here.
    fn note_failure(&self, _store: usize, _error: &Error) {}

    /// Waits briefly for commits of this process that the sequencer has acknowledged, but whose threads have not yet
    /// put them into the mirror (the in-memory copy of the feed). A reader calls this because it may save a request to
    /// the sequencer. Returns whether `is_covered` has become true.
    fn await_own_commits(&self, _is_covered: impl Fn() -> bool) -> bool {
        false
    }

    /// Runs `follow`, a request for entries of the feed. A driver may run only one such future at a time. The
    /// entries that one reader fetches then also serve the readers that have waited for their turn. Calls of this
    /// method are never nested.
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

/// Asks the sequencer for the state of a feed. Returns `None` if the sequencer has no such feed.
pub(crate) async fn feed_info(io: &impl Io, feed: FeedId) -> Result<Option<FeedInfo>, Error> {
    match io.feed(FeedRequest::List(Some(feed))).await {
        Ok(FeedReply::Feeds(mut feeds)) => Ok(feeds.pop()),
        Ok(_) => Err(unexpected()),
        Err(Error::Feed(FeedError::UnknownFeed(_))) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Asks the sequencer about a feed's history, the older entries that it keeps on disk. Returns `None` if the sequencer
/// runs an older version of Seriatim, which keeps no histories.
pub(crate) async fn history_info(io: &impl Io, feed: FeedId) -> Result<Option<HistoryInfo>, Error> {
    match io.feed(FeedRequest::History(feed)).await {
        Ok(FeedReply::History(history)) => Ok(Some(history)),
        Ok(_) => Err(unexpected()),
        Err(Error::Feed(FeedError::Unsupported)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Ends an empty transaction, so that later snapshots judge the expiry of values by the present time.
///
/// After a restore of the sequencer, its snapshots have the time of the restore point until a transaction ends. Errors
/// are ignored, so that a program that cannot begin transactions can still read.
pub(crate) async fn advance_expiry_time(io: &impl Io) {
    if let Ok(begun) = io.begin().await {
        let _ = io.abort(begun.tx).await;
    }
}
