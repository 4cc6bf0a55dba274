//! What an embedded database needs to compare its store with its sequencer's log, before and after it opens the store.
//! `kv/src/db/halves.rs` makes that comparison.

use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, PoisonError};

use super::FjallStore;
use super::engine::Engine;
pub use super::error::{failed_to, missing};
pub use super::files::{Lock, create_private, if_found};
pub use super::memory::Sizes;
use super::records::Records;
pub use super::recovery::Verified;
use crate::partitions::{Header, READ};
use crate::{BoxError, StoreError};

/// The position up to which a store is synced. The store advances it, and the log records it with each commit.
pub struct SyncedPosition {
    pub store_id: u64,
    pub position: Arc<AtomicU64>,
}

/// Opens a verified store.
pub fn open(directory: &Path, verified: Verified, sizes: Sizes) -> Result<FjallStore, BoxError> {
    FjallStore::open_verified(directory, verified, sizes)
}

/// The headers that the partitions of the store in `directory` will have once it is open. Changes no file. `None` if
/// the store has no content yet, or if the headers cannot be read.
pub fn previewed_headers(store: &Verified, directory: &Path) -> Option<Result<Vec<Header>, StoreError>> {
    let content = store.content.as_ref().filter(|content| content.fallbacks.is_empty())?;
    let records = Records::read(&content.keyspaces[0], &content.journals);
    let records = records.inspect_err(|error| tracing::debug!("cannot preview {}: {error}", directory.display()));
    Some(records.ok()?.headers())
}

/// The headers of an open store's partitions. A store without a manifest has none.
pub fn headers(store: &FjallStore) -> Result<Vec<Header>, StoreError> {
    store.with_engine(READ, Engine::headers)
}

/// The store's synced position, for a log that records it from now on.
pub fn entrust_position(store: &mut FjallStore) -> SyncedPosition {
    let engine = store.engine().read().unwrap_or_else(PoisonError::into_inner);
    SyncedPosition { store_id: engine.id, position: Arc::clone(&engine.synced_position) }
}
