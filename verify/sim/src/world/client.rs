//! Simulated clients.
//!
//! They handle a lost connection as the real client does: they find the leader, resend idempotent requests, repeat a commit
//! and accept the second reply, and settle a commit that remains in doubt.

use std::sync::Arc;

use rustc_hash::FxHashMap;
use seriatim_client::{Answer, AnyAnswer, Session};
use seriatim_core::feed::{FeedRequest, FeedWrites};
use seriatim_core::{BATCH_LEASE_MS_MAX, Snapshot, WritePointer};
use seriatim_net::Clock;
use seriatim_wire::{
    BatchAction, BatchRequest, ErrorCode, Hello, ImageRequest, ListRequest, RecordRequest, SequencerId,
};

use crate::call::{Call, CallContext, CallResult, LISTED_MAX, unpack};
use crate::chain::ChainCheck;
use crate::invariants;
use crate::job::{Job, Role};
use crate::network::{Arrival, node_at};
use crate::probes::Probe;
use crate::queue::Event;
use crate::store::PARTS;
use crate::violation::{CheckResult, violation};
use crate::world::worker::Worker;
use crate::world::worker::task_calls::Payload;
use crate::world::{Phase, World};

/// A session, its connection and the workers that share it.
pub(crate) struct Client {
    pub role: Role,
    session: u64,
    link: Option<Link>,
    /// The node of the connection, or the next one to try.
    pub target: usize,
    attempt: u64,
    /// Connection attempts since the last reply to a call.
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
    store: Option<SequencerId>,
    will_flush: bool,
    /// Time at which the server was last heard.
    heard_us: u64,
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
    /// What [`Call::Feed`] has asked.
    request: Option<FeedRequest>,
}

impl Client {
    pub fn session(&self) -> u64 {
        self.session
    }

    pub fn connection(&self) -> Option<u64> {
        self.link.as_ref().map(|link| link.connection)
    }

    pub fn connection_to(&self, node: usize) -> Option<u64> {
        self.connection().filter(|_| self.target == node)
    }

    /// True if the client is connected and has heard nothing since `at_us`.
    pub fn is_unanswered_since(&self, at_us: u64) -> bool {
        self.link.as_ref().is_some_and(|link| link.heard_us <= at_us)
    }

    pub fn is_idle(&self) -> bool {
        self.workers.iter().all(Worker::is_idle)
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
    pub fn add_client(&mut self, role: Role) {
        let client = self.new_client(role, 0);
        self.clients.push(client);
        self.start_client(self.clients.len() - 1);
    }

    /// Replaces a client that dies. The server may not notice the disconnect for a while.
    pub fn replace_client(&mut self, client: usize) {
        self.note("client died", &[("client", client as u64)]);
        if let Some(connection) = self.clients[client].connection() {
            self.cut(connection);
        }
        let mut new = self.new_client(self.clients[client].role, self.clients[client].attempt);
        // A `Db` adds workers as it needs them, and events may still name them.
        new.workers.resize_with(self.clients[client].workers.len(), Worker::default);
        self.clients[client] = new;
        self.start_client(client);
    }

    fn new_client(&mut self, role: Role, attempt: u64) -> Client {
        let count = if matches!(role, Role::Operator | Role::Db) { 1 } else { self.knobs.work.workers };
        let (session, workers) = (self.rng.u64(1..1 << 62), (0..count).map(|_| Worker::default()).collect());
        Client { role, session, link: None, target: 0, attempt, failures: 0, kept: None, left_us: 0, workers }
    }

    fn start_client(&mut self, client: usize) {
        self.reconnect(client, Some(0));
        (0..self.clients[client].workers.len()).for_each(|worker| self.idle(client, worker));
        if self.clients[client].role == Role::Db {
            self.start_db(client);
        }
    }

    /// Schedules a connection to `target` at once, or else to the next node with exponential backoff.
    fn reconnect(&mut self, client: usize, target: Option<usize>) {
        let me = &mut self.clients[client];
        // Writers find a new leader while readers still talk to the old one.
        let doublings = me.failures.min(if me.role == Role::Writer && self.phase == Phase::Safety { 3 } else { 6 });
        let longest_us = 3_000 << if target.is_some() { 0 } else { doublings };
        me.target = target.unwrap_or((me.target + 1) % self.nodes.len());
        (me.attempt, me.failures) = (me.attempt + 1, me.failures + 1);
        let at = self.clock.now_us() + self.rng.u64(longest_us / 8..=longest_us);
        self.queue.push(at, Event::Connect { client, attempt: me.attempt });
    }

    /// A client without a connection tries this node now.
    pub fn connect_to(&mut self, client: usize, node: usize) {
        self.clients[client].target = node;
        self.connect(client, self.clients[client].attempt);
    }

    pub fn connect(&mut self, client: usize, attempt: u64) {
        let (me, node) = (&self.clients[client], self.clients[client].target);
        if me.attempt != attempt || me.link.is_some() {
            return;
        }
        let Some(connection) = self.open_connection(client, node) else { return self.reconnect(client, None) };
        let (now, me) = (self.clock.now_us(), &mut self.clients[client]);
        let mut session = Session::with_hello(|out, id| Hello::new(me.session).encode_for_lasting_session(out, id));
        session.set_current_snapshot(me.kept.take());
        let is_in_grace = me.left_us > 0 && now - me.left_us < self.knobs.limits.grace_ms * 1_000;
        self.probes.hit_if(is_in_grace, Probe::BackInGrace);
        let (waiting, chains) = Default::default();
        me.link = Some(Link { connection, session, waiting, chains, store: None, will_flush: false, heard_us: now });
        self.note("connect", &[("client", client as u64), ("node", node as u64), ("connection", connection)]);
        for worker in 0..self.clients[client].workers.len() {
            self.put(client, worker);
        }
        self.flush_soon(client);
    }

    /// Makes the node's readers send a ping now, so that its next turn reads their connections. They send their next
    /// requests before that turn ends at `over_us`.
    pub fn ping_from_readers(&mut self, node: usize, over_us: u64) {
        for client in 0..self.clients.len() {
            let me = &mut self.clients[client];
            let Some(link) = me.link.as_mut().filter(|_| me.role == Role::Reader && me.target == node) else {
                continue;
            };
            let (connection, mut bytes) = (link.connection, Vec::new());
            if self.connections.is_drained(connection, self.clock.now_us()) {
                link.session.ping(b"");
                link.session.take_output(&mut bytes);
                self.arrive(node, connection, Arrival::Bytes(bytes));
                for worker in 0..self.clients[client].workers.len() {
                    let at = self.rng.u64(self.now()..over_us);
                    self.idle_until(client, worker, at);
                }
            }
        }
    }

    fn flush_soon(&mut self, client: usize) {
        let delay_us = self.rng.u64(..100);
        if let Some(link) = self.clients[client].link.as_mut().filter(|link| !link.will_flush) {
            link.will_flush = true;
            self.queue.push(self.clock.now_us() + delay_us, Event::Flush { client });
        }
    }

    pub fn flush(&mut self, client: usize) {
        let Some(link) = self.clients[client].link.as_mut() else { return };
        link.will_flush = false;
        let mut bytes = Vec::new();
        link.session.take_output(&mut bytes);
        let connection = link.connection;
        if !bytes.is_empty() {
            self.send_to_server(connection, bytes);
        }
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
            self.received.fence_requested(step, self.reference.unended().collect());
        }
        // The server gives up a membership change by itself, after some seconds.
        let at = self.now() + if matches!(call, Call::Manage(_)) { 6_000_000 } else { self.knobs.work.call_us };
        self.queue.push(at, Event::TimeOut { client, worker, step });
        self.put(client, worker);
    }

    /// Puts a worker's call into the session.
    fn put(&mut self, client: usize, worker: usize) {
        let context = self.context(client, worker);
        let me = &mut self.clients[client];
        let Some(link) = me.link.as_mut() else { return };
        let (session, worker_state) = (&mut link.session, &mut me.workers[worker]);
        // Only the server's hello says that it has feeds.
        let Some(call) = worker_state.call().filter(|_| me.role != Role::Db || link.store.is_some()) else { return };
        if self.rng.u8(..16) == 0 {
            // A reply that needs neither a lease nor the disk comes first.
            session.ping(b"");
        }
        let slot = match call {
            Call::Begin(count) => {
                let (options, label) = (worker_state.options(), worker_state.label().map(Arc::from));
                let job = worker_state.job.as_mut().expect("a begin has a job");
                let priority = job.priority.as_ref();
                let queued =
                    job.queue.and_then(|queue| session.begin_with_priority(options, label.as_ref(), queue, priority));
                // Before the server's hello, a begin cannot queue.
                job.priority.take_if(|_| queued.is_none());
                job.priority.iter().for_each(|priority| self.received.reservation_requested(&priority.reserved));
                Ok(queued.unwrap_or_else(|| session.begin_as(options, label.as_ref(), count)))
            }
            Call::Snapshot => Ok(session.snapshot()),
            Call::Timestamps(count) => Ok(session.timestamps(count)),
            Call::Fence(timeout_ms) => Ok(session.fence(timeout_ms)),
            Call::State => Ok(session.state()),
            Call::List(kind) => Ok(session.list(&ListRequest { kind, after: WritePointer(0), max: LISTED_MAX })),
            Call::Check(tx) => session.can_commit(tx, worker_state.changes()),
            Call::Checkpoint(tx, number) => Ok(session.checkpoint(tx, number)),
            Call::Commit(tx, is_checked) => match worker_state.task.as_ref().map(|task| &task.payload) {
                Some(Payload::Writes(feed, staged, bytes)) => {
                    let writes = FeedWrites { feed: *feed, staged: *staged, bytes };
                    let put = session.commit_with_writes(tx, worker_state.submission(is_checked), &writes);
                    Ok(put.expect("the server has feeds"))
                }
                _ => session.commit(tx, worker_state.submission(is_checked)),
            },
            Call::Feed => {
                let request = worker_state.task.as_ref().and_then(|task| task.payload.request());
                Ok(session.feed(request.expect("the call has a request")).expect("the server has feeds"))
            }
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
            Call::Manage(operation) => Ok(operation.put(session)),
            Call::Reset => Ok(session.reset(link.store.unwrap_or(SequencerId(0)))),
            Call::Image => Ok(session.image(ImageRequest { number: 0, offset: 0 })),
        };
        let slot = slot.expect("change sets are small");
        worker_state.set_sent();
        if matches!(call, Call::Commit(..) | Call::Record(_)) {
            let is_elsewhere = std::mem::replace(&mut worker_state.commit_node, me.target) != me.target;
            self.probes.hit_if(is_elsewhere && worker_state.is_in_doubt(), Probe::CommitRepeatedElsewhere);
        }
        let request = worker_state.task.as_ref().and_then(|task| task.payload.request()).cloned();
        let waiting =
            Waiting { index: slot.index, worker, step: worker_state.step(), call, context, chain: None, request };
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
        let waiting = Waiting { index: slot.index, worker, step, call: Call::Begin(1), context, chain, request: None };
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
        let waiting =
            Waiting { index: slot.index, worker, step, call: Call::Abort(tx), context, chain: None, request: None };
        link.waiting.entry(slot.request).or_default().push(waiting);
        self.flush_soon(client);
    }

    fn context(&self, client: usize, worker: usize) -> CallContext {
        let me = &self.clients[client];
        let tx = me.workers[worker].call().and_then(Call::tx);
        let has_ended = tx.and_then(|tx| self.reference.tx_state(tx)).is_some_and(|tx_state| tx_state.has_ended());
        let wall_ms = if self.clock.has_stepped() || self.knobs.is_cluster() { 0 } else { self.clock.wall_ms() };
        CallContext {
            acked_csn: self.received.csn(),
            issued_pointer: self.received.pointer(),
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
            link.heard_us = self.clock.now_us();
        }
        loop {
            let Some(link) = self.clients[client].link.as_mut() else { return Ok(()) };
            let (session, waiting) = (&mut link.session, &mut link.waiting);
            let (request, answer) = match session.next_any_answer() {
                Ok(Some(answer)) => answer,
                Ok(None) => return Ok(()),
                Err(error) => return violation(invariants::PROTOCOL, error.to_string()),
            };
            if let AnyAnswer::Plain(Answer::Error(error)) = &answer {
                self.probes.hit_if(error.code == ErrorCode::TooManyConnections, Probe::TooManyConnections);
                if matches!(error.code, ErrorCode::NotLeader | ErrorCode::ShuttingDown) {
                    let leader = node_at(error.message);
                    self.probes.hit(if leader.is_some() { Probe::Redirected } else { Probe::NobodyLeads });
                    drop(answer);
                    self.disconnect(client, leader);
                    return Ok(());
                }
            }
            if let AnyAnswer::Plain(Answer::Hello(hello)) = &answer {
                link.store = Some(hello.store);
                drop(answer);
                if self.clients[client].role == Role::Db {
                    (0..self.clients[client].workers.len()).for_each(|worker| self.put(client, worker));
                }
                continue;
            }
            if request == 0 {
                continue;
            }
            let mut asked = waiting.remove(&request).unwrap_or_default();
            asked.sort_by_key(|waiting| waiting.index);
            let result = unpack(&answer, asked.iter().map(|waiting| waiting.index));
            drop(answer);
            if result.len() != asked.len() {
                return violation(
                    invariants::PROTOCOL,
                    format!("a reply has {} results for {} calls", result.len(), asked.len()),
                );
            }
            for (Waiting { worker, step, call, context, chain, request, .. }, result) in asked.into_iter().zip(result) {
                self.clients[client].failures = 0;
                self.check_reply(client, call, &result, &context, step)?;
                if let CallResult::Feed(reply) = &result {
                    self.check_feed_reply(request.as_ref(), reply, &context)?;
                }
                if let Some(chain) = chain {
                    self.clients[client].workers[worker].forget_next(step);
                    self.chain_answered(client, worker, chain, &result)?;
                }
                self.answered(client, worker, step, call, result)?;
            }
        }
    }

    pub fn client_sees_end(&mut self, connection: u64) {
        let Some(client) = self.connections.remove(connection) else { return };
        if self.clients[client].connection() == Some(connection) {
            self.note("client sees end", &[("connection", connection), ("client", client as u64)]);
            self.connection_lost(client, None);
        }
    }

    /// Closes the connection and opens another, to `target` if given.
    pub fn disconnect(&mut self, client: usize, target: Option<usize>) {
        let Some(connection) = self.clients[client].connection() else { return };
        self.note("disconnect", &[("connection", connection), ("client", client as u64)]);
        self.close_at_server(connection);
        self.connection_lost(client, target);
    }

    /// Drops the connection. The server may have executed the requests already sent.
    fn connection_lost(&mut self, client: usize, target: Option<usize>) {
        let me = &mut self.clients[client];
        let Some(link) = me.link.take() else { return };
        (me.kept, me.left_us) = (link.session.current_snapshot().cloned(), self.clock.now_us());
        (0..me.workers.len()).for_each(|worker| self.call_interrupted(client, worker));
        self.reconnect(client, target);
    }
}
