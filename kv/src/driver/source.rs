//! The [`Source`] of the blocking reads of a [`Db`](crate::Db). It passes each call on to the merged view.

use seriatim_core::{Snapshot, WritePointer};

use crate::commit::expiry_marks::ExpiryMarks;
use crate::driver::Driver;
use crate::driver::io::Blocking;
use crate::error::Error;
use crate::replication::Merged;
use crate::rows::ahead::{Ahead, Planned};
use crate::rows::expiry::{Envelopes, ViewClock};
use crate::rows::row::Table;
use crate::rows::{Had, Lifetime, Source, ready};
use crate::store::{Page, PageLimits, Version, Versions};

/// The stored rows of a database, as a [`Source`] for the reads at one snapshot. Reads fail once the snapshot's
/// lifetime is over.
#[derive(Clone, Copy)]
pub(crate) struct Stores<'a> {
    /// Each call asks the driver for its merged view anew. A scan may go on in a forked child, which must not use its
    /// parent's in-memory copy of the feed.
    driver: &'a Driver,
    snapshot: &'a Snapshot,
    lifetime: Lifetime<'a>,
    /// The time of a reader that has no transaction.
    clock: Option<&'a ViewClock>,
    envelopes: Envelopes,
    /// The marks of a serializable transaction.
    expiry_marks: Option<&'a ExpiryMarks>,
}

impl<'a> Stores<'a> {
    /// A source for tables of any kind.
    pub fn new(driver: &'a Driver, snapshot: &'a Snapshot, lifetime: Lifetime<'a>) -> Stores<'a> {
        Stores { driver, snapshot, lifetime, clock: None, envelopes: Envelopes::Opened, expiry_marks: None }
    }

    /// The source for one table. Fails if `table` has another table kind (plain, with adds, or with a time to live) than
    /// the database has stored for it.
    #[inline]
    pub fn of_table(
        driver: &'a Driver,
        table: &Table,
        snapshot: &'a Snapshot,
        lifetime: Lifetime<'a>,
    ) -> Result<Stores<'a>, Error> {
        driver.check_kind(table, snapshot)?;
        Ok(Stores::new(driver, snapshot, lifetime))
    }

    /// Makes the reads judge expiry by a view's clock.
    pub fn timed_by(self, clock: &'a ViewClock) -> Stores<'a> {
        Stores { clock: Some(clock), ..self }
    }

    /// Makes the reads note the values that they meet which can expire.
    #[inline]
    pub fn marking_expiries(self, expiry_marks: Option<&'a ExpiryMarks>) -> Stores<'a> {
        Stores { expiry_marks, ..self }
    }

    /// Makes the reads return values in their envelopes, so that the caller learns the deadlines.
    pub fn keeping_envelopes(self) -> Stores<'a> {
        Stores { envelopes: Envelopes::Kept, ..self }
    }

    /// Makes reads ahead of their turn, with shared calls to the stores. The cache learns that a row is absent only with
    /// `keeps_absent_rows`.
    pub fn read_together(
        driver: &'a Driver,
        snapshot: &'a Snapshot,
        lifetime: Lifetime<'a>,
        planned: &[Planned],
        keeps_absent_rows: bool,
    ) -> Result<Vec<Ahead>, Error> {
        let merged = Stores::new(driver, snapshot, lifetime).merged().keeping_absent_rows(keeps_absent_rows);
        let found = ready(merged.read_together(planned, || lifetime.check()))?;
        // Some reads may have been answered by the cache, after the last call to a store.
        lifetime.check()?;
        Ok(found)
    }

    #[inline]
    fn merged(&self) -> Merged<'a, Blocking> {
        self.driver.view(self.snapshot).held_by(self.lifetime.holder.map(|holder| holder.tx))
    }
}

// The calls are run with `ready` instead of `.await`. Awaiting would embed their large futures in the future of every reader.
impl Source for Stores<'_> {
    async fn visible(&self, table: &Table, rows: &[&[u8]]) -> Option<Result<Vec<Option<Version>>, Error>> {
        ready(self.merged().visible(table, rows))
    }

    async fn sums(&self, rows: &[&[u8]]) -> Option<Result<Vec<Option<Version>>, Error>> {
        Some(ready(self.merged().sum_together(rows, || self.check())))
    }

    async fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, Error> {
        ready(self.merged().versions(row, at_most, limit))
    }

    async fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, Error> {
        ready(self.merged().scan(start, end, at_most, limits))
    }

    async fn read_ahead(&self, start: &[u8], end: &[u8], at_most: WritePointer, had: Had) -> Result<Page, Error> {
        ready(self.merged().read_ahead(start, end, at_most, had))
    }

    async fn read_ahead_plain(&self, start: &[u8], end: &[u8], at_most: WritePointer, had: Had) -> Result<Page, Error> {
        ready(self.merged().read_ahead_plain(start, end, at_most, had))
    }

    async fn read_ahead_expiring(
        &self,
        start: &[u8],
        end: &[u8],
        at_most: WritePointer,
        had: Had,
    ) -> Result<Page, Error> {
        ready(self.merged().read_ahead_expiring(start, end, at_most, had))
    }

    async fn keep_total(&self, row: &[u8], pointer: WritePointer, value: &[u8]) {
        ready(self.merged().keep_total(row, pointer, value));
    }

    async fn horizon(&self, row: &[u8]) -> Result<WritePointer, Error> {
        ready(self.merged().horizon(row))
    }

    fn now(&self) -> Result<Option<WritePointer>, Error> {
        match self.clock {
            Some(clock) => clock.now(self.driver.sequencer(), self.snapshot).map(Some),
            None => Ok(self
                .lifetime
                .holder
                .map(|holder| holder.time)
                .filter(|_| self.driver.hooks().expires_by_own_pointer())),
        }
    }

    fn note_expired(&self, table: &Table, key: &[u8]) -> Result<(), Error> {
        let marks = self.expiry_marks.filter(|_| self.driver.hooks().marks_expiries());
        marks.map_or(Ok(()), |marks| marks.note_expired(table, key))
    }

    fn note_alive(&self, table: &Table, key: &[u8], deadline: WritePointer) -> Result<(), Error> {
        self.expiry_marks.map_or(Ok(()), |marks| marks.note_alive(table, key, deadline))
    }

    fn envelopes(&self) -> Envelopes {
        self.envelopes
    }

    fn check(&self) -> Result<(), Error> {
        self.lifetime.check()
    }
}
