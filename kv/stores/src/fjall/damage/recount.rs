//! Counts the older versions of a partition anew after a loss, and removes those whose row has no newest version.
//!
//! A partition may have millions of older versions. So they are counted in portions, each of which keeps only the
//! partition's writers waiting. Between two portions, a writer adds its changes among the counted keys to the count.

use std::ops::Bound::{Excluded, Included};
use std::sync::PoisonError;

use super::super::engine::Engine;
use super::super::hints::{Recount, lock_index};
use super::super::keys::{PREFIX_BYTES, header_keys, newest_key, older_count_key, stored_row};
use super::super::rows::Rows;
use super::super::tree::KeyChange;
use super::super::{ANCHOR, doubtful, encode, split};
use super::REPAIR;
use crate::partitions::Partition;
use crate::{RESERVED, StoreError, lock};

/// The most keys that a repair looks up while other calls wait.
pub(super) const PORTION_KEYS: usize = 1024;

impl Engine {
    pub(super) fn partitions_to_recount(&self) -> Result<Vec<Partition>, StoreError> {
        let (first, last) = header_keys().into_inner();
        let mut partitions = Vec::new();
        for entry in self.tree.unchecked().range_inclusive(&first, &last) {
            let (key, _) = entry.map_err(doubtful(REPAIR))?;
            partitions.extend(split(&key)?.0.last_chunk().copied().map(Partition::from_be_bytes));
        }
        Ok(partitions)
    }

    pub(super) fn begin_recount(&self, partition: Partition) {
        let next_key = stored_row(partition, &[]).to_vec();
        *lock(&self.recount) = Some(Recount { partition, next_key, count: 0 });
    }

    /// Counts the next keys, and stores the count after the last key. Returns whether keys are left. A failure leaves
    /// the count as it was.
    pub(super) fn recount_portion(&self, partition: Partition) -> Result<bool, StoreError> {
        let _writer = self.writers[lock_index(partition)].take();
        let Some(Recount { next_key, mut count, .. }) = lock(&self.recount).clone() else { return Ok(false) };
        let rows = self.tree.unchecked();
        let end = stored_row(partition, &RESERVED);
        let entries = rows.range((Included(&next_key), Excluded(&end))).take(PORTION_KEYS + 1);
        let keys = entries.map(|entry| entry.map(|(key, _)| key));
        let mut keys = keys.collect::<Result<Vec<_>, _>>().map_err(doubtful(REPAIR))?;
        let next_key = if keys.len() > PORTION_KEYS { keys.pop() } else { None };
        let mut orphans = Vec::new();
        for key in keys {
            let row = &split(&key)?.0[PREFIX_BYTES..];
            match rows.get(&newest_key(row)).map_err(doubtful(REPAIR))? {
                Some(_) => count += 1,
                None => orphans.push(key),
            }
        }
        let mut batch = Vec::from_iter(orphans.iter().cloned().map(KeyChange::remove));
        if next_key.is_none() {
            batch.push(KeyChange::insert(older_count_key(partition), encode(Some(&count.to_be_bytes()))));
        }
        if !batch.is_empty() {
            batch.push(KeyChange::insert(ANCHOR, encode(None)));
            self.admit(REPAIR, &batch)?;
            // The exclusive lock waits for any reader that is about to note an orphan, or to cache the earlier count.
            let hints = self.locks[lock_index(partition)].write().unwrap_or_else(PoisonError::into_inner);
            orphans.iter().for_each(|key| lock(&hints.gaps).note_removal(key));
            self.write(batch);
            lock(&hints.states).remove(&partition);
        }
        *lock(&self.recount) = next_key.as_ref().map(|key| Recount { partition, next_key: key.to_vec(), count });
        Ok(next_key.is_some())
    }

    /// Adds a batch to the count, if the batch changes keys that are counted already. The caller holds the partition's
    /// entry in `writers`, and must write the batch if this succeeds.
    pub(in crate::fjall) fn note_for_recount(
        &self,
        action: &'static str,
        partition: Partition,
        batch: &[KeyChange],
    ) -> Result<(), StoreError> {
        let own = lock(&self.recount).as_ref().filter(|recount| recount.partition == partition).cloned();
        let Some(Recount { next_key, .. }) = own else { return Ok(()) };
        let first_key = stored_row(partition, &[]);
        let counted = &first_key[..]..&next_key[..];
        let mut growth = 0;
        for KeyChange { key, value } in batch.iter().filter(|change| counted.contains(&&change.key[..])) {
            let was_stored = self.tree.unchecked().get(key).map_err(doubtful(action))?.is_some();
            growth += i64::from(value.is_some()) - i64::from(was_stored);
        }
        // A count that has failed may have given way to a new count meanwhile.
        if let Some(recount) = lock(&self.recount).as_mut().filter(|recount| recount.next_key == next_key) {
            recount.count = recount.count.saturating_add_signed(growth);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::WritePointer;
    use seriatim_core::feed::Timeline;

    use super::*;
    use crate::partitions::{Header, Put, StepRows};

    #[test]
    fn steps_go_on_during_a_recount_and_are_counted() {
        const ROWS: u16 = 3 * PORTION_KEYS as u16;
        let directory = tempfile::tempdir().unwrap();
        let store = Engine::of_one_partition(directory.path(), Header::draft(Timeline(1)));
        // Gives each of these rows a version, and removes all versions of the row `removed`.
        let step = |numbers: &[u16], version, removed: u16| {
            let changed = store.change(REPAIR, 0, |header, rows| {
                for number in numbers {
                    rows.put(&Put { row: &number.to_be_bytes(), version: WritePointer(version), value: Some(b"v") })?;
                }
                rows.remove(&removed.to_be_bytes(), WritePointer(0)..=WritePointer::MAX).map(|()| header)
            });
            changed.unwrap();
        };
        (1..=2).for_each(|version| step(&Vec::from_iter(0..ROWS), version, ROWS));
        store.write_unlocked(REPAIR, vec![KeyChange::remove(&newest_key(&[0, 9])[..])]).unwrap();

        assert_eq!(store.partitions_to_recount().unwrap(), [0]);
        store.begin_recount(0);
        assert!(store.recount_portion(0).unwrap(), "one portion has counted all keys");
        step(&[0, 1, 2, ROWS - 1], 3, 5);
        while store.recount_portion(0).unwrap() {}
        let state = store.cached_state(REPAIR, 0, &store.shared_hints(0)).unwrap().unwrap();
        let stored = store.tree.range_inclusive(&stored_row(0, &[]), &stored_row(1, &[]));
        assert_eq!([state.older_versions, stored.count() as u64], [u64::from(ROWS) + 4 - 2; 2]);
    }
}
