//! Helpers for the registry of the sequencer, and for calls that must not take long.
//!
//! The *registry* is the sequencer's durable list of the stores that transactions write to, each with the write pointer
//! up to which the store has been cleaned. It also holds *bookmarks*: named write pointers that clients can only raise.

use std::time::Duration;

use seriatim_core::{RegisteredStore, StoreName, StoreRefusal, WritePointer};

use super::{Coordinator, StoreFailure, TransportError};

/// The time limit for a call to a server that could delay the closing of a database. Closing must not hang when the
/// server is down.
pub(crate) const BRIEFLY: Duration = Duration::from_secs(2);

/// Calls `act` with a handle to the sequencer whose calls time out after [`BRIEFLY`]. If the sequencer has no time
/// limits, `act` gets `sequencer` itself.
pub(crate) fn briefly<T>(sequencer: &dyn Coordinator, act: impl FnOnce(&dyn Coordinator) -> T) -> T {
    let limited = sequencer.limited_to(BRIEFLY);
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

impl Entries {
    pub fn of(sequencer: &dyn Coordinator) -> Result<Entries, TransportError> {
        sequencer.entries().map(Entries)
    }

    /// Whether the database with this number is registered.
    pub fn has_database(&self, database: u64) -> bool {
        let prefix = format!("tables/{database:016x}/");
        self.names().any(|name| name.as_str().starts_with(&prefix))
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

    /// Whether the sequencer has ever been restored from a backup.
    #[cfg(all(feature = "fjall", feature = "embedded"))]
    pub fn has_restore(&self) -> bool {
        self.names().filter_map(StoreName::bookmark_text).any(|text| text.starts_with("restored/"))
    }
}
