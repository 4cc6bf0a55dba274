//! The requests about job queues, and their results. `formats/wire/JOBS.md` specifies them.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use super::failure::Failure;
use super::operands::check_flags;
use super::results::{put_result, take_all, take_result};
use crate::bytes::{Reader, put_blob, put_text, put_u64, put_varint};
use crate::error::DecodeError;
use crate::frame::Frame;
use crate::stores::take_bool;

/// The codes of the actions of a [`JobStep`].
const FINISH: u8 = 11;
const CANCEL: u8 = 12;
const RETRY: u8 = 13;
const FAILED: u8 = 14;

/// The name of the table that gets the jobs of a queue which are given up.
pub fn failed_table(queue: &str) -> String {
    format!("{queue}.failed")
}

/// The ID of a job. Its text is the two numbers, joined by `-`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct JobId {
    /// A number that rises with the time of the enqueue. At least [`JobId::SERIAL_MIN`].
    pub serial: u64,
    /// Tells jobs with the same serial number apart.
    pub index: u32,
}

impl JobId {
    /// The lowest serial number.
    pub const SERIAL_MIN: u64 = 1_000_000_000;
}

impl fmt::Display for JobId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}", self.serial, self.index)
    }
}

/// The error for a text that is no [`JobId`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct NoJobId;

impl fmt::Display for NoJobId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a job's ID is two numbers joined by `-`, the first of at least 10 digits: pass the ID as `enqueue` has returned it")
    }
}

impl std::error::Error for NoJobId {}

impl FromStr for JobId {
    type Err = NoJobId;

    fn from_str(text: &str) -> Result<JobId, NoJobId> {
        let (serial, index) = text.split_once('-').ok_or(NoJobId)?;
        let is_canonical = |number: &str| number == "0" || !number.starts_with(['0', '+']);
        match (serial.parse(), index.parse()) {
            (Ok(number @ JobId::SERIAL_MIN..), Ok(parsed)) if is_canonical(serial) && is_canonical(index) => {
                Ok(JobId { serial: number, index: parsed })
            }
            _ => Err(NoJobId),
        }
    }
}

/// An action on a queue within a client's transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobStep<'a> {
    /// The name of the queue's table.
    pub queue: &'a str,
    /// The action.
    pub action: JobAction<'a>,
}

/// The action of a [`JobStep`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JobAction<'a> {
    /// Removes the job of this receipt, which a worker has performed.
    Finish(&'a [u8]),
    /// Removes the job with this ID.
    Cancel(&'a str),
    /// Moves the given-up job with this ID back to its queue.
    Retry(&'a str),
    /// Lists the jobs that are given up.
    Failed {
        /// The cursor of the previous page, or empty.
        cursor: &'a [u8],
        /// The most jobs in the result.
        limit: NonZeroU64,
    },
}

impl<'a> JobStep<'a> {
    /// Whether the action adds writes to its transaction.
    pub fn writes(&self) -> bool {
        !matches!(self.action, JobAction::Failed { .. })
    }

    pub(super) fn has_code(code: u8) -> bool {
        (FINISH..=FAILED).contains(&code)
    }

    pub(super) fn take(code: u8, reader: &mut Reader<'a>) -> Result<JobStep<'a>, DecodeError> {
        let queue = reader.text("queue")?;
        let action = match code {
            FINISH => JobAction::Finish(reader.blob()?),
            CANCEL => JobAction::Cancel(reader.text("job ID")?),
            RETRY => JobAction::Retry(reader.text("job ID")?),
            _ => JobAction::Failed { cursor: reader.blob()?, limit: take_positive(reader, "limit of failed jobs")? },
        };
        Ok(JobStep { queue, action })
    }

    /// Appends the action's code and its fields.
    pub(super) fn put(&self, body: &mut Vec<u8>) {
        let (code, bytes) = match self.action {
            JobAction::Finish(receipt) => (FINISH, receipt),
            JobAction::Cancel(id) => (CANCEL, id.as_bytes()),
            JobAction::Retry(id) => (RETRY, id.as_bytes()),
            JobAction::Failed { cursor, .. } => (FAILED, cursor),
        };
        body.push(code);
        put_text(body, self.queue);
        put_blob(body, bytes);
        if let JobAction::Failed { limit, .. } = self.action {
            put_varint(body, limit.get());
        }
    }
}

/// A page of the jobs that are given up.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FailedPage {
    /// The cursor for the next page. Empty after the last job.
    pub cursor: Vec<u8>,
    /// The jobs.
    pub jobs: Vec<GivenUpJob>,
}

/// A job that has used up its attempts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GivenUpJob {
    /// The job's ID.
    pub id: String,
    /// The number of its attempts.
    pub attempts: u64,
    /// The time of its last failure, in ms since the Unix epoch.
    pub failed_at_ms: u64,
    /// The error of its last attempt.
    pub error: String,
    /// The bytes that were enqueued.
    pub payload: Vec<u8>,
}

impl FailedPage {
    pub(super) fn take(reader: &mut Reader<'_>) -> Result<FailedPage, DecodeError> {
        let cursor = reader.blob()?.to_vec();
        let jobs = take_all(reader, |reader| {
            let id = reader.text("job ID")?.to_owned();
            let (attempts, failed_at_ms) = (reader.varint()?, reader.varint()?);
            let error = reader.text("error")?.to_owned();
            Ok(GivenUpJob { id, attempts, failed_at_ms, error, payload: reader.blob()?.to_vec() })
        })?;
        Ok(FailedPage { cursor, jobs })
    }

    pub(super) fn put(&self, body: &mut Vec<u8>) {
        put_blob(body, &self.cursor);
        for job in &self.jobs {
            put_text(body, &job.id);
            put_varint(body, job.attempts);
            put_varint(body, job.failed_at_ms);
            put_text(body, &job.error);
            put_blob(body, &job.payload);
        }
    }
}

/// A worker's settings, from which the server decides what becomes of the worker's jobs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Policy {
    /// The time for which no other worker gets a job, unless the lease is renewed.
    pub lease_ms: NonZeroU64,
    /// A job that has had this many attempts is given up. 0 means no limit.
    pub attempts_max: u64,
    /// The pause after a job's first failure. 0 means the server's default.
    pub first_pause_ms: u64,
}

impl Policy {
    fn take(reader: &mut Reader<'_>) -> Result<Policy, DecodeError> {
        let lease_ms = take_positive(reader, "lease")?;
        Ok(Policy { lease_ms, attempts_max: reader.varint()?, first_pause_ms: reader.varint()? })
    }

    fn put(&self, body: &mut Vec<u8>) {
        put_varint(body, self.lease_ms.get());
        put_varint(body, self.attempts_max);
        put_varint(body, self.first_pause_ms);
    }
}

/// A request with the operation [`TableOp::Worker`](super::TableOp::Worker).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WorkerCall<'a> {
    /// The name of the queue's table.
    pub queue: &'a str,
    /// The action.
    pub action: WorkerAction<'a>,
}

/// The action of a [`WorkerCall`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum WorkerAction<'a> {
    /// Waits for a due job, and leases it.
    Take(Take),
    /// Reports on the attempt with this receipt.
    Report(&'a [u8], Report<'a>),
    /// Ends the waiting takes of the worker with this number.
    Leave(u64),
}

/// A worker's request for a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Take {
    /// A random number that all takes of one worker share.
    pub worker: u64,
    /// A random number that all workers of one process share.
    pub process: u64,
    /// The worker's settings.
    pub policy: Policy,
    /// The longest time to wait for a job.
    pub wait_ms: u64,
}

/// A worker's report on an attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Report<'a> {
    /// The attempt goes on, and needs a lease of this many ms from now on.
    Renew(NonZeroU64),
    /// The attempt has failed with this error.
    Fail(Policy, &'a str),
    /// The worker has not performed the job.
    Release,
    /// The worker has performed the job, and has nothing to save.
    Complete,
}

impl<'a> WorkerCall<'a> {
    /// Decodes and validates a whole request.
    ///
    /// # Errors
    /// If the frame is invalid.
    pub fn decode(frame: &Frame<'a>) -> Result<WorkerCall<'a>, DecodeError> {
        check_flags(frame)?;
        let mut reader = Reader(frame.body);
        let code = reader.u8()?;
        let queue = reader.text("queue")?;
        let action = match code {
            0 => {
                let (worker, process) = (reader.u64()?, reader.u64()?);
                WorkerAction::Take(Take {
                    worker,
                    process,
                    policy: Policy::take(&mut reader)?,
                    wait_ms: reader.varint()?,
                })
            }
            1 => WorkerAction::Report(reader.blob()?, Report::Renew(take_positive(&mut reader, "lease")?)),
            2 => WorkerAction::Report(reader.blob()?, Report::Fail(Policy::take(&mut reader)?, reader.text("error")?)),
            3 => WorkerAction::Report(reader.blob()?, Report::Release),
            4 => WorkerAction::Report(reader.blob()?, Report::Complete),
            5 => WorkerAction::Leave(reader.u64()?),
            _ => return Err(DecodeError::UnknownNumber { what: "action of a worker", code: code.into() }),
        };
        reader.finish()?;
        Ok(WorkerCall { queue, action })
    }

    /// Appends the request's body.
    pub fn put(&self, body: &mut Vec<u8>) {
        body.push(match self.action {
            WorkerAction::Take(_) => 0,
            WorkerAction::Report(_, Report::Renew(_)) => 1,
            WorkerAction::Report(_, Report::Fail(..)) => 2,
            WorkerAction::Report(_, Report::Release) => 3,
            WorkerAction::Report(_, Report::Complete) => 4,
            WorkerAction::Leave(_) => 5,
        });
        put_text(body, self.queue);
        match self.action {
            WorkerAction::Take(Take { worker, process, policy, wait_ms }) => {
                put_u64(body, worker);
                put_u64(body, process);
                policy.put(body);
                put_varint(body, wait_ms);
            }
            WorkerAction::Report(receipt, report) => {
                put_blob(body, receipt);
                match report {
                    Report::Renew(lease_ms) => put_varint(body, lease_ms.get()),
                    Report::Fail(policy, error) => {
                        policy.put(body);
                        put_text(body, error);
                    }
                    Report::Release | Report::Complete => {}
                }
            }
            WorkerAction::Leave(worker) => put_u64(body, worker),
        }
    }
}

/// The result of a [`WorkerCall`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum WorkerAnswer {
    /// Of a take: the leased job, or `None` if the wait has ended without a job.
    Taken(Option<TakenJob>),
    /// Of a renewal, a release or a completion: whether it has found its job or its attempt.
    Found(bool),
    /// Of a failure.
    Failed(Fate),
    /// Of a leave.
    Left,
}

/// A job that a worker has leased.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TakenJob {
    /// Names this attempt in the worker's reports.
    pub receipt: Vec<u8>,
    /// The job's ID.
    pub id: String,
    /// The number of this attempt, from 1.
    pub attempt: u64,
    /// The bytes that were enqueued.
    pub payload: Vec<u8>,
}

/// What becomes of a job whose attempt has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// Nothing, because the attempt had ended before the report.
    Unchanged,
    /// The job is due again after this many ms.
    RunsAgain(u64),
    /// The job has moved to the [table of failed jobs](failed_table).
    GivenUp,
}

impl WorkerAnswer {
    /// Appends the body of a reply with this result, or with a failure.
    pub fn put_reply(result: &Result<WorkerAnswer, Failure>, body: &mut Vec<u8>) {
        put_result(body, result, |body, answer| match answer {
            WorkerAnswer::Taken(None) | WorkerAnswer::Failed(Fate::Unchanged) => body.push(0),
            WorkerAnswer::Taken(Some(job)) => {
                body.push(1);
                put_blob(body, &job.receipt);
                put_text(body, &job.id);
                put_varint(body, job.attempt);
                put_blob(body, &job.payload);
            }
            WorkerAnswer::Found(is_found) => body.push((*is_found).into()),
            WorkerAnswer::Failed(Fate::RunsAgain(pause_ms)) => {
                body.push(1);
                put_varint(body, *pause_ms);
            }
            WorkerAnswer::Failed(Fate::GivenUp) => body.push(2),
            WorkerAnswer::Left => {}
        });
    }

    /// Decodes the body of the reply to a request.
    ///
    /// # Errors
    /// If the body is invalid, or does not fit the request.
    pub fn decode_reply(request: &WorkerCall<'_>, body: &[u8]) -> Result<Result<WorkerAnswer, Failure>, DecodeError> {
        take_result(Reader(body), |reader| {
            Ok(match request.action {
                WorkerAction::Take(_) if !take_bool(reader)? => WorkerAnswer::Taken(None),
                WorkerAction::Take(_) => {
                    let receipt = reader.blob()?.to_vec();
                    let id = reader.text("job ID")?.to_owned();
                    let attempt = reader.varint()?;
                    WorkerAnswer::Taken(Some(TakenJob { receipt, id, attempt, payload: reader.blob()?.to_vec() }))
                }
                WorkerAction::Report(_, Report::Fail(..)) => WorkerAnswer::Failed(match reader.u8()? {
                    0 => Fate::Unchanged,
                    1 => Fate::RunsAgain(reader.varint()?),
                    2 => Fate::GivenUp,
                    code => return Err(DecodeError::UnknownNumber { what: "fate of a job", code: code.into() }),
                }),
                WorkerAction::Report(..) => WorkerAnswer::Found(take_bool(reader)?),
                WorkerAction::Leave(_) => WorkerAnswer::Left,
            })
        })
    }
}

fn take_positive(reader: &mut Reader<'_>, what: &'static str) -> Result<NonZeroU64, DecodeError> {
    NonZeroU64::new(reader.varint()?).ok_or(DecodeError::OutOfRange { what, value: 0 })
}
