//! The keys and values of the store.
//!
//! ```text
//! FC · row                               the newest version of a table's row: see `Newest`
//! FB · partition u16 · row · !pointer    any other version, and every version of a reserved row
//! FF×8 "h3" · partition u16              the partition's header
//! FF×8 'o' · partition u16               the number of older versions of the partition's table rows, u64
//! FF×8 'n'                               the manifest
//! FF×8 'm', FF×8 "h~"                    a notice for programs that do not know this format
//! ```
//!
//! The keys that start with `FF×8` are *records*. Each ends with the inverted pointer 0. The tables may also have
//! removals of keys outside this list, until a compaction drops them.

use std::ops::{Range, RangeInclusive};

use seriatim_core::WritePointer;

use super::{POINTER_BYTES, ShortBytes, TOMBSTONE, VALUE, key, value_in};
use crate::partitions::{GARBAGE_TAGS, LostRange, Partition};
use crate::{RESERVED, StoreError, is_reserved};

/// The first byte of the keys that end with a write pointer.
pub(super) const VERSIONS: u8 = 0xfb;
/// The first byte of the keys of the newest versions.
pub(super) const NEWEST: u8 = 0xfc;
/// The first bytes of the keys of all partitions' rows.
pub(super) const PARTITION_ROWS: [u8; 2] = [VERSIONS, NEWEST];
/// The length of the prefix that [`stored_row`] puts before a row.
pub(super) const PREFIX_BYTES: usize = 3;
/// The longest row that a partition can hold.
pub(super) const ROW_BYTES_MAX: usize = super::ROW_BYTES_MAX - PREFIX_BYTES;

/// The key of the record with this name.
pub(super) fn record_key(name: &[u8]) -> Vec<u8> {
    key(&[&RESERVED[..], name].concat(), WritePointer(0))
}

pub(super) fn manifest_key() -> Vec<u8> {
    record_key(b"n")
}

/// The key of the first notice. In an older format, it has the manifest.
pub(super) fn notice_key() -> Vec<u8> {
    record_key(b"m")
}

/// The key of the record that marks a store whose change from an older format has not ended.
pub(super) fn unfinished_key() -> Vec<u8> {
    record_key(b"u")
}

/// The key of the second notice, which sorts after all headers.
pub(super) fn header_notice_key() -> Vec<u8> {
    record_key(b"h~")
}

pub(super) fn header_key(partition: Partition) -> Vec<u8> {
    let [high, low] = partition.to_be_bytes();
    record_key(&[b'h', b'3', high, low])
}

/// The keys of all partitions' headers.
pub(super) fn header_keys() -> RangeInclusive<Vec<u8>> {
    header_key(0)..=header_key(Partition::MAX)
}

pub(super) fn older_count_key(partition: Partition) -> Vec<u8> {
    let [high, low] = partition.to_be_bytes();
    record_key(&[b'o', high, low])
}

/// Whether the newest version of this row has a key of its own.
pub(super) fn has_newest_key(row: &[u8]) -> bool {
    !is_reserved(row)
}

pub(super) fn newest_key(row: &[u8]) -> ShortBytes {
    let mut key = ShortBytes::with_capacity(1 + row.len());
    key.push(NEWEST);
    key.extend_from_slice_copy(row);
    key
}

/// The bytes before the write pointer in the keys of a row's versions.
pub(super) fn stored_row(partition: Partition, row: &[u8]) -> ShortBytes {
    let mut stored = ShortBytes::with_capacity(PREFIX_BYTES + row.len());
    stored.push(VERSIONS);
    stored.extend(&partition.to_be_bytes());
    stored.extend_from_slice_copy(row);
    stored
}

/// The row and the pointer in the key of a version that has a pointer.
fn after_partition(key: &[u8]) -> Option<&[u8]> {
    key.get(PREFIX_BYTES..).filter(|_| key[0] == VERSIONS)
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
    let Some(&[b'h', b'3', high, low, ..]) = record.get(RESERVED.len()..) else { return Vec::new() };
    let reserved = stored_row(Partition::from_be_bytes([high, low]), &RESERVED);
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
    let has_newest_versions = !(first.starts_with(&[VERSIONS]) && last.starts_with(&[VERSIONS]));
    Some(LostRange { loss, first: row_of(first), last: row_of(last), has_newest_versions })
}

/// The newest version of a table's row.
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
