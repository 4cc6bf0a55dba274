//! Finds the tables of a database, also those of earlier releases, which have no stored kind.

use std::collections::BTreeMap;

use crate::counter::rows::{beside, key_row};
use crate::error::Error;
use crate::read::row::{self, TABLE_BYTES_MAX, Table};
use crate::read::{Reader, Source};
use crate::store::{PageLimits, Row};

/// Sorts after the rows of all tables, and before the reserved ones.
pub(crate) const END: [u8; 1] = [0xff];

/// A table that has rows or a stored kind.
pub(crate) struct Found {
    pub table: Table,
    /// False for a table of an earlier release without adds: it may be used as any kind, until its next write stores one.
    pub has_kind: bool,
    pub has_add_rows: bool,
}

/// The tables in the order of their names, and the number of values that belong to none. Those with a `stored` kind need no search, from
/// which a concurrent fold can hide one that has only adds.
pub(crate) async fn all_tables(
    reader: Reader<'_, impl Source>,
    stored: Vec<Table>,
) -> Result<(Vec<Found>, u64), Error> {
    let first_in = async |start: Vec<u8>, end: &[u8]| {
        let (mut next, limits) = (Some(start), PageLimits { rows: 1, versions: 1 });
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
    let (mut start, mut foreign) = (Vec::new(), 0);
    while let Some(Row { row: first, versions }) = first_in(start, &END).await? {
        match row::split(key_row(&first).as_ref().unwrap_or(&first)) {
            Ok((name, _)) if name.len() <= TABLE_BYTES_MAX => {
                start = beside(&Table::new(&name).rows(&..)?.1);
                tables.entry(name).or_default();
            }
            _ => {
                foreign += versions.newest.iter().flat_map(|version| &version.value).count() as u64;
                // In fjall a row is followed by its version.
                start = [&first[..], &[0xff; 9]].concat();
            }
        }
    }
    let mut found = Vec::new();
    for (name, stored) in tables {
        let (plain, (start, end)) = (Table::new(&name), Table::new(&name).rows(&..)?);
        let has_add_rows = first_in(beside(&start), &beside(&end)).await?.is_some();
        let known = stored.or_else(|| has_add_rows.then(|| plain.clone().with_adds()));
        found.push(Found { has_kind: known.is_some(), table: known.unwrap_or(plain), has_add_rows });
    }
    Ok((found, foreign))
}
