//! Single reads, which need no transaction.
//!
//! A client's `get` outside a transaction only has to see every commit that was acknowledged before the call. Any
//! snapshot that was requested after the request arrived will do, so all waiting single reads share one, and the
//! sequencer logs nothing. A read that does not fit this path begins a transaction after all. So does a read
//! that has taken so long that a store may have overwritten its values.
//!
//! Tables with a time to live do not take this path, and neither does a read that finds a value with its own deadline.
//! A snapshot does not tell the present time, by which such values expire. A transaction's write pointer does.

use std::time::{Duration, Instant};

use seriatim_wire::tables::Keys;
use seriatim_wire::tables::replies::{Found, ResultWriter};

use super::memory::{KEYS_MAX, Memory, Misses, ReadContext, Recalled};
use crate::driver::source::Stores;
use crate::error::Error;
use crate::rows::counter;
use crate::rows::{Lifetime, NO_WRITES, Reader, ready, values};

/// A snapshot for reads that have no transaction.
#[derive(Clone)]
pub struct SingleRead<'h> {
    pub(super) memory: Memory<'h>,
    /// A time before the snapshot was requested.
    pub(super) taken: Instant,
    /// The age up to which the snapshot's versions are kept.
    pub(super) age_max: Duration,
}

impl SingleRead<'_> {
    /// Tries to answer a read of values without waiting. After [`Recalled::NeedsThread`] the read needs a transaction.
    pub fn get_from_memory(
        &self,
        Keys { table, keys }: &Keys<'_>,
        misses: &mut Misses,
        context: &mut ReadContext,
        result: &mut ResultWriter<'_>,
    ) -> Result<Recalled, Error> {
        let Some(known) = self.memory.catalog.get(table).filter(|known| !known.table.expires()) else {
            return Ok(Recalled::NeedsThread);
        };
        let recalled = self.memory.get(&known, keys, None, misses, context, result)?;
        Ok(if self.taken.elapsed() <= self.age_max { recalled } else { Recalled::NeedsThread })
    }

    /// Reads counters, and may wait for the stores. Returns `None` if the read needs a transaction.
    pub fn count(&self, Keys { table, keys }: &Keys<'_>) -> Result<Option<Found>, Error> {
        let Memory { driver, catalog, snapshot } = &self.memory;
        let Some(known) = catalog.get(table).filter(|known| known.table.is_counters() && keys.len() <= KEYS_MAX) else {
            return Ok(None);
        };
        let lifetime = Lifetime { taken: self.taken, age_max: self.age_max, holder: None };
        let reader = Reader { source: Stores::new(driver, snapshot, lifetime), snapshot };
        let entries = match ready(reader.get_many(&known.table, keys, &NO_WRITES)) {
            Err(Error::SnapshotTooOld { .. }) => return Ok(None),
            entries => entries?,
        };
        Ok(Some(Found::Counters(counter::numbers(&known.table, keys, values(entries))?)))
    }

    /// The number of the store that has all these keys, if there is such a store.
    pub fn only_store(&self, Keys { table, keys }: &Keys<'_>) -> Option<usize> {
        self.memory.only_store(table, keys)
    }
}
