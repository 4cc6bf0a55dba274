//! The limits of an ascending range of one partition, and the page that its result lines form.
//!
//! Each line has a row, a version, its value, and whether that value is *withheld*. The result ends with the first line
//! that takes its total size above the page's, and that line's value is withheld.

use seriatim_core::WritePointer;
use tokio_postgres::Row as SqlRow;

use crate::postgres::{number, one_more};
use crate::{Budget, Page, PageLimits, Row, StoreError, Version, Versions};

/// The parameters of one range, and the limits for turning its result into a page.
pub(super) struct Scan<'a> {
    pub start: &'a [u8],
    pub end: &'a [u8],
    /// The number of rows to ask for, which is one more than the page may hold.
    pub rows_asked: i64,
    pub at_most: i64,
    /// The number of versions to ask for in each row, which is one more than the page may hold.
    pub versions_asked: i64,
    limits: PageLimits,
    /// The maximum size of the page.
    pub page_bytes: i32,
    /// The most bytes that one version counts towards `page_bytes`, however large its value is.
    pub charge_max: i32,
}

impl<'a> Scan<'a> {
    pub fn new(start: &'a [u8], end: &'a [u8], at_most: WritePointer, limits: PageLimits, budget: Budget) -> Scan<'a> {
        let limits = PageLimits { rows: limits.rows.max(1), versions: limits.versions.max(1) };
        Scan {
            start,
            end,
            rows_asked: one_more(limits.rows),
            at_most: number(at_most),
            versions_asked: one_more(limits.versions),
            limits,
            page_bytes: budget.left as i32,
            charge_max: budget.charge_max as i32,
        }
    }

    /// Groups the result lines of one range by row, and works out where the next page starts.
    pub fn page(&self, lines: &[SqlRow]) -> Result<Page, StoreError> {
        const KEY: usize = 0;
        const VERSION: usize = 1;
        let mut page = Page::default();
        let by_row = lines.chunk_by(|line, next| line.get::<_, &[u8]>(KEY) == next.get::<_, &[u8]>(KEY));
        for (rows_seen, row_lines) in by_row.enumerate() {
            let row = row_lines[0].get::<_, &[u8]>(KEY).to_vec();
            if rows_seen == self.limits.rows || is_withheld(&row_lines[0], VERSION) {
                page.next = Some(row);
                break;
            }
            // If the page's bytes ran out within this row, the next page starts just after the row.
            if is_withheld(&row_lines[row_lines.len() - 1], VERSION) {
                page.next = Some([&row[..], &[0]].concat());
            }
            // A row whose versions are all newer than `at_most` still yields one line, whose version is NULL. Such a
            // row is left out of the page.
            if row_lines[0].get::<_, Option<i64>>(VERSION).is_some() {
                page.rows.push(Row { row, versions: versions(row_lines, VERSION, self.limits.versions)? });
            }
        }
        Ok(page)
    }
}

/// Decodes a version from a result line that has the write pointer in column `at`, and the value in the next column.
fn version(line: &SqlRow, at: usize) -> Result<Version, StoreError> {
    let wrong = |error: tokio_postgres::Error| StoreError::refused("read a row", error);
    let number: i64 = line.try_get(at).map_err(wrong)?;
    let corrupt = |_| StoreError::Corrupt { what: "version", bytes: number.to_be_bytes().into() };
    let pointer = WritePointer(number.try_into().map_err(corrupt)?);
    Ok(Version { pointer, value: line.try_get(at + 1).map_err(wrong)? })
}

/// Whether the server has left the value out of a result line because it is too large. The line has its write pointer
/// in column `at`, followed by the value and this flag.
fn is_withheld(line: &SqlRow, at: usize) -> bool {
    matches!(line.try_get(at + 2), Ok(Some(true)))
}

/// Decodes at most `limit` versions from the result lines of one row, and stops at a value that the server has left
/// out. Each line has its write pointer in column `at`.
fn versions(lines: &[SqlRow], at: usize, limit: usize) -> Result<Versions, StoreError> {
    let newest = lines.iter().take(limit).take_while(|line| !is_withheld(line, at));
    let newest = newest.map(|line| version(line, at)).collect::<Result<Vec<_>, _>>()?;
    Ok(Versions { more: lines.len() > newest.len(), newest })
}
