//! The dispatcher: keeps the clients and their open transactions, and enforces the limits. It answers a request at once
//! if the server's memory is enough for that, and otherwise queues the request as a *job* for the worker threads.
//!
//! All of its methods run under the server's mutex, so none of them waits for the sequencer or a store. Dropping a
//! transaction aborts it, which may wait. The dispatcher therefore hands each ended transaction to a thread that drops
//! it without the mutex.

mod begins;
mod deferral;
mod hot_keys;
mod overload;
mod overview;
mod periodic;
mod spares;
mod store_calls;
mod waits;
mod watch;
mod workers;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use seriatim_core::{SHORT_TIMEOUT_MS_DEFAULT, WritePointer};
use seriatim_kv::hosted::{Held, Host, ReadContext, Run};
use seriatim_net::port::{Port, Service};
use seriatim_net::{ConnectionId, Grant, Histogram};
use seriatim_wire::tables::replies::{Found, Reply};
use seriatim_wire::tables::{
    Action, Begin, Call, Failure, Follow, FollowAction, SpareKeys, Step, TableOp, Target, spare,
};
use seriatim_wire::{DecodeError, FLAG_CHAINED, Frame, Hello, Role};

use self::overload::WaitingBegins;
use self::waits::Waits;
use self::watch::Watch;
use self::workers::IdleWorkers;
use crate::consume::failure_without_memory;
use crate::counts::TableCounts;
use crate::detours::Detours;
use crate::failure::{again, invalid, lost, unavailable};
use crate::job::{ClientRun, Job, Request, SpareJobs, Task, Wait, Work, memory_for};
use crate::lanes::{Lane, Lanes, Running};
use crate::monitoring::transactions::Origin;
use crate::rights::{Limited, RightsCheck};
use crate::step::{Progress, Stepper, UNSENT_BYTES_MAX};

/// The most requests of one connection that may be waiting for their replies, besides those that [wait on purpose](waits). The
/// client is told to send a further request again later.
const PENDING_MAX: usize = 8192;
/// A request that takes more memory than this is worked on alone, so that it does not delay a batch of small requests.
const SMALL_BYTES: usize = 64 << 10;
/// The most runs (series of attempts at one transaction) that are remembered between a failed attempt and the client's
/// retry. The retry of a run that was not remembered starts like a first attempt.
const RUNS_MAX: usize = 4096;
/// A longer label of a client or a transaction is cut to this length.
const LABEL_BYTES_MAX: usize = 64;

/// The limits of a table server, besides those of its connections.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct TableLimits {
    /// The most transactions that may be open at a time; one connection may have half of them. A client whose begin is
    /// over the limit is told to send it again after a pause. Default 65 536.
    pub open_max: usize,
    /// The most memory that open transactions and unanswered requests may take together. A transaction that needs more
    /// fails. Default 256 MiB.
    pub buffer_bytes_max: usize,
    /// For tests: a check of the tokens' rights that the server leaves out.
    #[doc(hidden)]
    pub skipped_check: Option<RightsCheck>,
}

impl Default for TableLimits {
    fn default() -> TableLimits {
        TableLimits { open_max: 1 << 16, buffer_bytes_max: 256 << 20, skipped_check: None }
    }
}

/// The state of one connection.
struct Client<'h> {
    /// The session ID from the client's hello, which stays the same when the client reconnects.
    session: u64,
    /// The label from the client's hello. Transactions that have no label of their own get this label.
    label: Option<Arc<str>>,
    token: Option<Arc<str>>,
    wants_token_names: bool,
    transactions: FxHashMap<WritePointer, Slot<'h>>,
    /// The pieces that have arrived of each long call to a store, by the call's number.
    unfinished_calls: FxHashMap<u64, Vec<u8>>,
    /// The number of this connection's requests that have no reply yet.
    pending: usize,
    /// The memory of this connection's open transactions and unanswered requests.
    bytes: usize,
}

/// The dispatcher's record of an open transaction. While a request of the transaction is under way, that request's
/// `Job` owns `held` and `run`, and both are `None` here.
struct Slot<'h> {
    held: Option<Box<Held<'h>>>,
    run: Option<Box<ClientRun>>,
    /// The memory that the transaction took at its last reply, which is counted against the server's limit.
    bytes: usize,
    /// The end of the transaction's timeout, after which the dispatcher aborts it.
    deadline: Instant,
    /// Whether the transaction's commit request is under way. The client can then no longer abort it.
    is_committing: bool,
    origin: Origin,
}

impl Slot<'_> {
    /// Whether the transaction has been moved out of this record, for the work on a request that has no reply yet.
    fn is_taken(&self) -> bool {
        self.held.is_none()
    }
}

/// Identifies a run, which is a client's series of attempts at one transaction. Each client numbers its own runs.
#[derive(PartialEq, Eq, Hash)]
struct RunId {
    connection: ConnectionId,
    number: u64,
}

/// A series of attempts at one transaction whose last attempt has failed, and whose client is expected to try again.
struct FailedRun {
    attempts: Run,
    /// See [`ClientRun::is_patient`].
    is_patient: bool,
    failed_at: Instant,
}

/// A client's request to abort a transaction, which was answered at once.
#[derive(Clone, Copy)]
struct AnsweredAbort {
    connection: ConnectionId,
    /// The value of [`Dispatcher::requests`] when the abort had arrived.
    requests: u64,
}

pub(crate) struct Dispatcher<'h> {
    host: &'h Host,
    counts: &'h TableCounts,
    limits: TableLimits,
    clients: FxHashMap<ConnectionId, Client<'h>>,
    lanes: Lanes<Task<'h>>,
    waiting_begins: WaitingBegins<'h>,
    idle_workers: IdleWorkers<'h>,
    waits: Waits,
    /// Requests whose work is postponed because unread replies take too much memory.
    /// [`Dispatcher::tick`] returns these requests to their work queues once that memory is free.
    deferred: Vec<Job<'h>>,
    /// The conflict history of each transaction that is between a failed attempt and the client's retry.
    failed_runs: HashMap<RunId, FailedRun>,
    /// The runs whose begin was sent back from the queue of a hot key, with the time of that. Most of them never return.
    sent_back: HashMap<RunId, Instant>,
    /// Ended transactions whose aborts are not urgent. The next [`Dispatcher::tick`] hands them over to be dropped.
    ended: Vec<Held<'h>>,
    detours: Detours,
    watch: Watch,
    context: ReadContext,
    spare_keys: SpareKeys,
    spare_jobs: SpareJobs<'h>,
    /// The number of requests that have arrived since the server started.
    requests: u64,
    last_abort: Option<AnsweredAbort>,
    /// The number of open transactions of all clients.
    open: usize,
    /// The number of requests of all clients that have no reply yet, besides those in `waits`.
    pending: usize,
    /// The memory of all open transactions and unanswered requests.
    bytes: usize,
}

/// The label that a client has sent, cut to [`LABEL_BYTES_MAX`]. An empty text means that there is no label.
fn label(text: &str) -> Option<Arc<str>> {
    (!text.is_empty()).then(|| text[..text.floor_char_boundary(LABEL_BYTES_MAX)].into())
}

/// The sequencer answers a begin with a long timeout only after a write to its disk, which would delay a whole batch.
fn has_long_timeout(begin: &Begin<'_>) -> bool {
    begin.timeout_ms > SHORT_TIMEOUT_MS_DEFAULT
}

impl Service for Dispatcher<'_> {
    fn opened(&mut self, id: ConnectionId, hello: &Hello<'_>, wants_token_names: bool, grant: Option<&Arc<Grant>>) {
        let client = Client {
            session: hello.session,
            label: label(hello.label),
            token: grant.map(|grant| Arc::clone(&grant.name)),
            wants_token_names,
            transactions: FxHashMap::default(),
            unfinished_calls: FxHashMap::default(),
            pending: 0,
            bytes: 0,
        };
        self.clients.insert(id, client);
    }

    fn request(
        &mut self,
        connection: ConnectionId,
        role: Role,
        grant: Option<&Arc<Grant>>,
        frame: &Frame<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        let op = match TableOp::from_u8(frame.op) {
            Some(TableOp::Worker) => return self.take_workers_request(connection, role, grant, frame, out),
            Some(TableOp::Store | TableOp::Overview) | None => {
                return self.take_operators_request(connection, role, grant, frame, out);
            }
            Some(op) => op,
        };
        let (spare, frame) = spare::split_request(frame)?;
        let (call, writes) = Call::decode_counting(&frame, &mut self.spare_keys)?;
        if spare.is_some() && !matches!(call, Call::Transaction(Step { action: Action::Commit, .. })) {
            return Err(DecodeError::UnknownFlags { what: "request that is no commit", flags: FLAG_CHAINED.into() });
        }
        let time = self.counts.time_of(&call);
        let mut request = self.new_request(Sender { connection, role, grant }, frame.id, op, time);
        request.bytes = memory_for(&call, writes, frame.body.len());
        self.dispatch(request, &call, spare.as_ref(), frame.body, out);
        self.spare_keys.reclaim(call);
        Ok(())
    }

    fn ended(&mut self, id: ConnectionId) {
        let Some(client) = self.clients.remove(&id) else { return };
        self.subtract_bytes(id, client.memory_of_unfinished_calls());
        for slot in client.transactions.into_values() {
            if !slot.is_taken() {
                self.counts.abandoned.add(1);
            }
            self.free(id, slot);
        }
    }
}

/// The client that has sent a request.
struct Sender<'a> {
    connection: ConnectionId,
    role: Role,
    grant: Option<&'a Arc<Grant>>,
}

impl<'h> Dispatcher<'h> {
    /// Counts a request that has just arrived. The request has no body yet, and counts no memory.
    #[inline(always)]
    fn new_request(&mut self, sender: Sender<'_>, id: u64, op: TableOp, time: &'h Histogram) -> Request<'h> {
        self.requests += 1;
        Request {
            connection: sender.connection,
            role: sender.role,
            grant: sender.grant.cloned(),
            skipped_check: self.limits.skipped_check,
            id,
            op,
            body: Vec::new(),
            bytes: 0,
            arrived: Instant::now(),
            counts: self.counts,
            time,
            taken: None,
        }
    }

    pub fn new(host: &'h Host, counts: &'h TableCounts, limits: TableLimits) -> Dispatcher<'h> {
        Dispatcher {
            host,
            counts,
            limits,
            clients: FxHashMap::default(),
            lanes: Lanes::new(host.is_embedded()).within(limits.buffer_bytes_max),
            waiting_begins: WaitingBegins::default(),
            idle_workers: IdleWorkers::default(),
            waits: Waits::default(),
            deferred: Vec::new(),
            failed_runs: HashMap::new(),
            sent_back: HashMap::new(),
            ended: Vec::new(),
            detours: Detours::default(),
            watch: Watch::default(),
            context: ReadContext::for_loop(),
            spare_keys: SpareKeys::default(),
            spare_jobs: SpareJobs::default(),
            requests: 0,
            last_abort: None,
            open: 0,
            pending: 0,
            bytes: 0,
        }
    }

    fn client(&mut self, id: ConnectionId) -> &mut Client<'h> {
        self.clients.get_mut(&id).expect("only an open connection sends requests")
    }

    /// Writes the reply to a new request to `out`, or else queues the request. `spare` is the begin that a commit asks for.
    fn dispatch(
        &mut self,
        mut request: Request<'h>,
        call: &Call<'_>,
        spare: Option<&Begin<'_>>,
        body: &[u8],
        out: &mut Vec<u8>,
    ) {
        let connection = request.connection;
        // A client's abort is answered at once. The sequencer is told afterwards.
        if let Call::Transaction(Step { target: Target::Open(tx), action: Action::Abort, .. }) = *call
            && !self.is_committing(connection, tx)
        {
            self.remove(connection, tx);
            self.last_abort = Some(AnsweredAbort { connection, requests: self.requests });
            return request.answer(&Reply::Transaction(Ok((tx, Found::Nothing))), out);
        }
        if let Some(limited) = request.limited()
            && let Err(refusal) = self.check_rights(limited, connection, call)
        {
            return request.fail(refusal, out);
        }
        let mut work = Work::default();
        if let Call::Transaction(step) = call
            && self.is_single_read(&request, step)
        {
            // A single read that is answered at once takes no memory and no transaction, so no limit applies to it.
            work.is_single = true;
            work.single = self.host.single_read_at_once(request.arrived);
            if work.single.is_some() && self.answer_at_once(&request, step, &mut work, out) {
                return;
            }
        }
        if let Err(failure) = self.admit(&mut request, call, &mut work) {
            return request.fail(failure, out);
        }
        if let Call::Transaction(step) = call
            && work.held.is_some()
            && work.lane == Lane::Begin
            && self.answer_at_once(&request, step, &mut work, out)
        {
            return self.take_back(&request, &mut work);
        }
        if let Some(begin) = spare {
            self.admit_spare(&request, begin, &mut work);
        }
        self.count_pending(&request, &work);
        let needed_body = if matches!(work.lane, Lane::Commit | Lane::Decide) { &[] } else { body };
        let job = self.spare_jobs.job(request, needed_body, work);
        self.push_new(job);
    }

    /// Fails, and ends the request's transaction, if the request needs a right that its token lacks.
    fn check_rights(&mut self, limited: Limited<'_>, connection: ConnectionId, call: &Call<'_>) -> Result<(), Failure> {
        let Call::Transaction(Step { target: Target::Open(tx), .. }) = *call else {
            return limited.check(call);
        };
        // `resume` does no work for such a request. It may be a repeated commit from before the token lost a right, and
        // a refusal would claim that the commit has not happened.
        if self.clients[&connection].transactions.get(&tx).is_none_or(Slot::is_taken) {
            return Ok(());
        }
        limited.check(call).inspect_err(|_| _ = self.remove(connection, tx))
    }

    /// Whether a request is a read that may do without a transaction.
    fn is_single_read(&self, request: &Request<'_>, step: &Step<'_>) -> bool {
        matches!(step.target, Target::New(begin) if begin.is_once && !has_long_timeout(&begin))
            && request.bytes <= SMALL_BYTES
            && matches!(&step.action, Action::Get(keys) | Action::Count(keys) if self.host.suits_single_read(keys))
    }

    /// Works on a request as far as that takes no waiting. Returns true if the reply is in `out`. Otherwise `work.lane`
    /// says where the work goes on.
    fn answer_at_once(
        &mut self,
        request: &Request<'h>,
        step: &Step<'_>,
        work: &mut Work<'h>,
        out: &mut Vec<u8>,
    ) -> bool {
        if out.len() >= UNSENT_BYTES_MAX && matches!(step.action, Action::Get(_) | Action::Count(_) | Action::Scan(_)) {
            return false;
        }
        let stepper = Stepper { host: self.host, request, lane: None, context: &mut self.context, out };
        stepper.advance(step, work) == Progress::Answered
    }

    fn is_committing(&self, connection: ConnectionId, tx: WritePointer) -> bool {
        self.clients[&connection].transactions.get(&tx).is_some_and(|slot| slot.is_committing)
    }

    /// Prepares the work on a new request, which includes the choice of its work queue. Returns the failure for the
    /// client if the request would exceed the limit on unanswered requests, open transactions or memory.
    fn admit(&mut self, request: &mut Request<'h>, call: &Call<'_>, work: &mut Work<'h>) -> Result<(), Failure> {
        match call {
            Call::Follow(Follow { action: FollowAction::Watch(_), .. }) => self.admit_wait(Wait::Key, work)?,
            _ => self.check_pending(request)?,
        }
        if let Call::Transaction(Step { target: Target::Open(tx), action, .. }) = call
            && self.resume(request, *tx, action, work)?
        {
            return Ok(());
        }
        match call {
            Call::Transaction(Step { target: Target::New(begin), action, writes, is_extended }) => {
                if !work.is_single {
                    self.check_waiting_begins(request)?;
                }
                let only_begins = matches!(action, Action::Write) && writes.0.is_empty() && !is_extended;
                work.only_begins = only_begins && begin.run == 0 && begin.site == 0;
                self.begin(request, begin, action, work)
            }
            // A consumer makes its first copy of the tables in a transaction, which counts against the same limits as
            // any other transaction.
            Call::Follow(Follow { action: FollowAction::FirstCopy(timeout_ms), .. }) => {
                let begin = Begin { timeout_ms: *timeout_ms, ..Begin::default() };
                self.begin(request, &begin, &Action::Write, work)?;
                work.lane = Lane::Other;
                Ok(())
            }
            _ => {
                let action = if let Call::Follow(follow) = call { Some(&follow.action) } else { None };
                match action {
                    // The transaction begins anew whenever the request looks for work, and so joins no hot key's queue.
                    Some(FollowAction::Consume(consume)) => {
                        self.begin(request, &Begin { run: 0, ..consume.begin }, &Action::Write, work)?;
                    }
                    _ => self.check_memory(request, 0).map_err(again)?,
                }
                work.wants_token_names = self.clients[&request.connection].wants_token_names;
                work.lane = match action {
                    Some(FollowAction::Consume(_)) => Lane::Consume,
                    Some(FollowAction::Watch(_)) => Lane::WatchedKey,
                    Some(FollowAction::Poll(_)) => Lane::Poll,
                    _ => Lane::Other,
                };
                Ok(())
            }
        }
    }

    /// Fails if the server lacks the memory for a request whose transaction already takes `held_bytes`.
    ///
    /// A connection that has more than 1/32 of the memory may fill the server only to four fifths. The last fifth is
    /// left to connections that need little, so that a few large transactions cannot stop all small transactions.
    #[inline(always)]
    fn check_memory(&self, request: &Request<'_>, held_bytes: usize) -> Result<(), Failure> {
        let limit = self.limits.buffer_bytes_max;
        let connection_bytes = self.clients[&request.connection].bytes + request.bytes;
        let max = if connection_bytes <= limit / 32 { limit } else { limit / 5 * 4 };
        let own = request.bytes + held_bytes;
        if own > max || self.bytes + request.bytes > max { Err(lack_of_memory(own, max)) } else { Ok(()) }
    }

    /// Counts memory as used, in the server's total and for the connection.
    fn add_bytes(&mut self, connection: ConnectionId, bytes: usize) {
        self.bytes += bytes;
        if let Some(client) = self.clients.get_mut(&connection) {
            client.bytes += bytes;
        }
    }

    /// Counts memory as free again, in the server's total and for the connection, unless the connection has ended.
    fn subtract_bytes(&mut self, connection: ConnectionId, bytes: usize) {
        self.bytes -= bytes;
        if let Some(client) = self.clients.get_mut(&connection) {
            client.bytes -= bytes;
        }
    }

    /// Prepares the work for a further request of the transaction `tx`, and moves the transaction into that work.
    ///
    /// Returns false if the outcome of the transaction has to be asked from the sequencer instead. That is so if the
    /// client asks to settle the transaction, or repeats the commit of a transaction that this connection does not
    /// have. Every failure except "send it again" also ends the transaction.
    fn resume(
        &mut self,
        request: &mut Request<'_>,
        tx: WritePointer,
        action: &Action<'_>,
        work: &mut Work<'h>,
    ) -> Result<bool, Failure> {
        let connection = request.connection;
        let slot = self.clients[&connection].transactions.get(&tx);
        let checked = match (slot, action) {
            (Some(slot), _)
                if slot.is_taken() && (matches!(action, Action::Commit | Action::Settle) || slot.is_committing) =>
            {
                return Err(again(format!("transaction {tx} has a request without a reply")));
            }
            (None, Action::Commit) | (_, Action::Settle) => {
                self.remove(connection, tx);
                return Ok(false);
            }
            // A snapshot cannot be tried again, so its reader would never learn of the store's failure.
            (None, _) if self.detours.has_sent(self.clients[&connection].session) => Err(lost(format!(
                "transaction {tx} is not open: a store has failed, or lacks rows. `seriatim tables verify` names the \
                 store, and `seriatim tables rebuild` brings lost rows back"
            ))),
            (None, _) => {
                Err(lost(format!("transaction {tx} is not open: its timeout is over, or its connection was lost")))
            }
            (Some(slot), _) if slot.is_taken() => {
                Err(invalid(format!("transaction {tx} got a request before the reply to its last one")))
            }
            (Some(slot), _) => self
                .check_memory(request, slot.bytes)
                .map_err(|refusal| failure_without_memory(slot.run.as_deref(), refusal)),
        };
        if let Err(failure) = checked {
            self.remove(connection, tx);
            return Err(failure);
        }
        if request.bytes > SMALL_BYTES {
            work.lane = Lane::Alone;
        }
        let slot = self.client(connection).transactions.get_mut(&tx).expect("it was found");
        slot.is_committing = matches!(action, Action::Commit);
        request.taken = Some(tx);
        work.held = slot.held.take();
        work.run = slot.run.take();
        Ok(true)
    }

    /// Appends a request to the work queue that `job.work.lane` names.
    fn push(&mut self, mut job: Box<Job<'h>>) {
        debug_assert!(job.work.reply.is_empty(), "an answered request is queued again");
        // A commit without conditions needs no store, and so does not wait behind a round whose store hangs.
        if job.work.lane == Lane::Decide
            && job.work.held.as_ref().is_some_and(|held| !held.has_conditions())
            && self.lanes.hangs(Lane::Decide, Instant::now())
        {
            job.work.lane = Lane::Commit;
        }
        self.watch.note_queued(&job);
        match job.work.lane {
            Lane::Queue => self.push_for_turn(job),
            lane => self.lanes.push(lane, Task::Request(job)),
        }
    }

    /// Removes a transaction from its connection, and has it aborted. Returns `None` if the connection did not have the
    /// transaction.
    ///
    /// If a request of the transaction is under way, only the transaction's record (slot) is removed.
    /// [`Dispatcher::reply`] finds the slot gone when that request ends, and aborts the transaction then.
    fn remove(&mut self, connection: ConnectionId, tx: WritePointer) -> Option<Origin> {
        let slot = self.clients.get_mut(&connection)?.transactions.remove(&tx)?;
        Some(self.free(connection, slot))
    }

    /// Stops counting a removed transaction against the limits, and has it aborted. If a request of the transaction is
    /// still under way, the abort is left to the end of that request.
    fn free(&mut self, connection: ConnectionId, mut slot: Slot<'h>) -> Origin {
        if let Some(run) = &mut slot.run {
            hot_keys::note_abort(run);
        }
        self.open -= 1;
        self.subtract_bytes(connection, slot.bytes);
        if let Some(held) = slot.held {
            self.abort_later(held);
        }
        slot.origin
    }

    /// Passes a transaction on to be dropped, and so aborted, outside the server's mutex: by a worker if the abort is
    /// urgent, and otherwise by the main thread, after its next periodic call of `tick`.
    fn abort_later(&mut self, held: Box<Held<'h>>) {
        if held.has_urgent_abort() {
            self.lanes.push(Lane::Abort, Task::Abort(held));
        } else {
            self.ended.push(*held);
        }
    }

    pub fn has_batch(&self) -> bool {
        self.lanes.has_batch(Instant::now())
    }

    /// Starts the next batch, and returns it with its tasks. Requests whose connection has ended are failed here, and
    /// requests that must wait for memory are postponed, so the batch may be empty.
    pub fn take(&mut self, port: &mut Port) -> Option<(Running, Vec<Task<'h>>)> {
        let now = Instant::now();
        let (batch, tasks) = self.lanes.take(now)?;
        self.release_begins(now);
        let runnable = tasks.into_iter().filter_map(|task| self.keep_if_runnable(task, port)).collect();
        Some((batch, runnable))
    }

    /// Returns the task if a thread should work on it now. Otherwise fails the request if its connection has ended, or
    /// postpones it until memory is free.
    fn keep_if_runnable(&mut self, task: Task<'h>, port: &mut Port) -> Option<Task<'h>> {
        match task {
            // A worker's last report counts even if its process has not waited for the reply.
            Task::Request(job) if job.work.lane == Lane::Report => Some(Task::Request(job)),
            Task::Request(job) if !self.clients.contains_key(&job.request.connection) => {
                self.fail(job, "the connection has ended", port);
                None
            }
            Task::Request(job) if job.work.lane == Lane::Take && self.has_left(&job) => {
                self.answer_without_job(job, port);
                None
            }
            Task::Request(job) if deferral::awaits_readers(&job, port) => {
                self.deferred.push(*job);
                None
            }
            task => Some(task),
        }
    }

    /// Takes back the requests of a batch from its thread. A request whose reply is ready is answered, and any other
    /// goes on in the work queue that its `work.lane` names.
    pub fn finish(&mut self, batch: Running, jobs: impl IntoIterator<Item = Box<Job<'h>>>, port: &mut Port) {
        self.lanes.finish(batch, Instant::now());
        if matches!(batch.lane, Lane::Take | Lane::Report) {
            return self.finish_for_workers(jobs, port);
        }
        for job in jobs {
            if job.work.reply.is_empty() { self.push(job) } else { self.reply(job, port) }
        }
    }

    /// Fails a request that has waited in a work queue, without working on it.
    ///
    /// A request without a transaction may be asking for the outcome of a commit in doubt. Its client is told to send
    /// the request again, because "unavailable" would claim that the commit has not happened.
    fn fail(&mut self, mut job: Box<Job<'h>>, why: &str, port: &mut Port) {
        let has_transaction = job.work.run.is_some() || job.work.start.is_some();
        let failure = if has_transaction { unavailable(why) } else { again(why) };
        job.request.fail(failure, &mut job.work.reply);
        self.reply(job, port);
    }

    /// Sends the reply to a finished job.
    fn reply(&mut self, mut job: Box<Job<'h>>, port: &mut Port) {
        let Job { request, work } = &mut *job;
        let connection = request.connection;
        self.hand_out_spare(request, work);
        match work.store_failure.take() {
            Some(why) if self.begin_detour(connection) => {
                let why = request.limited().map_or(why.as_str(), |limited| limited.redact_store_failure(&why));
                port.send_away(connection, request.id, why, self);
            }
            _ => port.reply_from(connection, &mut work.reply),
        }
        self.count_answered(request, work);
        self.take_back(request, work);
        // Only a request that has failed without any work still has an unfinished commit. Its abort waits for nothing.
        work.postponed = None;
        work.undecided = None;
        self.spare_jobs.keep(job);
    }

    /// Takes back the transaction of a request that has its reply. If the transaction stays open, it returns to its
    /// connection. Otherwise the transaction is aborted, unless it has committed.
    fn take_back(&mut self, request: &Request<'h>, work: &mut Work<'h>) {
        let mut held = work.held.take();
        let mut run = work.run.take();
        let connection = request.connection;
        // If the connection no longer has the transaction, it was ended while this request was under way, for example
        // by the client's abort.
        let origin_if_wanted = match request.taken {
            Some(tx) => self.remove(connection, tx),
            None => Some(self.watch.origin_of(request, work.lane, run.as_deref_mut())),
        };
        if self.clients.contains_key(&connection) {
            if work.stays_open
                && let Some(origin) = origin_if_wanted
                && let Some(held) = held.take()
            {
                self.keep_open(connection, held, run, origin);
            } else if let Some(run) = run {
                self.keep_for_retry(connection, *run);
            }
        }
        if let Some(held) = held {
            self.abort_later(held);
        }
    }

    /// Enters a transaction that waits for its client's next request.
    fn keep_open(
        &mut self,
        connection: ConnectionId,
        held: Box<Held<'h>>,
        run: Option<Box<ClientRun>>,
        origin: Origin,
    ) {
        let (tx, bytes, deadline) = (held.tx(), held.bytes(), held.deadline());
        let slot = Slot { held: Some(held), run, bytes, deadline, is_committing: false, origin };
        self.client(connection).transactions.insert(tx, slot);
        self.open += 1;
        self.add_bytes(connection, bytes);
    }

    /// Decides whether a client whose request has failed at a store is sent to another table server, and records the
    /// time if so.
    fn begin_detour(&mut self, connection: ConnectionId) -> bool {
        match self.clients.get(&connection) {
            Some(client) => self.detours.begin(client.session, Instant::now()),
            // The connection may have ended because an earlier request sent the client away. The client's other failed
            // requests must then go to the other server too.
            None => true,
        }
    }

    /// Remembers a failed transaction's conflicts for its next attempt, unless the client will not retry or too many
    /// failed transactions are remembered already.
    fn keep_for_retry(&mut self, connection: ConnectionId, ClientRun { number, attempts, is_patient, .. }: ClientRun) {
        if number != 0 && self.failed_runs.len() < RUNS_MAX {
            self.failed_runs
                .insert(RunId { connection, number }, FailedRun { attempts, is_patient, failed_at: Instant::now() });
        }
    }

    /// The number of requests that have arrived since the server started.
    pub fn requests(&self) -> u64 {
        self.requests
    }

    /// Whether exactly one request has arrived since the last abort, and the abort's client waits for a reply.
    pub fn is_abort_followed(&self) -> bool {
        let Some(abort) = self.last_abort.filter(|abort| abort.requests + 1 == self.requests) else { return false };
        self.clients.get(&abort.connection).is_some_and(|client| client.pending > 0)
    }

    pub fn note_turn(&self, took: Duration) {
        self.counts.turn_time.note(took.as_micros() as u64);
    }

    /// Whether every request has its reply.
    pub fn is_idle(&self) -> bool {
        self.pending == 0 && self.waits.requests == 0
    }

    /// Ends the transactions of all clients, because the server is stopping. Requests that still wait in a work queue
    /// then get a failure as soon as a thread takes them.
    pub fn end_all(&mut self) {
        self.signal_idle_workers(None);
        let connections: Vec<_> = self.clients.keys().copied().collect();
        for connection in connections {
            self.ended(connection);
        }
    }
}

/// The refusal of a request whose transaction would take `own` bytes, where all transactions may take `max` bytes.
#[cold]
fn lack_of_memory(own: usize, max: usize) -> Failure {
    if own <= max {
        return unavailable(format!("the table server's {max} bytes for transactions are in use"));
    }
    invalid(format!(
        "the transaction takes {own} bytes in the table server, over the limit of {max}: split it, or raise the setting \
         buffer-mb"
    ))
}
