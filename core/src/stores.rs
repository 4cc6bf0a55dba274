//! Registered stores, whose cleanup progress determines how far the invalid set can be pruned.
//!
//! A store registers by name. It then requests the clean bound, durably removes the versions of invalid transactions up
//! to that bound, and acknowledges it. Once every registered store has cleaned a transaction, no version of it is left
//! to exclude, and it leaves the invalid set ([`crate::Published::apply`]). A new store starts at bound 0, and so
//! blocks pruning until its first acknowledgement.
//!
//! The registry also keeps *bookmarks*: durable named pointers that only rise. A bookmark is an entry whose name starts
//! with a NUL byte, so the log and images need no format for it. It never counts as a store.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::event::Event;
use crate::pointer::WritePointer;
use crate::store::{OWN_PREFIX, RESTORED_PREFIX, RegisteredStore, StoreName, TABLES_PREFIX, own_bookmark};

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
        self.bookmarks
            .keys()
            .filter(move |name| prefix.as_ref().is_some_and(|prefix| name.as_str().starts_with(prefix)))
    }

    /// The bookmarks whose names start with `prefix`.
    pub(crate) fn bookmarks_from(&self, prefix: &'static str) -> impl Iterator<Item = &StoreName> {
        let from = self.bookmarks.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map(|(name, _)| name).take_while(move |name| name.as_str().starts_with(prefix))
    }

    /// The ends of the ranges that restores have excluded.
    pub(crate) fn restores(&self) -> impl Iterator<Item = u64> {
        self.bookmarks_from(RESTORED_PREFIX).filter_map(|name| name.as_str()[RESTORED_PREFIX.len()..].parse().ok())
    }

    /// The value of one of the sequencer's own bookmarks.
    pub(crate) fn own(&self, text: &str) -> Option<WritePointer> {
        let name = self.bookmarks_from(OWN_PREFIX).find(|name| name.as_str()[OWN_PREFIX.len()..] == *text)?;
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
}
