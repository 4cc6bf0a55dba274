//! Turns a step, which is one atomic change of a partition, into the keys that the tree must insert and remove.
//!
//! A table's row has older versions only if it has a newest version, and their pointers are lower. So a
//! put or a removal first looks the newest version up. An overwrite with a value looks nothing up.
//!
//! A search for older versions takes an iterator over all of the tree's runs. Two facts spare most of these searches:
//! the partition's exact number of older versions, and [`Newest::may_have_older`].

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;
use std::sync::Arc;

use lsm_tree::Slice;
use seriatim_core::WritePointer;

use super::keys::{NEWEST, Newest, has_newest_key, newest_key, stored_row};
use super::rows::Rows;
use super::tree::{KeyChange, Tree, Unchecked};
use super::{doubtful, encode, key, split, value_in};
use crate::StoreError;
use crate::partitions::{APPLY, Partition, Put, StepRows, in_row_order};

/// The maximum number of rows in one [`Floors`] cache. A full map is emptied before the next row is added.
const FLOORS_MAX: usize = 256;

/// A cache that maps a [stored row](stored_row) to its *floor*: a write pointer below which the row has no version. A
/// row is added when one removal takes several of its versions.
///
/// The tree's iterators step over each removed key until a compaction drops it. Reads and removals stop at the floor
/// instead. Without that, a row that is written often would get slower with every removal.
pub(super) type Floors = HashMap<Arc<[u8]>, WritePointer>;

/// The outcome of a step, ready to be written.
pub(super) struct Prepared {
    /// No key occurs twice.
    pub keys: Vec<KeyChange>,
    /// The floors that hold after the write, if the step has changed any.
    pub floors: Option<Floors>,
    /// The partition's number of older versions after the write.
    pub older_versions: u64,
    /// The bytes of the stored keys and values that the step removes, as far as it has looked them up.
    pub removed_bytes: u64,
    /// By how many bytes the older versions of tables' rows grow.
    pub older_growth_bytes: i64,
}

/// The unwritten changes of one step. Lookups see them on top of the stored rows.
pub(super) struct Changes<'a> {
    rows: Unchecked<'a>,
    partition: Partition,
    /// The overwrites that have a value, in the order of their keys. A change in `values` takes precedence.
    overwritten: Vec<KeyChange>,
    /// The new encoded value of each other changed key. `None` means that the key is removed.
    values: BTreeMap<Vec<u8>, Option<Slice>>,
    floors: Cow<'a, Floors>,
    older_versions: u64,
    removed_bytes: u64,
    older_growth_bytes: i64,
    /// The space in which values are assembled, so that each takes only the allocation that the tree keeps.
    buffer: Vec<u8>,
}

/// A version that was found under a key with a write pointer.
struct Found {
    key: Vec<u8>,
    encoded: Slice,
}

impl<'a> Changes<'a> {
    pub fn new(rows: &'a Tree, partition: Partition, older_versions: u64, floors: &'a Floors) -> Changes<'a> {
        Changes {
            rows: rows.unchecked(),
            partition,
            overwritten: Vec::new(),
            values: BTreeMap::new(),
            floors: Cow::Borrowed(floors),
            older_versions,
            removed_bytes: 0,
            older_growth_bytes: 0,
            buffer: Vec::new(),
        }
    }

    pub fn finish(self) -> Prepared {
        let Changes {
            overwritten: mut keys, values, floors, older_versions, removed_bytes, older_growth_bytes, ..
        } = self;
        debug_assert!(keys.is_sorted_by_key(|change| change.key.as_slice()), "lookups have searched the overwrites");
        keys.retain(|change| !values.contains_key(change.key.as_slice()));
        keys.extend(values.into_iter().map(|(key, value)| KeyChange { key: key.into(), value }));
        let floors = match floors {
            Cow::Owned(floors) => Some(floors),
            Cow::Borrowed(_) => None,
        };
        Prepared { keys, floors, older_versions, removed_bytes, older_growth_bytes }
    }

    /// The encoded value that a key has with the changes so far.
    fn get(&self, key: &[u8]) -> Result<Option<Slice>, StoreError> {
        if let Some(value) = self.values.get(key) {
            return Ok(value.clone());
        }
        match self.overwritten.binary_search_by(|change| change.key.as_slice().cmp(key)) {
            Ok(index) => Ok(self.overwritten[index].value.clone()),
            Err(_) => self.rows.get(key).map_err(doubtful(APPLY)),
        }
    }

    fn encode_newest(&mut self, put: &Put<'_>, may_have_older: bool) -> Slice {
        let newest = Newest { partition: self.partition, pointer: put.version, may_have_older, value: put.value };
        newest.encode_into(&mut self.buffer);
        Slice::new(&self.buffer)
    }

    fn set_newest(&mut self, put: &Put<'_>, may_have_older: bool) {
        let encoded = self.encode_newest(put, may_have_older);
        self.values.insert(newest_key(put.row).to_vec(), Some(encoded));
    }

    /// Writes a version under a key with its write pointer.
    fn put_version(&mut self, put: &Put<'_>) {
        let row = stored_row(self.partition, put.row);
        if self.floor(&row) > put.version {
            self.floors.to_mut().insert(Arc::from(&row[..]), put.version);
        }
        self.values.insert(key(&row, put.version), Some(encode(put.value).into()));
    }

    /// Writes a version of a table's row.
    fn put_in_table(&mut self, put: &Put<'_>) -> Result<(), StoreError> {
        let Some(stored) = self.get(&newest_key(put.row))? else {
            self.set_newest(put, false);
            return Ok(());
        };
        let newest = Newest::decode(&stored)?;
        if newest.partition != self.partition {
            return Err(StoreError::Corrupt { what: "row, which is in two partitions", bytes: put.row.to_vec() });
        }
        let present = Put { row: put.row, version: newest.pointer, value: newest.value };
        if put.version == present.version {
            self.set_newest(put, newest.may_have_older);
        } else if put.version > present.version {
            self.put_version(&present);
            self.older_versions += 1;
            self.older_growth_bytes += (put.row.len() + present.value.map_or(0, <[u8]>::len)) as i64;
            self.removed_bytes += (put.row.len() + stored.len()) as u64;
            self.set_newest(put, true);
        } else {
            if self.version(put.row, put.version)?.is_none() {
                self.older_versions += 1;
            }
            self.put_version(put);
            if !newest.may_have_older {
                self.set_newest(&present, true);
            }
        }
        Ok(())
    }

    /// The encoded value under the key with this write pointer.
    fn version(&self, row: &[u8], version: WritePointer) -> Result<Option<Slice>, StoreError> {
        self.get(&key(&stored_row(self.partition, row), version))
    }

    fn floor(&self, stored_row: &[u8]) -> WritePointer {
        self.floors.get(stored_row).copied().unwrap_or(WritePointer(0))
    }

    /// Removes the keys of a row that have these write pointers. Returns the number of versions that are gone.
    fn remove_versions(&mut self, row: &[u8], versions: RangeInclusive<WritePointer>) -> Result<u64, StoreError> {
        let row = stored_row(self.partition, row);
        let (oldest, newest) = versions.into_inner();
        let from = oldest.max(self.floor(&row));
        if from > newest {
            return Ok(0);
        }
        let keys = key(&row, newest)..=key(&row, from);
        let mut removed = 0;
        for (_, value) in self.values.range_mut(keys.clone()) {
            if value.take().is_some() {
                removed += 1;
            }
        }
        let mut stored_keys = 0;
        for entry in self.rows.range_inclusive(keys.start(), keys.end()) {
            let (key, value) = entry.map_err(doubtful(APPLY))?;
            if self.values.insert(key.to_vec(), None).is_none() {
                self.removed_bytes += (key.len() + value.len()) as u64;
                removed += 1;
            }
            stored_keys += 1;
        }
        // Only a removal that reaches down to version 0 proves that the row has no version up to `newest`.
        let has_floor = self.floors.contains_key(&row[..]);
        if oldest == WritePointer(0) && (has_floor || stored_keys > 1) {
            let floors = self.floors.to_mut();
            if !has_floor && floors.len() == FLOORS_MAX {
                floors.clear();
            }
            floors.insert(Arc::from(&row[..]), WritePointer(newest.0 + 1));
        }
        Ok(removed)
    }

    /// Removes versions of a table's row, except for its newest version.
    fn remove_older_in_table(&mut self, row: &[u8], versions: RangeInclusive<WritePointer>) -> Result<(), StoreError> {
        let bytes_before = self.removed_bytes;
        let removed = self.remove_versions(row, versions)?;
        self.older_growth_bytes -= (self.removed_bytes - bytes_before) as i64;
        self.older_versions = self.older_versions.saturating_sub(removed);
        Ok(())
    }

    /// Removes versions of a table's row. If the newest version is among them, the next older version takes
    /// its place.
    fn remove_in_table(&mut self, row: &[u8], versions: RangeInclusive<WritePointer>) -> Result<(), StoreError> {
        let newest_key = newest_key(row);
        let Some(stored) = self.get(&newest_key)? else { return Ok(()) };
        let newest = Newest::decode(&stored)?;
        if newest.partition != self.partition {
            return Ok(());
        }
        let oldest = *versions.start();
        let may_have_older = newest.may_have_older && self.older_versions > 0;
        if may_have_older && oldest < newest.pointer {
            self.remove_older_in_table(row, versions.clone())?;
        }
        if !versions.contains(&newest.pointer) {
            return Ok(());
        }
        self.removed_bytes += (newest_key.len() + stored.len()) as u64;
        let next = if may_have_older { self.version_below(row, oldest)? } else { None };
        let Some(Found { key, encoded }) = next else {
            self.values.insert(newest_key.to_vec(), None);
            return Ok(());
        };
        let (_, version) = split(&key)?;
        self.set_newest(&Put { row, version, value: value_in(&encoded)? }, true);
        self.older_versions = self.older_versions.saturating_sub(1);
        self.removed_bytes += (key.len() + encoded.len()) as u64;
        self.values.insert(key, None);
        Ok(())
    }

    /// Among the keys of a row that have a write pointer, finds the newest version below `limit`.
    fn version_below(&self, row: &[u8], limit: WritePointer) -> Result<Option<Found>, StoreError> {
        let row = stored_row(self.partition, row);
        let floor = self.floor(&row);
        if floor >= limit {
            return Ok(None);
        }
        let keys = key(&row, WritePointer(limit.0 - 1))..=key(&row, floor);
        let mut changed = self.values.range(keys.clone());
        let unwritten = changed.find_map(|(key, value)| Some(Found { key: key.clone(), encoded: value.clone()? }));
        for entry in self.rows.range_inclusive(keys.start(), keys.end()) {
            let (key, encoded) = entry.map_err(doubtful(APPLY))?;
            if unwritten.as_ref().is_some_and(|unwritten| unwritten.key.as_slice() <= key.as_slice()) {
                break;
            }
            if !self.values.contains_key(key.as_slice()) {
                return Ok(Some(Found { key: key.to_vec(), encoded }));
            }
        }
        Ok(unwritten)
    }
}

impl StepRows for Changes<'_> {
    type Error = StoreError;

    fn put(&mut self, put: &Put<'_>) -> Result<(), StoreError> {
        if has_newest_key(put.row) {
            return self.put_in_table(put);
        }
        self.put_version(put);
        Ok(())
    }

    fn overwrite(&mut self, overwrites: &[Put<'_>]) -> Result<(), StoreError> {
        assert!(self.overwritten.is_empty(), "a step overwrites once, or its overwrites would be out of order");
        // The write adds the partition's header and its number of older versions, which should not move the whole list.
        self.overwritten.reserve(overwrites.len() + 2);
        // `get` needs the order for its binary search. The order also speeds up the write: the memtable is a
        // B-tree, in which neighbouring keys share most of their search path.
        for put in in_row_order(overwrites, |put| put.row) {
            if put.value.is_some() {
                let value = Some(self.encode_newest(put, self.older_versions > 0));
                self.buffer.clear();
                self.buffer.push(NEWEST);
                self.buffer.extend_from_slice(put.row);
                self.overwritten.push(KeyChange { key: Slice::new(&self.buffer), value });
            } else {
                // The lookup tells how much space is freed. It also saves a removed key in the tree, which scans would
                // have to step over, if the row has come and gone between two steps.
                self.remove_in_table(put.row, WritePointer(0)..=WritePointer::MAX)?;
            }
        }
        Ok(())
    }

    fn is_tombstone(&self, row: &[u8], version: WritePointer) -> Result<Option<bool>, StoreError> {
        if has_newest_key(row) {
            let Some(stored) = self.get(&newest_key(row))? else { return Ok(None) };
            let newest = Newest::decode(&stored)?;
            if newest.pointer == version {
                return Ok(Some(newest.value.is_none()));
            }
        }
        let Some(encoded) = self.version(row, version)? else { return Ok(None) };
        Ok(Some(value_in(&encoded)?.is_none()))
    }

    fn remove(&mut self, row: &[u8], versions: RangeInclusive<WritePointer>) -> Result<(), StoreError> {
        if has_newest_key(row) {
            return self.remove_in_table(row, versions);
        }
        self.remove_versions(row, versions)?;
        Ok(())
    }

    /// Does without the row's newest version. After a bulk load, that would take a read from the disk for each row.
    fn remove_older(&mut self, row: &[u8], newest: WritePointer) -> Result<(), StoreError> {
        match has_newest_key(row) {
            true if self.older_versions == 0 => Ok(()),
            true => self.remove_older_in_table(row, WritePointer(0)..=newest),
            false => self.remove(row, WritePointer(0)..=newest),
        }
    }
}
