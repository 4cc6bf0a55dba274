//! A job: one request, from its arrival to its reply.
//!
//! Most requests are answered as soon as they are read, and only a request that has to wait becomes a job. A job has one
//! owner at a time, which is either the queue in which it waits or the thread that works on it.

use std::mem;
use std::sync::Arc;
use std::time::Instant;

use seriatim_core::WritePointer;
use seriatim_core::feed::FeedPosition;
use seriatim_kv::hosted::{Held, KeyOwner, Member, Misses, Postponed, Run, SingleRead, Start};
use seriatim_kv::jobs::JobKey;
use seriatim_net::{ConnectionId, Grant, Histogram};
use seriatim_wire::tables::jobs::{WorkerAnswer, WorkerCall};
use seriatim_wire::tables::replies::Reply;
use seriatim_wire::tables::{Call, Failure, SpareKeys, TableOp, WriteCounts};
use seriatim_wire::{Frame, Role};

use crate::counts::TableCounts;
use crate::lanes::{Lane, Queued};
use crate::rights::{Limited, RightsCheck};

/// A piece of work that waits in a work queue until a thread takes it.
pub(crate) enum Task<'h> {
    Request(Box<Job<'h>>),
    /// A transaction to abort. The thread drops it, which waits for the sequencer's answer.
    Abort(Box<Held<'h>>),
}

impl Queued for Task<'_> {
    fn is_of_transaction(&self) -> bool {
        matches!(self, Task::Request(job) if !job.work.is_single)
    }

    fn arrived(&self) -> Option<Instant> {
        let Task::Request(job) = self else { return None };
        Some(job.request.arrived)
    }
}

/// A client's request, and the state of the work on it. These are two structs so that a thread can change the work
/// while it borrows the decoded request.
pub(crate) struct Job<'h> {
    pub request: Request<'h>,
    pub work: Work<'h>,
}

/// A request as the client sent it. It does not change once the dispatcher has queued it for a worker.
pub(crate) struct Request<'h> {
    pub connection: ConnectionId,
    pub role: Role,
    /// The name and the rights of the client's token. `None` if the server has no tokens.
    pub grant: Option<Arc<Grant>>,
    /// The check of the token's rights that a test has turned off.
    pub skipped_check: Option<RightsCheck>,
    /// The ID of the request's frame, which the reply repeats.
    pub id: u64,
    pub op: TableOp,
    /// A copy of the frame's body. It is empty until the request is queued, and stays empty for a commit whose writes
    /// are in its transaction by then.
    pub body: Vec<u8>,
    /// The memory that is counted against the server's limit until the request has its reply. [`memory_for`] computes
    /// it.
    pub bytes: usize,
    pub arrived: Instant,
    pub counts: &'h TableCounts,
    /// The histogram that records how long requests of this type wait for their replies.
    pub time: &'h Histogram,
    /// The open transaction that this request continues, if any. The transaction is taken out of the dispatcher for the
    /// work on the request, and is given back with the reply.
    pub taken: Option<WritePointer>,
}

/// The state of the work on one request. It moves with the request from one work queue (lane) to the next.
#[derive(Default)]
pub(crate) struct Work<'h> {
    /// The options of the transaction that the request asks to begin. `None` once the begin has been attempted, and for
    /// a request without a begin.
    pub start: Option<Start>,
    /// The open transaction that the request works on.
    pub held: Option<Box<Held<'h>>>,
    /// The transaction's commit, if the sequencer has left its validation to this server.
    pub postponed: Option<Box<Postponed<'h>>>,
    /// The transaction's commit, if a round has left its conditions to the next round.
    pub undecided: Option<Box<Member<'h>>>,
    /// Whether the request is a single read that may do without the transaction that `start` describes. It is
    /// cleared if the read needs that transaction after all.
    pub is_single: bool,
    /// Whether the request only begins a transaction, which belongs to no run.
    pub only_begins: bool,
    /// The transaction that a commit has asked for.
    pub spare: Spare<'h>,
    /// The snapshot of a single read, once it has one.
    pub single: Option<SingleRead<'h>>,
    /// The rows that the request's read has not found in the cache.
    pub misses: Misses,
    /// The series of attempts that the transaction belongs to. `None` for a request without a transaction, and once no
    /// further attempt can follow.
    pub run: Option<Box<ClientRun>>,
    /// Whether the request's writes have been added to the transaction. They must not be added again if the request
    /// moves to another work queue.
    pub has_written: bool,
    /// Whether the transaction stays open after the reply, for further requests of the client.
    pub stays_open: bool,
    /// Set for a request that has found nothing in the change feed, and waits or has waited for a new entry.
    pub awaits: Option<Box<Awaited>>,
    /// Set for a request that may wait for as long as its client likes, and is counted apart.
    pub wait: Option<Wait>,
    /// The receipt of the job of a queue that a worker's take has leased.
    pub leased: Option<Box<JobKey>>,
    /// The cursor that a waiting poll has reached in the change feed. When the poll reads the feed again, it starts
    /// here instead of at the cursor in the request.
    pub cursor: Option<String>,
    /// Whether the client has asked that a poll name the token of each commit.
    pub wants_token_names: bool,
    /// The work queue that the request is in, or was last taken from. A thread that cannot finish the request sets this
    /// to the queue in which the work goes on.
    pub lane: Lane,
    /// The encoded reply. It is empty until the job is done.
    pub reply: Vec<u8>,
    /// The error message, if the request failed at a store that another table server may still reach. The dispatcher
    /// may then send the client to another server instead of sending `reply`.
    pub store_failure: Option<String>,
}

/// A *spare*: a transaction that begins with a commit, for the client's next commit.
#[derive(Default)]
pub(crate) enum Spare<'h> {
    #[default]
    None,
    Wanted(Start),
    /// The transaction and its label.
    Begun(Box<Held<'h>>, Option<Arc<str>>),
}

/// A *run*: the attempts that a client makes at one transaction, until an attempt commits or the client gives up.
pub(crate) struct ClientRun {
    /// The number that the client sends with each attempt of the run, or 0 if the client will not retry.
    pub number: u64,
    /// The conflicts of the earlier attempts, which decide whether the next attempt waits in the queue of a hot key.
    pub attempts: Run,
    /// The label of the current attempt, until its first request has a reply.
    pub label: Option<Arc<str>>,
    /// Whether the client has sent a begin again after that begin's timeout had passed in the queue of a hot key. The timeout is
    /// then no deadline.
    pub is_patient: bool,
    /// If the current attempt waits for a hot key and its caller may have a deadline, the middle of the time that this leaves.
    pub half_time: Option<Instant>,
}

impl ClientRun {
    /// The run of a transaction whose client does not try again.
    pub fn without_retries(attempts: Run, label: Option<Arc<str>>) -> ClientRun {
        ClientRun { number: 0, attempts, label, is_patient: false, half_time: None }
    }
}

/// What a request may wait for, for as long as its client likes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Wait {
    /// The change of a key.
    Key,
    /// A job of a queue.
    Job,
}

/// The wait of a request for a new entry in the change feed.
pub(crate) struct Awaited {
    /// The position up to which the request has read the feed.
    pub after: FeedPosition,
    /// The time at which the request is answered even if the feed has no new entry.
    pub until: Instant,
    /// The work queue in which the request looks again.
    pub lane: Lane,
    /// The table and the key, if only a change of this key can end the wait.
    pub key: Option<(String, Vec<u8>)>,
}

/// The allocations of answered jobs, which later jobs use again. A batch frees hundreds of them at a time, which is more
/// than the allocator keeps at hand.
#[derive(Default)]
pub(crate) struct SpareJobs<'h> {
    #[expect(clippy::vec_box, reason = "the boxes are what is kept")]
    jobs: Vec<Box<Job<'h>>>,
}

impl<'h> SpareJobs<'h> {
    const JOBS_MAX: usize = 1024;
    /// A larger buffer for a request's body or its reply is freed. The server's limit on memory does not count kept jobs.
    const BUFFER_BYTES_MAX: usize = 1 << 10;

    /// Makes a job of a request that has no reply yet, with a copy of `body`.
    #[inline]
    pub fn job(&mut self, mut request: Request<'h>, body: &[u8], mut work: Work<'h>) -> Box<Job<'h>> {
        let Some(mut job) = self.jobs.pop() else {
            return Box::new(Job { request: Request { body: body.to_vec(), ..request }, work });
        };
        // Both structs are large. Swapping only the buffers lets each be moved in one piece.
        mem::swap(&mut request.body, &mut job.request.body);
        mem::swap(&mut work.reply, &mut job.work.reply);
        job.request = request;
        job.work = work;
        job.request.body.extend_from_slice(body);
        job
    }

    /// Takes a job whose reply has been sent, and whose transaction has been taken out.
    pub fn keep(&mut self, mut job: Box<Job<'h>>) {
        debug_assert!(job.work.held.is_none(), "an answered job keeps a transaction open");
        if self.jobs.len() >= Self::JOBS_MAX {
            return;
        }
        for buffer in [&mut job.request.body, &mut job.work.reply] {
            buffer.clear();
            if buffer.capacity() > Self::BUFFER_BYTES_MAX {
                *buffer = Vec::new();
            }
        }
        // A kept job must have no snapshot and no fetched rows.
        job.work.single = None;
        job.work.misses = Misses::default();
        self.jobs.push(job);
    }
}

/// Estimates the bytes of memory that a request needs: its `Job`, its body, and the bookkeeping that its reads and
/// writes may add to its transaction.
pub(crate) fn memory_for(call: &Call<'_>, counts: WriteCounts, body_bytes: usize) -> usize {
    let added_to_transaction =
        if let Call::Transaction(step) = call { Held::overhead_of(&step.action, counts) } else { 0 };
    size_of::<Job<'_>>() + body_bytes + added_to_transaction
}

/// A reply to the same request as `reply`, with this failure.
fn with_failure<'r>(reply: &Reply<'r>, failure: Failure) -> Reply<'r> {
    match *reply {
        Reply::Transaction(_) => Reply::Transaction(Err(failure)),
        Reply::Follow(cursor, _) => Reply::Follow(cursor, Err(failure)),
        Reply::Tables(_) => Reply::Tables(Err(failure)),
    }
}

impl Request<'_> {
    /// Whether the client has the role admin, which the request needs because of `check`.
    pub fn is_admin(&self, check: RightsCheck) -> bool {
        self.role >= check.role_needed(self.skipped_check)
    }

    /// The client's token, if it is limited.
    #[inline]
    pub fn limited(&self) -> Option<Limited<'_>> {
        Limited::of(self.grant.as_deref(), self.skipped_check)
    }

    /// The client as the owner of its idempotency keys.
    pub fn owner_of_keys(&self) -> KeyOwner<'_> {
        let name = self.grant.as_deref().map_or("", |grant| &grant.name);
        match self.limited() {
            Some(limited) if limited.shares_idempotency_keys() => KeyOwner { name: "", is_limited: false },
            limited => KeyOwner { name, is_limited: limited.is_some() },
        }
    }

    /// Decodes the request again. The decoded form borrows from `body`, and so cannot be stored beside it.
    /// A read takes over the allocation of an earlier request's keys.
    pub fn call(&self, spare_keys: &mut SpareKeys) -> Call<'_> {
        Call::decode_again(&self.frame(), spare_keys).expect("it was checked on arrival")
    }

    /// Like [`Request::call`], for the request of a job queue's worker.
    pub fn worker_call(&self) -> WorkerCall<'_> {
        WorkerCall::decode(&self.frame()).expect("it was checked on arrival")
    }

    /// Like [`Request::answer`], for such a request. Failures go to [`Request::fail`].
    pub fn answer_worker(&self, answer: WorkerAnswer, out: &mut Vec<u8>) {
        self.note_latency();
        let mut frame = self.op.reply(out, self.id);
        WorkerAnswer::put_reply(&Ok(answer), frame.body());
        frame.finish();
    }

    fn frame(&self) -> Frame<'_> {
        Frame { op: self.op as u8, flags: 0, id: self.id, body: &self.body }
    }

    /// Encodes the reply to this request at the end of `out`, and records its latency and any failure in the metrics.
    pub fn answer(&self, reply: &Reply<'_>, out: &mut Vec<u8>) {
        if let Reply::Transaction(Err(failure)) | Reply::Follow(_, Err(failure)) | Reply::Tables(Err(failure)) = reply {
            self.counts.note_failure(failure);
            if let Some(limited) = self.limited() {
                return self.encode(&with_failure(reply, limited.redact(failure)), out);
            }
        }
        self.encode(reply, out);
    }

    fn encode(&self, reply: &Reply<'_>, out: &mut Vec<u8>) {
        self.note_latency();
        out.reserve(64);
        let mut frame = self.op.reply(out, self.id);
        reply.put(frame.body());
        frame.finish();
    }

    pub fn note_latency(&self) {
        self.time.note(self.arrived.elapsed().as_micros() as u64);
    }

    pub fn fail(&self, failure: Failure, out: &mut Vec<u8>) {
        let reply = match self.op {
            TableOp::Follow | TableOp::ExtendedFollow => Reply::Follow(&[], Err(failure)),
            _ => Reply::Transaction(Err(failure)),
        };
        self.answer(&reply, out);
    }
}
