//! The key of a job's row.

use seriatim_core::text::{quote, quote_key};
use seriatim_core::tuple;
use seriatim_wire::tables::jobs::JobId;

use crate::error::Error;

/// The key of a job's row, which is also the receipt for an attempt. Keys sort like their bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct JobKey {
    /// The time at which the job is due, or at which its lease ends unless it is renewed.
    pub due_ms: u64,
    /// The job's ID.
    pub id: JobId,
    /// The number of leases so far.
    pub attempts: u64,
}

impl JobKey {
    /// Below the key of every job.
    pub(super) const MIN: JobKey = JobKey { due_ms: 0, id: JobId { serial: 0, index: 0 }, attempts: 0 };
    /// Above the key of every job.
    pub(super) const MAX: JobKey =
        JobKey { due_ms: u64::MAX, id: JobId { serial: u64::MAX, index: u32::MAX }, attempts: u64::MAX };

    /// The key's bytes.
    pub fn pack(self) -> Vec<u8> {
        tuple::pack((self.due_ms, self.id.serial, self.id.index, self.attempts))
    }

    /// Returns `None` for a key that is no job's.
    pub fn unpack(key: &[u8]) -> Option<JobKey> {
        let (due_ms, serial @ JobId::SERIAL_MIN.., index, attempts) = tuple::unpack(key).ok()? else { return None };
        Some(JobKey { due_ms, id: JobId { serial, index }, attempts })
    }

    /// The key after a lease that starts now.
    pub(super) fn leased(self, now_ms: u64, lease_ms: u64) -> JobKey {
        JobKey { due_ms: now_ms.saturating_add(lease_ms), attempts: self.attempts.saturating_add(1), ..self }
    }

    /// The key that a worker has sent back as its receipt.
    pub fn of_receipt(receipt: &[u8]) -> Result<JobKey, Error> {
        JobKey::unpack(receipt).ok_or_else(|| {
            Error::argument(format!("{} is no receipt: send the bytes that came with the job", quote_key(receipt)))
        })
    }
}

/// Whether a key that is no job's lies among the jobs that are due at this time. Such a stray row must not go
/// unnoticed.
pub(super) fn is_among_due(key: &[u8], now_ms: u64) -> bool {
    *key < *tuple::pack((now_ms.saturating_add(1),))
}

pub(super) fn no_job(queue: &str, key: &[u8]) -> Error {
    Error::argument(format!(
        "key {} of table {} is no job: give the queue a table of its own, or delete that key",
        quote_key(key),
        quote(queue)
    ))
}
