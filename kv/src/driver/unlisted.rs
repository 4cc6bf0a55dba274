//! The stores that belong to the database but that the program did not pass when it opened the `Db`, such as a store
//! that was added after the program started. Each is connected at its first use, by the *connector* function that the
//! program has supplied.
//!
//! Each process keeps these stores in a linked list that only grows. A store therefore keeps its number, and a lookup
//! takes no lock.

use std::borrow::Cow;
use std::sync::{Arc, Mutex, OnceLock};

use seriatim_core::StoreName;

use crate::driver::named_store::NamedStore;
use crate::driver::store_set::Connector;
use crate::error::Error;
use crate::error::Mismatch;
use crate::lock;
use crate::store::StoreError;

/// A linked list of the database's stores that the program did not pass when it opened the `Db`. Any thread can append
/// to it.
#[derive(Default)]
pub(super) struct Unlisted {
    first: OnceLock<Box<Entry>>,
}

/// One store in the list, which may not be connected yet.
pub(super) struct Entry {
    pub name: StoreName,
    store: OnceLock<Arc<NamedStore>>,
    /// Held while a thread connects to the store, so that many concurrent readers make only one connection.
    connecting: Mutex<()>,
    rest: Unlisted,
}

impl Unlisted {
    /// The index of the store with this name in the list. A store that is not in the list yet is appended.
    pub fn place_of(&self, name: &StoreName) -> usize {
        let new_entry = || {
            Box::new(Entry {
                name: name.clone(),
                store: OnceLock::new(),
                connecting: Mutex::new(()),
                rest: Unlisted::default(),
            })
        };
        let mut place = 0;
        let mut entry = self.first.get_or_init(new_entry);
        while entry.name != *name {
            entry = entry.rest.first.get_or_init(new_entry);
            place += 1;
        }
        place
    }

    /// The store with this name, if it is in the list and has been connected.
    pub fn connected(&self, name: &StoreName) -> Option<&Arc<NamedStore>> {
        self.entries().find(|entry| entry.name == *name)?.store.get()
    }

    /// The entry at an index that [`Unlisted::place_of`] has returned.
    pub fn get(&self, place: usize) -> &Entry {
        self.entries().nth(place).expect("a place from `place_of`")
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        std::iter::successors(self.first.get(), |entry| entry.rest.first.get()).map(Box::as_ref)
    }
}

impl Entry {
    /// Returns the store, and connects to it if necessary. The connection is kept only if the store has a manifest (the
    /// record of its database). Otherwise the next call connects again, so that a wrong address can be corrected.
    pub fn store(&self, connector: &Connector) -> Result<Cow<'_, Arc<NamedStore>>, StoreError> {
        if let Some(store) = self.store.get() {
            return Ok(Cow::Borrowed(store));
        }
        let connecting = lock(&self.connecting);
        if let Some(store) = self.store.get() {
            return Ok(Cow::Borrowed(store));
        }
        match connector.get().map_or(Ok(None), |connect| connect(&self.name)) {
            Ok(Some(store)) => {
                let store = NamedStore::new(self.name.clone(), store);
                // The read of the manifest from a remote store may hang until its timeout. It runs without the lock, so
                // that readers do not wait for each other's timeouts.
                if store.driver().is_remote() {
                    drop(connecting);
                }
                Ok(match store.manifest()? {
                    Some(_) => Cow::Borrowed(self.store.get_or_init(|| store)),
                    None => Cow::Owned(store),
                })
            }
            Ok(None) => {
                let unlisted = Error::from(Mismatch::Unlisted { store: self.name.clone() });
                Err(StoreError::refused("connect", unlisted))
            }
            Err(error) => Err(error.in_store(&self.name)),
        }
    }
}
