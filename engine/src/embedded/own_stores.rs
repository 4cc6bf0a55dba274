//! The stores that the program has registered at its embedded sequencer. A program that registers one store registers all of
//! its stores, so from then on its begins promise that, and its invalid transactions are not held.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use seriatim_core::{StoreName, Writer};

use super::Embedded;
use crate::group_commit::holds::is_own_store;

#[derive(Default)]
pub(super) struct OwnStores {
    names: Mutex<BTreeSet<StoreName>>,
    /// Whether `names` has any, so that a begin takes no lock. It is set after the registration is durable, and guards no
    /// memory, so accesses are relaxed.
    has_any: AtomicBool,
}

impl OwnStores {
    pub fn set_registered(&self, name: &StoreName, is_registered: bool) {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        if is_registered && is_own_store(name) {
            names.insert(name.clone());
        } else {
            names.remove(name);
        }
        self.has_any.store(!names.is_empty(), Ordering::Relaxed);
    }
}

impl Embedded {
    /// The stores that this process has [registered](Embedded::register_store), and has not removed. Not a stable API.
    #[doc(hidden)]
    pub fn own_stores(&self) -> BTreeSet<StoreName> {
        self.inner.own_stores.names.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// What the program's begins promise about its stores. Not a stable API.
    #[doc(hidden)]
    #[inline]
    pub fn writer(&self) -> Writer {
        if self.inner.own_stores.has_any.load(Ordering::Relaxed) { Writer::Registered } else { Writer::Plain }
    }
}
