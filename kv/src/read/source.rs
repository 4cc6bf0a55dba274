//! The [`Source`] of the blocking reads of a [`Db`](crate::Db). It passes each call on to the stores of a direct
//! database, or to the merged view of a logged database.

use seriatim_core::{Snapshot, WritePointer};

use crate::error::Error;
use crate::logged::Merged;
use crate::logged::blocking::Driver;
use crate::logged::blocking::io::Blocking;
use crate::read::ahead::{Ahead, Planned};
use crate::read::expiry::{Envelopes, ViewClock};
use crate::read::row::Table;
use crate::read::{Had, Lifetime, Source, ready};
use crate::store::{DynStore, Page, PageLimits, Version, Versions};
use crate::tx::expiry_marks::ExpiryMarks;

/// The stored rows of a database, as a [`Source`] for the reads at one snapshot. Reads fail once the snapshot's
/// lifetime is over.
#[derive(Clone, Copy)]
pub(crate) struct Stores<'a> {
    rows: Rows<'a>,
    lifetime: Lifetime<'a>,
    /// The time of a reader that has no transaction.
    clock: Option<&'a ViewClock>,
    envelopes: Envelopes,
    /// The marks of a serializable transaction.
    expiry_marks: Option<&'a ExpiryMarks>,
}

/// The place from which the rows are read, which depends on the kind of database.
#[derive(Clone, Copy)]
enum Rows<'a> {
    Direct(&'a dyn DynStore),
    /// A logged database. This holds the driver instead of its merged view, and each call asks the driver for the view
    /// anew. A scan may go on in a forked child, which must not use its parent's in-memory copy of the feed.
    Logged(&'a Driver, &'a Snapshot),
}

impl<'a> Stores<'a> {
    pub fn direct(store: &'a dyn DynStore, lifetime: Lifetime<'a>) -> Stores<'a> {
        Stores { rows: Rows::Direct(store), lifetime, clock: None, envelopes: Envelopes::Ignored, expiry_marks: None }
    }

    pub fn logged(driver: &'a Driver, snapshot: &'a Snapshot, lifetime: Lifetime<'a>) -> Stores<'a> {
        Stores {
            rows: Rows::Logged(driver, snapshot),
            lifetime,
            clock: None,
            envelopes: Envelopes::Opened,
            expiry_marks: None,
        }
    }

    /// Makes the reads of a logged database judge expiry by a view's clock.
    pub fn timed_by(self, clock: &'a ViewClock) -> Stores<'a> {
        Stores { clock: Some(clock), ..self }
    }

    /// Makes the reads of a logged database note the values that they meet which can expire.
    #[inline]
    pub fn marking_expiries(self, expiry_marks: Option<&'a ExpiryMarks>) -> Stores<'a> {
        Stores { expiry_marks, ..self }
    }

    /// Makes the reads of a logged database return values in their envelopes, so that the caller learns the deadlines.
    pub fn keeping_envelopes(self) -> Stores<'a> {
        match self.rows {
            Rows::Direct(_) => self,
            Rows::Logged(..) => Stores { envelopes: Envelopes::Kept, ..self },
        }
    }

    /// Makes reads of a logged database ahead of their turn, with shared calls to the stores.
    pub fn read_together(
        driver: &'a Driver,
        snapshot: &'a Snapshot,
        lifetime: Lifetime<'a>,
        planned: &[Planned],
    ) -> Result<Vec<Ahead>, Error> {
        let merged = Stores::logged(driver, snapshot, lifetime).merged(driver, snapshot);
        let found = ready(merged.read_together(planned, || lifetime.check()))?;
        // Some reads may have been answered by the cache, after the last call to a store.
        lifetime.check()?;
        Ok(found)
    }

    #[inline]
    fn merged(&self, driver: &'a Driver, snapshot: &'a Snapshot) -> Merged<'a, Blocking> {
        driver.view(snapshot).held_by(self.lifetime.holder.map(|holder| holder.tx))
    }
}

// The calls to a logged database are run with `ready` instead of `.await`. Awaiting would embed their large futures in
// the futures of these methods, which reads of a direct database use too.
impl Source for Stores<'_> {
    async fn visible(&self, table: &Table, rows: &[&[u8]]) -> Option<Result<Vec<Option<Version>>, Error>> {
        let Rows::Logged(driver, snapshot) = self.rows else { return None };
        ready(self.merged(driver, snapshot).visible(table, rows))
    }

    async fn sums(&self, rows: &[&[u8]]) -> Option<Result<Vec<Option<Version>>, Error>> {
        let Rows::Logged(driver, snapshot) = self.rows else { return None };
        Some(ready(self.merged(driver, snapshot).sum_together(rows, || self.check())))
    }

    async fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, Error> {
        match self.rows {
            Rows::Direct(store) => Ok(store.versions(row, at_most, limit)?),
            Rows::Logged(driver, snapshot) => ready(self.merged(driver, snapshot).versions(row, at_most, limit)),
        }
    }

    async fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, Error> {
        match self.rows {
            Rows::Direct(store) => Ok(store.versions_page(row, at_most, limit)?),
            Rows::Logged(driver, snapshot) => ready(self.merged(driver, snapshot).versions_page(row, at_most, limit)),
        }
    }

    async fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, Error> {
        match self.rows {
            Rows::Direct(store) => Ok(store.scan(start, end, at_most, limits)?),
            Rows::Logged(driver, snapshot) => ready(self.merged(driver, snapshot).scan(start, end, at_most, limits)),
        }
    }

    async fn read_ahead(&self, start: &[u8], end: &[u8], at_most: WritePointer, had: Had) -> Result<Page, Error> {
        match self.rows {
            Rows::Direct(store) => {
                had.require_ascending()?;
                Ok(store.scan(start, end, at_most, PageLimits::default())?)
            }
            Rows::Logged(driver, snapshot) => ready(self.merged(driver, snapshot).read_ahead(start, end, at_most, had)),
        }
    }

    async fn read_ahead_plain(&self, start: &[u8], end: &[u8], at_most: WritePointer, had: Had) -> Result<Page, Error> {
        match self.rows {
            Rows::Direct(_) => self.read_ahead(start, end, at_most, had).await,
            Rows::Logged(driver, snapshot) => {
                ready(self.merged(driver, snapshot).read_ahead_plain(start, end, at_most, had))
            }
        }
    }

    async fn read_ahead_expiring(
        &self,
        start: &[u8],
        end: &[u8],
        at_most: WritePointer,
        had: Had,
    ) -> Result<Page, Error> {
        match self.rows {
            Rows::Direct(_) => self.read_ahead(start, end, at_most, had).await,
            Rows::Logged(driver, snapshot) => {
                ready(self.merged(driver, snapshot).read_ahead_expiring(start, end, at_most, had))
            }
        }
    }

    async fn keep_total(&self, row: &[u8], pointer: WritePointer, value: &[u8]) {
        match self.rows {
            // A failure is ignored. A running total is only a cache, and a reader need not have the right to write to
            // the store.
            Rows::Direct(store) => drop(store.put_all(pointer, &[(row, Some(value))])),
            Rows::Logged(driver, snapshot) => ready(self.merged(driver, snapshot).keep_total(row, pointer, value)),
        }
    }

    async fn horizon(&self, row: &[u8]) -> Result<WritePointer, Error> {
        match self.rows {
            Rows::Direct(_) => Ok(WritePointer(0)),
            Rows::Logged(driver, snapshot) => ready(self.merged(driver, snapshot).horizon(row)),
        }
    }

    fn now(&self) -> Result<Option<WritePointer>, Error> {
        match (self.rows, self.clock) {
            (Rows::Direct(_), _) => Ok(None),
            (Rows::Logged(driver, snapshot), Some(clock)) => clock.now(driver.sequencer(), snapshot).map(Some),
            (Rows::Logged(driver, _), None) => {
                Ok(self.lifetime.holder.map(|holder| holder.time).filter(|_| driver.hooks().expires_by_own_pointer()))
            }
        }
    }

    fn note_expired(&self, table: &Table, key: &[u8]) -> Result<(), Error> {
        let (Rows::Logged(driver, _), Some(marks)) = (self.rows, self.expiry_marks) else { return Ok(()) };
        if !driver.hooks().marks_expiries() {
            return Ok(());
        }
        marks.note_expired(table, key)
    }

    fn note_alive(&self, table: &Table, key: &[u8], deadline: WritePointer) -> Result<(), Error> {
        let (Rows::Logged(..), Some(marks)) = (self.rows, self.expiry_marks) else { return Ok(()) };
        marks.note_alive(table, key, deadline)
    }

    fn envelopes(&self) -> Envelopes {
        self.envelopes
    }

    fn check(&self) -> Result<(), Error> {
        self.lifetime.check()
    }
}
