//! The stores that one client has registered.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use seriatim_types::{StoreName, TABLES_PREFIX, UNREGISTERED_PARTICIPANTS};

/// For how long a registration is trusted. An operator may remove it, and a restore may lose it.
const TRUSTED_FOR: Duration = Duration::from_secs(5);

/// A time in one run of the server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub boot: u64,
    pub time: Instant,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Registrations {
    /// From before the latest request that succeeded.
    asked: BTreeMap<StoreName, Moment>,
    by_program: BTreeSet<StoreName>,
}

impl Registrations {
    /// What must be registered before a participant with this store name writes.
    pub fn missing(&self, store: Option<&StoreName>, now: Moment) -> Vec<StoreName> {
        let is_trusted = |asked: &Moment| asked.boot == now.boot && now.time - asked.time < TRUSTED_FOR;
        let is_missing = |name: &StoreName| !self.asked.get(name).is_some_and(is_trusted);
        let mut own = self.by_program.iter().filter(|name| self.is_own_store(name)).peekable();
        match store {
            Some(name) => Vec::from_iter(is_missing(name).then(|| name.clone())),
            None if own.peek().is_some() => own.filter(|name| is_missing(name)).cloned().collect(),
            None => Vec::from_iter(StoreName::new(UNREGISTERED_PARTICIPANTS).ok().filter(is_missing)),
        }
    }

    /// Whether the program has registered a store of its own by name, itself or through a participant.
    pub fn has_named_store(&self) -> bool {
        self.asked.keys().any(|name| self.is_own_store(name) && name.as_str() != UNREGISTERED_PARTICIPANTS)
    }

    /// A database of `seriatim-kv` on the same client says nothing about the stores of participants.
    fn is_own_store(&self, name: &StoreName) -> bool {
        name.bookmark_text().is_none()
            && !name.as_str().starts_with(TABLES_PREFIX)
            && !self.by_program.contains(&name.alias_bookmark())
    }

    pub fn add(&mut self, name: StoreName, asked: Moment) {
        self.asked.insert(name, asked);
    }

    pub fn add_by_program(&mut self, name: StoreName) {
        self.by_program.insert(name);
    }

    pub fn remove(&mut self, name: &StoreName) {
        self.asked.remove(name);
        self.by_program.remove(name);
    }
}
