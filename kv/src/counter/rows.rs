//! The rows of adds and totals.
//!
//! ```text
//! escaped(table) 00 04 escaped(key) 00 01 · !pointer u64 · kind u8
//! ```
//!
//! They lie outside the range of every table's keys, newest first for each key. Each has one version, under its pointer, so a
//! cleaner that knows nothing of adds keeps it.

use std::ops::Range;

use seriatim_core::WritePointer;

use crate::read::row::{self, table_end};

/// The last byte of a row. A total includes the add of its own pointer, and so comes before it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Total = 0,
    Add = 1,
}

/// What is added to the byte that ends a table's name.
const SHIFT: u8 = 3;
/// Bytes after the key.
const TAIL: usize = 9;

/// Maps a key's row, or a bound of such rows, to the same place among the adds.
pub(crate) fn beside(row: &[u8]) -> Vec<u8> {
    let mut beside = Vec::with_capacity(row.len() + TAIL);
    beside.extend_from_slice(row);
    beside[table_end(row).expect("a row of a table")] += SHIFT;
    beside
}

/// The row of an add or a total of the key with this row.
pub(crate) fn of(row: &[u8], pointer: WritePointer, kind: Kind) -> Vec<u8> {
    let mut of = beside(row);
    of.extend_from_slice(&(!pointer.0).to_be_bytes());
    of.push(kind as u8);
    of
}

/// All adds and totals of the key with this row.
pub(crate) fn all_of(row: &[u8]) -> Range<Vec<u8>> {
    beside(row)..beside(&row::after(row))
}

pub(crate) fn kind(row: &[u8]) -> Kind {
    if row.last() == Some(&(Kind::Total as u8)) { Kind::Total } else { Kind::Add }
}

/// The row of the key that an add or a total belongs to; `None` for any other row.
pub(crate) fn key_row(row: &[u8]) -> Option<Vec<u8>> {
    let at = table_end(row).filter(|at| row[*at] == 1 + SHIFT)?;
    let mut key_row = row.get(..row.len().checked_sub(TAIL)?)?.to_vec();
    *key_row.get_mut(at)? -= SHIFT;
    row::split(&key_row).is_ok().then_some(key_row)
}

/// Whether a row is a key's, or one of a counter's adds.
pub(crate) fn is_of_a_table(row: &[u8]) -> bool {
    row::split(row).is_ok() || key_row(row).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::row::Table;

    #[test]
    fn adds_sort_by_key_then_newest_first_outside_all_tables() {
        let tables = ["", "t", "t\0", "t\u{4}"].map(Table::new);
        let mut all = Vec::new();
        for key in [&b""[..], b"\0", b"\0\x01", b"\x01", b"k"] {
            let row = tables[1].row(key).unwrap();
            for (pointer, kind) in [(256, Kind::Total), (256, Kind::Add), (1, Kind::Add)] {
                let add = of(&row, WritePointer(pointer), kind);
                assert!(all_of(&row).contains(&add) && key_row(&add) == Some(row.clone()) && key_row(&row).is_none());
                assert!(
                    tables
                        .iter()
                        .map(|table| table.rows(&..).unwrap())
                        .all(|(start, end)| !(start..end).contains(&add))
                );
                all.push(add);
            }
        }
        assert!(all.is_sorted());
        assert_eq!(all[14], b"t\0\x04k\0\x01\xff\xff\xff\xff\xff\xff\xff\xfe\x01");
    }
}
