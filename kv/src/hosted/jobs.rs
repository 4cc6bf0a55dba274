//! Job queues in a table server. `jobs.rs` at the crate's root has their rules. This file runs those rules in a client's
//! transaction, `jobs/workers.rs` in the server's own transactions, and `jobs/queues.rs` feeds the board.
//! `jobs/operators.rs` runs the rules for an operator's commands, and `jobs/declare.rs` makes a table a queue.

mod declare;
mod operators;
mod queues;
mod workers;

use std::ops::Bound;
use std::sync::Arc;

use seriatim_core::text::quote;
use seriatim_wire::tables::jobs::{JobAction, JobStep, NoJobId, failed_table};
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{Keys, PAGE_BYTES, Part, PartResult, Write};

pub use self::queues::FailureCounts;
pub(super) use self::queues::Queues;
use super::Held;
use super::held::{KEYS_IN_FIRST_READ, Patience};
use super::memory::{Misses, ReadContext, Recalled};
use crate::error::Error;
use crate::jobs::{JobId, JobKey, Place, Queue, RowPage, Rows};
use crate::replication::reads::catalog::Known;
use crate::rows::internal::JOB_RECORDS;
use crate::rows::row::Table;

/// The most keys in one read of a table whose values are known to be short.
const KEYS_IN_READ_MAX: usize = 256;

/// A transaction as the rules of job queues use it.
struct JobRows<'a, 'h> {
    held: &'a mut Held<'h>,
    /// Whether each put moves a job that exists. A backlog of jobs may have filled the volume, and only the workers can
    /// remove that backlog, so moves may use the volume's reserve.
    is_moving: bool,
}

fn table_name((queue, place): (&str, Place)) -> String {
    match place {
        Place::Queue => queue.to_owned(),
        Place::Failed => failed_table(queue),
        Place::Records => JOB_RECORDS.to_owned(),
    }
}

impl Rows for JobRows<'_, '_> {
    fn now_ms(&self) -> u64 {
        self.held.tx.time().ms_since_epoch()
    }

    fn read(
        &mut self,
        at: (&str, Place),
        keys: &[Vec<u8>],
        found: &mut dyn FnMut(usize, Vec<u8>),
    ) -> Result<(), Error> {
        let mut done = 0;
        while done < keys.len() {
            let values = self.held.read(&table_name(at), |tx, known| {
                let fitting = known.longest().map_or(KEYS_IN_FIRST_READ, |bytes| PAGE_BYTES / bytes.max(1));
                let count = fitting.clamp(1, KEYS_IN_READ_MAX).min(keys.len() - done);
                let values = tx.get_many(&known.table, &keys[done..done + count])?;
                known.note_value(values.iter().flatten().map(Vec::len).max().unwrap_or(0));
                Ok(values)
            })?;
            for value in values {
                if let Some(value) = value {
                    found(done, value);
                }
                done += 1;
            }
        }
        Ok(())
    }

    fn scan(
        &mut self,
        at: (&str, Place),
        range: (Bound<&[u8]>, Bound<&[u8]>),
        limit: usize,
        bytes_max: usize,
    ) -> Result<RowPage, Error> {
        self.held.read(&table_name(at), |tx, known| {
            let mut page = RowPage::default();
            let mut bytes = 0;
            for entry in tx.scan(&known.table, range)?.expecting(limit) {
                let entry = entry?;
                known.note_value(entry.value.len());
                bytes += entry.value.len();
                page.rows.push((entry.key, entry.value));
                if page.rows.len() >= limit || bytes >= bytes_max {
                    page.has_more = true;
                    break;
                }
            }
            Ok(page)
        })
    }

    fn write(&mut self, at: (&str, Place), key: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
        if at.1 == Place::Records {
            let records = self.held.job_records(Patience::Full)?.expect("it may wait");
            return match value {
                Some(value) => self.held.tx.put(&records.table, key, value),
                None => self.held.tx.delete(&records.table, key),
            };
        }
        let table = table_name(at);
        let Some(value) = value else { return self.held.write_one(Write::Delete(&table, key)) };
        self.held.tx.moved_rows += u32::from(self.is_moving);
        self.held.put_job(&table, key, value)
    }
}

impl<'h> Held<'h> {
    /// Calls `act` with a queue whose jobs the transaction may move or remove. May wait for the stores.
    pub fn with_queue<T>(
        &mut self,
        name: &str,
        act: impl FnOnce(&mut Queue<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        Held::check_writable(name)?;
        act(&mut Queue::new(name, &mut JobRows { held: self, is_moving: true }))
    }

    /// Adds a job to the transaction. `id` is the text of the job's ID. The
    /// transaction must be [prepared](Held::prepare_queue), and know the table of records, so that the call never waits.
    #[inline(never)]
    pub(super) fn enqueue(&mut self, queue: &str, id: &[u8], payload: &[u8], delay_ms: u64) -> Result<(), Error> {
        let id = parse_id(str::from_utf8(id).unwrap_or_default())?;
        check_lasting(&self.table(queue)?.table)?;
        // A delay counts from the call. Without a delay, the job must be due for every transaction that sees it.
        let due_ms = match delay_ms {
            0 => self.tx.time().ms_since_epoch(),
            _ => self.tx.now_ms().saturating_add(delay_ms),
        };
        Queue::new(queue, &mut JobRows { held: self, is_moving: false }).enqueue(id, payload, due_ms)
    }

    /// Finishes a job that still has the key of its receipt, as nearly every job has, without waiting. The error is what the
    /// read of that key needs instead. Any other job needs a thread, and [`Held::act_on_queue`].
    pub fn finish_from_memory(
        &mut self,
        queue: &str,
        receipt: &[u8],
        misses: &mut Misses,
        context: &mut ReadContext,
    ) -> Result<Result<(), Recalled>, Error> {
        let key = JobKey::of_receipt(receipt)?;
        if [queue, JOB_RECORDS].iter().any(|name| self.table_in_memory(name).is_none_or(|known| !known.is_stored)) {
            return Ok(Err(Recalled::NeedsThread));
        }
        let read = [Part::Values(Keys { table: queue, keys: [receipt].into_iter().collect() })];
        match self.query_from_memory(&read, misses, context)?.as_deref() {
            Ok([PartResult::Values(values)]) if values[0].is_some() => {}
            Ok(_) => return Ok(Err(Recalled::NeedsThread)),
            Err(unanswered) => return Ok(Err(*unanswered)),
        }
        self.with_queue(queue, |queue| queue.remove(Place::Queue, key)).map(Ok)
    }

    /// Does a client's action on a queue. May wait for the stores.
    pub fn act_on_queue(&mut self, JobStep { queue, action }: &JobStep<'_>) -> Result<Found, Error> {
        if matches!(action, JobAction::Retry(_)) {
            check_lasting(&self.table(queue)?.table)?;
        }
        // A search by ID must not take a row of an application's table for a job.
        let is_adopting = matches!(action, JobAction::Cancel(_) | JobAction::Retry(_)) && !self.is_queue(queue)?;
        if is_adopting {
            self.host.adopt(queue)?;
        }
        self.with_queue(queue, |queue| {
            Ok(match *action {
                JobAction::Finish(receipt) => Found::JobFound(queue.finish(JobKey::of_receipt(receipt)?)?),
                // The transaction's snapshot lacks the records that the adoption has written.
                JobAction::Cancel(id) if is_adopting => Found::JobFound(queue.cancel_by_search(parse_id(id)?)?),
                JobAction::Cancel(id) => Found::JobFound(queue.cancel(parse_id(id)?)?),
                JobAction::Retry(id) => Found::JobFound(queue.retry(parse_id(id)?)?),
                JobAction::Failed { cursor, limit } => {
                    Found::FailedJobs(queue.failed(cursor, limit.get().try_into().unwrap_or(usize::MAX))?.1)
                }
            })
        })
    }
}

fn parse_id(text: &str) -> Result<JobId, Error> {
    text.parse().map_err(|error: NoJobId| Error::argument(format!("{} is no ID: {error}", quote(text))))
}

/// Fails unless the tables of a queue can hold its jobs. A table that cannot take the failed jobs must show at the worker's
/// start, and not with the first job that fails. `kind_of` returns a table with its kind, if that is known.
fn check_tables(
    queue: &str,
    may_give_up: bool,
    kind_of: impl Fn(&str) -> Result<Option<Arc<Known>>, Error>,
) -> Result<(), Error> {
    let failed = may_give_up.then(|| failed_table(queue));
    for name in [queue].into_iter().chain(failed.as_deref()) {
        Held::check_writable(name)?;
        let Some(known) = kind_of(name)? else { continue };
        if known.table.is_counters() {
            let remedy = "drop that table, or give the queue another name";
            return Err(Error::argument(format!("table {} holds counters, and no jobs: {remedy}", quote(name))));
        }
        // An operator may give the table of failed jobs a time to live, to keep those jobs only for a while.
        if name == queue {
            check_lasting(&known.table)?;
        } else if known.is_queue {
            let (name, queue) = (quote(name), quote(queue));
            return Err(Error::argument(format!(
                "table {name} is a queue, whose workers would get the jobs that queue {queue} gives up: give one of both \
                 queues another name, or this worker no limit of attempts"
            )));
        }
    }
    Ok(())
}

/// Fails for a table with a time to live, in which waiting jobs would vanish unnoticed.
fn check_lasting(queue: &Table) -> Result<(), Error> {
    if !queue.expires() {
        return Ok(());
    }
    Err(Error::argument(format!(
        "table {} has a time to live, so its jobs could expire: give the queue a table without a time to live",
        quote(queue.name())
    )))
}
