//! The transactions that a link has begun and not seen end. It stays connected for their sake.
//!
//! They are followed by their requests and replies, because a program may hold a transaction by its pointer alone. One
//! that another client ends counts until its deadline.

use std::time::Instant;

use rustc_hash::FxHashMap;
use seriatim_types::{CommitError, Status, WritePointer};
use seriatim_wire::{BatchReply, BatchRequest, Op};

use crate::connection::call::{Call, Declared, Done};
use crate::util::clock::transaction_deadline;

/// What the reply to a call may change.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Effect {
    None,
    /// With this deadline.
    Begins(Option<Instant>),
    Ends(WritePointer),
}

#[derive(Debug, Default)]
pub(crate) struct OpenTransactions {
    deadlines: FxHashMap<WritePointer, Option<Instant>>,
    /// Their number after expired ones were last removed.
    kept: usize,
}

impl OpenTransactions {
    /// Notes a call that was made at `asked`, and is now queued.
    pub fn asked(&mut self, call: Call<'_>, asked: Instant) -> Effect {
        if let Call::QueuedBegin(.., Some(unused)) = call {
            self.remove(unused);
        }
        match call {
            Call::Begin(Declared(options, _), _)
            | Call::ChainedBegin(Declared(options, _), _)
            | Call::QueuedBegin(Declared(options, _), ..)
                if !options.detached =>
            {
                Effect::Begins(transaction_deadline(&options, asked))
            }
            Call::Commit(tx, _)
            | Call::CommitWithWrites(tx, ..)
            | Call::Name(Op::Abort | Op::Invalidate | Op::Settle | Op::Status, &[tx]) => Effect::Ends(tx),
            Call::Batch(BatchRequest::Record(record)) => Effect::Ends(record.tx),
            _ => Effect::None,
        }
    }

    pub fn answered(&mut self, effect: Effect, done: &Done) {
        match (effect, done) {
            (Effect::Begins(deadline), Done::Begun { pointer, .. }) => _ = self.deadlines.insert(*pointer, deadline),
            (Effect::Ends(tx), done) if has_ended(done) => self.remove(tx),
            _ => {}
        }
    }

    pub fn remove(&mut self, tx: WritePointer) {
        self.deadlines.remove(&tx);
    }

    /// `None` if it has none, or is not known.
    pub fn deadline(&self, tx: WritePointer) -> Option<Instant> {
        self.deadlines.get(&tx).copied().flatten()
    }

    /// False also if all have expired, until [`Self::any`] has found that.
    pub fn is_empty(&self) -> bool {
        self.deadlines.is_empty()
    }

    /// One that has not expired.
    pub fn any(&mut self, now: Instant) -> Option<WritePointer> {
        let is_open = |deadline: &Option<Instant>| deadline.is_none_or(|deadline| now < deadline);
        let found = self.deadlines.iter().find(|(_, deadline)| is_open(deadline)).map(|(tx, _)| *tx);
        if found.is_none() || self.deadlines.len() > 2 * self.kept {
            self.deadlines.retain(|_, deadline| is_open(deadline));
            self.kept = self.deadlines.len();
        }
        found
    }
}

/// True if the transaction no longer depends on its session. A refused one does, until its abort.
fn has_ended(done: &Done) -> bool {
    match done {
        Done::Outcome(Ok(_) | Err(CommitError::Expired { .. })) => true,
        Done::Ended(_) | Done::Batch(BatchReply::Recorded(Ok(_))) => true,
        Done::Status(status) | Done::Outcome(Err(CommitError::NotInProgress { ended: status, .. })) => {
            !matches!(status, Status::Open | Status::Deciding | Status::Refused)
        }
        _ => false,
    }
}
