//! The stores that the map names and the program has not listed. Each is connected at its first use, by the program's connector.
//!
//! They belong to one process, in a list that only grows, so that a store keeps its number and a look-up takes no lock.

use std::borrow::Cow;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use seriatim_core::StoreName;

use crate::error::Error;
use crate::identity::Mismatch;
use crate::identity::guard::Guarded;
use crate::identity::shards::Connector;
use crate::sequencer::Coordinator;
use crate::store::StoreError;

#[derive(Default)]
pub(super) struct Unlisted(OnceLock<Box<Entry>>);

pub(super) struct Entry {
    pub name: StoreName,
    store: OnceLock<Arc<Guarded>>,
    /// Held while connecting, so that many readers make one connection.
    turn: Mutex<()>,
    next: Unlisted,
}

impl Unlisted {
    /// The place of a store in the list, to which it is added if need be.
    pub fn place_of(&self, name: &StoreName) -> usize {
        let new = || {
            Box::new(Entry {
                name: name.clone(),
                store: OnceLock::new(),
                turn: Mutex::new(()),
                next: Unlisted::default(),
            })
        };
        let mut all = std::iter::successors(Some(self.0.get_or_init(new)), |entry| {
            (entry.name != *name).then(|| entry.next.0.get_or_init(new))
        });
        all.position(|entry| entry.name == *name).expect("the list ends with it")
    }

    /// The store of this name, if it is connected.
    pub fn connected(&self, name: &StoreName) -> Option<&Arc<Guarded>> {
        let mut all = std::iter::successors(self.0.get(), |entry| entry.next.0.get());
        all.find(|entry| entry.name == *name)?.store.get()
    }

    pub fn get(&self, place: usize) -> &Entry {
        std::iter::successors(self.0.get(), |entry| entry.next.0.get()).nth(place).expect("a place from `place_of`")
    }
}

impl Entry {
    /// A store is kept only once it has shown a manifest, so that a wrong address can be corrected.
    pub fn store(
        &self,
        connector: &Connector,
        sequencer: &Arc<dyn Coordinator>,
    ) -> Result<Cow<'_, Arc<Guarded>>, StoreError> {
        if let Some(store) = self.store.get() {
            return Ok(Cow::Borrowed(store));
        }
        let turn = self.turn.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(store) = self.store.get() {
            return Ok(Cow::Borrowed(store));
        }
        match connector.get().map_or(Ok(None), |connect| connect(&self.name)) {
            Ok(Some(store)) => {
                let store = Guarded::new(self.name.clone(), store, Arc::clone(sequencer));
                // Readers must not wait for each other's timeouts.
                if store.unguarded().partitions().is_some_and(|it| it.is_remote()) {
                    drop(turn);
                }
                Ok(match store.manifest()? {
                    Some(_) => Cow::Borrowed(self.store.get_or_init(|| store)),
                    None => Cow::Owned(store),
                })
            }
            Ok(None) => {
                let unlisted = Error::from(Mismatch::Unlisted { store: self.name.clone() });
                Err(StoreError::Refused { action: "connect", source: unlisted.into() })
            }
            Err(error) => Err(error.in_store(&self.name)),
        }
    }
}
