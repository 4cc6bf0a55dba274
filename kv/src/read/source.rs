//! The source of a database's blocking reads.

use seriatim_core::{Snapshot, WritePointer};

use crate::error::Error;
use crate::logged::blocking::Driver;
use crate::read::row::Table;
use crate::read::{Had, Lifetime, Source, ready};
use crate::store::{DynStore, Page, PageLimits, Version, Versions};

/// The stores of a database, for the lifetime of one snapshot.
#[derive(Clone, Copy)]
pub(crate) struct Stores<'a> {
    rows: Rows<'a>,
    lifetime: Lifetime<'a>,
}

#[derive(Clone, Copy)]
enum Rows<'a> {
    Direct(&'a dyn DynStore),
    /// Each call looks up the mirror, since a scan may go on in a forked child.
    Logged(&'a Driver, &'a Snapshot),
}

impl<'a> Stores<'a> {
    pub fn direct(store: &'a dyn DynStore, lifetime: Lifetime<'a>) -> Stores<'a> {
        Stores { rows: Rows::Direct(store), lifetime }
    }

    pub fn logged(driver: &'a Driver, snapshot: &'a Snapshot, lifetime: Lifetime<'a>) -> Stores<'a> {
        Stores { rows: Rows::Logged(driver, snapshot), lifetime }
    }
}

// The logged calls are not awaited, so that the futures of direct reads stay small.
impl Source for Stores<'_> {
    async fn visible(&self, table: &Table, rows: &[&[u8]]) -> Option<Result<Vec<Option<Version>>, Error>> {
        let Rows::Logged(driver, snapshot) = self.rows else { return None };
        ready(driver.view(snapshot).visible(table, rows))
    }

    async fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, Error> {
        match self.rows {
            Rows::Direct(store) => Ok(store.versions(row, at_most, limit)?),
            Rows::Logged(driver, snapshot) => ready(driver.view(snapshot).versions(row, at_most, limit)),
        }
    }

    async fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, Error> {
        match self.rows {
            Rows::Direct(store) => Ok(store.versions_page(row, at_most, limit)?),
            Rows::Logged(driver, snapshot) => ready(driver.view(snapshot).versions_page(row, at_most, limit)),
        }
    }

    async fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, Error> {
        match self.rows {
            Rows::Direct(store) => Ok(store.scan(start, end, at_most, limits)?),
            Rows::Logged(driver, snapshot) => ready(driver.view(snapshot).scan(start, end, at_most, limits)),
        }
    }

    async fn read_ahead(&self, start: &[u8], end: &[u8], at_most: WritePointer, had: Had) -> Result<Page, Error> {
        match self.rows {
            Rows::Direct(store) => Ok(store.scan(start, end, at_most, PageLimits::default())?),
            Rows::Logged(driver, snapshot) => ready(driver.view(snapshot).read_ahead(start, end, at_most, had)),
        }
    }

    async fn keep_total(&self, row: &[u8], pointer: WritePointer, value: &[u8]) {
        match self.rows {
            // Only a cache: a reader need not have the right to write.
            Rows::Direct(store) => drop(store.put_all(pointer, &[(row, Some(value))])),
            Rows::Logged(driver, snapshot) => ready(driver.view(snapshot).keep_total(row, pointer, value)),
        }
    }

    fn check(&self) -> Result<(), Error> {
        self.lifetime.check()
    }
}
