//! Gives a transaction its [`Memory`], for which this process must have all commits of the transaction's snapshot.

use std::sync::Arc;

use smallvec::SmallVec;

use super::Held;
use super::memory::Memory;
use super::single::SingleRead;

impl<'h> Held<'h> {
    /// Lets transactions that have just begun read from memory. May wait for the sequencer, to fetch the commits that
    /// their snapshots include and this process lacks.
    pub fn prepare_reads<'a>(all: impl Iterator<Item = &'a mut Held<'h>>)
    where
        'h: 'a,
    {
        let all = SmallVec::<_, 1>::from_iter(all);
        // One fetch for the newest snapshot serves all the transactions.
        let Some(newest) = all.iter().max_by_key(|held| held.tx.started().snapshot.csn) else { return };
        newest.driver.prepare_reads(&newest.tx.started().snapshot);
        Held::look_up_memory(all.into_iter());
    }

    /// Like [`Held::prepare_reads`], but does nothing if this process lacks commits of a snapshot. Waits only for the
    /// lock of the cache.
    pub(super) fn look_up_memory<'a>(all: impl Iterator<Item = &'a mut Held<'h>>)
    where
        'h: 'a,
    {
        let mut previous: Option<&Memory<'h>> = None;
        for held in all {
            let snapshot = &held.tx.started().snapshot;
            let shared = previous.filter(|memory| Arc::ptr_eq(&memory.snapshot, snapshot)).cloned();
            held.memory = shared.or_else(|| Memory::at(held.driver, Arc::clone(snapshot), true));
            held.needs_preparation = false;
            previous = held.memory.as_ref();
        }
    }

    /// Whether this is a spare that should get [`Held::prepare_reads`] before its first request.
    pub fn needs_preparation(&self) -> bool {
        self.needs_preparation
    }

    /// Does what [`Held::prepare_reads`] does, if that takes no waiting. Returns whether it has.
    #[cold]
    pub fn prepare_reads_at_once(&mut self) -> bool {
        self.memory = Memory::at(self.driver, Arc::clone(&self.tx.started().snapshot), false);
        self.needs_preparation = self.memory.is_none();
        !self.needs_preparation
    }

    /// This transaction's snapshot, for single reads whose requests arrived before the transaction began.
    pub fn share_snapshot(&self) -> Option<SingleRead<'h>> {
        let lifetime = self.tx.started().lifetime();
        Some(SingleRead { memory: self.memory.clone()?, taken: lifetime.taken, age_max: lifetime.age_max })
    }
}
