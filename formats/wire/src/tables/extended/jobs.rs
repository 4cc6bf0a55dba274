//! The request with which a worker of release `d8ee047b` asks for a job, and its result.

use std::num::NonZeroU64;

use crate::bytes::{Reader, put_blob, put_text, put_varint};
use crate::error::DecodeError;
use crate::tables::jobs::failed_table;

/// The request for one due job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lease<'a> {
    /// The name of the queue's table.
    pub queue: &'a str,
    /// The time for which no other worker gets the job.
    pub lease_ms: NonZeroU64,
    /// A job that has had this many attempts is given up. 0 means no limit.
    pub attempts_max: u64,
}

/// The result of a [`Lease`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Leased {
    /// No job is due.
    Nothing,
    /// The job belongs to the worker, once the transaction has committed.
    Job(QueuedJob),
    /// The job has had all its attempts, and the transaction moves it to the table of failed jobs.
    GivenUp(QueuedJob),
}

/// A job after a [`Lease`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QueuedJob {
    /// The key of the job's row.
    pub key: Vec<u8>,
    /// The job's ID, which is the same in all attempts.
    pub id: String,
    /// The number of leases that the job has had, including a new lease.
    pub attempts: u64,
    /// The bytes that were enqueued.
    pub payload: Vec<u8>,
}

impl<'a> Lease<'a> {
    /// The table that gets the jobs which are given up. `None` without a limit of attempts.
    pub fn failed_table(&self) -> Option<String> {
        (self.attempts_max > 0).then(|| failed_table(self.queue))
    }

    pub(super) fn take(reader: &mut Reader<'a>) -> Result<Lease<'a>, DecodeError> {
        let queue = reader.text("queue")?;
        let lease_ms = NonZeroU64::new(reader.varint()?).ok_or(DecodeError::OutOfRange { what: "lease", value: 0 })?;
        Ok(Lease { queue, lease_ms, attempts_max: reader.varint()? })
    }

    pub(super) fn put(&self, body: &mut Vec<u8>) {
        put_text(body, self.queue);
        put_varint(body, self.lease_ms.get());
        put_varint(body, self.attempts_max);
    }
}

impl Leased {
    pub(super) fn take(reader: &mut Reader<'_>) -> Result<Leased, DecodeError> {
        let variant = match reader.u8()? {
            0 => return Ok(Leased::Nothing),
            1 => Leased::Job,
            2 => Leased::GivenUp,
            code => return Err(DecodeError::UnknownNumber { what: "result of a lease", code: code.into() }),
        };
        let key = reader.blob()?.to_vec();
        let id = reader.text("job ID")?.to_owned();
        let attempts = reader.varint()?;
        Ok(variant(QueuedJob { key, id, attempts, payload: reader.blob()?.to_vec() }))
    }

    pub(super) fn put(&self, body: &mut Vec<u8>) {
        let (code, job) = match self {
            Leased::Nothing => return body.push(0),
            Leased::Job(job) => (1, job),
            Leased::GivenUp(job) => (2, job),
        };
        body.push(code);
        put_blob(body, &job.key);
        put_text(body, &job.id);
        put_varint(body, job.attempts);
        put_blob(body, &job.payload);
    }
}
