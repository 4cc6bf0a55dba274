//! Repeats a call that has met a damaged table, and answers the calls with which `seriatim-kv` ends a loss.

use std::sync::{Arc, Mutex, RwLock};

use super::super::engine::Engine;
use super::super::keys::{PARTITION_ROWS, ROW_BYTES_MAX, newest_key};
use super::super::rows::Rows;
use super::super::tree::{KeyChange, ReadFailure};
use super::super::{FjallStore, doubtful, fence};
use super::REPAIR;
use super::loss::Loss;
use super::recount::PORTION_KEYS;
use crate::partitions::{Crowding, FileDamage, Header, Intake, LocalFiles, Partition, Put, StepRows, Volume};
use crate::{BoxError, StoreError, lock};

/// How often a call is made again because it has met a table that was then replaced.
const REPETITIONS_MAX: usize = 16;

impl Engine {
    /// Makes a call, and makes it again once a table that it could not read is replaced, because that table was
    /// damaged or obsolete. The call must be idempotent.
    ///
    /// A failed read has changed nothing, so its error says so. A table server would exit after a doubtful call.
    #[inline]
    pub(in crate::fjall) fn mending<T>(
        &self,
        call: impl Fn(&Engine) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut repetitions = 0;
        loop {
            let replacements = self.tree.replacements();
            let (action, source) = match call(self) {
                Err(StoreError::Doubtful { action, source, .. }) => (action, source),
                result => return result,
            };
            let failure = match source.downcast::<lsm_tree::Error>() {
                Ok(error) => ReadFailure::of(*error),
                Err(source) => return Err(StoreError::doubtful(action, source)),
            };
            let source: BoxError = match failure {
                ReadFailure::Lost(range) => range.into(),
                ReadFailure::Unreadable { suspects, cause } => {
                    repetitions += 1;
                    if repetitions <= REPETITIONS_MAX && self.tree.await_replacement(&suspects, replacements) {
                        continue;
                    }
                    format!("a file in {} cannot be read: {cause}; check its disk", self.directory.display()).into()
                }
            };
            return Err(StoreError::refused(action, source));
        }
    }

    /// Whether `key` still has an entry from before the loss, although the damaged table may have had a newer entry.
    fn is_outdated(&self, loss: &Loss, key: &[u8]) -> Result<bool, StoreError> {
        if !PARTITION_ROWS.contains(&key[0]) || loss.range_with(key).is_none() {
            return Ok(false);
        }
        let entry = self.tree.view().entry(key).map_err(doubtful(REPAIR))?;
        Ok(entry.is_some_and(|entry| entry.key.seqno < loss.position))
    }

    fn outdated_keys(&self, loss: &Loss) -> Result<Vec<Vec<u8>>, StoreError> {
        let mut outdated = Vec::new();
        for keys in &loss.ranges {
            for entry in self.tree.unchecked().range_inclusive(keys.start(), keys.end()) {
                let (key, _) = entry.map_err(doubtful(REPAIR))?;
                if self.is_outdated(loss, &key)? {
                    outdated.push(key.to_vec());
                }
            }
        }
        Ok(outdated)
    }

    /// Removes the keys that are still outdated. No other call may run meanwhile.
    fn remove_outdated(&self, loss: &Loss, outdated: &[Vec<u8>]) -> Result<(), StoreError> {
        let mut removals = Vec::new();
        for key in outdated {
            if self.is_outdated(loss, key)? {
                removals.push(KeyChange::remove(&key[..]));
            }
        }
        self.write_unlocked(REPAIR, removals)
    }
}

impl FjallStore {
    fn find_loss(&self, number: u64) -> Result<Option<Arc<Loss>>, StoreError> {
        self.with_engine(REPAIR, |engine| Ok(engine.tree.losses().0.iter().find(|loss| loss.number == number).cloned()))
    }

    fn remove_outdated(&self, loss: &Loss, outdated: &[Vec<u8>]) -> Result<(), StoreError> {
        let mut engine = self.lock_engine(REPAIR)?;
        engine.locks = Default::default();
        engine.newest_lock = RwLock::new(Mutex::default());
        engine.mending(|engine| engine.remove_outdated(loss, outdated))
    }

    /// Corrects the hints and the counts that a loss may have made wrong. The caller holds the mutex `repair`.
    fn correct_after(&self, loss: &Loss) -> Result<(), StoreError> {
        // This forgets the hints.
        self.remove_outdated(loss, &[])?;
        for partition in self.with_engine(REPAIR, Engine::partitions_to_recount)? {
            self.with_engine(REPAIR, |engine| {
                engine.begin_recount(partition);
                Ok(())
            })?;
            // Each portion is a separate call, because a thread that waits for the exclusive lock stops all new calls.
            while self.with_engine(REPAIR, |engine| engine.recount_portion(partition))? {}
        }
        Ok(())
    }
}

impl LocalFiles for FjallStore {
    fn volume(&self) -> Option<Volume> {
        self.space.measure()
    }

    #[inline]
    fn full_volume(&self) -> Option<Volume> {
        self.space.full_volume()
    }

    #[inline]
    fn crowding(&self) -> Crowding {
        self.space.crowding()
    }

    #[inline]
    fn intake(&self) -> Option<Intake> {
        Some(Intake { purge_seconds_per_byte: self.space.seconds_per_byte(), ..self.intake.read() })
    }

    fn damage(&self) -> FileDamage {
        let of_engine = |engine: &Engine| {
            let found_at = engine.tree.damage_found_at().or(engine.mended_at);
            Ok(FileDamage { found_at, lost: engine.tree.losses().describe() })
        };
        self.with_engine(REPAIR, of_engine).unwrap_or_default()
    }

    fn verify(&self) -> Result<(), StoreError> {
        let refused = |error: std::io::Error| StoreError::refused("verify its files", error);
        self.with_engine(REPAIR, |engine| engine.tree.verify().map_err(refused))
    }

    fn may_have_lost(&self, _: Partition, row: &[u8]) -> bool {
        let of_engine = |engine: &Engine| Ok(engine.tree.losses().newer_than(&newest_key(row), 0).is_some());
        // If the store cannot tell, writing the row again does no harm.
        row.len() <= ROW_BYTES_MAX && self.with_engine(REPAIR, of_engine).unwrap_or(true)
    }

    fn restore(&self, partition: Partition, header: Header, versions: &[Put<'_>]) -> Result<bool, StoreError> {
        let is_in_place = |found: Header| Header { bound: header.bound, ..found } == header;
        self.with_engine(REPAIR, |engine| {
            let found = engine.change(REPAIR, partition, |found, rows| {
                if is_in_place(found) {
                    versions.iter().try_for_each(|version| rows.put(version))?;
                }
                Ok(found)
            })?;
            Ok(found.is_some_and(is_in_place))
        })
    }

    fn remove_unrestored(&self, number: u64) -> Result<(), StoreError> {
        let _repair = lock(&self.repair);
        let Some(loss) = self.find_loss(number)? else { return Ok(()) };
        // A range may be long, so it is searched while other calls go on.
        let outdated = self.with_engine(REPAIR, |engine| engine.outdated_keys(&loss))?;
        outdated.chunks(PORTION_KEYS).try_for_each(|portion| self.remove_outdated(&loss, portion))?;
        self.correct_after(&loss)
    }

    fn end_loss(&self, number: u64) -> Result<(), StoreError> {
        let _repair = lock(&self.repair);
        let Some(loss) = self.find_loss(number)? else { return Ok(()) };
        self.correct_after(&loss)?;
        self.with_engine(REPAIR, |engine| {
            engine.flush()?;
            engine.tree.end_loss(&loss).map_err(|error| StoreError::refused(REPAIR, error))?;
            fence::raise(&engine.directory).map_err(|error| StoreError::refused(REPAIR, error))
        })
    }
}
