//! The bytes of a job's record and of its renewal. "Job queues" in `kv/FORMAT.md` specifies them.

use seriatim_core::tuple;
use seriatim_wire::tables::jobs::JobId;

use super::{JobKey, Place};
use crate::error::Error;
use crate::store::StoreError;

/// The first byte of all these keys. They share their table with the rows of consumers, whose keys start with UTF-8.
pub(super) const KEY_START: u8 = 0xff;

/// Added to the state in a record that an import or a put-back has written.
const IMPORTED: u32 = 4;

/// The two kinds of rows that a job has beside its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Record = 0,
    Renewal = 1,
}

impl Side {
    pub fn key(self, queue: &str, id: JobId) -> Vec<u8> {
        let mut key = tuple::pack((queue, id.serial, id.index, self as u32));
        key.insert(0, KEY_START);
        key
    }

    /// The queue, the job and the kind of the row with this key. `None` for a kind that a later release has added.
    pub fn of_key(key: &[u8]) -> Option<(String, JobId, Side)> {
        let (queue, serial, index, side): (String, u64, u32, u32) = tuple::unpack(key.get(1..)?).ok()?;
        let side = [Side::Record, Side::Renewal].into_iter().find(|known| *known as u32 == side)?;
        Some((queue, JobId { serial, index }, side))
    }
}

/// The key of the *mark* of a queue, which says that a worker has leased a job of that table. The sweep keeps a mark.
pub(crate) fn mark_key(queue: &str) -> Vec<u8> {
    [&[KEY_START], &tuple::pack((queue,))[..]].concat()
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    /// The job waits until it is due, or has a worker of release `d8ee047b`, which reports nothing.
    Waiting = 0,
    /// A worker has the job. Once the job is due, its lease has lapsed.
    Running = 1,
    GivenUp = 2,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Record {
    /// The job's present key.
    pub key: JobKey,
    pub state: State,
    /// The number of the last attempts that have all ended without a report.
    pub lapses: u64,
    /// The time of the last failure, or 0.
    pub failed_at_ms: u64,
    /// The error of the last failure.
    pub error: String,
}

impl Record {
    /// The record of a job of which nothing is known but its key.
    pub fn waiting(key: JobKey) -> Record {
        Record { key, state: State::Waiting, lapses: 0, failed_at_ms: 0, error: String::new() }
    }

    /// The table that has the job.
    pub fn place(&self) -> Place {
        if self.state == State::GivenUp { Place::Failed } else { Place::Queue }
    }

    pub fn encode(&self) -> Vec<u8> {
        self.encode_with(0)
    }

    /// The record of a row that only looks like a job. The job's next change writes an ordinary record.
    pub fn encode_imported(&self) -> Vec<u8> {
        self.encode_with(IMPORTED)
    }

    fn encode_with(&self, flags: u32) -> Vec<u8> {
        let Record { key, state, lapses, failed_at_ms, error } = self;
        tuple::pack((key.due_ms, key.attempts, *state as u32 | flags, *lapses, *failed_at_ms, error.as_str()))
    }

    pub fn decode(id: JobId, bytes: &[u8]) -> Result<Record, Error> {
        Record::decode_with_origin(id, bytes).map(|(record, _)| record)
    }

    /// Also returns whether the bytes are those of [`Record::encode_imported`].
    pub fn decode_with_origin(id: JobId, bytes: &[u8]) -> Result<(Record, bool), Error> {
        let corrupt = || StoreError::Corrupt { what: "record of a job", bytes: bytes.to_vec() };
        let (due_ms, attempts, state_and_flags, lapses, failed_at_ms, error): (u64, u64, u32, u64, u64, String) =
            tuple::unpack(bytes).map_err(|_| corrupt())?;
        let mut states = [State::Waiting, State::Running, State::GivenUp].into_iter();
        let state = states.find(|known| *known as u32 == state_and_flags & !IMPORTED).ok_or_else(corrupt)?;
        let record = Record { key: JobKey { due_ms, id, attempts }, state, lapses, failed_at_ms, error };
        Ok((record, state_and_flags & IMPORTED != 0))
    }
}

/// The value of a renewal, with the time at which the renewed lease ends.
pub(super) fn encode_renewal(until_ms: u64) -> Vec<u8> {
    tuple::pack((until_ms,))
}

pub(super) fn decode_renewal(bytes: &[u8]) -> Result<u64, Error> {
    let corrupt = |_| StoreError::Corrupt { what: "renewal of a job", bytes: bytes.to_vec() };
    let (until_ms,) = tuple::unpack(bytes).map_err(corrupt)?;
    Ok(until_ms)
}
