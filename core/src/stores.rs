//! Registered stores, whose cleanup progress determines how far the invalid set can be pruned.
//!
//! A store registers by name. It then requests the clean bound, durably removes the versions of invalid transactions up
//! to that bound, and acknowledges it. Once every registered store has cleaned a transaction, no version of it is left
//! to exclude, and it leaves the invalid set ([`crate::Published::apply`]). A new store starts at bound 0, and so
//! blocks pruning until its first acknowledgement.
//!
//! The registry also keeps *bookmarks*: durable named pointers that only rise. A bookmark is an entry whose name starts
//! with a NUL byte, so the log and images need no format for it. It never counts as a store.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use crate::event::Event;
use crate::pointer::WritePointer;

/// The longest name of a store: 64 bytes.
pub const STORE_NAME_BYTES_MAX: usize = 64;
/// Stores that may be registered: 1024.
pub const STORES_MAX: usize = 1024;
/// Bookmarks that clients may create: 4096.
pub const BOOKMARKS_MAX: usize = 4096;
/// The start of the names under which the databases of `seriatim-kv` register themselves.
pub const TABLES_PREFIX: &str = "tables/";
/// The end of such a name if the database lives in its client's memory. The role client may remove it.
pub const IN_MEMORY_SUFFIX: &str = "@memory";
/// The start of the bookmarks that the sequencer keeps for itself.
const OWN_PREFIX: &str = "\0server/";
/// The start of the bookmark that a restore leaves.
const RESTORED_PREFIX: &str = "\0restored/";

/// The name of a registered store: 1 to 64 bytes of UTF-8.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct StoreName(Arc<str>);

/// A store name that is empty or too long.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a store name must have 1 to {STORE_NAME_BYTES_MAX} bytes, not {bytes}")]
pub struct StoreNameError {
    /// Its length in bytes.
    pub bytes: usize,
}

impl StoreName {
    /// Validates a name.
    ///
    /// # Errors
    /// If it is empty or too long.
    pub fn new(name: &str) -> Result<StoreName, StoreNameError> {
        match name.len() {
            1..=STORE_NAME_BYTES_MAX => Ok(StoreName(name.into())),
            bytes => Err(StoreNameError { bytes }),
        }
    }

    /// The name of a bookmark. Registering it creates the bookmark at 0, and reporting it as cleaned raises it.
    ///
    /// # Errors
    /// If the text has more than 63 bytes.
    pub fn bookmark(text: &str) -> Result<StoreName, StoreNameError> {
        StoreName::new(&format!("\0{text}"))
    }

    /// The text of a bookmark's name; `None` for a store.
    pub fn bookmark_text(&self) -> Option<&str> {
        self.0.strip_prefix('\0')
    }

    /// The bookmark of a restore that excluded the pointers below `end`.
    pub fn restore_bookmark(end: WritePointer) -> StoreName {
        StoreName(format!("{RESTORED_PREFIX}{}", end.0).into())
    }

    /// Whether this is a bookmark that the sequencer keeps for itself. Clients neither see nor change those.
    pub fn is_reserved(&self) -> bool {
        self.0.starts_with(OWN_PREFIX)
    }

    /// The name under which only the sequencer's run `boot` raises this bookmark. Any other run refuses the report.
    ///
    /// # Errors
    /// If the name has more than 47 bytes.
    pub fn in_run(&self, boot: u64) -> Result<StoreName, StoreNameError> {
        StoreName::new(&format!("{}\0{boot:016x}", self.0))
    }

    /// The bookmark and the run in a name from [`StoreName::in_run`].
    pub fn split_run(&self) -> Option<(StoreName, u64)> {
        let (text, boot) = self.bookmark_text()?.split_once('\0')?;
        Some((StoreName::bookmark(text).ok()?, u64::from_str_radix(boot, 16).ok()?))
    }

    /// The bookmark which says that this store stands for no plain writer, as another name of a `seriatim-kv` database does
    /// not. Register it before the store.
    pub fn alias_bookmark(&self) -> StoreName {
        StoreName(format!("\0alias/{:016x}", xxh3_64(self.0.as_bytes())).into())
    }

    /// Its text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

pub(crate) fn own_bookmark(text: &str) -> StoreName {
    StoreName(format!("{OWN_PREFIX}{text}").into())
}

impl fmt::Display for StoreName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl Borrow<str> for StoreName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

/// The cleanup progress of a registered store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RegisteredStore {
    /// It holds no version of a transaction that is invalid and at or below this pointer.
    pub bound: WritePointer,
    /// When it registered, in ms since the Unix epoch.
    pub registered_ms: u64,
    /// When it last acknowledged a bound, in ms since the Unix epoch; 0 = never.
    pub acknowledged_ms: u64,
}

/// How far a store may clean.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CleanBound {
    /// The clean bound: no client can still write under a pointer up to here. A store may permanently remove any
    /// version up to here that is invalid in a snapshot taken *after* this reply.
    pub clean: WritePointer,
    /// The visibility bound: among a key's versions up to here, readers need only the newest one that is not invalid in
    /// such a snapshot.
    pub visible: WritePointer,
}

/// The reason why a store's request was refused. Nothing has changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StoreRefusal {
    /// It is not registered, or no longer. Register, clean from the start, and acknowledge then.
    #[error("the store is not registered")]
    Unknown,
    /// This run of the sequencer has not issued such a high clean bound. Request the bound and clean again.
    #[error("clean bound {bound} was not issued since the server started; the highest issued is {greatest}")]
    NotHandedOut {
        /// The acknowledged bound.
        bound: WritePointer,
        /// The highest bound issued.
        greatest: WritePointer,
    },
    /// The limit of registered stores is reached.
    #[error("{max} stores are registered, which is the limit")]
    TooMany {
        /// The limit.
        max: u64,
    },
}

impl StoreRefusal {
    /// The refusal at [`STORES_MAX`] stores.
    pub const FULL: StoreRefusal = StoreRefusal::TooMany { max: STORES_MAX as u64 };
}

/// The registered stores and the bookmarks, by name.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Stores {
    by_name: BTreeMap<StoreName, RegisteredStore>,
    bookmarks: BTreeMap<StoreName, RegisteredStore>,
}

impl Stores {
    /// Number of registered stores.
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    /// True if no store is registered. The invalid set is then never pruned automatically.
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// The store or bookmark with this name.
    pub fn get(&self, name: &str) -> Option<&RegisteredStore> {
        self.by_name.get(name).or_else(|| self.bookmarks.get(name))
    }

    /// The bookmarks in the order of their names.
    pub fn bookmarks(&self) -> impl ExactSizeIterator<Item = (&StoreName, &RegisteredStore)> + Clone {
        self.bookmarks.iter()
    }

    /// The bookmarks that go when this store is removed: for `tables/ID/...`, those whose text starts with `tables/ID`.
    pub fn bookmarks_of<'s>(&'s self, store: &'s StoreName) -> impl Iterator<Item = &'s StoreName> {
        let id = store.as_str().strip_prefix(TABLES_PREFIX).and_then(|rest| rest.split('/').next());
        let prefix = id.filter(|id| !id.is_empty()).map(|id| format!("\0{TABLES_PREFIX}{id}"));
        self.bookmarks.keys().filter(move |name| prefix.as_ref().is_some_and(|prefix| name.0.starts_with(prefix)))
    }

    /// The bookmarks whose names start with `prefix`.
    pub(crate) fn bookmarks_from(&self, prefix: &'static str) -> impl Iterator<Item = &StoreName> {
        let from = self.bookmarks.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map(|(name, _)| name).take_while(move |name| name.0.starts_with(prefix))
    }

    /// The ends of the ranges that restores have excluded.
    pub(crate) fn restores(&self) -> impl Iterator<Item = u64> {
        self.bookmarks_from(RESTORED_PREFIX).filter_map(|name| name.0[RESTORED_PREFIX.len()..].parse().ok())
    }

    /// The value of one of the sequencer's own bookmarks.
    pub(crate) fn own(&self, text: &str) -> Option<WritePointer> {
        let name = self.bookmarks_from(OWN_PREFIX).find(|name| name.0[OWN_PREFIX.len()..] == *text)?;
        Some(self.bookmarks[name].bound)
    }

    /// The events that raise one of the sequencer's own bookmarks to `bound`, if it is lower.
    pub(crate) fn raise_own(&self, text: &str, bound: WritePointer, at_ms: u64) -> Vec<Event> {
        let (before, name) = (self.own(text), own_bookmark(text));
        let created = before.is_none().then(|| Event::StoreRegistered { name: name.clone(), at_ms });
        created
            .into_iter()
            .chain((before < Some(bound)).then_some(Event::StoreCleaned { name, bound, at_ms }))
            .collect()
    }

    fn map_of(&mut self, name: &StoreName) -> &mut BTreeMap<StoreName, RegisteredStore> {
        if name.bookmark_text().is_some() { &mut self.bookmarks } else { &mut self.by_name }
    }

    /// The stores in the order of their names.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&StoreName, &RegisteredStore)> + Clone {
        self.by_name.iter()
    }

    /// The bound up to which every store has cleaned; `None` if there is no store.
    pub fn cleaned_to(&self) -> Option<WritePointer> {
        self.by_name.values().map(|store| store.bound).min()
    }

    /// Adds a store at bound 0, unless it is registered already.
    pub(crate) fn register(&mut self, name: &StoreName, registered_ms: u64) {
        let new = RegisteredStore { registered_ms, ..RegisteredStore::default() };
        self.map_of(name).entry(name.clone()).or_insert(new);
    }

    /// Raises a store's bound; it never decreases. Does nothing if the store is not registered.
    pub(crate) fn cleaned(&mut self, name: &StoreName, bound: WritePointer, acknowledged_ms: u64) {
        if let Some(store) = self.map_of(name).get_mut(name) {
            store.bound = store.bound.max(bound);
            store.acknowledged_ms = acknowledged_ms;
        }
    }

    /// Unregisters a store whose data is deleted or cleaned by other means.
    pub(crate) fn remove(&mut self, name: &StoreName) {
        self.map_of(name).remove(name);
    }

    pub(crate) fn insert(&mut self, name: StoreName, store: RegisteredStore) {
        self.map_of(&name).insert(name, store);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pruning_follows_the_slowest_store() {
        let name = |name| StoreName::new(name).unwrap();
        let (a, b) = (name("a"), name("b"));
        let mut stores = Stores::default();
        assert_eq!(stores.cleaned_to(), None);
        stores.register(&a, 1);
        stores.cleaned(&a, WritePointer(70), 2);
        stores.cleaned(&a, WritePointer(60), 3);
        stores.register(&a, 4);
        assert_eq!(stores.cleaned_to(), Some(WritePointer(70)), "registering again changes nothing");
        stores.register(&b, 5);
        stores.cleaned(&name("c"), WritePointer(9), 6);
        assert_eq!((stores.cleaned_to(), stores.len()), (Some(WritePointer(0)), 2));
        let expected = RegisteredStore { bound: WritePointer(70), registered_ms: 1, acknowledged_ms: 3 };
        assert_eq!(stores.get("a"), Some(&expected));
        stores.remove(&b);
        assert_eq!(stores.cleaned_to(), Some(WritePointer(70)));
    }

    #[test]
    fn empty_or_long_store_name_is_rejected() {
        assert_eq!(StoreName::new(""), Err(StoreNameError { bytes: 0 }));
        assert_eq!(StoreName::new(&"ß".repeat(32)).unwrap().as_str().len(), 64);
        assert_eq!(StoreName::new(&"x".repeat(65)), Err(StoreNameError { bytes: 65 }));
    }
}
