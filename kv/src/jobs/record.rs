//! The bytes of a job's record and of its renewal. "Job queues" in `kv/FORMAT.md` specifies them.

use std::ops::Range;

use seriatim_core::tuple;
use seriatim_wire::tables::jobs::JobId;

use super::{JobKey, Place};
use crate::error::Error;
use crate::rows::internal::KEY_START;
use crate::store::StoreError;

/// A stored state may have this added to it, which means nothing.
const IGNORED_STATE_BIT: u32 = 4;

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

    /// The queue, the job and the kind of the row with this key. `None` for any other row, such as a mark.
    pub fn of_key(key: &[u8]) -> Option<(String, JobId, Side)> {
        let (queue, serial, index, side): (String, u64, u32, u32) = tuple::unpack(key.get(1..)?).ok()?;
        let side = [Side::Record, Side::Renewal].into_iter().find(|known| *known as u32 == side)?;
        Some((queue, JobId { serial, index }, side))
    }
}

/// The keys of the records and renewals of a queue's jobs.
pub(crate) fn side_rows_of(queue: &str) -> Range<Vec<u8>> {
    let Range { start, end } = tuple::range((queue,));
    [&[KEY_START], &start[..]].concat()..[&[KEY_START], &end[..]].concat()
}

/// For a row among [`side_rows_of`] that is the record of a job which waits or runs: the job's key.
pub(crate) fn key_in_queue(key: &[u8], value: &[u8]) -> Result<Option<Vec<u8>>, Error> {
    let Some((_, id, Side::Record)) = Side::of_key(key) else { return Ok(None) };
    let record = Record::decode(id, value)?;
    Ok((record.place() == Place::Queue).then(|| record.key.pack()))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    /// The job waits until it is due.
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

    /// The same for a job in either of its queue's tables.
    pub fn found_in(place: Place, key: JobKey) -> Record {
        Record { state: if place == Place::Failed { State::GivenUp } else { State::Waiting }, ..Record::waiting(key) }
    }

    /// The table that has the job.
    pub fn place(&self) -> Place {
        if self.state == State::GivenUp { Place::Failed } else { Place::Queue }
    }

    pub fn encode(&self) -> Vec<u8> {
        let Record { key, state, lapses, failed_at_ms, error } = self;
        tuple::pack((key.due_ms, key.attempts, *state as u32, *lapses, *failed_at_ms, error.as_str()))
    }

    pub fn decode(id: JobId, bytes: &[u8]) -> Result<Record, Error> {
        let corrupt = || StoreError::Corrupt { what: "record of a job", bytes: bytes.to_vec() };
        let (due_ms, attempts, code, lapses, failed_at_ms, error): (u64, u64, u32, u64, u64, String) =
            tuple::unpack(bytes).map_err(|_| corrupt())?;
        let mut states = [State::Waiting, State::Running, State::GivenUp].into_iter();
        let state = states.find(|known| *known as u32 == code & !IGNORED_STATE_BIT).ok_or_else(corrupt)?;
        Ok(Record { key: JobKey { due_ms, id, attempts }, state, lapses, failed_at_ms, error })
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
