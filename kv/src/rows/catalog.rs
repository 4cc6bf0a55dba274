//! Finds all tables of a database by scanning its rows. The stored table kinds are not enough for that, because earlier
//! releases wrote tables without storing a kind.
//!
//! [`all_tables`] takes two reads for each table, which suits callers that go on to read every table. A mere list needs
//! to search only the [gaps](gaps_between) between the tables that have a stored kind.
//!
//! Each table comes in the generation that the snapshot sees. The rows of other generations are passed over.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::error::Error;
use crate::rows::counter::rows::{beside, key_row};
use crate::rows::generation_record::Generation;
use crate::rows::row;
use crate::rows::row::Table;
use crate::rows::{NO_WRITES, Reader, Source};
use crate::store::{PageLimits, Row};

/// The end of a scan over all tables. This key sorts after the rows of all tables, and before the reserved rows.
pub(crate) const END: [u8; 1] = [0xff];

/// A table that was found in the stores, because it has rows or a stored table kind.
pub(crate) struct Found {
    pub table: Table,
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
    let mut with_rows = Vec::new();
    let foreign = search(&reader, Vec::new()..END.to_vec(), &mut with_rows).await?;
    // For each name, the table and whether its kind is stored.
    let mut tables = BTreeMap::new();
    for table in stored {
        tables.insert(table.name().to_owned(), (table, true));
    }
    for table in with_rows {
        if !tables.contains_key(table.name()) && is_current(reader, &table).await? {
            tables.insert(table.name().to_owned(), (table, false));
        }
    }
    let mut found = Vec::new();
    for (table, is_stored) in tables.into_values() {
        found.push(describe(&reader, table, is_stored).await?);
    }
    Ok((found, foreign))
}

/// The ranges of rows that belong to none of these tables, in ascending order.
pub(crate) fn gaps_between(tables: &[Table]) -> Result<Vec<Range<Vec<u8>>>, Error> {
    let mut occupied = tables.iter().map(rows_of).collect::<Result<Vec<_>, _>>()?;
    occupied.sort_by(|left, right| left.start.cmp(&right.start));
    let mut gaps = Vec::new();
    let mut start = Vec::new();
    for rows in occupied {
        gaps.push(start..rows.start);
        start = rows.end;
    }
    gaps.push(start..END.to_vec());
    Ok(gaps)
}

/// Returns the tables that have values in these ranges. The ranges must hold no table that has a stored table kind.
pub(crate) async fn tables_in(reader: Reader<'_, impl Source>, gaps: Vec<Range<Vec<u8>>>) -> Result<Vec<Table>, Error> {
    let mut with_rows = Vec::new();
    for gap in gaps {
        search(&reader, gap, &mut with_rows).await?;
    }
    let mut tables = Vec::new();
    for table in with_rows {
        if is_current(reader, &table).await? && has_values(reader, &table).await? {
            tables.push(describe(&reader, table, false).await?.table);
        }
    }
    Ok(tables)
}

/// Whether `table` has the generation that the reader's snapshot sees.
pub(crate) async fn is_current(reader: Reader<'_, impl Source>, table: &Table) -> Result<bool, Error> {
    Ok(Generation::read(reader, table).await?.number == table.generation())
}

/// Whether a table without a stored kind has any value or add. Tombstones alone do not make a table.
pub(crate) async fn has_values(reader: Reader<'_, impl Source>, table: &Table) -> Result<bool, Error> {
    let found = describe(&reader, table.without_kind(), false).await?;
    Ok(found.has_add_rows || reader.range(&found.table, .., &NO_WRITES)?.advance().await?.is_some())
}

/// Whether a table has any row, including rows that the reader's snapshot does not see.
pub(crate) async fn has_rows(reader: Reader<'_, impl Source>, table: &Table) -> Result<bool, Error> {
    Ok(first_in(&reader, rows_of(table)?).await?.is_some())
}

/// The range of all rows of a table, including the rows of its adds, which sort after its keys.
pub(crate) fn rows_of(table: &Table) -> Result<Range<Vec<u8>>, Error> {
    let (start, end) = table.rows(&..)?;
    Ok(start..beside(&end))
}

async fn first_in(reader: &Reader<'_, impl Source>, rows: Range<Vec<u8>>) -> Result<Option<Row>, Error> {
    let limits = PageLimits { rows: 1, versions: 1 };
    let mut next = Some(rows.start);
    while let Some(start) = next {
        let mut page = reader.source.scan(&start, &rows.end, reader.snapshot.read_pointer, limits).await?;
        if !page.rows.is_empty() {
            return Ok(Some(page.rows.swap_remove(0)));
        }
        next = page.next;
    }
    Ok(None)
}

/// Adds each generation of a table that has rows in a range to `tables`. Returns the number of values in the range that
/// belong to no table.
async fn search(reader: &Reader<'_, impl Source>, rows: Range<Vec<u8>>, tables: &mut Vec<Table>) -> Result<u64, Error> {
    let Range { mut start, end } = rows;
    let mut foreign = 0;
    while start < end
        && let Some(Row { row: first, versions }) = first_in(reader, start..end.clone()).await?
    {
        let counter = key_row(&first);
        let row_of_key = counter.as_ref().unwrap_or(&first);
        match row::split(row_of_key).and_then(|_| Table::of_prefix(row_of_key)) {
            Ok(table) => {
                start = rows_of(&table)?.end;
                tables.push(table);
            }
            Err(_) => {
                foreign += versions.newest.iter().flat_map(|version| &version.value).count() as u64;
                // Continue after this row. In fjall the stored key is the row followed by an 8-byte version, so nine
                // bytes 0xff are needed to get past all versions of the row.
                start = [&first[..], &[0xff; 9]].concat();
            }
        }
    }
    Ok(foreign)
}

/// Looks for the rows of a table's adds, which tell its kind unless that kind `is_stored`.
async fn describe(reader: &Reader<'_, impl Source>, table: Table, is_stored: bool) -> Result<Found, Error> {
    let (start, end) = table.rows(&..)?;
    let has_add_rows = first_in(reader, beside(&start)..beside(&end)).await?.is_some();
    let table = if has_add_rows && !is_stored { table.with_adds() } else { table };
    Ok(Found { table, has_add_rows })
}
