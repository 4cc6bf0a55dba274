//! One request to a scripted server, and its reply.

use std::collections::VecDeque;
use std::sync::Arc;

use seriatim_core::{
    BeginError, Changes, CommitError, CommitNumber, Full, InvalidCause, Snapshot, SnapshotId, Submission,
};
use seriatim_wire::{
    Block, CommitItem, ErrorCode, ErrorReply, Features, HelloLimits, HelloReply, Members, Op, Request, SequencerId,
    State, reply,
};

use crate::sequencer::TestSequencer;

/// Snapshots that are kept as bases of differences.
const BASES_MAX: usize = 64;

/// The contents of a server's reply to a hello.
#[derive(Clone, Copy, Debug)]
pub struct Greeting {
    /// A client that names another one is refused.
    pub sequencer_id: SequencerId,
    /// The limits. The server does not enforce them.
    pub limits: HelloLimits,
    /// The features. No begin ever waits, because each commit is published at once.
    pub features: Features,
}

/// A script's decision about a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Leave it to the next script, and in the end serve it.
    Serve,
    /// Nothing more: the script has written the reply, or wants none.
    Done,
    /// Execute it, then close the connection without a reply.
    ServeAndClose,
    /// The request is lost, and the connection with it.
    Close,
    /// Reply with this error.
    Error(ErrorCode),
    /// Refuse a begin or a commit for an overload.
    Overloaded(Full),
}

/// A request that has not been served.
pub struct Call<'a> {
    /// Its kind.
    pub op: Op,
    /// Its contents.
    pub request: Request<'a>,
    /// The ID for its reply.
    pub id: u64,
    /// The number of its connection, counted from 1.
    pub connection: usize,
    /// The bytes for the client.
    pub out: &'a mut Vec<u8>,
    /// The server's sequencer.
    pub sequencer: &'a TestSequencer,
    pub(super) greeting: Greeting,
    pub(super) bases: &'a mut VecDeque<Arc<Snapshot>>,
}

impl Call<'_> {
    /// Carries out a verdict. False if the connection must close.
    pub(super) fn finish(&mut self, verdict: Verdict) -> bool {
        match (verdict, &self.request) {
            (Verdict::Serve, _) => self.serve(),
            (Verdict::Done | Verdict::Close, _) => {}
            (Verdict::ServeAndClose, _) => self.serve_without_reply(),
            (Verdict::Error(code), _) => reply::error(self.out, self.id, &ErrorReply::new(code, "scripted")),
            (Verdict::Overloaded(full), Request::Commit(items)) => {
                reply::commit(self.out, self.id, items.clone().map(|_| Err(CommitError::Overloaded(full))));
            }
            (Verdict::Overloaded(full), _) => reply::begin_refused(self.out, self.id, &BeginError::Overloaded(full)),
        }
        !matches!(verdict, Verdict::Close | Verdict::ServeAndClose)
    }

    /// Executes the request, and discards the reply.
    pub fn serve_without_reply(&mut self) {
        let len = self.out.len();
        self.serve();
        self.out.truncate(len);
    }

    /// Executes the request, and appends the reply.
    pub fn serve(&mut self) {
        let Call { op, id, sequencer, greeting: Greeting { sequencer_id, limits, features }, .. } = *self;
        let out = &mut *self.out;
        match self.request.clone() {
            Request::Hello(hello) if hello.store.is_some_and(|named| named != sequencer_id) => {
                let refusal = ErrorReply::new(ErrorCode::WrongStore, "not here");
                reply::error(out, id, &ErrorReply { closes: true, ..refusal });
            }
            Request::Hello(_) => {
                let boot = sequencer.snapshot().id.boot;
                let hello = HelloReply { version: 1, store: sequencer_id, boot, server_time_ms: 0, limits };
                hello.encode_with(out, id, features);
            }
            Request::Begin(begin) => match sequencer.begin(begin.options, begin.count, begin.label) {
                Ok(begun) => {
                    let block = Block { first: begun.first, count: begin.count.into() };
                    reply::begin(out, id, block, &begun.snapshot, base_for(self.bases, &begun.snapshot, begin.base));
                }
                Err(error) => reply::begin_refused(out, id, &error),
            },
            Request::Commit(items) => reply::commit(out, id, items.map(|item| commit(sequencer, &item))),
            Request::CanCommit(items) => {
                reply::can_commit(out, id, items.map(|item| sequencer.can_commit(item.tx, &item.change_set())));
            }
            Request::Checkpoint(items) => {
                reply::checkpoint(out, id, items.map(|(tx, number)| sequencer.checkpoint(tx, number)));
            }
            Request::Abort(all) => reply::statuses(out, op, id, all.iter().map(|tx| sequencer.abort(tx))),
            Request::Status(all) => reply::statuses(out, op, id, all.iter().map(|tx| sequencer.status(tx))),
            Request::Settle(all) => reply::statuses(out, op, id, all.iter().map(|tx| sequencer.settle(tx))),
            Request::Invalidate(all) => {
                reply::bools(out, op, id, all.iter().map(|tx| sequencer.invalidate(tx, InvalidCause::Asked)));
            }
            Request::Snapshot { base } => {
                let snapshot = sequencer.snapshot();
                reply::snapshot(out, id, &snapshot, base_for(self.bases, &snapshot, base));
            }
            Request::Timestamps { count } => {
                reply::timestamps(out, id, &sequencer.timestamps(count as u32).map(|first| Block { first, count }));
            }
            Request::State => reply::state(out, id, &State { csn: sequencer.snapshot().csn, ..State::default() }),
            Request::Members => reply::members(out, id, &Members::default()),
            Request::List(_) => reply::list(out, id, false, &[]),
            Request::Reset { .. } => reply::reset(out, id, sequencer.reset()),
            Request::Ping(bytes) => reply::ping(out, id, bytes),
            _ => reply::error(out, id, &ErrorReply::new(ErrorCode::UnknownOp, "not here")),
        }
    }
}

pub(super) fn commit(sequencer: &TestSequencer, item: &CommitItem<'_>) -> Result<CommitNumber, CommitError> {
    let given = item.change_set();
    let changes = item.checked.map_or(Changes::Given(&given), Changes::Checked);
    sequencer.commit(item.tx, Submission { changes, checkpoints: item.checkpoints })
}

/// Keeps a snapshot that is about to be sent, and looks up the one that the client has.
fn base_for<'b>(
    bases: &'b mut VecDeque<Arc<Snapshot>>,
    new: &Arc<Snapshot>,
    named: Option<SnapshotId>,
) -> Option<&'b Snapshot> {
    bases.push_front(Arc::clone(new));
    bases.truncate(BASES_MAX);
    bases.iter().find(|base| Some(base.id) == named).map(Arc::as_ref)
}
