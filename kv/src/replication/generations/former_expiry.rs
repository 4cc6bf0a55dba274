//! Remembers that a dropped table had a time to live.
//!
//! A table server's clients name no kind, so a writer that is still running would create the table again as a plain table,
//! and its sessions or codes would stay valid for ever. The drop therefore leaves a reserved row, which refuses such a write
//! until a call creates the table with the kind that is meant:
//!
//! ```text
//! FF×8 'x' escaped(table) 00 01      the generation that the drop has begun u64, big-endian
//! ```

use seriatim_core::text::quote;

use crate::error::Error;
use crate::rows::reserved;
use crate::rows::row::Table;
use crate::rows::{Buffer, Reader, Source};

/// The byte that follows the reserved prefix in these rows.
pub(crate) const TAG: u8 = b'x';

fn row_of(table: &Table) -> Vec<u8> {
    reserved::row(TAG, table.without_generation().prefix())
}

/// Adds the row to the writes of a drop that begins this generation of the table.
pub(super) fn note(writes: &mut Buffer, table: &Table, generation: u64) {
    writes.insert(&row_of(table), Some(&generation.to_be_bytes()));
}

/// Fails if the generation of `table` has begun with the drop of a table with a time to live.
pub(crate) async fn check(reader: Reader<'_, impl Source>, table: &Table) -> Result<(), Error> {
    let noted = reader.newest_version(&row_of(table), reader.snapshot.read_pointer).await?;
    if noted.and_then(|version| version.value).is_none_or(|value| value != table.generation().to_be_bytes()) {
        return Ok(());
    }
    Err(Error::argument(format!(
        "table {} had a time to live until it was dropped, and this write would make a table without one: first create it \
         with the kind that you want, by `create_table` or `seriatim tables create`",
        quote(table.name())
    )))
}
