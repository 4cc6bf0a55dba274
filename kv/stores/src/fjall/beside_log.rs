//! What an embedded database needs to compare its store with its sequencer's log, before and after it opens the store.
//! `kv/src/db/halves.rs` makes that comparison.

use std::fs;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, PoisonError};

use seriatim_core::WritePointer;

use super::engine::Engine;
pub use super::error::{failed_to, missing};
pub use super::files::{Lock, create_private, if_found};
use super::logged::LoggedStore;
pub use super::memory::Sizes;
use super::partitions::headers_in;
pub use super::preview::reserved_rows;
pub use super::recovery::Verified;
use super::scan::scan_rows;
use super::{FjallStore, fence};
use crate::memory::MemoryStore;
use crate::partitions::{Header, READ};
use crate::{BoxError, Durability, Store, StoreError};

/// The position up to which a store is synced. The store advances it, and the log records it with each commit.
pub struct SyncedPosition {
    pub store_id: u64,
    pub position: Arc<AtomicU64>,
}

/// Whether the closed store in `directory` has the fence of a logged store.
pub fn is_logged(directory: &Path) -> bool {
    fs::read(directory.join(fence::VERSION_FILE)).is_ok_and(|version| fence::has_fence(&version))
}

/// Opens a verified store.
pub fn open(directory: &Path, verified: Verified, sizes: Sizes) -> Result<FjallStore, BoxError> {
    FjallStore::open_verified(directory, verified, Durability::Sync, sizes)
}

/// The headers of the partitions among the [reserved rows](reserved_rows) of a closed store.
pub fn previewed_headers(rows: &MemoryStore) -> Result<Vec<Header>, StoreError> {
    headers_in(|start, end, limits| rows.scan(start, end, WritePointer::MAX, limits))
}

/// The headers of an open store's partitions, or `None` if the store belongs to no logged database.
pub fn headers(store: &FjallStore) -> Result<Option<Vec<Header>>, StoreError> {
    let of_logged = |logged: &LoggedStore| {
        headers_in(|start, end, limits| scan_rows(&logged.tree, start, end, WritePointer::MAX, limits)).map(Some)
    };
    store.with_engine(READ, |_| Ok(None), of_logged)
}

/// Tells the store that a log records its synced position from now on, and returns that position.
pub fn entrust_position(store: &mut FjallStore) -> SyncedPosition {
    store.opening.has_log = true;
    let store_id = match store.engine.get_mut().unwrap_or_else(PoisonError::into_inner) {
        Engine::Direct(direct) => {
            let durable = direct.durable.get_mut().unwrap_or_else(PoisonError::into_inner);
            durable.has_log = true;
            durable.mark.id
        }
        Engine::Logged(logged) => logged.id,
        Engine::Closed => unreachable!("the store has just been opened"),
    };
    SyncedPosition { store_id, position: Arc::clone(&store.opening.synced_position) }
}
