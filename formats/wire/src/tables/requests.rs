//! The requests to a table server. They borrow from their frames.

use seriatim_types::WritePointer;

use super::TableOp;
use super::claim::{CLAIM, CLAIM_WITH_FINGERPRINT, Claim};
use super::follow::Follow;
use super::jobs::JobStep;
use super::manage::Manage;
use super::operands::{Begin, Keys, Range, SpareKeys, check_flags};
use super::query::Part;
use super::writes::{ExtendedWrites, WriteCounts, Writes};
use crate::bytes::{Reader, put_u64, put_varint};
use crate::error::DecodeError;
use crate::frame::Frame;

/// The codes of actions. The code 10 is retired, and must never get another meaning.
const QUERY: u8 = 7;
const MANAGE: u8 = 9;

/// A request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Call<'a> {
    /// A step of a transaction.
    Transaction(Step<'a>),
    /// A request of a feed's reader.
    Follow(Follow<'a>),
    /// Lists the tables.
    Tables,
}

/// One round trip of a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step<'a> {
    /// The transaction.
    pub target: Target<'a>,
    /// The writes since its last step.
    pub writes: Writes<'a>,
    /// The work after them.
    pub action: Action<'a>,
    /// Whether the step has an [extended](TableOp::is_extended) operation. Only then may it have claims and writes with
    /// timings, and the result of its commit has a position and numbers.
    pub is_extended: bool,
}

/// The transaction of a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target<'a> {
    /// One that begins with it.
    New(Begin<'a>),
    /// One that has begun.
    Open(WritePointer),
}

/// The work of a step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action<'a> {
    /// Only takes the writes.
    Write,
    /// Reads values.
    Get(Keys<'a>),
    /// Reads counters.
    Count(Keys<'a>),
    /// Reads a page of a range.
    Scan(Range<'a>),
    /// Commits.
    Commit,
    /// Aborts.
    Abort,
    /// Resolves a commit in doubt.
    Settle,
    /// Reads or deletes these parts. There are 1 to [`PARTS_MAX`](super::PARTS_MAX).
    Query(Vec<Part<'a>>),
    /// Claims an idempotency key.
    Claim(Claim<'a>),
    /// Makes the transaction create, empty or drop a table.
    Manage(Manage<'a>),
    /// Acts on a job queue.
    Job(JobStep<'a>),
}

impl SpareKeys {
    /// Takes the allocation back from a request that is no longer needed.
    pub fn reclaim(&mut self, call: Call<'_>) {
        if let Call::Transaction(Step { action: Action::Get(mut read) | Action::Count(mut read), .. }) = call {
            read.keys.clear();
            // Collecting a vector's own iterator keeps its allocation. The empty list then borrows from no frame.
            self.0 = read.keys.into_iter().map(|_| -> &'static [u8] { &[] }).collect();
        }
    }
}

impl<'a> Call<'a> {
    /// Decodes and validates a whole request.
    ///
    /// # Errors
    /// If the operation is not that of a call, or the body is invalid.
    pub fn decode(frame: &Frame<'a>) -> Result<Call<'a>, DecodeError> {
        Call::decode_counting(frame, &mut SpareKeys::default()).map(|(call, _)| call)
    }

    /// Like [`Call::decode`], but also counts the writes. The list of keys of a read takes over the allocation in `spare`.
    ///
    /// # Errors
    /// As for [`Call::decode`].
    #[inline]
    pub fn decode_counting(frame: &Frame<'a>, spare: &mut SpareKeys) -> Result<(Call<'a>, WriteCounts), DecodeError> {
        let call = Call::decode_again(frame, spare)?;
        let counts = match &call {
            Call::Transaction(step) if step.is_extended => step.writes.check(ExtendedWrites::Allowed)?,
            Call::Transaction(step) => step.writes.check(ExtendedWrites::Refused)?,
            Call::Follow(_) | Call::Tables => WriteCounts::default(),
        };
        Ok((call, counts))
    }

    /// Decodes a request that [`Call::decode_counting`] has accepted, without another pass over its writes.
    ///
    /// # Errors
    /// As for [`Call::decode`], except for invalid writes.
    pub fn decode_again(frame: &Frame<'a>, spare: &mut SpareKeys) -> Result<Call<'a>, DecodeError> {
        let op = TableOp::from_u8(frame.op).ok_or(DecodeError::UnknownOp(frame.op))?;
        let mut reader = Reader(frame.body);
        check_flags(frame)?;
        let call = match op {
            TableOp::Transaction => Call::Transaction(Step::take(&mut reader, spare)?),
            TableOp::ExtendedTransaction | TableOp::JobTransaction => {
                Call::Transaction(Step::take_extended(&mut reader, spare)?)
            }
            TableOp::Follow | TableOp::ExtendedFollow => Call::Follow(Follow::take(op, &mut reader)?),
            TableOp::Tables => Call::Tables,
            TableOp::Store | TableOp::Overview | TableOp::Worker => return Err(DecodeError::UnknownOp(frame.op)),
        };
        reader.finish().map(|()| call)
    }

    /// Its operation.
    pub fn op(&self) -> TableOp {
        match self {
            Call::Transaction(step) => step.op(),
            Call::Follow(follow) => follow.op(),
            Call::Tables => TableOp::Tables,
        }
    }

    /// Appends its body.
    pub fn put(&self, body: &mut Vec<u8>) {
        match self {
            Call::Transaction(step) => step.put(body),
            Call::Follow(follow) => follow.put(body),
            Call::Tables => {}
        }
    }
}

impl<'a> Step<'a> {
    /// A step that is extended only if its action needs that.
    #[inline]
    pub fn new(target: Target<'a>, writes: Writes<'a>, action: Action<'a>) -> Step<'a> {
        let is_extended = matches!(action, Action::Query(_) | Action::Claim(_) | Action::Manage(_) | Action::Job(_));
        Step { target, writes, action, is_extended }
    }

    #[inline]
    fn op(&self) -> TableOp {
        if !self.is_extended {
            TableOp::Transaction
        } else if matches!(self.action, Action::Job(_)) || self.writes.has_job() {
            TableOp::JobTransaction
        } else {
            TableOp::ExtendedTransaction
        }
    }

    fn take(reader: &mut Reader<'a>, spare: &mut SpareKeys) -> Result<Step<'a>, DecodeError> {
        let target = Target::take(reader)?;
        let action = Action::take(reader.u8()?, target, reader, spare)?;
        let writes = if action.takes_writes(target) { Writes(reader.rest()) } else { Writes::default() };
        Ok(Step { target, writes, action, is_extended: false })
    }

    /// Stays out of line, so that the steps of an ordinary transaction do not pay for the further actions.
    #[inline(never)]
    fn take_extended(reader: &mut Reader<'a>, spare: &mut SpareKeys) -> Result<Step<'a>, DecodeError> {
        let target = Target::take(reader)?;
        let action = match reader.u8()? {
            QUERY => Action::Query(Part::take_all(reader)?),
            code @ (CLAIM | CLAIM_WITH_FINGERPRINT) => Action::Claim(Claim::take(code, reader)?),
            MANAGE => Action::Manage(Manage::take(reader)?),
            code if JobStep::has_code(code) => Action::Job(JobStep::take(code, reader)?),
            code => Action::take(code, target, reader, spare)?,
        };
        if target.is_once() && action.writes() {
            return Err(DecodeError::UnknownFlags { what: "begin of a request that writes", flags: 2 });
        }
        let writes = if action.takes_writes(target) { Writes(reader.rest()) } else { Writes::default() };
        Ok(Step { target, writes, action, is_extended: true })
    }

    fn put(&self, body: &mut Vec<u8>) {
        self.target.put(body);
        self.action.put(body);
        body.extend_from_slice(self.writes.0);
    }
}

impl<'a> Target<'a> {
    /// Whether the transaction begins with the step, and ends with its reply unless that leaves something to read.
    #[inline]
    pub fn is_once(self) -> bool {
        matches!(self, Target::New(Begin { is_once: true, .. }))
    }

    #[inline(always)]
    pub(super) fn take(reader: &mut Reader<'a>) -> Result<Target<'a>, DecodeError> {
        Ok(match reader.pointer()? {
            WritePointer(0) => Target::New(Begin::take(reader)?),
            tx => Target::Open(tx),
        })
    }

    pub(super) fn put(self, body: &mut Vec<u8>) {
        match self {
            Target::Open(tx) => put_u64(body, tx.0),
            Target::New(begin) => {
                put_u64(body, 0);
                begin.put(body);
            }
        }
    }
}

impl<'a> Action<'a> {
    /// Whether the action itself adds writes to its transaction, which then needs a commit.
    pub fn writes(&self) -> bool {
        match self {
            Action::Query(parts) => parts.iter().any(|part| matches!(part, Part::Delete(_))),
            Action::Claim(_) | Action::Manage(_) => true,
            Action::Job(step) => step.writes(),
            _ => false,
        }
    }

    #[inline(always)]
    pub(super) fn take(
        code: u8,
        target: Target<'_>,
        reader: &mut Reader<'a>,
        spare: &mut SpareKeys,
    ) -> Result<Action<'a>, DecodeError> {
        Ok(match (code, target) {
            (0, _) => Action::Write,
            (1, _) => Action::Get(Keys::take(reader, spare)?),
            (2, _) => Action::Count(Keys::take(reader, spare)?),
            (3, _) => Action::Scan(Range::take(reader)?),
            (4, Target::Open(_)) => Action::Commit,
            (5, Target::Open(_)) => Action::Abort,
            (6, Target::Open(_)) => Action::Settle,
            _ => return Err(DecodeError::UnknownNumber { what: "action", code: code.into() }),
        })
    }

    /// Whether a step with this action may have writes.
    #[inline]
    pub(super) fn takes_writes(&self, target: Target<'_>) -> bool {
        !target.is_once() && !matches!(self, Action::Abort | Action::Settle)
    }

    pub(super) fn put(&self, body: &mut Vec<u8>) {
        match self {
            Action::Write => body.push(0),
            Action::Get(keys) => keys.put(1, body),
            Action::Count(keys) => keys.put(2, body),
            Action::Scan(range) => range.put(3, body),
            Action::Commit => body.push(4),
            Action::Abort => body.push(5),
            Action::Settle => body.push(6),
            Action::Query(parts) => {
                body.push(QUERY);
                put_varint(body, parts.len() as u64);
                parts.iter().for_each(|part| part.put(body));
            }
            Action::Claim(claim) => claim.put(body),
            Action::Manage(manage) => {
                body.push(MANAGE);
                manage.put(body);
            }
            Action::Job(step) => step.put(body),
        }
    }
}
