//! The bytes of the table's lines. A partition's number has two bytes, and all numbers are big-endian.
//!
//! ```text
//!  logged_key                        version     value
//!  empty                             0           FORMAT_NOTICE
//!  'm'                               0           the manifest
//!  'h' · partition                   0           the header
//!  'n' · row                         partition   the record of a table's row's newest version
//!  'r' · partition · row             partition   the record of a reserved row's newest version
//!  'o' · partition · newest key      pointer     the record of an older version
//!  partition                         0           a text that nothing reads; most tables have no such lines
//!
//!  record = flags u8 · has a value u8 · partition · pointer u64 · value
//! ```
//!
//! The newest versions of all partitions are adjacent in the index, in the order of their rows. Replacing
//! a newest version changes no indexed column, so PostgreSQL can update the line within its page and leave the index
//! alone. The index has each newest version's partition, so a read of one partition skips the other partitions' lines
//! without fetching them. A record has all that a reader needs in one column, because the server spends more time on
//! sending three further columns than on reading the headers of 16 partitions.

use seriatim_core::WritePointer;

use crate::partitions::{Partition, Put};
use crate::{StoreError, Version, is_reserved};

/// The key of the notice that names the table's format.
pub(super) const NOTICE_KEY: &[u8] = b"";
pub(super) const MANIFEST_KEY: &[u8] = b"m";

/// The first byte of a header's key.
pub(super) const HEADER_TAG: u8 = b'h';
/// The first byte of the key of a table's row's newest version.
pub(super) const NEWEST_TAG: u8 = b'n';
const RESERVED_TAG: u8 = b'r';
const OLDER_TAG: u8 = b'o';

/// The length of a record without its value.
const RECORD_PREFIX_BYTES: usize = 12;

/// The key of a partition's header.
pub(super) fn head(partition: Partition) -> Vec<u8> {
    [&[HEADER_TAG][..], &partition.to_be_bytes()].concat()
}

/// The keys of the headers of these partitions.
pub(super) fn heads(partitions: impl IntoIterator<Item = Partition>) -> Vec<Vec<u8>> {
    partitions.into_iter().map(head).collect()
}

/// The key of a row's newest version.
pub(super) fn newest_key(partition: Partition, row: &[u8]) -> Vec<u8> {
    if is_reserved(row) {
        [&[RESERVED_TAG][..], &partition.to_be_bytes(), row].concat()
    } else {
        [&[NEWEST_TAG][..], row].concat()
    }
}

/// The key of a row's older versions.
pub(super) fn older_key(partition: Partition, row: &[u8]) -> Vec<u8> {
    [&[OLDER_TAG][..], &partition.to_be_bytes(), &newest_key(partition, row)].concat()
}

/// The SQL for the pointer in the record `$record`. `substr` fetches only the start of a large value.
macro_rules! pointer_in {
    ($record:literal) => {
        concat!("('x' || encode(substr(", $record, ", 5, 8), 'hex'))::bit(64)::bigint")
    };
}
pub(super) use pointer_in;

/// The SQL for the number of the partition whose header has the key `head`.
macro_rules! partition_of_head {
    () => {
        "(get_byte(head, 1) * 256 + get_byte(head, 2))"
    };
}
pub(super) use partition_of_head;

/// The SQL for [`older_key`], given the key `head` of the partition's header and the `key` of the newest version.
macro_rules! key_of_older {
    () => {
        "('o'::bytea || substr(head, 2) || key)"
    };
}
pub(super) use key_of_older;

/// A stored version.
pub(super) struct Record<'a> {
    pub partition: Partition,
    pub pointer: WritePointer,
    /// The value; `None` is a tombstone.
    pub value: Option<&'a [u8]>,
}

impl<'a> Record<'a> {
    pub fn encode(partition: Partition, put: &Put<'_>) -> Vec<u8> {
        let flags_and_kind = [0, u8::from(put.value.is_some())];
        let value = put.value.unwrap_or_default();
        [&flags_and_kind[..], &partition.to_be_bytes(), &put.version.0.to_be_bytes(), value].concat()
    }

    /// Fails if the record has a flag, because this release knows none.
    pub fn decode(bytes: &'a [u8]) -> Result<Record<'a>, StoreError> {
        match bytes.split_first_chunk::<RECORD_PREFIX_BYTES>() {
            Some((&[0, has_value @ (0 | 1), high, low, pointer @ ..], value)) => Ok(Record {
                partition: Partition::from_be_bytes([high, low]),
                pointer: WritePointer(u64::from_be_bytes(pointer)),
                value: (has_value == 1).then_some(value),
            }),
            _ => Err(StoreError::Corrupt { what: "version", bytes: bytes.to_vec() }),
        }
    }

    pub fn version(&self) -> Version {
        Version { pointer: self.pointer, value: self.value.map(<[u8]>::to_vec) }
    }
}
