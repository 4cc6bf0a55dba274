//! Makes a table a queue. The first enqueue or take writes the table's [mark](crate::jobs::mark), and from then on the
//! table takes no put. Only a drop removes the mark.
//!
//! **A table without rows** gets its mark in the enqueuing transaction, so an enqueue that does not commit declares nothing.
//! A put may race with that transaction, and at most one of both commits:
//!
//! - The put commits first. The declaration has seen the table empty at or after its own snapshot, and its commit checks the
//!   table's whole range since that snapshot, at either isolation level. It loses, and its next attempt finds the row.
//! - The declaration commits first. It marks the change IDs of a drop, of which every writer of the table reads one
//!   (`generations.rs`). So a put whose snapshot lacks the mark loses. A put whose snapshot has the mark is refused, because
//!   the catalog has every mark of its snapshot, and without a catalog the put reads the mark.
//!
//! The price is that other enqueues lose a conflict too, once in the life of a queue.
//!
//! **A table with rows** is [adopted](crate::jobs::adoption) if all of them are jobs, and is refused otherwise. That takes
//! transactions of the server's own, because a backlog may be too long for the client's. The mark comes last, so an adoption
//! that is cut off starts over. It excludes no writer, since a busy producer could starve it. A put that races with an
//! adoption has gone to a table of jobs, and so is a stray row in either order. The workers report it (`jobs/board.rs`).

use std::sync::Arc;

use super::{JobRows, check_tables};
use crate::error::Error;
use crate::hosted::held::Patience;
use crate::hosted::{Held, Host};
use crate::jobs::mark::takes_only_jobs;
use crate::jobs::{Place, Queue, Rows};
use crate::replication::owners;
use crate::rows::internal::{DECLARED, JOB_RECORDS, RECORDS, declares_queue, mark_key};

impl Held<'_> {
    /// The table's mark at the transaction's snapshot. The commit does not check this read. May wait for a store.
    pub(in crate::hosted) fn mark(&self, table: &str) -> Result<Option<Vec<u8>>, Error> {
        match self.table(JOB_RECORDS)?.is_stored {
            true => self.unchecked_reader().get(&RECORDS, &mark_key(table)),
            false => Ok(None),
        }
    }

    /// Whether a table exists, and is a queue. May wait for a store, unless the catalog knows that it is.
    pub(super) fn is_queue(&self, name: &str) -> Result<bool, Error> {
        let known = self.table(name)?;
        Ok(known.is_queue || (known.is_stored && declares_queue(self.mark(name)?)))
    }

    /// Prepares the transaction for an enqueue, and declares the queue if that is its first. Returns false if that would take
    /// more patience than the caller has.
    pub(in crate::hosted) fn prepare_queue(&mut self, name: &str, patience: Patience) -> Result<bool, Error> {
        let Some(known) = self.written_table(name, patience)? else { return Ok(false) };
        if known.is_queue {
            return Ok(true);
        }
        if patience != Patience::Full {
            return Ok(false);
        }
        check_tables(name, false, |_| Ok(Some(Arc::clone(&known))))?;
        if !self.tx.has_only_deletes(&known.table)? {
            return Err(takes_only_jobs(name));
        }
        if let Some(owner) = self.tx.owner_of(name)? {
            return Err(owners::refusal(name, &owner));
        }
        if !self.host.adopt(name)? {
            self.tx.exclude_other_writers(&known.table)?;
            self.write_mark(name)?;
        }
        let written = self.written.iter_mut().find(|written| Arc::ptr_eq(written, &known));
        *written.expect("the table was noted") = known.as_queue(true);
        Ok(true)
    }

    fn write_mark(&mut self, queue: &str) -> Result<(), Error> {
        JobRows { held: self, is_moving: false }.write((queue, Place::Records), &mark_key(queue), Some(DECLARED))
    }
}

impl Host {
    /// Makes a table a queue, and creates it if there is none. Returns false if the table is a queue already.
    ///
    /// # Errors
    /// An error of the argument if the table has counters, a time to live, or a row that is no job; or as for [`Db::run`](crate::Db::run).
    pub fn declare_queue(&self, name: &str) -> Result<bool, Error> {
        self.in_own_transaction(|held| {
            Held::check_writable(name)?;
            if held.is_queue(name)? {
                return Ok(false);
            }
            held.prepare_queue(name, Patience::Full)?;
            let known = held.table(name)?;
            if !known.is_stored {
                held.tx.store_kind(known.table.clone());
            }
            Ok(true)
        })
    }

    /// Adopts a table that has rows, and returns true. Returns false if the table is no queue yet, and had no row at a
    /// moment during the call.
    pub(super) fn adopt(&self, name: &str) -> Result<bool, Error> {
        let has_rows = |held: &mut Held<'_>, place| held.with_queue(name, |queue| queue.has_rows(place));
        let found = self.in_own_transaction(|held| {
            Ok(if held.is_queue(name)? {
                None
            } else {
                Some((has_rows(held, Place::Queue)?, has_rows(held, Place::Failed)?, held.mark(name)?.is_some()))
            })
        })?;
        let Some((has_jobs, has_failed_jobs, has_had_workers)) = found else { return Ok(true) };
        // A stray row must not stop a queue that has worked so far.
        if has_jobs && !has_had_workers {
            self.in_pages(name, |queue, cursor| queue.check_page(cursor))?;
        }
        if has_jobs {
            self.in_pages(name, |queue, cursor| queue.record_page(Place::Queue, cursor))?;
        }
        if has_failed_jobs {
            self.in_pages(name, |queue, cursor| queue.record_page(Place::Failed, cursor))?;
        }
        if has_jobs {
            self.in_own_transaction(|held| if held.is_queue(name)? { Ok(()) } else { held.write_mark(name) })?;
        }
        Ok(has_jobs)
    }

    /// Commits a transaction for each page. `step` gets the cursor that it has returned for the page before.
    fn in_pages(
        &self,
        name: &str,
        step: impl Fn(&mut Queue<'_>, Option<&[u8]>) -> Result<Option<Vec<u8>>, Error>,
    ) -> Result<(), Error> {
        let mut cursor = None;
        loop {
            cursor = self.in_own_transaction(|held| held.with_queue(name, |queue| step(queue, cursor.as_deref())))?;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    fn in_own_transaction<T>(&self, act: impl Fn(&mut Held<'_>) -> Result<T, Error>) -> Result<T, Error> {
        self.until_committed(|| {
            let mut held = self.begin_for_workers()?;
            let value = act(&mut held)?;
            self.commit_for_workers(held, self.db.token_name.as_deref()).map(|()| value)
        })
    }
}
