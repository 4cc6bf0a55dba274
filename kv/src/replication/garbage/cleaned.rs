//! The reports of a cleaning pass, to the caller and to the sequencer.

use seriatim_core::{CleanBound, StoreName};

use crate::error::Error;
use crate::sequencer::Coordinator;

/// The result of one cleaning pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Cleaned {
    /// The two transaction IDs up to which the sequencer allowed the pass to clean: one for the versions of failed
    /// transactions, and one for outdated versions. Both are 0 if the pass was stopped before its end, and so reported
    /// nothing to the sequencer.
    pub bounds: CleanBound,
    /// The number of rows that the pass examined.
    pub rows: u64,
    /// The number of removed versions that were written by commits which a restore of the sequencer has undone.
    pub invalid: u64,
    /// The number of removed versions that no reader needed any more. It includes tombstones, and adds that were summed
    /// into their counters.
    pub outdated: u64,
}

/// Adds `alias` to the sequencer's list of the stores whose cleaning it waits for, as a second name under which a
/// database reports its cleaning passes.
pub(crate) fn register_alias(coordinator: &dyn Coordinator, alias: &StoreName) -> Result<(), Error> {
    // The sequencer takes an ordinary entry as a promise to clean up after writers that have not told it which stores
    // they write to. This extra entry with a special name, which must come first, tells the sequencer that the alias
    // makes no such promise.
    coordinator.register_store(&alias.alias_bookmark())?;
    coordinator.register_store(alias)?;
    Ok(())
}
