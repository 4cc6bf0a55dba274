//! The extended requests of a table server, which only a logged database answers, and their replies.
//!
//! [`Call`] and its parts are exhaustive types of an earlier release, and cannot gain variants. An extended request is
//! therefore a plain [`Call`], which says which transaction or consumer the request belongs to, and an [`Extension`]
//! with everything that a plain request cannot say.

mod claim;
mod filter;
mod jobs;
mod query;
mod replies;

pub use claim::{Claim, Fingerprint, IDEMPOTENCY_KEY_BYTES_MAX, RESULT_BYTES_MAX};
pub use filter::{Filter, SELECTORS_MAX, Selector};
pub use jobs::{Lease, Leased, QueuedJob};
pub use query::{EncodedItems, PARTS_MAX, Part, PartResult, Selection};
pub use replies::{Answer, Effect, ExtendedReply, FollowAnswer, Piece};

use self::claim::{CLAIM, CLAIM_WITH_FINGERPRINT};
use super::TableOp;
use super::jobs::JobStep;
use super::requests::{Action, Begin, Call, Follow, FollowAction, SpareKeys, Step, Target, check_flags};
pub use super::writes::Timing;
use super::writes::{Timings, Writes};
use crate::bytes::{Reader, put_blob, put_text, put_varint};
use crate::error::DecodeError;
use crate::feed::{put_option, take_option};
use crate::frame::Frame;
use crate::stores::take_bool;

const QUERY: u8 = 7;
const MANAGE: u8 = 9;
const LEASE: u8 = 10;
const CONSUME: u8 = 5;
const WATCH: u8 = 6;

/// A request with the operation [`TableOp::ExtendedTransaction`], [`TableOp::JobTransaction`] or
/// [`TableOp::ExtendedFollow`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExtendedCall<'a> {
    /// A step or a follow. If the extension has an action of its own, a step's action is [`Action::Write`], and a
    /// follow's action is [`FollowAction::Poll`] with the time to wait.
    pub call: Call<'a>,
    /// The rest of the request.
    pub extension: Extension<'a>,
}

/// The part of an extended request that a [`Call`] cannot hold.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum Extension<'a> {
    /// The call's own action is all.
    #[default]
    None,
    /// After the step's writes, reads or deletes these parts. There are 1 to [`PARTS_MAX`].
    Query(Vec<Part<'a>>),
    /// After the step's writes, claims an idempotency key.
    Claim(Claim<'a>),
    /// Makes the transaction create, empty or drop a table.
    Manage(Manage<'a>),
    /// After the step's writes, leases a job of a queue.
    Lease(Lease<'a>),
    /// The follow's own action, for a part of the feed.
    Filter(Filter<'a>),
    /// Asks for a consumer's next work, in a new transaction.
    Consume(Filter<'a>, Consume<'a>),
    /// Waits until a key has another value.
    Watch(Watch<'a>),
    /// After the step's writes, acts on a job queue.
    Job(JobStep<'a>),
}

/// A change of a whole table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Manage<'a> {
    /// The table's name.
    pub table: &'a str,
    /// The change.
    pub action: ManageAction,
}

/// The change that a [`Manage`] makes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ManageAction {
    /// Stores the table's kind.
    Create {
        /// Whether the table's values are counters.
        is_counters: bool,
        /// The time after which the table's values expire.
        time_to_live_ms: Option<u64>,
    },
    /// Removes all rows, and keeps the table's kind.
    Empty,
    /// Removes all rows and the table's kind.
    Drop,
}

/// The options of a consumer's request for work.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Consume<'a> {
    /// The options of the transaction that takes the consumer's effects. It is not *once*.
    pub begin: Begin<'a>,
    /// The most commits, and the most rows of a first copy, in the reply. At least 1.
    pub batch: u64,
    /// The tables that the server empties if the consumer has to start over. At most [`SELECTORS_MAX`].
    pub rebuilt: Vec<&'a str>,
}

/// The key that a request waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Watch<'a> {
    /// The table's name.
    pub table: &'a str,
    /// The key.
    pub key: &'a [u8],
    /// The value that the client has seen, or `None` if the key was absent.
    pub seen: Option<&'a [u8]>,
}

impl Extension<'_> {
    /// Whether the extension adds writes to its transaction, which then needs a commit.
    pub fn writes(&self) -> bool {
        match self {
            Extension::Query(parts) => parts.iter().any(|part| matches!(part, Part::Delete(_))),
            Extension::Claim(_) | Extension::Manage(_) | Extension::Lease(_) | Extension::Consume(..) => true,
            Extension::Job(step) => step.writes(),
            Extension::None | Extension::Filter(_) | Extension::Watch(_) => false,
        }
    }

    /// The part of the feed that the request asks for, if it is a follow with a filter.
    pub fn filter(&self) -> Option<&Filter<'_>> {
        match self {
            Extension::Filter(filter) | Extension::Consume(filter, _) => Some(filter),
            _ => None,
        }
    }
}

impl<'a> ExtendedCall<'a> {
    /// Decodes and validates a whole request.
    ///
    /// # Errors
    /// If the operation is not an extended one, or the body is invalid.
    pub fn decode(frame: &Frame<'a>) -> Result<ExtendedCall<'a>, DecodeError> {
        let mut reader = Reader(frame.body);
        let take = match TableOp::from_u8(frame.op) {
            Some(TableOp::ExtendedTransaction | TableOp::JobTransaction) => take_step,
            Some(TableOp::ExtendedFollow) => take_follow,
            _ => return Err(DecodeError::UnknownOp(frame.op)),
        };
        check_flags(frame)?;
        let extended = take(&mut reader)?;
        reader.finish()?;
        Ok(extended)
    }

    /// The request's operation.
    pub fn op(&self) -> TableOp {
        match self.call {
            Call::Transaction(ref step) if matches!(self.extension, Extension::Job(_)) || step.writes.has_job_id() => {
                TableOp::JobTransaction
            }
            Call::Transaction(_) => TableOp::ExtendedTransaction,
            Call::Follow(_) => TableOp::ExtendedFollow,
            Call::Tables => TableOp::Tables,
        }
    }

    /// Appends the request's body.
    pub fn put(&self, body: &mut Vec<u8>) {
        match &self.call {
            Call::Transaction(step) => put_step(step, &self.extension, body),
            Call::Follow(follow) => put_follow(follow, &self.extension, body),
            Call::Tables => {}
        }
    }
}

fn take_step<'a>(reader: &mut Reader<'a>) -> Result<ExtendedCall<'a>, DecodeError> {
    let target = Target::take(reader)?;
    let (action, extension) = match reader.u8()? {
        QUERY => (Action::Write, Extension::Query(Part::take_all(reader)?)),
        code @ (CLAIM | CLAIM_WITH_FINGERPRINT) => (Action::Write, Extension::Claim(Claim::take(code, reader)?)),
        MANAGE => (Action::Write, Extension::Manage(Manage::take(reader)?)),
        LEASE => (Action::Write, Extension::Lease(Lease::take(reader)?)),
        code if JobStep::has_code(code) => (Action::Write, Extension::Job(JobStep::take(code, reader)?)),
        code => (Action::take(code, target, reader, &mut SpareKeys::default())?, Extension::None),
    };
    if target.is_once() && extension.writes() {
        return Err(DecodeError::UnknownFlags { what: "begin of a request that writes", flags: 2 });
    }
    let writes = if action.takes_writes(target) { Writes::take(reader, Timings::Allowed)? } else { Writes::default() };
    Ok(ExtendedCall { call: Call::Transaction(Step { target, writes, action }), extension })
}

fn put_step(step: &Step<'_>, extension: &Extension<'_>, body: &mut Vec<u8>) {
    step.target.put(body);
    match extension {
        Extension::Query(parts) => {
            body.push(QUERY);
            put_varint(body, parts.len() as u64);
            for part in parts {
                part.put(body);
            }
        }
        Extension::Claim(claim) => claim.put(body),
        Extension::Manage(manage) => {
            body.push(MANAGE);
            manage.put(body);
        }
        Extension::Lease(lease) => {
            body.push(LEASE);
            lease.put(body);
        }
        Extension::Job(job_step) => job_step.put(body),
        _ => step.action.put(body),
    }
    body.extend_from_slice(step.writes.0);
}

fn take_follow<'a>(reader: &mut Reader<'a>) -> Result<ExtendedCall<'a>, DecodeError> {
    let code = reader.u8()?;
    let holder = reader.text("holder")?;
    let cursor = reader.blob()?;
    let filter = Filter::take(reader)?;
    let (action, extension) = match code {
        CONSUME => {
            let begin = Begin::take(reader)?;
            if begin.is_once {
                return Err(DecodeError::UnknownFlags { what: "begin of a consumer", flags: 2 });
            }
            let wait_ms = reader.varint()?;
            let batch = reader.varint()?;
            if batch == 0 {
                return Err(DecodeError::OutOfRange { what: "batch of a consumer", value: 0 });
            }
            let mut rebuilt = Vec::new();
            while !reader.is_empty() {
                if rebuilt.len() == SELECTORS_MAX {
                    return Err(DecodeError::TooMany { what: "rebuilt tables", max: SELECTORS_MAX as u64 });
                }
                rebuilt.push(reader.text("table")?);
            }
            (FollowAction::Poll(wait_ms), Extension::Consume(filter, Consume { begin, batch, rebuilt }))
        }
        WATCH => {
            let table = reader.text("table")?;
            let key = reader.blob()?;
            let seen = take_option(reader, Reader::blob)?;
            (FollowAction::Poll(reader.varint()?), Extension::Watch(Watch { table, key, seen }))
        }
        code => (FollowAction::take(code, reader)?, Extension::Filter(filter)),
    };
    Ok(ExtendedCall { call: Call::Follow(Follow { holder, cursor, action }), extension })
}

fn put_follow(follow: &Follow<'_>, extension: &Extension<'_>, body: &mut Vec<u8>) {
    body.push(match extension {
        Extension::Consume(..) => CONSUME,
        Extension::Watch(_) => WATCH,
        _ => follow.action.code(),
    });
    put_text(body, follow.holder);
    put_blob(body, follow.cursor);
    extension.filter().unwrap_or(&Filter::default()).put(body);
    match extension {
        Extension::Consume(_, consume) => {
            consume.begin.put(body);
            follow.action.put_fields(body);
            put_varint(body, consume.batch);
            for table in &consume.rebuilt {
                put_text(body, table);
            }
        }
        Extension::Watch(watch) => {
            put_text(body, watch.table);
            put_blob(body, watch.key);
            put_option(body, watch.seen, put_blob);
            follow.action.put_fields(body);
        }
        _ => follow.action.put_fields(body),
    }
}

impl<'a> Manage<'a> {
    fn take(reader: &mut Reader<'a>) -> Result<Manage<'a>, DecodeError> {
        let code = reader.u8()?;
        let table = reader.text("table")?;
        let action = match code {
            0 => {
                let is_counters = take_bool(reader)?;
                ManageAction::Create { is_counters, time_to_live_ms: take_option(reader, Reader::varint)? }
            }
            1 => ManageAction::Empty,
            2 => ManageAction::Drop,
            _ => return Err(DecodeError::UnknownNumber { what: "change of a table", code: code.into() }),
        };
        Ok(Manage { table, action })
    }

    fn put(&self, body: &mut Vec<u8>) {
        body.push(match self.action {
            ManageAction::Create { .. } => 0,
            ManageAction::Empty => 1,
            ManageAction::Drop => 2,
        });
        put_text(body, self.table);
        if let ManageAction::Create { is_counters, time_to_live_ms } = self.action {
            body.push(is_counters.into());
            put_option(body, time_to_live_ms, put_varint);
        }
    }
}
