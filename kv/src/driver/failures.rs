//! One process's record of failed work on the stores: applying writes, reporting them to the sequencer as durable, and
//! collecting garbage.
//!
//! That work has no caller to return an error to. Its failures are logged at a limited rate, and a store that does not
//! match the database makes further commits compare the stores with the feed first, and fail while the mismatch lasts.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use seriatim_core::StoreName;
use seriatim_core::text::{escape, quote};

use crate::error::Error;
use crate::lock;
use crate::store::StoreError;

/// The least time between two warnings about the same store.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Failures {
    /// Whether background work has found a store that does not match the database, since the stores were last found to
    /// match. While it is set, each commit first compares the stores with the feed, and fails if the mismatch is still
    /// there. Accesses are relaxed: the flag only asks for that comparison, and each further round of that work sets it
    /// again.
    has_mismatch: AtomicBool,
    warned: Warnings,
    warned_of_replicas: Warnings,
    /// The message of the first I/O error after which the state of a store without a name was in doubt. It is never
    /// cleared. An embedded store has no name, and reports doubt only if it cannot recover. External stores have names.
    pub first_of_store: OnceLock<String>,
}

impl Failures {
    pub fn note(&self, error: &Error) {
        if error.mismatch().is_some() {
            self.has_mismatch.store(true, Ordering::Relaxed);
        } else if let Error::Store(error @ StoreError::Doubtful { .. }) = error
            && !error.names_its_store()
        {
            self.first_of_store.get_or_init(|| error.to_string());
        }
    }

    /// If background work has found a store that does not match the database, runs `check`, which compares the stores
    /// with the feed again, and returns its error. The mismatch is forgotten only when `check` passes, so until then
    /// every call runs `check` again.
    pub fn resolve(&self, check: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
        if self.has_mismatch.load(Ordering::Relaxed) {
            check()?;
            self.has_mismatch.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Logs a warning, unless there was a recent warning about this store. If `store` is `None`, a recent warning about
    /// any store suppresses this warning, because both may be about the same error.
    pub fn warn(&self, store: Option<&StoreName>, error: &Error) {
        if self.warned.is_due(store) {
            let stores =
                store.map_or_else(|| "the stores".to_owned(), |name| format!("store {}", quote(name.as_str())));
            tracing::warn!("cannot bring {stores} up to date: {}", escape(&error.to_string()));
        }
    }

    /// Logs why a replica of a store has not confirmed that it has the writes, unless there was a recent warning about
    /// the replicas of this store.
    pub fn warn_of_replica(&self, store: &StoreName, why: &str) {
        if self.warned_of_replicas.is_due(Some(store)) {
            tracing::warn!("a replica of store {} does not confirm: {}", quote(store.as_str()), escape(why));
        }
    }
}

/// A rate limit for one type of warning.
#[derive(Default)]
struct Warnings {
    /// The warnings that were logged within the last [`WARNING_INTERVAL`].
    recent: Mutex<Vec<Warning>>,
}

struct Warning {
    /// The store that the warning was about. `None` if the warning named no store.
    store: Option<StoreName>,
    logged_at: Instant,
}

impl Warnings {
    /// Whether the caller should log a warning about this store now. If so, the warning is recorded as logged.
    fn is_due(&self, store: Option<&StoreName>) -> bool {
        let mut recent = lock(&self.recent);
        recent.retain(|warning| warning.logged_at.elapsed() < WARNING_INTERVAL);
        let is_repeat = recent.iter().any(|warning| store.is_none() || warning.store.as_ref() == store);
        if !is_repeat {
            recent.push(Warning { store: store.cloned(), logged_at: Instant::now() });
        }
        !is_repeat
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A table server ends at such a failure, which a timeout of Redis must not cause after a move to external stores.
    #[test]
    fn only_the_embedded_store_fails_for_good() {
        let failures = Failures::default();
        let timeout = || StoreError::doubtful("apply a step", "it timed out");
        failures.note(&Error::Store(timeout().in_store(&StoreName::new("bern").unwrap())));
        assert_eq!(failures.first_of_store.get(), None);
        failures.note(&Error::Store(timeout()));
        assert_eq!(failures.first_of_store.get(), Some(&timeout().to_string()));
    }
}
