//! The source of a database's blocking reads.

use seriatim_core::WritePointer;

use crate::error::Error;
use crate::read::{Lifetime, Source};
use crate::store::{DynStore, Page, PageLimits, Versions};

/// The stores of a database, for the lifetime of one snapshot.
#[derive(Clone, Copy)]
pub(crate) struct Stores<'a> {
    pub store: &'a dyn DynStore,
    pub lifetime: Lifetime<'a>,
}

impl Source for Stores<'_> {
    async fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, Error> {
        Ok(self.store.versions(row, at_most, limit)?)
    }

    async fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, Error> {
        Ok(self.store.versions_page(row, at_most, limit)?)
    }

    async fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, Error> {
        Ok(self.store.scan(start, end, at_most, limits)?)
    }

    async fn keep_total(&self, row: &[u8], pointer: WritePointer, value: &[u8]) {
        // Only a cache: a reader need not have the right to write.
        let _ = self.store.put_all(pointer, &[(row, Some(value))]);
    }

    fn check(&self) -> Result<(), Error> {
        self.lifetime.check()
    }
}
