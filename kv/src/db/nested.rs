//! Refuses a call of a [`Db`] inside the closure of a transaction on the same database.
//!
//! Such a call is not part of the transaction. What it reads causes no conflict there, and what it writes commits by itself,
//! in each attempt, even if the transaction fails.

use std::sync::Arc;

use seriatim_core::nesting;

use crate::db::Db;
use crate::db::backend::Mode;
use crate::error::Error;

impl Db {
    /// The number by which [`nesting`] knows this database. Each `Db` of a logged database has the same number, and so
    /// have the clones of any `Db`.
    #[inline]
    pub(super) fn nesting_id(&self, mode: Mode<'_>) -> u64 {
        match mode {
            Mode::Logged(driver) => driver.feed().0,
            Mode::Direct(_) => Arc::as_ptr(&self.backend).addr() as u64,
        }
    }

    /// Fails if this thread is in the closure of a transaction on this database, unless the `Db` is independent.
    #[inline]
    pub(super) fn refuse_nested(&self, mode: Mode<'_>) -> Result<(), Error> {
        if !self.is_independent && nesting::is_inside(self.nesting_id(mode)) { Err(nested_call()) } else { Ok(()) }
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
