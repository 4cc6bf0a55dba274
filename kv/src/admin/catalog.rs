//! Finds all tables of a database by scanning its rows. The stored table kinds are not enough for that, because earlier
//! releases wrote tables without storing a kind.
//!
//! [`all_tables`] takes two reads for each table, which suits callers that go on to read every table. A mere list needs
//! to search only the [gaps](gaps_between) between the tables that have a stored kind.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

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
    let mut names = BTreeSet::new();
    let foreign = search(&reader, Vec::new()..END.to_vec(), &mut names).await?;
    let mut tables: BTreeMap<_, _> = names.into_iter().map(|name| (name, None)).collect();
    tables.extend(stored.into_iter().map(|table| (table.name().to_owned(), Some(table))));
    let mut found = Vec::new();
    for (name, stored) in tables {
        found.push(describe(&reader, &name, stored).await?);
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

/// Returns the tables that have rows in these ranges. The ranges must hold no table that has a stored table kind.
pub(crate) async fn tables_in(reader: Reader<'_, impl Source>, gaps: Vec<Range<Vec<u8>>>) -> Result<Vec<Table>, Error> {
    let mut names = BTreeSet::new();
    for gap in gaps {
        search(&reader, gap, &mut names).await?;
    }
    let mut tables = Vec::new();
    for name in names {
        tables.push(describe(&reader, &name, None).await?.table);
    }
    Ok(tables)
}

/// Whether a table has any row, including rows that the reader's snapshot does not see.
pub(crate) async fn has_rows(reader: Reader<'_, impl Source>, table: &Table) -> Result<bool, Error> {
    Ok(first_in(&reader, rows_of(table)?).await?.is_some())
}

/// The range of all rows of a table, including the rows of its adds, which sort after its keys.
fn rows_of(table: &Table) -> Result<Range<Vec<u8>>, Error> {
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

/// Adds the names of the tables that have rows in a range to `names`. Returns the number of values in the range that
/// belong to no table.
async fn search(
    reader: &Reader<'_, impl Source>,
    rows: Range<Vec<u8>>,
    names: &mut BTreeSet<String>,
) -> Result<u64, Error> {
    let Range { mut start, end } = rows;
    let mut foreign = 0;
    while start < end
        && let Some(Row { row: first, versions }) = first_in(reader, start..end.clone()).await?
    {
        match row::split(key_row(&first).as_ref().unwrap_or(&first)) {
            Ok((name, _)) if name.len() <= TABLE_BYTES_MAX => {
                start = rows_of(&Table::new(&name))?.end;
                names.insert(name);
            }
            _ => {
                foreign += versions.newest.iter().flat_map(|version| &version.value).count() as u64;
                // Continue after this row. In fjall the stored key is the row followed by an 8-byte version, so nine
                // bytes 0xff are needed to get past all versions of the row.
                start = [&first[..], &[0xff; 9]].concat();
            }
        }
    }
    Ok(foreign)
}

/// Looks for the rows of a table's adds, which tell its kind if none is `stored`.
async fn describe(reader: &Reader<'_, impl Source>, name: &str, stored: Option<Table>) -> Result<Found, Error> {
    let plain = Table::new(name);
    let (start, end) = plain.rows(&..)?;
    let has_add_rows = first_in(reader, beside(&start)..beside(&end)).await?.is_some();
    let known = stored.or_else(|| has_add_rows.then(|| plain.clone().with_adds()));
    Ok(Found { has_kind: known.is_some(), table: known.unwrap_or(plain), has_add_rows })
}
