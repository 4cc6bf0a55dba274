//! The encoding of the rows that hold a counter's adds and running totals.
//!
//! ```text
//! escaped(table) 00 04 escaped(key) 00 01 · !pointer u64 · kind u8
//! ```
//!
//! The row of a key has `00 01` after the table's name, so these rows lie outside the range of every table's keys. The
//! pointer is inverted, so the rows of one key sort newest first. Each row has a single version, under its pointer. A
//! cleaner that knows nothing of adds therefore keeps the row, as it keeps the newest version of any row.

use std::ops::Range;

use seriatim_core::WritePointer;

use crate::rows::row;
use crate::rows::row::{ShortRow, Table, table_end};

/// Whether a row holds a running total or an add. The value is the last byte of the row. A total includes the add with
/// the same pointer, so the total sorts first, and a reader that stops at the total does not count that add twice.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Total = 0,
    Add = 1,
}

/// The number that is added to the last byte of the terminator after the table's name, to turn the row of a key
/// (`00 01`) into the start of the rows of its adds (`00 04`).
const SHIFT: u8 = 3;
/// The number of bytes that follow the key in the row of an add or a total: 8 for the pointer, and 1 for the [`Kind`].
const SUFFIX_BYTES: usize = 9;

/// Maps the row of a key, or a bound of a range of such rows, to the corresponding place among the rows of the table's
/// adds. For the row of a key, the result is the prefix of all that key's adds and running totals.
pub(crate) fn beside(row: &[u8]) -> Vec<u8> {
    let mut beside = Vec::with_capacity(row.len() + SUFFIX_BYTES);
    beside.extend_from_slice(row);
    beside[table_end(row).expect("a row of a table")] += SHIFT;
    beside
}

/// Builds the row of the add or the running total with this pointer, for the counter whose key has the row `row`.
pub(crate) fn of(row: &[u8], pointer: WritePointer, kind: Kind) -> Vec<u8> {
    let mut encoded = beside(row);
    encoded.extend_from_slice(&suffix(pointer, kind));
    encoded
}

/// The row of a transaction's add, as from [`of`]. A short result needs no allocation.
pub(crate) fn of_add(row: &[u8], tx: WritePointer) -> ShortRow {
    let mut encoded = ShortRow::from(row);
    encoded[table_end(row).expect("a row of a table")] += SHIFT;
    encoded.extend_from_slice_copy(&suffix(tx, Kind::Add));
    encoded
}

fn suffix(pointer: WritePointer, kind: Kind) -> [u8; SUFFIX_BYTES] {
    let mut suffix = [kind as u8; SUFFIX_BYTES];
    suffix[..size_of::<u64>()].copy_from_slice(&(!pointer.0).to_be_bytes());
    suffix
}

/// The range of rows that holds all adds and running totals of the counter whose key has the row `row`.
pub(crate) fn all_of(row: &[u8]) -> Range<Vec<u8>> {
    beside(row)..beside(&row::after(row))
}

/// If a range lies within the adds and running totals of one counter, returns the row of that counter's key.
pub(crate) fn counter_of_range(rows: Range<&[u8]>) -> Option<Vec<u8>> {
    key_row(rows.start).filter(|counter| rows.end <= &all_of(counter).end[..])
}

/// The pointer in the row of an add or a running total.
pub(crate) fn pointer(row: &[u8]) -> WritePointer {
    let inverted = row[row.len() - SUFFIX_BYTES..].first_chunk().expect("the suffix starts with the pointer");
    WritePointer(!u64::from_be_bytes(*inverted))
}

/// Tells an add from a running total. `row` must be the row of one of the two.
pub(crate) fn kind(row: &[u8]) -> Kind {
    if row.last() == Some(&(Kind::Total as u8)) { Kind::Total } else { Kind::Add }
}

/// Whether a well-formed row is that of an add or a running total. Unlike [`key_row`], this allocates nothing.
pub(crate) fn is_beside(row: &[u8]) -> bool {
    table_end(row).is_some_and(|at| row[at] == 1 + SHIFT)
}

/// The start that the row of an add or a running total shares with all others of its counter: the result of [`beside`] for the
/// counter's key. Returns `None` for any other row.
#[inline]
pub(crate) fn counter_prefix(row: &[u8]) -> Option<&[u8]> {
    Some(prefix_and_shifted(row)?.0)
}

/// The [`counter_prefix`] of a row, and the place of its shifted byte.
#[inline]
fn prefix_and_shifted(row: &[u8]) -> Option<(&[u8], usize)> {
    // Most other rows fail this test, which needs no search.
    let prefix = row.get(..row.len().checked_sub(SUFFIX_BYTES)?).filter(|prefix| matches!(prefix, [.., 0, 1]))?;
    table_end(prefix).filter(|at| prefix[*at] == 1 + SHIFT).map(|at| (prefix, at))
}

/// Whether `row` is that of an add or a running total of the counter whose key has the row `counter`.
#[inline]
pub(crate) fn is_of_counter(row: &[u8], counter: &[u8]) -> bool {
    let Some(at) = table_end(counter).filter(|_| row.len() == counter.len() + SUFFIX_BYTES) else { return false };
    row[at] == 1 + SHIFT && row[at + 1..counter.len()] == counter[at + 1..] && row[..at] == counter[..at]
}

/// As [`key_row`], for a row that is known to be well-formed. A short result needs no allocation.
#[inline]
pub(crate) fn counter_of(row: &[u8]) -> Option<ShortRow> {
    let (prefix, shifted) = prefix_and_shifted(row)?;
    let mut counter = ShortRow::from(prefix);
    counter[shifted] -= SHIFT;
    Some(counter)
}

/// Maps the row of an add or a running total to the row of its counter's key. Returns `None` for any other row.
#[inline]
pub fn key_row(row: &[u8]) -> Option<Vec<u8>> {
    counter_of(row).filter(|counter| row::is_well_formed(counter)).map(|counter| counter.to_vec())
}

/// Whether a row is that of a key of `table`, or of an add or a running total of such a key.
pub(crate) fn is_in(table: &Table, row: &[u8]) -> bool {
    let (terminator, name) = table.prefix().split_last().expect("a prefix has a terminator");
    row.strip_prefix(name).and_then(<[u8]>::first).is_some_and(|byte| [*terminator, terminator + SHIFT].contains(byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_sort_by_key_then_newest_first_outside_all_tables() {
        let tables = ["", "t", "t\0", "t\u{4}"].map(Table::new);
        let mut all = Vec::new();
        for key in [&b""[..], b"\0", b"\0\x01", b"\x01", b"k"] {
            let row = tables[1].row(key).unwrap();
            for (pointer, kind) in [(256, Kind::Total), (256, Kind::Add), (1, Kind::Add)] {
                let add = of(&row, WritePointer(pointer), kind);
                assert!(all_of(&row).contains(&add) && key_row(&add) == Some(row.clone()) && key_row(&row).is_none());
                assert_eq!((counter_of(&add).as_deref(), counter_of(&row)), (Some(&row[..]), None));
                assert!(is_of_counter(&add, &row) && !is_of_counter(&row, &row));
                assert!(all.iter().all(|other: &Vec<u8>| is_of_counter(other, &row) == all_of(&row).contains(other)));
                assert_eq!(*of_add(&row, WritePointer(pointer)) == *add, kind == Kind::Add);
                assert_eq!((counter_prefix(&add), counter_prefix(&row)), (Some(&beside(&row)[..]), None));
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
