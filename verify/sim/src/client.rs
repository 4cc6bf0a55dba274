//! Simulated clients of a standalone server.
//!
//! They handle a lost connection as the real client does: they reconnect, resend idempotent requests, repeat a commit
//! and accept the second reply, and settle a commit that remains in doubt.

use std::sync::Arc;

use rustc_hash::FxHashMap;
use seriatim_client::{Answer, Session};
use seriatim_core::{BATCH_LEASE_MS_MAX, BeginError, CommitError, CommitNumber, Snapshot, Status, WritePointer};
use seriatim_net::Clock;
use seriatim_wire::{
    BatchAction, BatchInfo, BatchReply, BatchRequest, ErrorCode, Fenced, Hello, ImageRequest, ListKind, ListRequest,
    RecordRequest, SequencerId, State, StoreReply, StoreRequest, TransactionInfo, Truncated,
};

use crate::chain::ChainCheck;
use crate::client_network::Connection;
use crate::invariants;
use crate::job::Job;
use crate::probes::Probe;
use crate::queue::Event;
use crate::store::PARTS;
use crate::violation::{CheckResult, violation};
use crate::worker::Worker;
use crate::world::World;

/// A session, its connection and the workers that share it.
pub(crate) struct Client {
    session: u64,
    link: Option<Link>,
    attempt: u64,
    /// Consecutive failed connection attempts.
    failures: u32,
    /// The newest snapshot from the previous connection.
    kept: Option<Arc<Snapshot>>,
    left_us: u64,
    pub workers: Vec<Worker>,
}

struct Link {
    connection: u64,
    session: Session,
    waiting: FxHashMap<u64, Vec<Waiting>>,
    /// The chained begins, by their step.
    chains: FxHashMap<u64, ChainCheck>,
    /// The server's sequencer ID, known after its hello.
    store: SequencerId,
    will_flush: bool,
}

/// A call that awaits its result, with its index in the reply.
struct Waiting {
    index: u32,
    worker: usize,
    step: u64,
    call: Call,
    context: CallContext,
    /// For a chained begin and its commit: the begin's step.
    chain: Option<u64>,
}

/// A request from a worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Call {
    /// Begins this many transactions with consecutive pointers. The worker uses the first and abandons the rest.
    Begin(u32),
    Snapshot,
    Timestamps(u64),
    Fence(u64),
    State,
    List(ListKind),
    Check(WritePointer),
    Checkpoint(WritePointer, u32),
    /// If the flag is set, sends only the digest of the change set checked before.
    Commit(WritePointer, bool),
    Abort(WritePointer),
    Invalidate(WritePointer),
    Settle(WritePointer),
    Status(WritePointer),
    Truncate(WritePointer),
    TruncateBefore(WritePointer),
    Store(StoreRequest<'static>),
    /// Commits as an atomic batch.
    Record(WritePointer),
    /// Leases the oldest batch that has no applier.
    Lease,
    /// Reports these parts of a batch as applied.
    Applied(WritePointer, u64),
    /// Makes a waiting batch available again.
    Retry(WritePointer),
    Image,
    Reset,
}

/// Maximum number of entries requested in a list.
pub(crate) const LISTED_MAX: u32 = 100;

/// The state at the time of a call, against which its reply is checked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallContext {
    /// The highest commit number that any client had received.
    pub acked_csn: u64,
    /// The highest pointer that any client had received.
    pub issued_pointer: u64,
    /// The call's transaction had ended durably.
    pub has_ended: bool,
    /// The wall clock, or 0 if it has stepped.
    pub wall_ms: u64,
    /// The caller's session.
    pub session: u64,
    pub label: Option<&'static str>,
    /// How many stores had been removed.
    pub stores_removed: u64,
}

/// The result of a call.
#[derive(Clone, Debug)]
pub(crate) enum CallResult {
    Begun(Result<(WritePointer, Arc<Snapshot>), BeginError>),
    Snapshot(Arc<Snapshot>),
    Timestamps(Result<WritePointer, BeginError>),
    Checked(Result<(), CommitError>),
    Checkpoint(Result<WritePointer, CommitError>),
    Committed(Result<CommitNumber, CommitError>),
    Status(Status),
    Ended(bool),
    Truncated,
    TruncatedBefore(Truncated),
    Reset(WritePointer),
    Store(StoreReply),
    Recorded(Result<(), CommitError>),
    Leased(Vec<BatchInfo>),
    /// An image or its first page, and the total size in bytes.
    Image(Vec<u8>, u64),
    Fenced(Fenced),
    State(Box<State>),
    Listed(Vec<TransactionInfo>),
    /// The server rejected the request.
    Error(ErrorCode, u64),
}

impl Client {
    pub fn session(&self) -> u64 {
        self.session
    }

    pub fn connection(&self) -> Option<u64> {
        self.link.as_ref().map(|link| link.connection)
    }

    /// Active readers: the transaction if any, the snapshot, and the expiry of a snapshot without a transaction.
    pub fn readers(&self) -> impl Iterator<Item = (Option<WritePointer>, &Arc<Snapshot>, u64)> {
        self.workers.iter().filter_map(Worker::reader)
    }

    /// Batches that a worker may still write, each with the end of its lease.
    pub fn appliers(&self) -> impl Iterator<Item = (WritePointer, u64)> {
        self.workers.iter().filter_map(Worker::applier)
    }

    /// Transactions that may still write, each with its deadline.
    pub fn writers(&self) -> impl Iterator<Item = (WritePointer, u64)> {
        self.workers.iter().filter_map(Worker::writer)
    }

    /// Descriptions of the busy workers, for a report.
    pub fn busy(&self) -> impl Iterator<Item = String> + '_ {
        self.workers.iter().filter(|worker| !worker.is_idle()).map(Worker::describe)
    }
}

impl World {
    /// Adds a client, or replaces a dead one.
    pub fn add_client(&mut self, slot: usize) {
        let workers = (0..self.knobs.workers).map(|_| Worker::default()).collect();
        let session = self.rng.u64(1..1 << 62);
        let client = Client { session, link: None, attempt: 0, failures: 0, kept: None, left_us: 0, workers };
        match self.clients.get_mut(slot) {
            Some(old) => {
                let attempt = old.attempt;
                *old = Client { attempt, ..client };
            }
            None => self.clients.push(client),
        }
        self.connect_later(slot, 0);
        for worker in 0..self.knobs.workers {
            self.idle(slot, worker);
        }
    }

    fn connect_later(&mut self, client: usize, delay_us: u64) {
        let at = self.now() + delay_us;
        self.clients[client].attempt += 1;
        let attempt = self.clients[client].attempt;
        self.queue.push(at, Event::Connect { client, attempt });
    }

    pub fn connect(&mut self, client: usize, attempt: u64) -> CheckResult {
        if self.clients[client].attempt != attempt || self.clients[client].link.is_some() {
            return Ok(());
        }
        if self.server.is_none() {
            self.clients[client].failures += 1;
            let pause_us = 2_000u64 << self.clients[client].failures.min(6);
            let delay_us = self.rng.u64(pause_us / 2..=pause_us);
            self.connect_later(client, delay_us);
            return Ok(());
        }
        self.last_connection += 1;
        let connection = self.last_connection;
        self.connections.insert(connection, Connection::new(client));
        let send_capacity = self.knobs.window_bytes;
        if let Some(server) = self.server.as_mut() {
            server.pipeline.network().open(connection, send_capacity);
        }
        self.wake_server(self.knobs.turn_us);
        let me = &mut self.clients[client];
        me.failures = 0;
        let mut session = Session::new(&Hello::new(me.session));
        session.set_current_snapshot(me.kept.take());
        let gone_us = self.clock.now_us() - me.left_us;
        let grace_us = self.knobs.limits.grace_ms * 1_000;
        self.probes.hit_if(me.left_us > 0 && gone_us < grace_us, Probe::BackInGrace);
        me.link = Some(Link {
            connection,
            session,
            waiting: FxHashMap::default(),
            chains: FxHashMap::default(),
            store: SequencerId(0),
            will_flush: false,
        });
        self.note("connect", &[("client", client as u64), ("connection", connection)]);
        for worker in 0..self.clients[client].workers.len() {
            self.put(client, worker);
        }
        self.flush_soon(client);
        Ok(())
    }

    fn flush_soon(&mut self, client: usize) {
        let delay_us = self.rng.u64(..100);
        if let Some(link) = self.clients[client].link.as_mut().filter(|link| !link.will_flush) {
            link.will_flush = true;
            self.queue.push(self.clock.now_us() + delay_us, Event::Flush { client });
        }
    }

    pub fn flush(&mut self, client: usize) -> CheckResult {
        let Some(link) = self.clients[client].link.as_mut() else { return Ok(()) };
        link.will_flush = false;
        let mut bytes = Vec::new();
        link.session.take_output(&mut bytes);
        let connection = link.connection;
        if !bytes.is_empty() {
            self.send_to_server(connection, bytes);
        }
        Ok(())
    }

    /// Starts a worker's call, which is sent as soon as there is a connection.
    pub fn start_call(&mut self, client: usize, worker: usize, call: Call) {
        let now_us = self.now();
        self.clients[client].workers[worker].set_call(call, now_us);
        let step = self.clients[client].workers[worker].step();
        if let Some(tx) = call.tx()
            && let Some(known) = self.reference.transaction_mut(tx)
        {
            let requested = &mut known.requested;
            requested.abort |= matches!(call, Call::Abort(_));
            requested.invalidate |= matches!(call, Call::Invalidate(_));
            requested.settle |= matches!(call, Call::Settle(_));
            requested.truncate |= matches!(call, Call::Truncate(_));
            requested.applied |= if let Call::Applied(_, parts) = call { parts } else { 0 };
        }
        self.reference.asked(call);
        if matches!(call, Call::Fence(_)) {
            let open = self.reference.unended().collect();
            self.fences.insert(step, open);
        }
        let at = self.now() + self.knobs.call_us;
        self.queue.push(at, Event::TimeOut { client, worker, step });
        self.put(client, worker);
    }

    /// Puts a worker's call into the session.
    fn put(&mut self, client: usize, worker: usize) {
        let context = self.context(client, worker);
        let me = &mut self.clients[client];
        let Some(link) = me.link.as_mut() else { return };
        let (session, worker_state) = (&mut link.session, &mut me.workers[worker]);
        let Some(call) = worker_state.call() else { return };
        let slot = match call {
            Call::Begin(count) => {
                let (options, label) = (worker_state.options(), worker_state.label().map(Arc::from));
                let queue = worker_state.job.as_ref().and_then(|job| job.queue);
                let queued = queue.and_then(|queue| session.begin_queued(options, label.as_ref(), queue));
                Ok(queued.unwrap_or_else(|| session.begin_as(options, label.as_ref(), count)))
            }
            Call::Snapshot => Ok(session.snapshot()),
            Call::Timestamps(count) => Ok(session.timestamps(count)),
            Call::Fence(timeout_ms) => Ok(session.fence(timeout_ms)),
            Call::State => Ok(session.state()),
            Call::List(kind) => Ok(session.list(&ListRequest { kind, after: WritePointer(0), max: LISTED_MAX })),
            Call::Check(tx) => session.can_commit(tx, worker_state.changes()),
            Call::Checkpoint(tx, number) => Ok(session.checkpoint(tx, number)),
            Call::Commit(tx, is_checked) => session.commit(tx, worker_state.submission(is_checked)),
            Call::Abort(tx) => Ok(session.abort(tx)),
            Call::Invalidate(tx) => Ok(session.invalidate(tx)),
            Call::Settle(tx) => Ok(session.settle(tx)),
            Call::Status(tx) => Ok(session.status(tx)),
            Call::Truncate(tx) => Ok(session.truncate(tx)),
            Call::TruncateBefore(bound) => Ok(session.truncate_before(bound)),
            Call::Store(request) => Ok(session.store(request)),
            Call::Record(tx) => {
                let (changes, checkpoints) =
                    (worker_state.changes().clone(), worker_state.submission(false).checkpoints);
                let parts = worker_state.parts();
                let parts = parts.iter().map(|(store, writes)| (*store, &writes[..])).collect();
                let record = RecordRequest { tx, blind: false, checkpoints, changes, parts };
                Ok(session.batch(&BatchRequest::Record(Box::new(record))))
            }
            Call::Lease => {
                Ok(session.batch(&BatchRequest::Lease { stores: PARTS.into(), max: 1, lease_ms: BATCH_LEASE_MS_MAX }))
            }
            Call::Applied(tx, parts) => Ok(session.batch(&BatchRequest::Applied { tx, parts })),
            Call::Retry(tx) => Ok(session.batch(&BatchRequest::Manage { tx, act: BatchAction::Retry })),
            Call::Reset => Ok(session.reset(link.store)),
            Call::Image => Ok(session.image(ImageRequest { number: 0, offset: 0 })),
        };
        let slot = slot.expect("change sets are small");
        worker_state.set_sent();
        let waiting = Waiting { index: slot.index, worker, step: worker_state.step(), call, context, chain: None };
        link.waiting.entry(slot.request).or_default().push(waiting);
        self.flush_soon(client);
        if matches!(call, Call::Commit(..)) {
            self.chain_sometimes(client, worker);
        }
    }

    /// Puts the begin of `job` behind the worker's commit. Returns false before the server's hello has come.
    pub fn put_chained(&mut self, client: usize, worker: usize, job: &Job, step: u64) -> bool {
        let context = CallContext { label: job.label, ..self.context(client, worker) };
        let me = &mut self.clients[client];
        let Some(link) = me.link.as_mut() else { return false };
        let label = job.label.map(Arc::from);
        let Some(slot) = link.session.begin_chained(job.options, label.as_ref(), 1) else { return false };
        let (chain, commit_step) = (Some(step), me.workers[worker].step());
        let commit = link.waiting.values_mut().flatten().find(|waiting| waiting.step == commit_step);
        commit.expect("the commit was just put").chain = chain;
        let waiting = Waiting { index: slot.index, worker, step, call: Call::Begin(1), context, chain };
        link.waiting.entry(slot.request).or_default().push(waiting);
        true
    }

    /// Checks the reply to a chained begin or to its commit.
    fn chain_answered(&mut self, client: usize, worker: usize, chain: u64, result: &CallResult) -> CheckResult {
        let me = &mut self.clients[client];
        let Some(link) = me.link.as_mut() else { return Ok(()) };
        let check = link.chains.entry(chain).or_default();
        match result {
            CallResult::Committed(outcome) => check.commit_answered(outcome),
            CallResult::Begun(Ok((tx, snapshot))) => {
                check.begun(snapshot)?;
                if me.workers[worker].step() != chain {
                    self.abort_unused(client, worker, chain, *tx);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Aborts the transaction of a chained begin that no worker waits for, as the real client does.
    fn abort_unused(&mut self, client: usize, worker: usize, step: u64, tx: WritePointer) {
        if let Some(known) = self.reference.transaction_mut(tx) {
            known.requested.abort = true;
        }
        let context = CallContext { has_ended: false, ..self.context(client, worker) };
        let Some(link) = self.clients[client].link.as_mut() else { return };
        let slot = link.session.abort(tx);
        let waiting = Waiting { index: slot.index, worker, step, call: Call::Abort(tx), context, chain: None };
        link.waiting.entry(slot.request).or_default().push(waiting);
        self.flush_soon(client);
    }

    fn context(&self, client: usize, worker: usize) -> CallContext {
        let me = &self.clients[client];
        let tx = me.workers[worker].call().and_then(Call::tx);
        let has_ended = tx.and_then(|tx| self.reference.tx_state(tx)).is_some_and(|tx_state| tx_state.has_ended());
        let wall_ms = if self.clock.has_stepped() { 0 } else { self.clock.wall_ms() };
        CallContext {
            acked_csn: self.acked_csn,
            issued_pointer: self.issued_pointer,
            has_ended,
            wall_ms,
            session: me.session,
            label: me.workers[worker].label(),
            stores_removed: self.reference.maintenance.removed,
        }
    }

    /// Processes bytes from the server.
    pub fn receive(&mut self, client: usize, bytes: &[u8]) -> CheckResult {
        if let Some(link) = self.clients[client].link.as_mut() {
            link.session.receive(bytes);
        }
        loop {
            let Some(link) = self.clients[client].link.as_mut() else { return Ok(()) };
            let (session, waiting) = (&mut link.session, &mut link.waiting);
            let (request, answer) = match session.next_answer() {
                Ok(Some(answer)) => answer,
                Ok(None) => return Ok(()),
                Err(error) => return violation(invariants::PROTOCOL, error.to_string()),
            };
            if let Answer::Error(error) = &answer {
                self.probes.hit_if(error.code == ErrorCode::TooManyConnections, Probe::TooManyConnections);
            }
            if let Answer::Hello(hello) = &answer {
                link.store = hello.store;
            }
            if request == 0 || matches!(answer, Answer::Hello(_)) {
                continue;
            }
            let mut asked = waiting.remove(&request).unwrap_or_default();
            asked.sort_by_key(|waiting| waiting.index);
            let result = unpack(&answer, &asked);
            drop(answer);
            if result.len() != asked.len() {
                return violation(
                    invariants::PROTOCOL,
                    format!("a reply has {} results for {} calls", result.len(), asked.len()),
                );
            }
            for (Waiting { worker, step, call, context, chain, .. }, result) in asked.into_iter().zip(result) {
                self.check_reply(call, &result, &context, step)?;
                if let Some(chain) = chain {
                    self.clients[client].workers[worker].forget_next(step);
                    self.chain_answered(client, worker, chain, &result)?;
                }
                self.answered(client, worker, step, call, result)?;
            }
        }
    }

    pub fn client_sees_end(&mut self, connection: u64) -> CheckResult {
        let Some(channel) = self.connections.remove(&connection) else { return Ok(()) };
        let client = channel.client;
        if self.clients[client].connection() == Some(connection) {
            self.note("client sees end", &[("connection", connection), ("client", client as u64)]);
            self.connection_lost(client);
            let delay_us = self.rng.u64(..3_000);
            self.connect_later(client, delay_us);
        }
        Ok(())
    }

    /// Drops the connection. The server may have executed the requests already sent.
    fn connection_lost(&mut self, client: usize) {
        let now = self.now();
        let me = &mut self.clients[client];
        let Some(link) = me.link.take() else { return };
        me.kept = link.session.current_snapshot().cloned();
        me.left_us = now;
        me.workers.iter_mut().for_each(Worker::connection_lost);
    }

    /// Replaces a client that dies. The server may not notice the disconnect for a while.
    pub fn replace_client(&mut self, client: usize) {
        self.note("client died", &[("client", client as u64)]);
        if let Some(connection) = self.clients[client].connection() {
            self.cut(connection);
        }
        self.add_client(client);
    }
}

impl Call {
    /// The transaction that the call refers to.
    pub fn tx(self) -> Option<WritePointer> {
        match self {
            Call::Begin(_)
            | Call::Snapshot
            | Call::Timestamps(_)
            | Call::Fence(_)
            | Call::State
            | Call::List(_)
            | Call::TruncateBefore(_)
            | Call::Store(_)
            | Call::Lease
            | Call::Image
            | Call::Reset => None,
            Call::Check(tx)
            | Call::Checkpoint(tx, _)
            | Call::Commit(tx, _)
            | Call::Abort(tx)
            | Call::Invalidate(tx)
            | Call::Settle(tx)
            | Call::Status(tx)
            | Call::Record(tx)
            | Call::Applied(tx, _)
            | Call::Retry(tx)
            | Call::Truncate(tx) => Some(tx),
        }
    }
}

/// Splits a reply into one result for each call, in index order.
fn unpack(answer: &Answer<'_>, asked: &[Waiting]) -> Vec<CallResult> {
    let indices = asked.iter().map(|waiting| waiting.index);
    let pointer = |first: WritePointer, index: u32| WritePointer(first.0 + u64::from(index));
    match answer {
        Answer::Begun(Ok(begun)) => indices
            .map(|index| CallResult::Begun(Ok((pointer(begun.block.first, index), begun.snapshot.clone()))))
            .collect(),
        Answer::Begun(Err(error)) => indices.map(|_| CallResult::Begun(Err(*error))).collect(),
        Answer::Committed(outcomes) => outcomes.clone().map(CallResult::Committed).collect(),
        Answer::Aborted(statuses) | Answer::Status(statuses) | Answer::Settled(statuses) => {
            statuses.clone().map(CallResult::Status).collect()
        }
        Answer::Invalidated(ended) => ended.iter().map(CallResult::Ended).collect(),
        Answer::Truncated(forgotten) => forgotten.iter().map(|_| CallResult::Truncated).collect(),
        Answer::TruncatedBefore(truncated) => indices.map(|_| CallResult::TruncatedBefore(*truncated)).collect(),
        Answer::Reset(floor) => indices.map(|_| CallResult::Reset(*floor)).collect(),
        Answer::Batch(reply) => indices.map(|_| batch_result(reply)).collect(),
        Answer::Store(reply) => indices.map(|_| CallResult::Store(reply.clone())).collect(),
        Answer::Image(page) => indices.map(|_| CallResult::Image(page.bytes.to_vec(), page.total)).collect(),
        Answer::Snapshot(snapshot) => indices.map(|_| CallResult::Snapshot(snapshot.clone())).collect(),
        Answer::Timestamps(Ok(block)) => {
            indices.map(|index| CallResult::Timestamps(Ok(pointer(block.first, index)))).collect()
        }
        Answer::Timestamps(Err(error)) => indices.map(|_| CallResult::Timestamps(Err(*error))).collect(),
        Answer::Checked(checks) => checks.clone().map(CallResult::Checked).collect(),
        Answer::Checkpoints(pointers) => pointers.clone().map(CallResult::Checkpoint).collect(),
        Answer::Fenced(fenced) => indices.map(|_| CallResult::Fenced(*fenced)).collect(),
        Answer::State(state) => indices.map(|_| CallResult::State(Box::new(state.clone()))).collect(),
        Answer::List(listing) => indices.map(|_| CallResult::Listed(listing.clone().collect())).collect(),
        Answer::Error(error) => indices.map(|_| CallResult::Error(error.code, error.asked)).collect(),
        _ => Vec::new(),
    }
}

fn batch_result(reply: &BatchReply) -> CallResult {
    match reply {
        BatchReply::Recorded(recorded) => CallResult::Recorded(recorded.clone().map(|_| ())),
        BatchReply::Leased(lines) | BatchReply::Listed(lines) => CallResult::Leased(lines.clone()),
        BatchReply::Applied(status) | BatchReply::Failed(status) | BatchReply::Managed(status) => {
            CallResult::Status(*status)
        }
    }
}
