//! Refuses a call of a [`Db`] inside the closure of a transaction on the same database.
//!
//! Such a call is not part of the transaction. What it reads causes no conflict there, and what it writes commits by itself,
//! in each attempt, even if the transaction fails.

use seriatim_core::nesting;

use crate::db::Db;
use crate::driver::Driver;
use crate::error::Error;

/// The number by which [`nesting`] knows a database. It is the same for each `Db` of the database.
#[inline]
pub(super) fn id_of(driver: &Driver) -> u64 {
    driver.feed().0
}

impl Db {
    /// Finds the database for a read, and fails as [`Db::refuse_nested`] does.
    pub(super) fn refuse_nested_read(&self) -> Result<(), Error> {
        self.backend.find_completing()?.map_or(Ok(()), |driver| self.refuse_nested(driver))
    }

    /// Fails if this thread is in the closure of a transaction on this database, unless the `Db` is independent.
    #[inline]
    pub(super) fn refuse_nested(&self, driver: &Driver) -> Result<(), Error> {
        if !self.is_independent && nesting::is_inside(id_of(driver)) { Err(nested_call()) } else { Ok(()) }
    }
}

#[cold]
fn nested_call() -> Error {
    Error::argument(
        "a call of the Db inside the closure of a transaction would not be part of that transaction: use the closure's Tx, \
         or make the call on Db::independent if it is meant to read or commit by itself"
            .to_owned(),
    )
}
