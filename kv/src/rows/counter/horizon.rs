//! The *horizon* of a table of counters in a database: the write pointer up to which the table's adds are
//! removed or no longer needed. An add or a running total at or below the horizon is a leftover, and readers ignore it.
//! `deleted.rs` and `retired.rs` in `replication/garbage/` move the horizon, and explain why readers need it.
//!
//! ```text
//! FF×8 'f' escaped(table) 00 01   the horizon u64, big-endian · [01, only while a change of the kind is unfinished]
//! ```

use seriatim_core::WritePointer;

use crate::error::Error;
use crate::rows::reserved;
use crate::rows::row::table_end;
use crate::rows::{Reader, Source};
use crate::store::{RESERVED, StoreError, Version};

pub(crate) const TAG: u8 = b'f';
const UNFINISHED: u8 = 1;

/// One version of a table's horizon. The default stands for a table that has no horizon yet.
#[derive(Clone, Copy, Default)]
pub(crate) struct Horizon {
    pub pointer: WritePointer,
    /// The transaction that has moved the horizon to `pointer`.
    pub writer: WritePointer,
    /// Whether a change of the table's kind away from counters has begun, and has not succeeded. An ordinary tombstone
    /// or an expiring value may then hide an add above `pointer`.
    pub is_change_unfinished: bool,
}

impl Horizon {
    /// The reserved row that holds a table's horizon. `row` is the table's prefix, or the row of one of its keys.
    pub fn row(row: &[u8]) -> Vec<u8> {
        reserved::row(TAG, &row[..=table_end(row).expect("a row of a table")])
    }

    pub fn is_row(row: &[u8]) -> bool {
        row.strip_prefix(&RESERVED[..]).is_some_and(|rest| rest.first() == Some(&TAG))
    }

    /// The value for the horizon's row.
    pub fn encode(pointer: WritePointer, is_change_unfinished: bool) -> Vec<u8> {
        pointer.0.to_be_bytes().into_iter().chain(is_change_unfinished.then_some(UNFINISHED)).collect()
    }

    /// Decodes a version of the horizon's row.
    pub fn decode(version: Option<&Version>) -> Result<Horizon, StoreError> {
        let Some(version) = version else { return Ok(Horizon::default()) };
        let bytes = version.value.as_deref().unwrap_or_default();
        let Some((number, mark @ ([] | [UNFINISHED]))) = bytes.split_first_chunk::<8>() else {
            return Err(StoreError::Corrupt { what: "horizon", bytes: bytes.to_vec() });
        };
        let pointer = WritePointer(u64::from_be_bytes(*number));
        Ok(Horizon { pointer, writer: version.pointer, is_change_unfinished: !mark.is_empty() })
    }

    /// Reads the horizon that the reader's snapshot sees, for the table to which `row` belongs.
    pub async fn read(reader: Reader<'_, impl Source>, row: &[u8]) -> Result<Horizon, Error> {
        let version = reader.newest_version(&Horizon::row(row), reader.snapshot.read_pointer).await?;
        Ok(Horizon::decode(version.as_ref())?)
    }
}
