//! The rules of job queues, without I/O, threads or clocks. Not a stable API.
//!
//! A queue is a table with a *mark*. Its keys start with the time at which a job is due. A *lease* moves the job to a key
//! that is due when the lease ends, so the job of a worker that dies becomes due again by itself. Every other change of a
//! job also deletes the job's present key. Of two concurrent changes, one therefore loses a conflict, and a job's effects
//! commit at most once. All times are those of write pointers, so the clocks of clients and table servers do not matter.
//!
//! What a key cannot hold is in the job's *record*: which key the job has now, and how its last attempt has ended. Programs
//! may delete a job or empty a queue without knowing of records, so a record counts only while its key exists.
//!
//! A worker keeps its job with *renewals*. A renewal is a row of its own, which nothing else writes. If it moved the job,
//! it would write the payload again, and the transaction that saves the job would lose a conflict to it.
//!
//! The table server runs these rules in its transactions (`hosted/jobs.rs`), and the simulator on its model of them.
//!
//! | file | job |
//! |---|---|
//! | `jobs/key.rs`, `jobs/record.rs` | the bytes of a job's key, of its record and of its renewal |
//! | `jobs/changes.rs` | each change of a job: enqueue, lease, report, cancel, retry |
//! | `jobs/due.rs` | the next step for a job whose key is due; the pauses after failures |
//! | `jobs/head.rs` | the first jobs of one queue, in a server's memory |
//! | `jobs/board.rs` | all heads of a server, and the processes that run a suspect |
//! | `jobs/take.rs` | gives the due jobs of a queue to workers |
//! | `jobs/mark.rs` | the mark that makes a table a queue |
//! | `jobs/adoption.rs` | checks and records the jobs that a table has before it gets its mark |
//! | `jobs/loading.rs` | the jobs among the rows of an import or a put-back |
//! | `jobs/sweep.rs` | removes the records of jobs that no longer exist |
//! | `jobs/injected_bugs.rs` | deliberate bugs, with which the simulator tests its own checks |

pub(crate) mod adoption;
mod board;
mod changes;
mod due;
mod head;
mod injected_bugs;
mod key;
pub(crate) mod loading;
pub(crate) mod mark;
mod record;
mod sweep;
mod take;

use std::ops::Bound;

pub use seriatim_wire::tables::jobs::{Fate, JobId, Policy, Report, TakenJob, WorkerAnswer};

pub(crate) use self::adoption::is_stored_job;
pub use self::board::{Board, Gap, ScannedGap};
pub use self::changes::{Failure, Queue};
pub use self::injected_bugs::JobBug;
pub use self::key::JobKey;
pub(crate) use self::record::{key_in_queue, side_rows_of};
pub use self::sweep::{Swept, sweep};
pub use self::take::{Pass, Taker};
use crate::error::Error;

/// One of the tables that hold the rows of a queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Place {
    /// The queue's own table.
    Queue,
    /// The table of the queue's jobs that are given up.
    Failed,
    /// The table of records and renewals, which all queues share.
    Records,
}

/// The first rows of a range.
#[derive(Default)]
pub struct RowPage {
    /// The keys and values, in ascending order.
    pub rows: Vec<(Vec<u8>, Vec<u8>)>,
    /// Whether the range may have further rows.
    pub has_more: bool,
}

/// A transaction with snapshot isolation, as the rules use it. Each call names its queue.
pub trait Rows {
    /// The time of the transaction's pointer, in ms since the Unix epoch.
    fn now_ms(&self) -> u64;
    /// Calls `found` with the index and the value of each of these keys that exists. Only a few large values are in
    /// memory at a time.
    fn read(&mut self, at: (&str, Place), keys: &[Vec<u8>], found: &mut dyn FnMut(usize, Vec<u8>))
    -> Result<(), Error>;
    /// Reads at most `limit` rows, and no further row after `bytes_max`.
    fn scan(
        &mut self,
        at: (&str, Place),
        range: (Bound<&[u8]>, Bound<&[u8]>),
        limit: usize,
        bytes_max: usize,
    ) -> Result<RowPage, Error>;
    /// Puts a value, or with `None` deletes the key.
    fn write(&mut self, at: (&str, Place), key: &[u8], value: Option<&[u8]>) -> Result<(), Error>;
    /// For the simulator: the bug that the rules have in this transaction.
    fn injected_bug(&self) -> Option<JobBug> {
        None
    }
}

impl Queue<'_> {
    /// The earliest time from which one of the jobs with these keys is due and has no live worker. Writes nothing.
    pub(crate) fn unattended_from_ms(&mut self, keys: &[JobKey]) -> Result<Option<u64>, Error> {
        let times = self.due_jobs(keys)?.into_iter().flatten().map(|job| {
            // The last renewal outlives an attempt that has failed.
            let renewed_until_ms = if job.has_lapsed() { job.renewed_until_ms } else { 0 };
            job.record.key.due_ms.max(renewed_until_ms)
        });
        Ok(times.min())
    }
}
