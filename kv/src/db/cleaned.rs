//! What a cleaning pass reports, in a direct database and in a logged one.

use seriatim_core::{CleanBound, StoreName};

use crate::error::Error;
use crate::sequencer::Coordinator;
use crate::sequencer::registry::Entries;

/// The result of one cleaning pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Cleaned {
    /// The bounds that the pass used and reported; 0 if it was stopped before its end.
    pub bounds: CleanBound,
    /// Rows examined.
    pub rows: u64,
    /// Versions of invalid transactions that were removed.
    pub invalid: u64,
    /// Obsolete versions that were removed, including tombstones and folded adds.
    pub outdated: u64,
}

/// Registers a further name under which a database reports.
pub(crate) fn register_alias(coordinator: &dyn Coordinator, alias: &StoreName) -> Result<(), Error> {
    if Entries::of(coordinator).map_err(Error::Transport)?.is_some() {
        // Otherwise the name would count as a promise to clean up after other writers.
        coordinator.register_store(&alias.alias_bookmark())?;
    }
    Ok(coordinator.register_store(alias).map(drop)?)
}
