//! Encoding of per-transaction results in replies: statuses, outcomes and errors.

use std::marker::PhantomData;
use std::sync::Arc;

use seriatim_types::{BeginError, CommitError, CommitNumber, Full, InvalidCause, Status, WritePointer};

use crate::bytes::{Reader, put_distance, put_text, put_u64, put_varint};
use crate::error::DecodeError;

pub(crate) fn put_status(body: &mut Vec<u8>, status: Status) {
    match status {
        Status::Open => body.push(0),
        Status::Deciding => body.push(1),
        Status::Committed(csn) => {
            body.push(2);
            put_varint(body, csn.0);
        }
        Status::Refused => body.push(3),
        Status::Aborted => body.push(4),
        Status::Invalid(cause) => body.extend_from_slice(&[5, cause as u8]),
        Status::Forgotten => body.push(6),
        Status::Recorded => body.push(7),
    }
}

pub(crate) fn take_status(reader: &mut Reader<'_>) -> Result<Status, DecodeError> {
    Ok(match reader.u8()? {
        0 => Status::Open,
        1 => Status::Deciding,
        2 => Status::Committed(CommitNumber(reader.varint()?)),
        3 => Status::Refused,
        4 => Status::Aborted,
        5 => {
            let code = reader.u8()?;
            let unknown = DecodeError::UnknownNumber { what: "cause of an invalid transaction", code: u64::from(code) };
            Status::Invalid(InvalidCause::from_u8(code).ok_or(unknown)?)
        }
        6 => Status::Forgotten,
        7 => Status::Recorded,
        code => return Err(DecodeError::UnknownNumber { what: "status", code: u64::from(code) }),
    })
}

pub(crate) fn take_full(reader: &mut Reader<'_>) -> Result<Full, DecodeError> {
    let code = reader.u8()?;
    Full::from_u8(code).ok_or(DecodeError::UnknownNumber { what: "overload reason", code: u64::from(code) })
}

/// Encodes a begin error. Tag 0 is reserved for success.
pub(crate) fn put_begin_error(body: &mut Vec<u8>, error: &BeginError) {
    match *error {
        BeginError::TimeoutNotPositive => body.push(1),
        BeginError::TimeoutTooLong { asked_ms, max_ms } => put_asked(body, 2, asked_ms, max_ms),
        BeginError::BlockSize { asked, max } => put_asked(body, 3, asked, max),
        BeginError::Overloaded(full) => body.extend_from_slice(&[4, full as u8]),
    }
}

fn put_asked(body: &mut Vec<u8>, tag: u8, asked: u64, max: u64) {
    body.push(tag);
    put_varint(body, asked);
    put_varint(body, max);
}

/// Reads whether a begin was refused, and why.
pub(crate) fn take_begin_error(reader: &mut Reader<'_>) -> Result<Option<BeginError>, DecodeError> {
    Ok(Some(match reader.u8()? {
        0 => return Ok(None),
        1 => BeginError::TimeoutNotPositive,
        2 => BeginError::TimeoutTooLong { asked_ms: reader.varint()?, max_ms: reader.varint()? },
        3 => BeginError::BlockSize { asked: reader.varint()?, max: reader.varint()? },
        4 => BeginError::Overloaded(take_full(reader)?),
        code => return Err(DecodeError::UnknownNumber { what: "refusal of a begin", code: u64::from(code) }),
    }))
}

/// The encoded outcome of a commit whose number follows the one before it, as nearly all do.
pub(crate) const NEXT_COMMITTED: [u8; 2] = [0, 2];

/// Writes the outcome of one commit; `last` is the commit number before it in the same frame, at first 0.
pub(crate) fn put_outcome(body: &mut Vec<u8>, outcome: &Result<CommitNumber, CommitError>, last: &mut u64) {
    match outcome {
        Ok(csn) => {
            body.push(0);
            put_distance(body, *last, csn.0);
            *last = csn.0;
        }
        Err(error) => put_commit_error(body, error),
    }
}

/// Skips an outcome if it is [`NEXT_COMMITTED`].
#[inline(always)]
fn take_next_committed(reader: &mut Reader<'_>, last: &mut u64) -> Option<CommitNumber> {
    reader.0 = reader.0.strip_prefix(&NEXT_COMMITTED)?;
    *last = last.wrapping_add(1);
    Some(CommitNumber(*last))
}

/// The number in the outcome of a commit that passed.
pub(crate) fn take_committed(reader: &mut Reader<'_>, last: &mut u64) -> Result<CommitNumber, DecodeError> {
    *last = reader.distance(*last)?;
    Ok(CommitNumber(*last))
}

/// The error in the outcomes of one kind of commit.
pub(crate) trait Refusal: Sized {
    fn take_outcome(reader: &mut Reader<'_>, last: &mut u64) -> Result<Result<CommitNumber, Self>, DecodeError>;
}

impl Refusal for CommitError {
    fn take_outcome(reader: &mut Reader<'_>, last: &mut u64) -> Result<Result<CommitNumber, Self>, DecodeError> {
        take_commit_error(reader, |reader| take_committed(reader, last))
    }
}

/// Encodes the result of a check.
pub(crate) fn put_advice(body: &mut Vec<u8>, advice: &Result<(), CommitError>) {
    match advice {
        Ok(()) => body.push(0),
        Err(error) => put_commit_error(body, error),
    }
}

/// Encodes the result of a checkpoint.
pub(crate) fn put_checkpoint(body: &mut Vec<u8>, checkpoint: &Result<WritePointer, CommitError>) {
    match checkpoint {
        Ok(pointer) => {
            body.push(0);
            put_u64(body, pointer.0);
        }
        Err(error) => put_commit_error(body, error),
    }
}

/// Encodes a commit error. Tag 0 is reserved for success.
pub(crate) fn put_commit_error(body: &mut Vec<u8>, error: &CommitError) {
    let mut put = |code: u8, tx: &WritePointer| {
        body.push(code);
        put_u64(body, tx.0);
    };
    match error {
        CommitError::Conflict { tx, change_id, csn, winner, label } => {
            put(1, tx);
            put_u64(body, *change_id);
            put_varint(body, csn.0);
            put_u64(body, winner.map_or(0, |winner| winner.0));
            put_text(body, label.as_deref().unwrap_or_default());
        }
        CommitError::TooOld { tx, snapshot, mark } => {
            put(2, tx);
            put_varint(body, snapshot.0);
            put_varint(body, mark.0);
        }
        CommitError::Expired { tx } => put(3, tx),
        CommitError::NotInProgress { tx, ended } => {
            put(4, tx);
            put_status(body, *ended);
        }
        CommitError::ChangeSetTooLarge { len, max } => put_asked(body, 5, *len, *max),
        CommitError::LongWithChanges { tx } => put(6, tx),
        CommitError::Overloaded(full) => body.extend_from_slice(&[7, *full as u8]),
        CommitError::NeedChanges { tx } => put(8, tx),
        CommitError::CheckpointMismatch { tx, known, named } => {
            put(9, tx);
            put_varint(body, u64::from(*known));
            put_varint(body, u64::from(*named));
        }
        CommitError::TooManyCheckpoints { tx, max } => {
            put(10, tx);
            put_varint(body, u64::from(*max));
        }
        CommitError::Held { tx, change_id, batch } => {
            put(11, tx);
            put_u64(body, *change_id);
            put_u64(body, batch.0);
        }
        CommitError::BatchSize { bytes, parts, max } => {
            put_asked(body, 12, *bytes, *parts);
            put_varint(body, *max);
        }
    }
}

/// Decodes a commit error or, with `take`, the successful result.
pub(crate) fn take_commit_error<'a, T>(
    reader: &mut Reader<'a>,
    take: impl FnOnce(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Result<T, CommitError>, DecodeError> {
    Ok(Err(match reader.u8()? {
        0 => return Ok(Ok(take(reader)?)),
        1 => CommitError::Conflict {
            tx: reader.pointer()?,
            change_id: reader.u64()?,
            csn: CommitNumber(reader.varint()?),
            winner: Some(reader.pointer()?).filter(|winner| winner.0 != 0),
            label: take_label(reader)?,
        },
        2 => CommitError::TooOld {
            tx: reader.pointer()?,
            snapshot: CommitNumber(reader.varint()?),
            mark: CommitNumber(reader.varint()?),
        },
        3 => CommitError::Expired { tx: reader.pointer()? },
        4 => CommitError::NotInProgress { tx: reader.pointer()?, ended: take_status(reader)? },
        5 => CommitError::ChangeSetTooLarge { len: reader.varint()?, max: reader.varint()? },
        6 => CommitError::LongWithChanges { tx: reader.pointer()? },
        7 => CommitError::Overloaded(take_full(reader)?),
        8 => CommitError::NeedChanges { tx: reader.pointer()? },
        9 => CommitError::CheckpointMismatch {
            tx: reader.pointer()?,
            known: reader.varint_u32("number of checkpoints")?,
            named: reader.varint_u32("number of checkpoints")?,
        },
        10 => {
            CommitError::TooManyCheckpoints { tx: reader.pointer()?, max: reader.varint_u32("limit of checkpoints")? }
        }
        11 => CommitError::Held { tx: reader.pointer()?, change_id: reader.u64()?, batch: reader.pointer()? },
        12 => CommitError::BatchSize { bytes: reader.varint()?, parts: reader.varint()?, max: reader.varint()? },
        code => return Err(DecodeError::UnknownNumber { what: "outcome of a commit", code: u64::from(code) }),
    }))
}

/// A label, if there is one.
pub(crate) fn take_label(reader: &mut Reader<'_>) -> Result<Option<Arc<str>>, DecodeError> {
    Ok(Some(reader.text("label")?).filter(|label| !label.is_empty()).map(Arc::from))
}

/// The outcomes of a commit request, in request order.
#[derive(Clone, Debug)]
pub struct Outcomes<'a, E = CommitError> {
    rest: Reader<'a>,
    last: u64,
    left: usize,
    refusal: PhantomData<fn() -> E>,
}

impl<'a, E> Outcomes<'a, E> {
    pub(crate) fn validate(body: &'a [u8]) -> Result<Self, DecodeError>
    where
        E: Refusal,
    {
        let (mut reader, mut last, mut left) = (Reader(body), 0, 0);
        while !reader.is_empty() {
            if take_next_committed(&mut reader, &mut last).is_none() {
                // Only decoding errors matter here; the inner result is the transaction's outcome.
                let _ = E::take_outcome(&mut reader, &mut last)?;
            }
            left += 1;
        }
        Ok(Outcomes { rest: Reader(body), last: 0, left, refusal: PhantomData })
    }
}

impl<E: Refusal> Iterator for Outcomes<'_, E> {
    type Item = Result<CommitNumber, E>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        match take_next_committed(&mut self.rest, &mut self.last) {
            Some(csn) => Some(Ok(csn)),
            None => E::take_outcome(&mut self.rest, &mut self.last).ok(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<E: Refusal> ExactSizeIterator for Outcomes<'_, E> {}

/// The results of checks or checkpoints, in request order.
#[derive(Clone, Debug)]
pub struct Results<'a, T> {
    rest: Reader<'a>,
    left: usize,
    take: fn(&mut Reader<'a>) -> Result<Result<T, CommitError>, DecodeError>,
}

impl<'a> Results<'a, ()> {
    pub(crate) fn of_checks(body: &'a [u8]) -> Result<Results<'a, ()>, DecodeError> {
        Results::decode(body, |reader| take_commit_error(reader, |_| Ok(())))
    }
}

impl<'a> Results<'a, WritePointer> {
    pub(crate) fn of_checkpoints(body: &'a [u8]) -> Result<Results<'a, WritePointer>, DecodeError> {
        Results::decode(body, |reader| take_commit_error(reader, |reader| reader.pointer()))
    }
}

impl<'a, T> Results<'a, T> {
    fn decode(
        body: &'a [u8],
        take: fn(&mut Reader<'a>) -> Result<Result<T, CommitError>, DecodeError>,
    ) -> Result<Results<'a, T>, DecodeError> {
        let left = Reader(body).count(take)?;
        Ok(Results { rest: Reader(body), left, take })
    }
}

impl<T> Iterator for Results<'_, T> {
    type Item = Result<T, CommitError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        (self.take)(&mut self.rest).ok()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<T> ExactSizeIterator for Results<'_, T> {}

/// Transaction statuses, in request order.
#[derive(Clone, Debug)]
pub struct Statuses<'a> {
    rest: Reader<'a>,
    left: usize,
}

impl<'a> Statuses<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Statuses<'a>, DecodeError> {
        let left = Reader(body).count(take_status)?;
        Ok(Statuses { rest: Reader(body), left })
    }
}

impl Iterator for Statuses<'_> {
    type Item = Status;

    fn next(&mut self) -> Option<Status> {
        self.left = self.left.checked_sub(1)?;
        take_status(&mut self.rest).ok()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Statuses<'_> {}

/// One boolean for each transaction, in request order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bools<'a>(&'a [u8]);

impl<'a> Bools<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Bools<'a>, DecodeError> {
        match body.iter().find(|byte| **byte > 1) {
            None => Ok(Bools(body)),
            Some(byte) => Err(DecodeError::UnknownNumber { what: "boolean value", code: u64::from(*byte) }),
        }
    }

    /// In the order of the request.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = bool> + Clone + 'a {
        self.0.iter().map(|byte| *byte == 1)
    }

    /// Number of values.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// True if there is none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
