//! The stores that a program has passed to its `Db`, and the checks before a database is created in them.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use seriatim_core::StoreName;

use crate::driver::losses::Losses;
use crate::driver::named_store::{NamedStore, UNNAMED};
use crate::error::Error;
use crate::error::Mismatch;
use crate::identity::{Identity, location_suffix};
use crate::sequencer::Coordinator;
use crate::sequencer::registry::Entries;
use crate::store::{AnyStore, Location, StoreError};

/// The function with which a program connects to a store that it did not pass when it opened the `Db`, given the
/// store's name. It is empty until `Db::with_connector` sets it.
pub(crate) type Connector = Arc<OnceLock<Box<Connect>>>;
type Connect = dyn Fn(&StoreName) -> Result<Option<AnyStore>, StoreError> + Send + Sync;

/// The stores of a database, with the sequencer that their manifests must name.
pub(crate) struct StoreSet {
    all: Vec<Arc<NamedStore>>,
    sequencer: Arc<dyn Coordinator>,
    /// Whether no other database uses the sequencer.
    pub owns_sequencer: bool,
    /// The directory of an embedded database, in which it can keep the addresses of external stores.
    #[cfg(feature = "_servers")]
    pub directory: Option<std::path::PathBuf>,
    pub connector: Connector,
    pub losses: Arc<Losses>,
}

impl StoreSet {
    pub fn one(store: AnyStore, sequencer: Arc<dyn Coordinator>) -> StoreSet {
        StoreSet::new(vec![(StoreName::new(UNNAMED).expect("a name"), store)], sequencer)
    }

    /// No store is called yet.
    ///
    /// # Panics
    /// If `shards` is empty, or two stores have the same name.
    pub fn new(mut shards: Vec<(StoreName, AnyStore)>, sequencer: Arc<dyn Coordinator>) -> StoreSet {
        assert!(!shards.is_empty(), "a database needs a store");
        // A store's position decides which rows it gets. Sorting by name lets clients pass the stores in any order.
        shards.sort_by(|(left, _), (right, _)| left.cmp(right));
        let has_distinct_names = shards.is_sorted_by(|(left, _), (right, _)| left < right);
        assert!(has_distinct_names, "two stores of a database have the same name");
        let all = shards.into_iter().map(|(name, store)| NamedStore::new(name, store)).collect();
        StoreSet {
            all,
            sequencer,
            owns_sequencer: false,
            #[cfg(feature = "_servers")]
            directory: None,
            connector: Connector::default(),
            losses: Arc::default(),
        }
    }

    /// The stores, in the order of their names.
    pub fn all(&self) -> &[Arc<NamedStore>] {
        &self.all
    }

    pub fn names(&self) -> Vec<StoreName> {
        self.all.iter().map(|shard| shard.name.clone()).collect()
    }

    pub fn sequencer(&self) -> &dyn Coordinator {
        &*self.sequencer
    }

    /// The longest row that all these stores can hold.
    pub fn row_bytes_max(&self) -> usize {
        self.all.iter().map(|store| store.driver().row_bytes_max()).min().expect("a database has a store")
    }

    /// Whether the database's rows are lost when this value is dropped, because every store is in memory and is shared
    /// with no other owner.
    pub fn is_temporary(&self) -> bool {
        self.all.iter().all(|store| store.driver().location() == Location::Memory { is_shared: false })
    }

    pub fn new_identity(&self) -> Identity {
        Identity::new(Some(self.sequencer.id()), self.names(), &self.all[0].driver().location())
    }

    /// Whether no store has a manifest. Fails if the stores were wiped, which shows in that the sequencer's registry has a
    /// database at the address of one of them.
    pub fn are_new(&self) -> Result<bool, Error> {
        // The registry is read before the manifests. A client that is creating the database right now adds it to the
        // registry last, so its new stores are never mistaken for wiped ones.
        let entries = Entries::of(self.sequencer())?;
        for store in &self.all {
            if store.manifest()?.is_some() {
                return Ok(false);
            }
        }
        for store in &self.all {
            if let Some(registration) = registration_at(&store.driver().location(), &entries) {
                Mismatch::Missing { store: store.name.clone(), registration: registration.clone() }.refuse()?;
            }
        }
        Ok(true)
    }

    /// Fails if a store's settings or the user's rights do not allow creating a database there, or if two of the `Db`'s
    /// addresses lead to the same store. It changes nothing, so that a creation does not fail halfway.
    pub fn check_creation(&self) -> Result<(), Error> {
        let mut seen = BTreeMap::new();
        for store in &self.all {
            let store_id = store.call(|store| store.check_creation())?;
            if let Some(other) = seen.insert(store_id, &store.name) {
                return Err(Mismatch::ListedTwice { store: store.name.clone(), other: other.clone() }.into());
            }
        }
        Ok(())
    }
}

/// The registration of the database that has a store at this location.
fn registration_at<'e>(location: &Location, entries: &'e Entries) -> Option<&'e StoreName> {
    let suffix = location_suffix(location)?;
    let mut texts = entries.names().map(|name| name.bookmark_text().unwrap_or(name.as_str()));
    let entry_here = texts.find(|text| text.starts_with("tables/") && text.ends_with(&suffix))?;
    let database_prefix = entry_here.get(.."tables/0123456789abcdef/".len())?;
    entries.names().find(|name| name.as_str().starts_with(database_prefix))
}
