//! Finds all tables of a database by scanning its rows. The stored table kinds are not enough for that, because earlier
//! releases wrote tables without storing a kind.

use std::collections::BTreeMap;

use crate::counter::rows::{beside, key_row};
use crate::error::Error;
use crate::read::row::{self, TABLE_BYTES_MAX, Table};
use crate::read::{Reader, Source};
use crate::store::{PageLimits, Row};

/// The end of a scan over all tables. This key sorts after the rows of all tables, and before the reserved rows.
pub(crate) const END: [u8; 1] = [0xff];

/// A table that was found in the stores, because it has rows or a stored table kind.
pub(crate) struct Found {
    pub table: Table,
    /// Whether the table kind is known, because it is stored or because the table has rows of adds. If it is false, an
    /// earlier release wrote the table, and programs may use the table as any kind until its next write stores one.
    pub has_kind: bool,
    /// Whether the table has rows that hold adds to counters.
    pub has_add_rows: bool,
}

/// Returns all tables in the order of their names, and the number of values in the stores that belong to no table.
///
/// `stored` are the tables that have a stored table kind. They are always part of the result, because the scan could
/// miss a table that has only adds, if a concurrent cleaner is just replacing those adds with their sums.
pub(crate) async fn all_tables(
    reader: Reader<'_, impl Source>,
    stored: Vec<Table>,
) -> Result<(Vec<Found>, u64), Error> {
    let first_in = async |start: Vec<u8>, end: &[u8]| {
        let limits = PageLimits { rows: 1, versions: 1 };
        let mut next = Some(start);
        while let Some(start) = next {
            let mut page = reader.source.scan(&start, end, reader.snapshot.read_pointer, limits).await?;
            if !page.rows.is_empty() {
                return Ok::<_, Error>(Some(page.rows.swap_remove(0)));
            }
            next = page.next;
        }
        Ok(None)
    };
    let mut tables: BTreeMap<_, _> = stored.into_iter().map(|table| (table.name().to_owned(), Some(table))).collect();
    let mut start = Vec::new();
    let mut foreign = 0;
    while let Some(Row { row: first, versions }) = first_in(start, &END).await? {
        match row::split(key_row(&first).as_ref().unwrap_or(&first)) {
            Ok((name, _)) if name.len() <= TABLE_BYTES_MAX => {
                // Skip the rest of this table, including the rows of its adds, which sort after its keys.
                let (_, end) = Table::new(&name).rows(&..)?;
                start = beside(&end);
                tables.entry(name).or_default();
            }
            _ => {
                foreign += versions.newest.iter().flat_map(|version| &version.value).count() as u64;
                // Continue after this row. In fjall the stored key is the row followed by an 8-byte version, so nine
                // bytes 0xff are needed to get past all versions of the row.
                start = [&first[..], &[0xff; 9]].concat();
            }
        }
    }
    let mut found = Vec::new();
    for (name, stored) in tables {
        let plain = Table::new(&name);
        let (start, end) = plain.rows(&..)?;
        let has_add_rows = first_in(beside(&start), &beside(&end)).await?.is_some();
        let known = stored.or_else(|| has_add_rows.then(|| plain.clone().with_adds()));
        found.push(Found { has_kind: known.is_some(), table: known.unwrap_or(plain), has_add_rows });
    }
    Ok((found, foreign))
}
