//! Writers whose stores are not registered, and what an operator does about a store that blocks pruning.

use crate::store::{StoreName, TABLES_PREFIX, UNREGISTERED_PARTICIPANTS};

/// Writers whose stores may not be registered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unregistered {
    /// Their begins do not say that their stores are registered.
    Plain,
    /// The clients of Apache Tephra, which cannot register.
    Tephra,
}

impl Unregistered {
    /// Both kinds.
    pub const ALL: [Unregistered; 2] = [Unregistered::Plain, Unregistered::Tephra];

    /// The name under which their hold is listed among the stores. Removing it releases the hold.
    pub fn name(self) -> &'static str {
        ["unregistered writers", "tephra clients"][self as usize]
    }

    /// The writers whose hold has this name.
    pub fn named(name: &str) -> Option<Unregistered> {
        Unregistered::ALL.into_iter().find(|writers| writers.name() == name)
    }

    #[doc(hidden)]
    pub fn after(self) -> &'static str {
        ["plain/after", "tephra/after"][self as usize]
    }

    #[doc(hidden)]
    pub fn until(self) -> &'static str {
        ["plain/until", "tephra/until"][self as usize]
    }
}

impl StoreName {
    /// What an operator does if this store keeps invalid transactions from being forgotten.
    pub fn next_step(&self) -> &'static str {
        match Unregistered::named(self.as_str()) {
            Some(Unregistered::Plain) => {
                "a client that had registered no store, or a crash, may have left writes in stores that are not registered: make \
                 each program register its stores, and clean them. Once no such writes remain, run \
                 `seriatim store remove 'unregistered writers'`"
            }
            Some(Unregistered::Tephra) => {
                "Tephra's clients may have left writes: remove them from all tables, then use `seriatim invalid truncate --force` \
                 or `seriatim store remove 'tephra clients'`"
            }
            None if self.as_str() == UNREGISTERED_PARTICIPANTS => {
                "a program writes to a store without a name: make it register that store, clean the store, then run \
                 `seriatim store remove 'unregistered participants'`"
            }
            None if self.as_str().starts_with(TABLES_PREFIX) => {
                "run `seriatim tables clean`, or `seriatim store remove` if that database is gone"
            }
            None => "run its cleaner, or `seriatim store remove` if its data is gone",
        }
    }
}
