//! A request from its arrival to its reply. It has one owner at a time: a lane, or the thread that works on it.

use std::time::Instant;

use seriatim_core::WritePointer;
use seriatim_core::feed::FeedPosition;
use seriatim_kv::hosted::{Held, Run, Start};
use seriatim_net::{ConnectionId, Histogram};
use seriatim_wire::tables::replies::Reply;
use seriatim_wire::tables::{Call, Failure, TableOp};
use seriatim_wire::{Frame, Role};

use crate::counts::TableCounts;
use crate::lanes::Lane;

/// The parts are apart so that the work can change while the request is borrowed.
pub(crate) struct Job<'h> {
    pub request: Request<'h>,
    pub work: Work<'h>,
}

pub(crate) struct Request<'h> {
    pub connection: ConnectionId,
    pub role: Role,
    pub id: u64,
    pub op: TableOp,
    pub body: Vec<u8>,
    /// See [`memory_for`].
    pub bytes: usize,
    pub arrived: Instant,
    pub counts: &'h TableCounts,
    pub time: &'h Histogram,
    /// The open transaction that it has taken from its connection.
    pub taken: Option<WritePointer>,
}

#[derive(Default)]
pub(crate) struct Work<'h> {
    /// The options of a transaction that has yet to begin.
    pub start: Option<Start>,
    pub held: Option<Box<Held<'h>>>,
    /// With the client's number for it.
    pub run: Option<Box<(u64, Run)>>,
    /// The request's writes are in the transaction.
    pub has_written: bool,
    /// The transaction goes on after the reply.
    pub stays_open: bool,
    /// The position of a poll that waits for entries, and the end of its wait.
    pub awaits: Option<(FeedPosition, Instant)>,
    /// That poll's cursor, in place of the request's.
    pub cursor: Option<String>,
    /// Its lane, until it has a reply.
    pub lane: Lane,
    pub reply: Vec<u8>,
    /// The message of a reply that another server might not have given, because it may reach the store.
    pub store_failure: Option<String>,
}

/// The memory of a request, and what it may add to its transaction.
pub(crate) fn memory_for(call: &Call<'_>, body_bytes: usize) -> usize {
    size_of::<Job<'_>>() + body_bytes + if let Call::Transaction(step) = call { Held::overhead_of(step) } else { 0 }
}

impl Request<'_> {
    pub fn call(&self) -> Call<'_> {
        Call::decode(&Frame { op: self.op as u8, flags: 0, id: self.id, body: &self.body })
            .expect("it was checked on arrival")
    }

    /// Appends its reply.
    pub fn answer(&self, reply: &Reply<'_>, out: &mut Vec<u8>) {
        if let Reply::Transaction(Err(failure)) | Reply::Follow(_, Err(failure)) | Reply::Tables(Err(failure)) = reply {
            self.counts.note_failure(failure);
        }
        self.time.note(self.arrived.elapsed().as_micros() as u64);
        out.reserve(64);
        let mut frame = self.op.reply(out, self.id);
        reply.put(frame.body());
        frame.finish();
    }

    pub fn fail(&self, failure: Failure, out: &mut Vec<u8>) {
        let reply = match self.op {
            TableOp::Follow => Reply::Follow(&[], Err(failure)),
            _ => Reply::Transaction(Err(failure)),
        };
        self.answer(&reply, out);
    }
}
