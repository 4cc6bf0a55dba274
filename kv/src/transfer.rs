//! The database's part of `seriatim tables import` and `export`. Not a stable API.

use crate::backend::Mode;
use crate::backup::table_names;
use crate::db::Db;
use crate::error::Error;
use crate::read::Lifetime;
use crate::row::Table;
use crate::shards::kinds::KindStore;
use crate::source::Stores;
use crate::store::DynStore;
use crate::view::View;

/// A view that never expires. Its reads are right only if a transaction that began before this call is still open after them, or
/// if nothing cleans the database.
///
/// # Errors
/// As for [`Db::snapshot`].
pub fn lasting_view(db: &Db) -> Result<View, Error> {
    db.snapshot().map(View::unlimited)
}

/// As [`Db::tables`], in the order of their names, with those that only earlier releases have written to. These have no stored
/// kind: they are given as plain, unless they have adds.
///
/// # Errors
/// If a store fails.
pub fn all_tables(db: &Db) -> Result<Vec<Table>, Error> {
    let mut tables = db.tables()?;
    if let Mode::Direct(shards) = db.backend().mode()? {
        for name in table_names(Stores::direct(shards, Lifetime::unlimited()), &tables)? {
            if !tables.iter().any(|table| table.name() == name) {
                let plain = Table::new(&name);
                tables.push(if shards.has_unfolded_adds(&plain)? { plain.with_adds() } else { plain });
            }
        }
    }
    tables.sort_by(|one, other| one.name().cmp(other.name()));
    Ok(tables)
}

/// Checks a key as a write does.
///
/// # Errors
/// [`Error::KeyTooLong`].
pub fn check_key(db: &Db, table: &Table, key: &[u8]) -> Result<(), Error> {
    table.check_row(key, &table.row(key)?, db.shards().row_bytes_max())
}
