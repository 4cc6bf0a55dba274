//! The keys and values of a logged database. They are stored in the same fjall keyspace that a direct database would
//! use.
//!
//! ```text
//! layout 1   FD · partition u16 · row · !pointer    a version
//!            FF×8 "h2" · partition u16              the partition's header
//!            FF×8 'm'                               the manifest
//!
//! layout 2   FC · row                               the newest version of a table's row: see `Newest`
//!            FB · partition u16 · row · !pointer    any other version, and every version of a reserved row
//!            FF×8 "h3" · partition u16              the partition's header
//!            FF×8 'o' · partition u16               the number of older versions of the partition's table rows, u64
//!            FF×8 'n'                               the manifest
//!            FF×8 'u'                               present while the store is fenced for its upgrade
//!            FF×8 'm', FF×8 "h~"                    a notice for earlier releases
//! ```
//!
//! The keys that start with `FF×8` are *records*. Each is stored as version 0 of a direct database's row, so the
//! preview of a closed store can read it. The two layouts share no key, so a store holds both during its upgrade.

use std::ops::{Range, RangeInclusive};

use seriatim_core::WritePointer;

use super::{POINTER_BYTES, ShortBytes, TOMBSTONE, VALUE, key, value_in};
use crate::partitions::{GARBAGE_TAGS, Layout, LostRange, Partition};
use crate::{RESERVED, StoreError, is_reserved};

/// The first byte of the keys that end with a write pointer, in layout 2.
pub(super) const SECOND_VERSIONS: u8 = 0xfb;
/// The first byte of the keys of the newest versions, in layout 2.
pub(super) const NEWEST: u8 = 0xfc;
/// The first byte of the keys of all versions, in layout 1.
const FIRST_VERSIONS: u8 = 0xfd;
/// The first bytes of the keys of all partitions' rows. No row of a direct database starts with such a byte, so the
/// keyspace can hold both kinds of rows during a conversion.
pub(super) const PARTITION_ROWS: Range<u8> = SECOND_VERSIONS..FIRST_VERSIONS + 1;
/// The length of the prefix that [`stored_row`] puts before a row.
pub(super) const PREFIX_BYTES: usize = 3;
/// The longest row that a partition can hold.
pub(super) const ROW_BYTES_MAX: usize = super::ROW_BYTES_MAX - PREFIX_BYTES;
/// The name of the record that earlier releases take for the header of a partition. It sorts after all real headers.
pub(super) const FALSE_HEADER: &[u8] = b"h~";

/// The key of the record with this name.
pub(super) fn record_key(name: &[u8]) -> Vec<u8> {
    key(&[&RESERVED[..], name].concat(), WritePointer(0))
}

pub(super) fn manifest_key(layout: Layout) -> Vec<u8> {
    match layout {
        Layout::One => record_key(b"m"),
        Layout::Two => record_key(b"n"),
    }
}

pub(super) fn upgrading_key() -> Vec<u8> {
    record_key(b"u")
}

pub(super) fn header_key(layout: Layout, partition: Partition) -> Vec<u8> {
    let [high, low] = partition.to_be_bytes();
    match layout {
        Layout::One => record_key(&[b'h', b'2', high, low]),
        Layout::Two => record_key(&[b'h', b'3', high, low]),
    }
}

pub(super) fn older_count_key(partition: Partition) -> Vec<u8> {
    let [high, low] = partition.to_be_bytes();
    record_key(&[b'o', high, low])
}

/// Whether the newest version of this row has a key of its own.
pub(super) fn has_newest_key(layout: Layout, row: &[u8]) -> bool {
    layout == Layout::Two && !is_reserved(row)
}

pub(super) fn newest_key(row: &[u8]) -> ShortBytes {
    let mut key = ShortBytes::with_capacity(1 + row.len());
    key.push(NEWEST);
    key.extend(row);
    key
}

/// The bytes before the write pointer in the keys of a row's versions.
pub(super) fn stored_row(layout: Layout, partition: Partition, row: &[u8]) -> ShortBytes {
    let mut stored = ShortBytes::with_capacity(PREFIX_BYTES + row.len());
    stored.push(match layout {
        Layout::One => FIRST_VERSIONS,
        Layout::Two => SECOND_VERSIONS,
    });
    stored.extend(&partition.to_be_bytes());
    stored.extend(row);
    stored
}

/// The keys of all rows that a partition has in layout 1.
pub(super) fn first_layout_keys(partition: Partition) -> Range<Vec<u8>> {
    let start = stored_row(Layout::One, partition, &[]).to_vec();
    match partition.checked_add(1) {
        Some(next) => start..stored_row(Layout::One, next, &[]).to_vec(),
        None => start..vec![FIRST_VERSIONS + 1],
    }
}

/// The row and the pointer in the key of a version that has a pointer.
fn after_partition(key: &[u8]) -> Option<&[u8]> {
    key.get(PREFIX_BYTES..).filter(|_| [SECOND_VERSIONS, FIRST_VERSIONS].contains(&key[0]))
}

/// Whether a key is a record, or belongs to a reserved row of a partition.
pub(super) fn is_bookkeeping(key: &[u8]) -> bool {
    is_reserved(after_partition(key).unwrap_or(key))
}

/// Whether a key is [bookkeeping](is_bookkeeping) that the database cannot do without. Such keys are few.
pub(super) fn is_vital(key: &[u8]) -> bool {
    let tag = after_partition(key).and_then(|row| row.get(RESERVED.len()));
    is_bookkeeping(key) && tag.is_none_or(|tag| !GARBAGE_TAGS.contains(tag))
}

/// Whether a key from `first` to `last` can be vital.
pub(super) fn may_have_vital_keys(first: &[u8], last: &[u8]) -> bool {
    let is_among_newest = first.starts_with(&[NEWEST]) && last.starts_with(&[NEWEST]);
    !is_among_newest && (is_bookkeeping(last) || first.get(..PREFIX_BYTES) != last.get(..PREFIX_BYTES))
}

/// If `record` is the key of a partition's header, returns the ranges of that partition's vital rows.
pub(super) fn vital_rows_of(record: &[u8]) -> Vec<Range<Vec<u8>>> {
    let Some(&[b'h', digit @ (b'2' | b'3'), high, low, ..]) = record.get(RESERVED.len()..) else { return Vec::new() };
    let layout = if digit == b'2' { Layout::One } else { Layout::Two };
    let reserved = stored_row(layout, Partition::from_be_bytes([high, low]), &RESERVED);
    let with_tag = |tag: u8| [&reserved[..], &[tag]].concat();
    let starts = [0].into_iter().chain(GARBAGE_TAGS.map(|tag| tag + 1));
    let ends = GARBAGE_TAGS.into_iter().chain([u8::MAX]);
    starts.zip(ends).map(|(start, end)| with_tag(start)..with_tag(end)).collect()
}

/// The rows that a range of keys can have. `None` if all keys in the range are bookkeeping.
pub(super) fn lost_range_of(loss: u64, keys: &RangeInclusive<Vec<u8>>) -> Option<LostRange> {
    let (first, last) = (&keys.start()[..], &keys.end()[..]);
    let is_in_one_partition = after_partition(first).is_some() && first.get(..PREFIX_BYTES) == last.get(..PREFIX_BYTES);
    if is_reserved(first) || (is_in_one_partition && is_bookkeeping(first)) {
        return None;
    }
    let row_of = |key: &[u8]| match after_partition(key) {
        Some(row) if is_in_one_partition && !is_reserved(row) => Some(row[..row.len() - POINTER_BYTES].to_vec()),
        Some(_) => None,
        None => key.strip_prefix(&[NEWEST]).map(<[u8]>::to_vec),
    };
    let has_newest_versions = !(first.starts_with(&[SECOND_VERSIONS]) && last.starts_with(&[SECOND_VERSIONS]));
    Some(LostRange { loss, first: row_of(first), last: row_of(last), has_newest_versions })
}

/// Whether a range reaches beyond the rows of the partitions.
pub(super) fn may_have_direct_rows(keys: &RangeInclusive<Vec<u8>>) -> bool {
    keys.start()[..] < [PARTITION_ROWS.start][..] || keys.end()[..] >= [PARTITION_ROWS.end][..]
}

/// The ranges that have the versions from a range of keys after the upgrade to layout 2.
pub(super) fn in_second_layout(keys: &RangeInclusive<Vec<u8>>) -> Vec<RangeInclusive<Vec<u8>>> {
    let first = keys.start().clone().max(vec![FIRST_VERSIONS]);
    let last = keys.end().clone().min(vec![FIRST_VERSIONS + 1]);
    if first > last || last == [FIRST_VERSIONS] {
        return vec![keys.clone()];
    }
    let mut ranges = Vec::new();
    if *keys.start() < first {
        ranges.push(keys.start().clone()..=vec![FIRST_VERSIONS]);
    }
    let Some(rows) = lost_range_of(0, &(first.clone()..=last.clone())) else { return ranges };
    // The keys of older versions differ from those of layout 1 only in their first byte.
    let as_older = |key: &[u8]| [&[key[0] - (FIRST_VERSIONS - SECOND_VERSIONS)], &key[1..]].concat();
    ranges.push(as_older(&first)..=as_older(&last));
    let newest_end = rows.last.map_or(vec![FIRST_VERSIONS], |row| newest_key(&row).to_vec());
    ranges.push(newest_key(&rows.first.unwrap_or_default()).to_vec()..=newest_end);
    ranges
}

/// The newest version of a table's row, in layout 2.
///
/// ```text
/// partition u16 · pointer u64 · may have older: 00 or 01 · the value as in any other version        big-endian
/// ```
#[derive(Clone, Copy)]
pub(super) struct Newest<'a> {
    pub partition: Partition,
    pub pointer: WritePointer,
    /// False if the row is known to have no other version. Removing the older versions does not reset this field.
    pub may_have_older: bool,
    /// `None` for a tombstone.
    pub value: Option<&'a [u8]>,
}

impl<'a> Newest<'a> {
    pub fn decode(bytes: &'a [u8]) -> Result<Newest<'a>, StoreError> {
        let corrupt = || StoreError::Corrupt { what: "newest version", bytes: bytes.to_vec() };
        let (partition, rest) = bytes.split_first_chunk().ok_or_else(corrupt)?;
        let (pointer, rest) = rest.split_first_chunk().ok_or_else(corrupt)?;
        let [older @ (0 | 1), value @ ..] = rest else { return Err(corrupt()) };
        Ok(Newest {
            partition: Partition::from_be_bytes(*partition),
            pointer: WritePointer(u64::from_be_bytes(*pointer)),
            may_have_older: *older == 1,
            value: value_in(value)?,
        })
    }

    /// Replaces the content of `bytes` with the stored form of this version.
    pub fn encode_into(&self, bytes: &mut Vec<u8>) {
        bytes.clear();
        bytes.extend_from_slice(&self.partition.to_be_bytes());
        bytes.extend_from_slice(&self.pointer.0.to_be_bytes());
        bytes.push(u8::from(self.may_have_older));
        bytes.push(if self.value.is_some() { VALUE } else { TOMBSTONE });
        bytes.extend_from_slice(self.value.unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_range_covers_the_same_rows_in_the_second_layout() {
        let version = |layout, partition, row: &[u8]| key(&stored_row(layout, partition, row), WritePointer(7));
        let between = |layout, last_partition| version(layout, 1, b"b")..=version(layout, last_partition, b"d");
        let (some_rows, all_rows) = (b"\xfcb".to_vec()..=b"\xfcd".to_vec(), vec![0xfc]..=vec![0xfd]);
        assert_eq!(in_second_layout(&between(Layout::One, 1)), [between(Layout::Two, 1), some_rows]);
        assert_eq!(in_second_layout(&between(Layout::One, 2)), [between(Layout::Two, 2), all_rows.clone()]);
        let whole = in_second_layout(&(vec![0]..=vec![0xff]));
        assert_eq!(whole, [vec![0]..=vec![0xfd], vec![0xfb]..=vec![0xfc], all_rows]);
        assert!(whole.iter().all(|keys| in_second_layout(keys) == [keys.clone()]));
    }

    #[test]
    fn newest_version_with_an_unknown_flag_is_corrupt() {
        let mut bytes = Vec::new();
        let newest = Newest { partition: 258, pointer: WritePointer(7), may_have_older: true, value: Some(b"v") };
        newest.encode_into(&mut bytes);
        assert_eq!(bytes, b"\x01\x02\0\0\0\0\0\0\0\x07\x01\x01v");
        assert_eq!(Newest::decode(&bytes).unwrap().value, newest.value);
        for offset in [10, 11] {
            let mut flagged = bytes.clone();
            flagged[offset] |= 2;
            assert!(matches!(Newest::decode(&flagged), Err(StoreError::Corrupt { .. })));
            assert!(matches!(Newest::decode(&bytes[..offset]), Err(StoreError::Corrupt { .. })));
        }
    }
}
