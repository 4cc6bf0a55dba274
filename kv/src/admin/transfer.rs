//! The database's part of `seriatim tables import` and `export`. Not a stable API.

use crate::admin::catalog;
use crate::db::Db;
use crate::db::backend::Mode;
use crate::error::Error;
use crate::read::row::Table;
use crate::read::source::Stores;
use crate::read::{Lifetime, Reader, ready};
use crate::store::DynStore;
use crate::tx::view::View;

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
    let (stored, view) = (db.tables()?, db.snapshot()?);
    let (snapshot, lifetime) = (&**view.snapshot(), Lifetime::unlimited());
    let source = match db.backend().mode()? {
        Mode::Direct(shards) => Stores::direct(shards, lifetime),
        Mode::Logged(driver) => Stores::logged(driver, snapshot, lifetime),
    };
    Ok(ready(catalog::all_tables(Reader { source, snapshot }, stored))?
        .0
        .into_iter()
        .map(|found| found.table)
        .collect())
}

/// Checks a key as a write does.
///
/// # Errors
/// [`Error::KeyTooLong`].
pub fn check_key(db: &Db, table: &Table, key: &[u8]) -> Result<(), Error> {
    table.check_row(key, &table.row(key)?, db.shards().row_bytes_max())
}
