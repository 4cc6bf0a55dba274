//! The *adoption* of a table that has rows when it is declared a queue.
//!
//! The stored format allows jobs in a table without a mark, with or without their records, and an export without a kind
//! brings such jobs too. A first pass makes sure that the table has nothing else, and writes nothing. A second pass gives
//! each job its record. Each pass takes one transaction for each page, and can be repeated.

use std::collections::BTreeSet;
use std::ops::Bound;

use seriatim_core::POINTERS_PER_MS;
use seriatim_wire::tables::PAGE_BYTES;

use super::changes::CLIENT_SERIAL_MIN;
use super::key::no_job;
use super::record::{Record, Side};
use super::{JobKey, Place, Queue, RowPage};
use crate::error::Error;

const PAGE_ROWS: usize = 1024;
/// The start of 2020. No job is that old, even by a clock that was some years behind.
const ENQUEUED_MS_MIN: u64 = 1_577_836_800_000;
/// The clock of the client that has chosen an ID may be this far ahead of the sequencer's.
const CLOCK_LEAD_MS_MAX: u64 = 24 * 3_600_000;
/// A client's serial number has the time in ms above this many random bits.
const CLIENT_RANDOM_BITS: u32 = 22;

/// Whether an enqueue can have led to this key: the ID has the time of an enqueue, and the job is not due before it. That
/// is all that the format says of a job without a record.
fn is_of_enqueue(JobKey { due_ms, id, .. }: JobKey) -> bool {
    let enqueued_ms =
        if id.serial < CLIENT_SERIAL_MIN { id.serial / POINTERS_PER_MS } else { id.serial >> CLIENT_RANDOM_BITS };
    (ENQUEUED_MS_MIN..=due_ms.saturating_add(CLOCK_LEAD_MS_MAX)).contains(&enqueued_ms)
}

/// Whether an adoption would take the row with this key for a job, even without a record.
pub(crate) fn is_stored_job(key: &[u8]) -> bool {
    JobKey::unpack(key).is_some_and(is_of_enqueue)
}

/// The key after which a pass goes on, or `None` after its last page.
fn cursor_after(page: &RowPage) -> Option<Vec<u8>> {
    page.rows.last().filter(|_| page.has_more).map(|(key, _)| key.clone())
}

impl Queue<'_> {
    /// Whether one of the queue's tables has any row.
    pub(crate) fn has_rows(&mut self, place: Place) -> Result<bool, Error> {
        Ok(!self.rows.scan((self.name, place), (Bound::Unbounded, Bound::Unbounded), 1, 1)?.rows.is_empty())
    }

    /// Fails unless each row in the page after `cursor` is a job. Returns the next cursor.
    pub(crate) fn check_page(&mut self, cursor: Option<&[u8]>) -> Result<Option<Vec<u8>>, Error> {
        let page = self.page(Place::Queue, cursor)?;
        let mut doubted = Vec::new();
        for (key, _) in &page.rows {
            let key = JobKey::unpack(key).ok_or_else(|| no_job(self.name, key))?;
            doubted.extend((!is_of_enqueue(key)).then_some(key));
        }
        let records = self.side_rows(Side::Record, &doubted)?;
        match doubted.iter().zip(records).find(|(_, record)| record.is_none()) {
            Some((key, _)) => Err(no_job(self.name, &key.pack())),
            None => Ok(cursor_after(&page)),
        }
    }

    /// Gives each job in the page after `cursor` its record. Returns the next cursor.
    ///
    /// Each attempt moves a job, so the imports of two exports may have left it under two keys. One of them goes.
    pub(crate) fn record_page(&mut self, place: Place, cursor: Option<&[u8]>) -> Result<Option<Vec<u8>>, Error> {
        let page = self.page(place, cursor)?;
        let jobs = page.rows.iter().filter_map(|(key, payload)| Some((JobKey::unpack(key)?, payload)));
        let (keys, payloads): (Vec<_>, Vec<_>) = jobs.filter(|(key, _)| is_of_enqueue(*key)).unzip();
        let records = self.side_rows(Side::Record, &keys)?;
        let mut recorded = BTreeSet::new();
        for ((key, payload), stored) in keys.into_iter().zip(payloads).zip(records) {
            let stored = stored.map(|bytes| Record::decode(key.id, &bytes)).transpose()?;
            if stored.as_ref().is_some_and(|record| (record.place(), record.key) == (place, key))
                || (place == Place::Failed && self.is_queued_among_failed(key)?)
            {
                continue;
            }
            let may_have_other_row = stored.is_some() || recorded.contains(&key.id);
            match if may_have_other_row { self.find(key.id)? } else { None } {
                Some((_, other)) if other == *payload => self.rows.write((self.name, place), &key.pack(), None)?,
                // A row with another payload is no copy. Workers get it without a record.
                Some(_) => {}
                None => {
                    recorded.insert(key.id);
                    self.put_record(&Record::found_in(place, key))?;
                }
            }
        }
        Ok(cursor_after(&page))
    }

    fn page(&mut self, place: Place, cursor: Option<&[u8]>) -> Result<RowPage, Error> {
        let start = cursor.map_or(Bound::Unbounded, Bound::Excluded);
        self.rows.scan((self.name, place), (start, Bound::Unbounded), PAGE_ROWS, PAGE_BYTES)
    }
}
