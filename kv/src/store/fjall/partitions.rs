//! The partitions of a logged database, in the keyspace that a direct one would use.
//!
//! ```text
//! FD · partition u16 · row       the rows of a partition
//! FF×8 'h' · partition u16       its header, as version 0
//! FF×8 'm'                       the manifest, as version 0
//! ```
//! A step is one record of the journal, so a crash keeps a prefix of the steps. fjall's readers can see a part of a record, so a
//! step holds its partition's lock exclusively while it writes, and a read shares it. The search for versions to remove takes much
//! longer, and keeps only other writers out.
//!
//! A store becomes direct or logged by one compare-and-swap of its [`Kind`], before the first write. So `create` and a first put
//! cannot both succeed.

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use fjall::Keyspace;
use seriatim_core::WritePointer;

use super::{ANCHOR, FjallStore, TOMBSTONE, decode, doubtful, encode, fence, key};
use crate::store::partitions::convertible::Convertible;
use crate::store::partitions::{
    ADD, APPLY, Answer, CONFIRM, CREATE, Confirmation, Header, Partition, Partitions, Put, Query, READ, REPLACE, Read,
    Step, StepRows, StoreIsDirect, StoreIsLogged, Wait, check_steps, row_page, without_prefix,
};
use crate::store::{Budget, Page, RESERVED, Store, StoreError};

/// The number of locks that the partitions share.
pub(super) const LOCKS: usize = 16;
/// The first byte of their rows. No row of a direct store has it, so the two can lie side by side.
pub(super) const PARTITION_ROWS: u8 = 0xfd;
const PREFIX_BYTES: usize = 3;
const ROW_BYTES_MAX: usize = FjallStore::ROW_BYTES_MAX - PREFIX_BYTES;

/// The maximum number of rows in a [`Cleared`], which then starts again.
const HOT_ROWS_MAX: usize = 256;

/// For the rows that lost several versions in one removal, the version below which they have none. fjall passes each removed key until
/// a compaction drops it, so without this a hot row would get slower with every removal.
pub(super) type Cleared = HashMap<Arc<[u8]>, WritePointer>;

/// What the store is used for, since it was opened. Relaxed: it guards no other memory.
pub(super) struct Kind(AtomicU8);

impl Kind {
    const UNWRITTEN: u8 = 0;
    const DIRECT: u8 = 1;
    const LOGGED: u8 = 2;

    pub fn of(rows: &Keyspace) -> fjall::Result<Kind> {
        Ok(Kind(if rows.contains_key(manifest_key())? { Kind::LOGGED } else { Kind::UNWRITTEN }.into()))
    }

    pub fn is_logged(&self) -> bool {
        self.0.load(Ordering::Relaxed) == Kind::LOGGED
    }

    /// Called before each direct write.
    pub fn claim_direct(&self, action: &'static str) -> Result<(), StoreError> {
        if self.claim(Kind::DIRECT) { Ok(()) } else { Err(StoreIsLogged::refusal(action)) }
    }

    /// For a conversion, whose later steps wait for the writes that are under way.
    pub fn set(&self, is_logged: bool) {
        self.0.store(if is_logged { Kind::LOGGED } else { Kind::DIRECT }, Ordering::Relaxed);
    }

    fn claim(&self, kind: u8) -> bool {
        let swap = || self.0.compare_exchange(Kind::UNWRITTEN, kind, Ordering::Relaxed, Ordering::Relaxed);
        self.0.load(Ordering::Relaxed) == kind || swap().err().is_none_or(|found| found == kind)
    }
}

pub(super) fn manifest_key() -> Vec<u8> {
    key(&[&RESERVED[..], b"m"].concat(), WritePointer(0))
}

pub(super) fn header_key(partition: Partition) -> Vec<u8> {
    key(&[&RESERVED[..], b"h2", &partition.to_be_bytes()].concat(), WritePointer(0))
}

fn stored_row(partition: Partition, row: &[u8]) -> Vec<u8> {
    [&[PARTITION_ROWS], &partition.to_be_bytes()[..], row].concat()
}

/// The headers among the reserved rows of a store.
#[cfg(feature = "embedded")]
pub(super) fn headers_in(
    scan: impl Fn(&[u8], &[u8], crate::store::PageLimits) -> Result<Page, StoreError>,
) -> Result<Vec<Header>, StoreError> {
    let (mut headers, mut next) = (Vec::new(), Some([&RESERVED[..], b"h"].concat()));
    while let Some(start) = next {
        let page = scan(&start, &[&RESERVED[..], b"i"].concat(), Default::default())?;
        for version in page.rows.iter().flat_map(|found| &found.versions.newest) {
            headers.push(Header::decode(version.value.as_deref().unwrap_or_default())?);
        }
        next = page.next;
    }
    Ok(headers)
}

impl FjallStore {
    fn lock(&self, partition: Partition) -> &RwLock<Cleared> {
        &self.locks[usize::from(partition) % LOCKS]
    }

    fn value(&self, action: &'static str, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.check_process(action)?;
        self.rows.get(key).map_err(doubtful(action))?.map_or(Ok(None), |value| decode(&value))
    }

    pub(super) fn header(&self, action: &'static str, partition: Partition) -> Result<Option<Header>, StoreError> {
        self.value(action, &header_key(partition))?.as_deref().map(Header::decode).transpose()
    }

    /// Raises the fence, and then writes the manifest and the headers as one record.
    pub(super) fn write_manifest(
        &self,
        action: &'static str,
        manifest: &[u8],
        partitions: &[Partition],
        header: Header,
    ) -> Result<(), StoreError> {
        fence::raise(&self.directory).map_err(doubtful(action))?;
        let mut batch = self.database.batch();
        batch.insert(&self.rows, manifest_key(), encode(Some(manifest)));
        for partition in partitions {
            batch.insert(&self.rows, header_key(*partition), encode(Some(&header.encode())));
        }
        self.write_batch(action, batch)
    }

    fn answer(&self, action: &'static str, partition: Partition, query: &Query) -> Result<Answer, StoreError> {
        self.check_process(action)?;
        let hot = self.lock(partition).read().unwrap_or_else(PoisonError::into_inner);
        let Some(header) = self.header(action, partition)? else { return Ok(Answer::default()) };
        let stored = |row| stored_row(partition, row);
        let page = match query {
            Query::Header => Page::default(),
            Query::Row { row, at_most, limit } => {
                let stored = stored(row);
                let at_least = hot.get(&stored[..]).map_or(WritePointer(0), |floor| *floor.min(at_most));
                row_page(row, self.read_row(&stored, [at_least, *at_most], (*limit).max(1), Budget::page())?)
            }
            Query::Range { start, end, at_most, limits, share } => {
                let page = self.scan_rows(&stored(start), &stored(end), *at_most, *limits, Budget::of_share(*share))?;
                without_prefix(page, PREFIX_BYTES)
            }
        };
        Ok(Answer { header: Some(header), page })
    }

    /// Writes the changes that `change` notes and the header that it returns, as one record.
    fn change(
        &self,
        action: &'static str,
        partition: Partition,
        change: impl FnOnce(Header, &mut Changes<'_>) -> Result<Header, StoreError>,
    ) -> Result<Option<Header>, StoreError> {
        self.check_process(action)?;
        let _writer = self.writers[usize::from(partition) % LOCKS].lock().unwrap_or_else(PoisonError::into_inner);
        let Some(old) = self.header(action, partition)? else { return Ok(None) };
        let hot = self.lock(partition).read().unwrap_or_else(PoisonError::into_inner).clone();
        let mut changes = Changes { rows: &self.rows, partition, values: BTreeMap::new(), hot };
        let new = change(old, &mut changes)?;
        let mut hot = self.lock(partition).write().unwrap_or_else(PoisonError::into_inner);
        // After a failed write, neither the old floors nor the new ones are known to be right.
        hot.clear();
        if new != old || !changes.values.is_empty() {
            let mut batch = self.database.batch();
            for (key, value) in changes.values {
                match value {
                    Some(value) => batch.insert(&self.rows, key, value),
                    None => batch.remove(&self.rows, key),
                }
            }
            // Also if it is the same: it does the work of the anchor.
            batch.insert(&self.rows, header_key(partition), encode(Some(&new.encode())));
            self.write_batch(action, batch)?;
        }
        *hot = changes.hot;
        Ok(Some(new))
    }
}

/// The changes of a step, on top of the stored rows.
struct Changes<'a> {
    rows: &'a Keyspace,
    partition: Partition,
    /// The new value of each key; `None` removes it.
    values: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    hot: Cleared,
}

impl StepRows for Changes<'_> {
    type Error = StoreError;

    fn put(&mut self, put: &Put<'_>) {
        let row = stored_row(self.partition, put.row);
        if let Some(floor) = self.hot.get_mut(&row[..]) {
            *floor = put.version.min(*floor);
        }
        self.values.insert(key(&row, put.version), Some(encode(put.value)));
    }

    fn is_tombstone(&self, row: &[u8], version: WritePointer) -> Result<Option<bool>, StoreError> {
        let key = key(&stored_row(self.partition, row), version);
        Ok(match self.values.get(&key) {
            Some(value) => value.as_ref().map(|value| **value == [TOMBSTONE]),
            None => self.rows.get(key).map_err(doubtful(APPLY))?.map(|value| *value == [TOMBSTONE]),
        })
    }

    fn remove(&mut self, row: &[u8], versions: RangeInclusive<WritePointer>) -> Result<(), StoreError> {
        let (row, (oldest, newest)) = (stored_row(self.partition, row), versions.into_inner());
        let floor = self.hot.get_mut(&row[..]);
        let from = floor.as_deref().map_or(oldest, |floor| oldest.max(*floor));
        if from > newest {
            return Ok(());
        }
        let keys = key(&row, newest)..=key(&row, from);
        self.values.range_mut(keys.clone()).for_each(|(_, value)| *value = None);
        let mut taken = 0;
        for entry in self.rows.range(keys) {
            self.values.insert(entry.key().map_err(doubtful(APPLY))?.to_vec(), None);
            taken += 1;
        }
        match floor {
            _ if oldest.0 > 0 => {}
            Some(floor) => *floor = WritePointer(newest.0 + 1),
            None if taken > 1 => {
                if self.hot.len() == HOT_ROWS_MAX {
                    self.hot.clear();
                }
                self.hot.insert(row.into(), WritePointer(newest.0 + 1));
            }
            None => {}
        }
        Ok(())
    }
}

impl Partitions for FjallStore {
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.value(READ, &manifest_key())
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        Ok(format!("{self:p}"))
    }

    fn create(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<Vec<u8>, StoreError> {
        self.check_process(CREATE)?;
        let _all = self.locks.each_ref().map(|lock| lock.write().unwrap_or_else(PoisonError::into_inner));
        let earlier = self.manifest()?;
        if earlier.is_none() {
            if self.rows.range(..ANCHOR.to_vec()).next().is_some() || !self.kind.claim(Kind::LOGGED) {
                return Err(StoreIsDirect::refusal());
            }
            self.write_manifest(CREATE, manifest, partitions, header)?;
        }
        self.flush().map(|()| earlier.unwrap_or_else(|| manifest.to_vec()))
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.check_process(ADD)?;
        let _alone = self.lock(partition).write().unwrap_or_else(PoisonError::into_inner);
        if self.kind.is_logged() && self.header(ADD, partition)?.is_none() {
            self.rows.insert(header_key(partition), encode(Some(&header.encode()))).map_err(doubtful(ADD))?;
        }
        self.header(ADD, partition)
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        reads.iter().map(|read| self.answer(READ, read.partition, &read.query)).collect()
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        check_steps(steps, ROW_BYTES_MAX)?;
        let apply = |step: &Step<'_>| {
            // Threads that wait for this processor would otherwise wait for whole time slices.
            std::thread::yield_now();
            self.change(APPLY, step.partition, |header, rows| step.run(header, rows))
        };
        steps.iter().map(apply).collect()
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        self.change(REPLACE, partition, |found, _| Ok(if found == old { new } else { found }))
    }

    fn confirm(&self, partitions: &[Partition], _: u32, _: Wait<'_>) -> Result<Confirmation, StoreError> {
        let headers = partitions.iter().map(|partition| Ok(self.answer(CONFIRM, *partition, &Query::Header)?.header));
        let headers = headers.collect::<Result<_, StoreError>>()?;
        self.flush().map(|()| Confirmation { headers, replicas: 0, confirmed: 0 })
    }

    fn convertible(&self) -> Option<&dyn Convertible> {
        Some(self)
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::feed::Timeline;

    use super::*;
    use crate::store::Durability;

    #[test]
    fn readers_go_on_while_a_step_is_prepared() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let [old, new] = [1, 2].map(|number| Header::draft(Timeline(number)));
        store.create(b"manifest", &[0], old).unwrap();
        let prepare = |_, _: &mut Changes<'_>| Ok(if store.lock(0).try_read().is_ok() { new } else { old });
        assert_eq!(store.change(APPLY, 0, prepare).unwrap(), Some(new));
    }
}
