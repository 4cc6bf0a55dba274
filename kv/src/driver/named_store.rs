//! One store of a database, with the name by which its errors refer to it.

use std::sync::Arc;

use seriatim_core::StoreName;

use crate::store::partitions::{LocalFiles, Store};
use crate::store::{AnyStore, StoreError};

/// The placeholder name of an unnamed store.
pub(crate) const UNNAMED: &str = "store";

pub(crate) struct NamedStore {
    pub name: StoreName,
    store: AnyStore,
}

impl NamedStore {
    pub fn new(name: StoreName, store: AnyStore) -> Arc<NamedStore> {
        Arc::new(NamedStore { name, store })
    }

    /// The store's driver. Its errors lack the store's name.
    #[inline]
    pub fn driver(&self) -> &dyn Store {
        &*self.store.0
    }

    /// Calls the store, and adds the store's name to any error.
    #[inline]
    pub fn call<T>(&self, call: impl FnOnce(&dyn Store) -> Result<T, StoreError>) -> Result<T, StoreError> {
        call(self.driver()).map_err(|error| self.named(error))
    }

    /// Reads the store's manifest, the record that names its database. Returns `None` if the store is empty.
    pub fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.call(|store| store.manifest())
    }

    /// The store's files, if this process has them open.
    #[inline]
    pub fn local_files(&self) -> Option<&dyn LocalFiles> {
        self.driver().local_files()
    }

    /// Adds this store's name to an error, unless the program has not named the store.
    pub fn named(&self, error: StoreError) -> StoreError {
        if self.name.as_str() == UNNAMED { error } else { error.in_store(&self.name) }
    }
}
