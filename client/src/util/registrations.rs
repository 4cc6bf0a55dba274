//! The stores that one client has registered.

use std::collections::BTreeSet;

use seriatim_core::{StoreName, TABLES_PREFIX, UNREGISTERED_PARTICIPANTS};

#[derive(Clone, Debug, Default)]
pub(crate) struct Registrations {
    for_participants: BTreeSet<StoreName>,
    by_program: BTreeSet<StoreName>,
}

impl Registrations {
    /// What must be registered before a participant with this store name writes.
    pub fn missing(&self, store: Option<&StoreName>) -> Option<StoreName> {
        let is_done = |name: &StoreName| self.for_participants.contains(name) || self.by_program.contains(name);
        match store {
            Some(name) => (!is_done(name)).then(|| name.clone()),
            None if self.by_program.iter().any(|name| self.is_own_store(name)) => None,
            None => StoreName::new(UNREGISTERED_PARTICIPANTS).ok().filter(|name| !is_done(name)),
        }
    }

    /// A database of `seriatim-kv` on the same client says nothing about the stores of participants.
    fn is_own_store(&self, name: &StoreName) -> bool {
        name.bookmark_text().is_none()
            && !name.as_str().starts_with(TABLES_PREFIX)
            && !self.by_program.contains(&name.alias_bookmark())
    }

    pub fn add_for_participant(&mut self, name: StoreName) {
        self.for_participants.insert(name);
    }

    pub fn add_by_program(&mut self, name: StoreName) {
        self.by_program.insert(name);
    }

    pub fn remove(&mut self, name: &StoreName) {
        self.for_participants.remove(name);
        self.by_program.remove(name);
    }
}
