//! The row and the bytes of a table's generation record.

use std::sync::LazyLock;

use seriatim_core::WritePointer;

use crate::error::Error;
use crate::rows::reserved;
use crate::rows::row::Table;
use crate::rows::{Reader, Source};
use crate::store::{StoreError, Version};

/// The byte that follows the reserved prefix in the row of a generation record.
pub(crate) const TAG: u8 = b'c';
static RECORD_ROWS: LazyLock<Vec<u8>> = LazyLock::new(|| reserved::row(TAG, &[]));

/// One version of a table's generation record. The default stands for a table that was never cleared.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Generation {
    pub number: u64,
    /// Whether the generation began with a drop. A later write may have created the table again.
    pub is_dropped: bool,
    /// The transaction that has begun the generation.
    pub writer: WritePointer,
}

impl Generation {
    /// The row of a table's generation record.
    pub fn row(table: &Table) -> Vec<u8> {
        reserved::row(TAG, table.without_generation().prefix())
    }

    /// If `row` is that of a generation record, returns the record's table.
    pub fn table_of(row: &[u8]) -> Result<Option<Table>, StoreError> {
        row.strip_prefix(&RECORD_ROWS[..]).map(Table::of_prefix).transpose()
    }

    pub fn is_row(row: &[u8]) -> bool {
        row.starts_with(&RECORD_ROWS)
    }

    /// The value for the record's row.
    pub fn encode(number: u64, is_dropped: bool) -> Vec<u8> {
        number.to_be_bytes().into_iter().chain([u8::from(is_dropped)]).collect()
    }

    pub fn decode(writer: WritePointer, value: Option<&[u8]>) -> Result<Generation, StoreError> {
        let bytes = value.unwrap_or_default();
        match bytes.split_first_chunk() {
            Some((number, [flag @ (0 | 1)])) => {
                Ok(Generation { number: u64::from_be_bytes(*number), is_dropped: *flag == 1, writer })
            }
            _ => Err(StoreError::Corrupt { what: "generation of a table", bytes: bytes.to_vec() }),
        }
    }

    /// Reads the generation that the reader's snapshot sees for the name of `table`.
    pub async fn read(reader: Reader<'_, impl Source>, table: &Table) -> Result<Generation, Error> {
        match reader.newest_version(&Generation::row(table), reader.snapshot.read_pointer).await? {
            Some(Version { pointer, value }) => Ok(Generation::decode(pointer, value.as_deref())?),
            None => Ok(Generation::default()),
        }
    }
}
