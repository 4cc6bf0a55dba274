//! Job queues: ordinary tables whose keys the server chooses, so that competing workers complete each job once.
//!
//! A job's key starts with the time at which the job is due. A *lease* moves the job to a key that is due when the lease
//! ends, so the job of a worker that dies becomes due again by itself. A worker completes a job by deleting that key,
//! in the transaction of the job's effects. A later lease deletes the same key, so at most one of the two commits.
//!
//! All times are those of write pointers. A transaction that sees an enqueue has a later pointer, so a job without a
//! delay is due at once, whatever the clocks of clients and table servers show.
//!
//! Because a queue is a table, stores, backups and conflict detection know nothing of jobs. The price is that each job
//! takes two commits after its enqueue, and that idle workers poll.

mod offers;

use std::ops::Bound;

use seriatim_core::WritePointer;
use seriatim_core::text::{quote, quote_key};
use seriatim_core::tuple;
use seriatim_wire::tables::extended::{Lease, Leased, QueuedJob};
use seriatim_wire::tables::{PAGE_BYTES, Write};

pub(super) use self::offers::Offers;
use super::memory::SHARED_BYTES_MAX;
use super::{Held, ISSUED_POINTER_MIN};
use crate::error::Error;
use crate::read::Entry;
use crate::read::row::Table;

/// The number of jobs that a lease expects to read. The first jobs are often being leased by other workers.
const EXPECTED_JOBS: usize = 16;
/// The number of jobs among which a lease chooses at random, if the workers of several servers compete.
const CONTENDED_CHOICES: usize = 32;
/// The most jobs that one lease reads.
const READ_JOBS_MAX: usize = 1024;
/// A lease reads no further job after this many bytes of payloads.
const READ_BYTES_MAX: usize = 8 * PAGE_BYTES;

/// The key of a job's row.
#[derive(Clone, Copy)]
struct JobKey {
    due_ms: u64,
    /// The transaction that has enqueued the job, and the job's number in that transaction. Together they are the ID.
    enqueued_by: WritePointer,
    index: u32,
    /// The number of leases so far. It makes the key of each lease unique.
    attempts: u64,
}

impl JobKey {
    fn pack(self) -> Vec<u8> {
        tuple::pack((self.due_ms, self.enqueued_by.0, self.index, self.attempts))
    }

    /// Fails for any other key, because the program has probably named a table that is no queue.
    fn unpack(queue: &str, key: &[u8]) -> Result<JobKey, Error> {
        match tuple::unpack(key) {
            // A key with four small numbers is an application's own key.
            Ok((due_ms, pointer @ ISSUED_POINTER_MIN.., index, attempts)) => {
                Ok(JobKey { due_ms, enqueued_by: WritePointer(pointer), index, attempts })
            }
            _ => Err(Error::argument(format!(
                "key {} of table {} is no job: give the queue a table of its own, or delete that key",
                quote_key(key),
                quote(queue)
            ))),
        }
    }

    fn with_payload(self, payload: Vec<u8>) -> QueuedJob {
        let id = format!("{}-{}", self.enqueued_by.0, self.index);
        QueuedJob { key: self.pack(), id, attempts: self.attempts, payload }
    }
}

impl Held<'_> {
    /// Adds a job to the transaction. The transaction must know the kind of the queue's table, so that the call never waits.
    #[inline(never)]
    pub(super) fn enqueue(&mut self, queue: &str, payload: &[u8], delay_ms: u64) -> Result<(), Error> {
        let index = self.enqueued_jobs;
        self.enqueued_jobs += 1;
        let due_ms = self.tx.time().ms_since_epoch().saturating_add(delay_ms);
        let key = JobKey { due_ms, enqueued_by: self.tx(), index, attempts: 0 }.pack();
        let known = self.table(queue)?;
        check_lasting(&known.table)?;
        self.tx.put(&known.table, &key, payload)
    }

    /// Leases a due job, or gives the job up. `is_retry` says that the worker's last attempt at a lease has failed. May
    /// wait for the stores. As with a range delete, the server counts the payload's memory only with the reply.
    pub fn lease(&mut self, lease: &Lease<'_>, is_retry: bool) -> Result<Leased, Error> {
        // A worker would otherwise read its job once a second for as long as the disk is full.
        self.check_can_commit()?;
        let failed_table = lease.failed_table();
        Held::check_writable(lease.queue)?;
        check_lasting(&self.table(lease.queue)?.table)?;
        if let Some(failed_table) = &failed_table {
            self.check_takes_failed_jobs(failed_table)?;
        }
        if is_retry {
            self.host.offers.note_contention(lease.queue);
        }
        let Some(Entry { key, value, .. }) = self.choose_job(lease.queue)? else { return Ok(Leased::Nothing) };
        let due = JobKey::unpack(lease.queue, &key)?;
        self.write_one(Write::Delete(lease.queue, &key))?;
        // A backlog of jobs may have filled the volume, and only the workers can remove that backlog.
        self.tx.moved_rows += 1;
        if value.len() > SHARED_BYTES_MAX {
            self.leased_bytes = value.len();
        }
        if let Some(failed_table) = failed_table.filter(|_| due.attempts >= lease.attempts_max) {
            self.write_one(Write::Put(&failed_table, &key, &value))?;
            return Ok(Leased::GivenUp(due.with_payload(value)));
        }
        let due_ms = self.tx.time().ms_since_epoch().saturating_add(lease.lease_ms.get());
        let leased = JobKey { due_ms, attempts: due.attempts.saturating_add(1), ..due }.with_payload(value);
        self.write_one(Write::Put(lease.queue, &leased.key, &leased.payload))?;
        Ok(Leased::Job(leased))
    }

    /// The part of [`Held::bytes`] that is the payload of a large job which the transaction has leased.
    pub fn leased_bytes(&self) -> usize {
        self.leased_bytes
    }

    /// A table that cannot take the failed jobs must show at the worker's start, and not with the first job that fails.
    fn check_takes_failed_jobs(&self, name: &str) -> Result<(), Error> {
        Held::check_writable(name)?;
        if self.table(name)?.table.is_counters() {
            let remedy = "drop that table, or give the queue another name";
            return Err(Error::argument(format!("table {} holds counters, and no failed jobs: {remedy}", quote(name))));
        }
        Ok(())
    }

    /// The oldest due job that no other worker is about to lease. If there is no such job, any due job, because the
    /// other worker's lease may fail.
    fn choose_job(&self, queue: &str) -> Result<Option<Entry>, Error> {
        let offers = &self.host.offers;
        let not_due = tuple::pack((self.tx.time().ms_since_epoch() + 1,));
        let bounds = (Bound::Unbounded, Bound::Excluded(&not_due[..]));
        self.read(queue, |tx, known| {
            let skipped = if offers.is_contended(queue) { fastrand::usize(..CONTENDED_CHOICES) } else { 0 };
            let mut passed = Vec::new();
            let mut passed_bytes = 0;
            for entry in tx.scan(&known.table, bounds)?.expecting(skipped + EXPECTED_JOBS) {
                let entry = entry?;
                known.note_value(entry.value.len());
                if passed.len() >= skipped && offers.offer(queue, &entry.key) {
                    return Ok(Some(entry));
                }
                passed_bytes += entry.value.len();
                passed.push(entry);
                if passed.len() == READ_JOBS_MAX || passed_bytes >= READ_BYTES_MAX {
                    break;
                }
            }
            Ok(fastrand::choice(passed))
        })
    }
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
