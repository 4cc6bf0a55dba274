//! What the sequencers of this project tell a database beyond [`Coordinator`]'s own calls.

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::feed::{FeedId, FeedReply, FeedRequest, FeedWrites};
use seriatim_core::{
    BeginOptions, ChangeSet, CommitNumber, RegisteredStore, Status, StoreName, StoreRefusal, WritePointer,
};
use seriatim_wire::SequencerId;

use super::{BeginFailure, Begun, Coordinator, FeedFailure, StoreFailure, TransportError, WritesFailure};

/// Access to a sequencer's ID, registered stores and feeds. A [`Coordinator`] that wraps another passes it on.
#[derive(Clone, Copy)]
pub struct Registry<'a>(pub(crate) &'a dyn RegistryCalls);

pub(crate) trait RegistryCalls {
    fn sequencer(&self) -> SequencerId;

    /// The registered stores and the bookmarks; `None` from a server of an earlier release.
    fn entries(&self) -> Result<Option<Vec<(StoreName, RegisteredStore)>>, TransportError>;

    /// The same sequencer with a time limit for each call, if its calls have one.
    fn limited_to(&self, limit: Duration) -> Option<Box<dyn Coordinator>>;

    /// Removes a registration, if the sequencer permits that.
    fn try_remove(&self, name: &StoreName);

    /// Waits briefly until the [abandoned](Coordinator::abandon) transactions have ended.
    fn end_abandoned(&self) {}

    fn status(&self, tx: WritePointer) -> Result<Status, TransportError>;

    /// The number of outcomes that the sequencer keeps.
    fn outcomes(&self) -> Result<u64, TransportError>;

    fn commit_to_feed(
        &self,
        tx: WritePointer,
        changes: &ChangeSet,
        feed: FeedId,
        writes: &[u8],
    ) -> Result<CommitNumber, WritesFailure>;

    /// Begins transactions with these options and labels, in one round trip.
    fn begin_all(&self, all: &[(BeginOptions, Option<Arc<str>>)]) -> Vec<Result<Begun, BeginFailure>>;

    /// Commits transactions of one piece each, in one round trip and one sync.
    fn commit_all(
        &self,
        all: &[(WritePointer, &ChangeSet, FeedWrites<'_>)],
    ) -> Vec<Result<CommitNumber, WritesFailure>>;

    fn ask_feed(&self, request: FeedRequest) -> Result<FeedReply, FeedFailure>;

    /// The sequencer itself, if it runs in this process.
    #[cfg(feature = "embedded")]
    fn embedded(&self) -> Option<&seriatim_engine::Embedded> {
        None
    }
}

/// The time that a server gets for a call that closing a database waits for.
pub(crate) const BRIEFLY: Duration = Duration::from_secs(2);

/// Calls `act` with a sequencer that answers or fails soon.
pub(crate) fn briefly<T>(sequencer: &dyn Coordinator, act: impl FnOnce(&dyn Coordinator) -> T) -> T {
    act(sequencer.registry_access().and_then(|registry| registry.0.limited_to(BRIEFLY)).as_deref().unwrap_or(sequencer))
}

/// Raises a bookmark, and creates it if necessary. Any run of the sequencer but `run` refuses: it may be an older copy, which the
/// bookmark would make look current.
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

/// The registry at one moment.
pub(crate) struct Entries(Vec<(StoreName, RegisteredStore)>);

impl Entries {
    /// `None` if the sequencer cannot list them, and so has no bookmarks either.
    pub fn of(sequencer: &dyn Coordinator) -> Result<Option<Entries>, TransportError> {
        Ok(sequencer.registry_access().map(|registry| registry.0.entries()).transpose()?.flatten().map(Entries))
    }

    #[cfg(all(feature = "fjall", feature = "embedded"))]
    pub fn in_state(state: &seriatim_core::Published) -> Entries {
        let stores = state.stores();
        Entries(stores.bookmarks().chain(stores.iter()).map(|(name, entry)| (name.clone(), *entry)).collect())
    }

    /// The bound of a store, or the value of a bookmark.
    pub fn get(&self, name: &StoreName) -> Option<WritePointer> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, entry)| entry.bound)
    }

    pub fn names(&self) -> impl Iterator<Item = &StoreName> {
        self.0.iter().map(|(name, _)| name)
    }

    /// For each restore of the sequencer: its settled pointer at the restore point, and its first pointer afterwards.
    pub fn restores(&self) -> impl Iterator<Item = (WritePointer, WritePointer)> {
        self.0.iter().filter_map(|(name, entry)| {
            Some((entry.bound, WritePointer(name.bookmark_text()?.strip_prefix("restored/")?.parse().ok()?)))
        })
    }
}
