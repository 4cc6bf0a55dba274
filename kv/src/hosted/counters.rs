//! Reads of counters that a table server answers from the sums in its cache. A counter that is not cached needs a thread.

use seriatim_wire::tables::Keys;

use super::memory::{KEYS_MAX, Memory, ReadContext, Recalled};
use super::{Held, SingleRead};
use crate::error::Error;
use crate::rows::NO_WRITES;
use crate::rows::counter::{self, range};
use crate::rows::row::Table;
use crate::tx::Tx;

/// The numbers of all counters of a read, or else the way in which the read has to go on.
pub type RecalledCounters = Result<Vec<i64>, Recalled>;

impl Memory<'_> {
    /// Passes the value of each counter to `take`, as far as the cache has them. `tx` is the reading transaction, if there is one.
    #[inline(never)]
    pub(super) fn look_up_counters(
        &self,
        table: &Table,
        keys: &[&[u8]],
        tx: Option<&Tx<'_>>,
        context: &mut ReadContext,
        mut take: impl FnMut(Option<&[u8]>),
    ) -> Result<Recalled, Error> {
        let mirror = match self.lock_mirror(context) {
            Ok(mirror) => mirror,
            Err(outcome) => return Ok(outcome),
        };
        let (row, own) = (&mut context.scratch, tx.map_or(&NO_WRITES, Tx::writes));
        for key in keys {
            table.encode_row(key, row)?;
            let stored = if own.contains(row) { Some(None) } else { mirror.cache.counters.sum(row, self.snapshot.csn) };
            let Some(stored) = stored else { return Ok(Recalled::NeedsThread) };
            if let Some(tx) = tx {
                tx.note_read(table, row)?;
            }
            let entry = range::checked(table, counter::entry_from(key, row, own, stored)?)?;
            take(entry.as_ref().map(|entry| &entry.value[..]));
        }
        Ok(Recalled::Answered { has_more: false })
    }

    /// Like [`Memory::look_up_counters`], with 0 for an absent counter.
    fn count(
        &self,
        table: &Table,
        keys: &[&[u8]],
        tx: Option<&Tx<'_>>,
        context: &mut ReadContext,
    ) -> Result<RecalledCounters, Error> {
        if keys.len() > KEYS_MAX {
            return Ok(Err(Recalled::NeedsThread));
        }
        let mut numbers = Vec::with_capacity(keys.len());
        let number = |value: &[u8]| i64::from_be_bytes(value.try_into().expect("a wide sum has failed the read"));
        Ok(match self.look_up_counters(table, keys, tx, context, |value| numbers.push(value.map_or(0, number)))? {
            Recalled::Answered { .. } => Ok(numbers),
            unanswered => Err(unanswered),
        })
    }
}

impl Held<'_> {
    /// Whether the transaction knows without waiting that a table has counters.
    pub(super) fn knows_as_counters(&self, table: &str) -> bool {
        self.table_in_memory(table).is_some_and(|known| known.is_stored && known.table.is_counters())
    }

    /// Tries to do the work of [`Held::count`] without waiting.
    pub fn count_from_memory(
        &self,
        Keys { table, keys }: &Keys<'_>,
        context: &mut ReadContext,
    ) -> Result<RecalledCounters, Error> {
        let known = self.table_in_memory(table).filter(|known| known.is_stored && known.table.is_counters());
        let (Some(memory), Some(known), true) = (&self.memory, known, self.has_young_snapshot()) else {
            return Ok(Err(Recalled::NeedsThread));
        };
        memory.count(&known.table, keys, Some(&self.tx), context)
    }
}

impl SingleRead<'_> {
    /// Tries to do the work of [`SingleRead::count`] without waiting.
    pub fn count_from_memory(
        &self,
        Keys { table, keys }: &Keys<'_>,
        context: &mut ReadContext,
    ) -> Result<RecalledCounters, Error> {
        match self.memory.catalog.get(table).filter(|known| known.table.is_counters()) {
            Some(known) => self.memory.count(&known.table, keys, None, context),
            None => Ok(Err(Recalled::NeedsThread)),
        }
    }
}
