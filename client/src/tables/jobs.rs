//! The calls that add, cancel, retry and list the jobs of a queue. `worker.rs` performs the jobs.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use seriatim_types::WritePointer;
use seriatim_wire::tables::jobs::{FailedPage, GivenUpJob, JobAction, JobId, JobStep};
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{Action, Call, Step, Target, Timing, Write, Writes};

use crate::connection::table_calls::other_reply;
use crate::error::Error;
use crate::tables::attempt::{Claim, check_keys, whole_ms};
use crate::tables::database::Tables;
use crate::tables::tx::Tx;
use crate::util::random::random;

/// A job that has used up its attempts, as [`Tables::failed_jobs`] lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedJob {
    /// The ID that the job has had since its enqueue.
    pub id: String,
    /// The bytes that were enqueued.
    pub payload: Vec<u8>,
    /// The number of its attempts.
    pub attempts: u64,
    /// The error of its last attempt.
    pub error: String,
    /// The time of its last failure.
    pub failed_at: SystemTime,
}

impl Tx {
    /// Adds a job to a queue, from which a [worker](Tables::work) takes it if the transaction commits.
    pub fn enqueue(&self, queue: &str, payload: impl AsRef<[u8]>) -> Result<(), Error> {
        self.enqueue_after(queue, payload, Duration::ZERO)
    }

    /// As [`Tx::enqueue`], for a job that is due after `delay`.
    pub fn enqueue_after(&self, queue: &str, payload: impl AsRef<[u8]>, delay: Duration) -> Result<(), Error> {
        self.enqueue_job(queue, payload, delay).map(drop)
    }

    /// As [`Tx::enqueue_after`], and returns the job's ID. Each attempt of the transaction gets another ID.
    pub fn enqueue_job(&self, queue: &str, payload: impl AsRef<[u8]>, delay: Duration) -> Result<String, Error> {
        let id = new_id().to_string();
        self.enqueue_as(queue, &id, payload.as_ref(), delay)?;
        Ok(id)
    }

    fn enqueue_as(&self, queue: &str, id: &str, payload: &[u8], delay: Duration) -> Result<(), Error> {
        self.attempt().lock()?.write(Write::Put(queue, id.as_bytes(), payload), Some(Timing::DueAfter(whole_ms(delay))))
    }

    /// Removes a job, even if it is running or given up. Returns false if there is no such job. A running `perform` goes on,
    /// but its result is not saved.
    pub fn cancel_job(&self, queue: &str, id: &str) -> Result<bool, Error> {
        self.change_job(queue, JobAction::Cancel(checked_id(id)?))
    }

    /// Moves a job that was [given up](Tables::failed_jobs) back to its queue, with the same ID and new attempts. Returns
    /// false if no such job is given up.
    pub fn retry_job(&self, queue: &str, id: &str) -> Result<bool, Error> {
        self.change_job(queue, JobAction::Retry(checked_id(id)?))
    }

    /// Returns whether the action has found its job.
    pub(super) fn change_job(&self, queue: &str, action: JobAction<'_>) -> Result<bool, Error> {
        let Found::JobFound(is_found) = self.act_on_queue(queue, action)? else { other_reply() };
        Ok(is_found)
    }

    /// For a transaction that ends with its first reply.
    fn failed_page(&self, queue: &str, cursor: &[u8], limit: NonZeroU64) -> Result<FailedPage, Error> {
        let Found::FailedJobs(page) = self.act_on_queue(queue, JobAction::Failed { cursor, limit })? else {
            other_reply()
        };
        self.attempt().lock()?.forget_if_once();
        Ok(page)
    }

    fn act_on_queue(&self, queue: &str, action: JobAction<'_>) -> Result<Found, Error> {
        check_keys(queue, &[""])?;
        let mut state = self.attempt().lock()?;
        if matches!(action, JobAction::Retry(_)) {
            state.retried_queues.push(queue.to_owned());
        }
        state.act(Action::Job(JobStep { queue, action }))
    }
}

/// The calls for jobs that need no function.
impl Tables {
    /// [`Tx::enqueue`] in a transaction of its own.
    #[track_caller]
    pub fn enqueue(&self, queue: &str, payload: impl AsRef<[u8]>) -> Result<(), Error> {
        self.enqueue_after(queue, payload, Duration::ZERO)
    }

    /// [`Tx::enqueue_after`] in a transaction of its own.
    #[track_caller]
    pub fn enqueue_after(&self, queue: &str, payload: impl AsRef<[u8]>, delay: Duration) -> Result<(), Error> {
        self.enqueue_job(queue, payload, delay).map(drop)
    }

    /// [`Tx::enqueue_job`] in a transaction of its own. If the client has an [idempotency key](Tables::with_idempotency_key),
    /// [`Error::already_committed`] of a repeated call has the ID of the first job.
    #[track_caller]
    pub fn enqueue_job(&self, queue: &str, payload: impl AsRef<[u8]>, delay: Duration) -> Result<String, Error> {
        let (id, payload) = (new_id().to_string(), payload.as_ref());
        // A repetition has another ID, which therefore is no part of the request.
        let encode = |bytes: &mut Vec<u8>| Write::put_enqueue_for_fingerprint(queue, payload, whole_ms(delay), bytes);
        let claim = self.claim_of_write(encode).map(|claim| Claim { result: id.as_bytes(), ..claim });
        self.write_once(claim, |tx| tx.enqueue_as(queue, &id, payload, delay))?;
        Ok(id)
    }

    /// [`Tx::cancel_job`] in a transaction of its own.
    #[track_caller]
    pub fn cancel_job(&self, queue: &str, id: &str) -> Result<bool, Error> {
        self.change_job(queue, JobAction::Cancel(checked_id(id)?))
    }

    /// [`Tx::retry_job`] in a transaction of its own.
    #[track_caller]
    pub fn retry_job(&self, queue: &str, id: &str) -> Result<bool, Error> {
        self.change_job(queue, JobAction::Retry(checked_id(id)?))
    }

    #[track_caller]
    fn change_job(&self, queue: &str, action: JobAction<'_>) -> Result<bool, Error> {
        let claim = self.claim_of_write(|bytes| encode_action(JobStep { queue, action }, bytes));
        self.write_once(claim, |tx| tx.change_job(queue, action))
    }

    /// The first `limit` jobs of a queue that are given up, in the order of their last attempts. `usize::MAX` lists all.
    /// Each MiB of the list comes from a new snapshot.
    pub fn failed_jobs(&self, queue: &str, limit: usize) -> Result<Vec<FailedJob>, Error> {
        let (mut jobs, mut cursor) = (Vec::new(), Vec::new());
        while let Some(left) = NonZeroU64::new(limit.saturating_sub(jobs.len()) as u64) {
            let page = self.read_once(|tx| tx.failed_page(queue, &cursor, left))?;
            jobs.extend(page.jobs.into_iter().map(FailedJob::of));
            cursor = page.cursor;
            if cursor.is_empty() {
                break;
            }
        }
        Ok(jobs)
    }
}

impl FailedJob {
    fn of(GivenUpJob { id, attempts, failed_at_ms, error, payload }: GivenUpJob) -> FailedJob {
        FailedJob { id, payload, attempts, error, failed_at: UNIX_EPOCH + Duration::from_millis(failed_at_ms) }
    }
}

/// Appends an action from its code on. That is the body of a request without writes, after the transaction's pointer.
fn encode_action(job: JobStep<'_>, bytes: &mut Vec<u8>) {
    let step = Step::new(Target::Open(WritePointer(1)), Writes::default(), Action::Job(job));
    let mut body = Vec::new();
    Call::Transaction(step).put(&mut body);
    bytes.extend_from_slice(&body[size_of::<u64>()..]);
}

fn checked_id(id: &str) -> Result<&str, Error> {
    let problem = "a job's ID is two numbers joined by `-`: pass the ID as `enqueue_job` has returned it";
    id.parse::<JobId>().map(|_| id).map_err(|_| Error::InvalidCall(problem))
}

/// An ID that is above all earlier IDs of this process, by the rules in `formats/wire/JOBS.md`.
fn new_id() -> JobId {
    // Relaxed: it guards no other memory.
    static LAST_SERIAL: AtomicU64 = AtomicU64::new(JobId::SERIAL_MIN);
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64);
    let bits = random();
    let drawn = (now_ms << 22) + (bits >> (64 - 21));
    let after = |last: u64| drawn.max(last + 1);
    let last = LAST_SERIAL.update(Ordering::Relaxed, Ordering::Relaxed, after);
    JobId { serial: after(last), index: bits as u32 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn action_is_encoded_from_its_code_on() {
        let mut bytes = Vec::new();
        encode_action(JobStep { queue: "q", action: JobAction::Cancel("1-2") }, &mut bytes);
        assert_eq!(bytes, b"\x0c\x01q\x031-2");
    }

    #[test]
    fn ids_of_one_process_are_valid_and_rise() {
        let ids = Vec::from_iter((0..1000).map(|_| new_id()));
        assert!(ids.is_sorted_by(|earlier, later| earlier.serial < later.serial));
        assert!(ids.iter().all(|id| id.to_string().parse() == Ok(*id)));
    }
}
