//! The calls that the two sequencers of this project offer beyond [`Coordinator`], and helpers for their registry.
//!
//! The *registry* is the sequencer's durable list of the stores that transactions write to, each with the write pointer
//! up to which the store has been cleaned. It also holds *bookmarks*: named write pointers that clients can only raise.

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::feed::validation::Validation;
use seriatim_core::feed::{FeedId, FeedReply, FeedRequest, FeedWrites};
use seriatim_core::{
    BeginOptions, ChangeSet, CommitNumber, RegisteredStore, Status, StoreName, StoreRefusal, WritePointer,
};
use seriatim_wire::SequencerId;

use super::{BeginFailure, Begun, Coordinator, FeedFailure, StoreFailure, TransportError, WritesFailure};

/// Access to a sequencer's ID, its feeds, and its list of the stores that transactions write to. Only this crate can
/// create or use the value. A [`Coordinator`] that wraps another passes it on in [`Coordinator::registry_access`].
#[derive(Clone, Copy)]
pub struct Registry<'a>(pub(crate) &'a dyn BuiltInSequencer);

impl<'a> Registry<'a> {
    /// The sequencer behind this public handle.
    pub(crate) fn built_in(self) -> &'a dyn BuiltInSequencer {
        self.0
    }
}

/// A begin that travels with commits, and is decided after them.
#[cfg_attr(not(any(feature = "client", feature = "embedded")), allow(dead_code, reason = "only sequencers read it"))]
pub(crate) struct ChainedBegin {
    pub options: BeginOptions,
    pub label: Option<Arc<str>>,
    /// The new transaction, which the caller has to end. It stays `None` if the begin fails.
    pub begun: Option<Begun>,
}

/// The calls that a server's client and the embedded sequencer offer beyond [`Coordinator`]. The trait is private, so
/// that it can change without breaking the coordinators that users have written.
pub(crate) trait BuiltInSequencer {
    /// The sequencer's ID, which the stores of a database record in order to recognise their sequencer.
    fn sequencer(&self) -> SequencerId;

    /// Lists the stores whose cleaning the sequencer waits for, and the bookmarks (named write pointers that clients
    /// can only raise). Returns `None` if the server is of an earlier release, which cannot list them.
    fn entries(&self) -> Result<Option<Vec<(StoreName, RegisteredStore)>>, TransportError>;

    /// A handle to this sequencer whose calls each fail after `limit`. Returns `None` for an embedded sequencer, whose
    /// calls have no time limit.
    fn limited_to(&self, limit: Duration) -> Option<Box<dyn Coordinator>>;

    /// Removes the entry `name` from the sequencer's registry of stores and named write pointers. Failures are ignored,
    /// since the client may lack the right to remove the entry.
    fn try_remove(&self, name: &StoreName);

    /// Waits briefly for the aborts that [`Coordinator::abandon`] has requested without waiting for them.
    fn end_abandoned(&self) {}

    /// The current status of a transaction. Unlike [`Coordinator::settle`], this call does not end an open transaction.
    fn status(&self, tx: WritePointer) -> Result<Status, TransportError>;

    /// The number of ended transactions whose outcome the sequencer still remembers.
    fn outcomes(&self) -> Result<u64, TransportError>;

    /// Commits a transaction, and logs its writes as one entry of `feed`. This implements
    /// [`Coordinator::commit_with_writes`] and, with a `validation`, [`Coordinator::commit_validating`].
    fn commit_to_feed(
        &self,
        tx: WritePointer,
        changes: &ChangeSet,
        feed: FeedId,
        writes: &[u8],
        validation: Option<&Validation>,
    ) -> Result<CommitNumber, WritesFailure>;

    /// Begins one transaction for each pair of options and label, all in one round trip.
    fn begin_all(&self, all: &[(BeginOptions, Option<Arc<str>>)]) -> Vec<Result<Begun, BeginFailure>>;

    /// Commits several transactions with their writes, in one round trip and one sync. The writes of each transaction
    /// must be small enough to travel with its commit, since nothing is sent ahead. The begin in `next` shares the
    /// round trip.
    fn commit_all(
        &self,
        all: &[(WritePointer, &ChangeSet, FeedWrites<'_>)],
        next: Option<&mut ChainedBegin>,
    ) -> Vec<Result<CommitNumber, WritesFailure>>;

    /// Sends the sequencer a request about feeds, such as to create, list or read one, and waits for the reply. This
    /// implements [`Coordinator::feed`].
    fn ask_feed(&self, request: FeedRequest) -> Result<FeedReply, FeedFailure>;

    /// The write pointer up to which stores may overwrite rows. Every open transaction, and every snapshot that was
    /// taken in the last second, sees all commits up to it. Returns `None` if the server is of an earlier release.
    fn short_bound(&self) -> Result<Option<WritePointer>, TransportError>;

    /// Whether the sequencer runs in this process.
    fn is_local(&self) -> bool {
        false
    }

    /// The sequencer itself, if it runs in this process.
    #[cfg(feature = "embedded")]
    fn embedded(&self) -> Option<&seriatim_engine::Embedded> {
        None
    }

    /// The client itself, if the sequencer is a server.
    #[cfg(feature = "client")]
    fn client(&self) -> Option<&seriatim_client::Client> {
        None
    }
}

/// The time limit for a call to a server that could delay the closing of a database. Closing must not hang when the
/// server is down.
pub(crate) const BRIEFLY: Duration = Duration::from_secs(2);

/// Calls `act` with a handle to the sequencer whose calls time out after [`BRIEFLY`]. If the sequencer has no time
/// limits, `act` gets `sequencer` itself.
pub(crate) fn briefly<T>(sequencer: &dyn Coordinator, act: impl FnOnce(&dyn Coordinator) -> T) -> T {
    let limited = sequencer.built_in().and_then(|built_in| built_in.limited_to(BRIEFLY));
    act(limited.as_deref().unwrap_or(sequencer))
}

/// Raises a bookmark (a named write pointer in the sequencer's registry) to `to`, and creates the bookmark if
/// necessary.
///
/// `run` is the run of the sequencer (the time from one start or election to the next) in which the caller found that
/// the sequencer is no old copy. The sequencer refuses the request in any other run. It may have been restarted from an
/// older copy of its data, and the raised bookmark would make that copy look current.
pub(crate) fn raise(
    sequencer: &dyn Coordinator,
    run: u64,
    bookmark: &StoreName,
    to: WritePointer,
) -> Result<(), StoreFailure> {
    let in_run = bookmark.in_run(run).expect("a short name");
    match sequencer.store_cleaned(&in_run, to) {
        Err(StoreFailure::Refused(StoreRefusal::Unknown)) => {
            sequencer.register_store(bookmark)?;
            sequencer.store_cleaned(&in_run, to)
        }
        raised => raised,
    }
}

/// A copy of the sequencer's registry at one moment: the stores whose cleaning it waits for, and its bookmarks, which
/// are named write pointers that clients can only raise.
pub(crate) struct Entries(Vec<(StoreName, RegisteredStore)>);

/// A restore of the sequencer from a backup, as the sequencer has noted it in a bookmark.
pub(crate) struct SequencerRestore {
    /// The write pointer up to which all transactions had ended at the point to which the sequencer was restored.
    pub settled: WritePointer,
    /// The first write pointer that the sequencer could issue after the restore.
    pub first_pointer_after: WritePointer,
}

impl Entries {
    /// Reads the registry. Returns `None` if the sequencer cannot list its entries. Such a sequencer has no bookmarks
    /// either.
    pub fn of(sequencer: &dyn Coordinator) -> Result<Option<Entries>, TransportError> {
        let Some(built_in) = sequencer.built_in() else { return Ok(None) };
        Ok(built_in.entries()?.map(Entries))
    }

    /// Reads the registry from the recovered state of an embedded sequencer that has not started yet.
    #[cfg(all(feature = "fjall", feature = "embedded"))]
    pub fn in_state(state: &seriatim_core::Published) -> Entries {
        let stores = state.stores();
        Entries(stores.bookmarks().chain(stores.iter()).map(|(name, entry)| (name.clone(), *entry)).collect())
    }

    /// The write pointer up to which the store `name` has been cleaned, or the value of the bookmark `name`. Returns
    /// `None` if the registry has no such entry.
    pub fn get(&self, name: &StoreName) -> Option<WritePointer> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, entry)| entry.bound)
    }

    pub fn names(&self) -> impl Iterator<Item = &StoreName> {
        self.0.iter().map(|(name, _)| name)
    }

    /// The restores from a backup that this sequencer has been through.
    pub fn restores(&self) -> impl Iterator<Item = SequencerRestore> {
        self.0.iter().filter_map(|(name, entry)| {
            let number = name.bookmark_text()?.strip_prefix("restored/")?;
            Some(SequencerRestore { settled: entry.bound, first_pointer_after: WritePointer(number.parse().ok()?) })
        })
    }
}
