//! What one process knows of the failures to apply, release and collect.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use seriatim_core::StoreName;
use seriatim_core::text::{escape, quote};

use crate::error::Error;
use crate::store::StoreError;

/// The time between two warnings about one store.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Failures {
    /// Whether one was a mismatch, since the last check. Relaxed: it only asks for a check, and each further round sets it again.
    has_mismatch: AtomicBool,
    warned: Warnings,
    warned_of_replicas: Warnings,
    /// The message of the first one in a store's I/O.
    pub first_of_store: OnceLock<String>,
}

impl Failures {
    pub fn note(&self, error: &Error) {
        if error.mismatch().is_some() {
            self.has_mismatch.store(true, Ordering::Relaxed);
        } else if let Error::Store(error @ StoreError::Doubtful { .. }) = error {
            self.first_of_store.get_or_init(|| error.to_string());
        }
    }

    /// Runs `check` after a mismatch, until it passes.
    pub fn resolve(&self, check: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
        if self.has_mismatch.load(Ordering::Relaxed) {
            check()?;
            self.has_mismatch.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Logs a warning, unless there is a recent one about this store. Without a store any counts, since it may be of the same error.
    pub fn warn(&self, store: Option<&StoreName>, error: &Error) {
        if self.warned.is_due(store) {
            let stores =
                store.map_or_else(|| "the stores".to_owned(), |name| format!("store {}", quote(name.as_str())));
            tracing::warn!("cannot bring {stores} up to date: {}", escape(&error.to_string()));
        }
    }

    /// Logs why a replica has not confirmed, unless there is a recent warning about the replicas of this store.
    pub fn warn_of_replica(&self, store: &StoreName, why: &str) {
        if self.warned_of_replicas.is_due(Some(store)) {
            tracing::warn!("a replica of store {} does not confirm: {}", quote(store.as_str()), escape(why));
        }
    }
}

/// The warnings of one kind within the interval, each with its store.
#[derive(Default)]
struct Warnings(Mutex<Vec<(Option<StoreName>, Instant)>>);

impl Warnings {
    /// Whether the caller is to log one now.
    fn is_due(&self, store: Option<&StoreName>) -> bool {
        let mut warned = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        warned.retain(|(_, at)| at.elapsed() < WARNING_INTERVAL);
        let is_due = !warned.iter().any(|(about, _)| store.is_none() || about.as_ref() == store);
        warned.extend(is_due.then(|| (store.cloned(), Instant::now())));
        is_due
    }
}
