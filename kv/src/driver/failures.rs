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
    /// The warnings within the interval, each with its store.
    warned: Mutex<Vec<(Option<StoreName>, Instant)>>,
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
        let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
        warned.retain(|(_, at)| at.elapsed() < WARNING_INTERVAL);
        if warned.iter().any(|(about, _)| store.is_none() || about.as_ref() == store) {
            return;
        }
        warned.push((store.cloned(), Instant::now()));
        drop(warned);
        let stores = store.map_or_else(|| "the stores".to_owned(), |name| format!("store {}", quote(name.as_str())));
        tracing::warn!("cannot bring {stores} up to date: {}", escape(&error.to_string()));
    }
}
