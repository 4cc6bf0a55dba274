//! Simulated clients of a cluster.
//!
//! After losing a connection, a client resends its request to the current leader. It either repeats an in-doubt commit
//! and accepts the second reply, or settles it.

use std::sync::Arc;

use seriatim_client::{Answer, ProtocolError, Session};
use seriatim_core::{
    BeginError, BeginOptions, ChangeId, ChangeSet, CommitError, CommitNumber, Snapshot, Status, WritePointer,
};
use seriatim_wire::{ErrorCode, Hello, MembersRefusal};

use super::checker::Reported;
use super::node::Node;
use super::operator::AdminOperation;
use super::{Cluster, Event};
use crate::chain::ChainCheck;
use crate::hot_keys::draw_queue;
use crate::invariants;
use crate::network::Arrival;
use crate::probes::Probe;
use crate::store::{PLAIN, change_id};
use crate::violation::{CheckResult, violation};
use crate::world::Phase;

/// A session that follows the leader and makes one call at a time.
pub(super) struct Client {
    index: usize,
    session: u64,
    link: Option<Link>,
    /// The node to try next.
    target: usize,
    attempt: u64,
    /// Consecutive failed connection attempts.
    failures: u32,
    /// The newest snapshot from the previous connection.
    kept: Option<Arc<Snapshot>>,
    /// Step counter, to recognize stale wake-ups and timeouts.
    step: u64,
    pending: Option<PendingCall>,
    tx: Option<Transaction>,
    /// The client changes the membership and runs no transactions.
    pub is_operator: bool,
    /// The client has committed since the faults stopped.
    pub has_finished: bool,
}

struct Link {
    connection: u64,
    node: usize,
    session: Session,
    /// The latest commit with a chained begin.
    chain: Option<Chain>,
}

/// A commit and the chained begin that was sent with it.
struct Chain {
    commit: u64,
    /// The begin's request ID, until it is answered.
    begin: Option<u64>,
    context: CallContext,
    check: ChainCheck,
}

/// A call that awaits its reply.
struct PendingCall {
    call: Call,
    /// The request ID, once the call is sent.
    request: Option<u64>,
    context: CallContext,
}

/// The results that any client had received when a call was sent.
#[derive(Clone, Copy, Default)]
struct CallContext {
    csn: u64,
    pointer: u64,
    reported: Reported,
}

/// A client's current transaction.
struct Transaction {
    tx: WritePointer,
    changes: ChangeSet,
    /// The node and connection to which the commit was last sent.
    commit_sent_to: Option<(usize, u64)>,
}

/// A request from a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Call {
    Begin,
    Commit(WritePointer),
    Abort(WritePointer),
    Invalidate(WritePointer),
    Settle(WritePointer),
    Status(WritePointer),
    Snapshot,
    Timestamps(u64),
    Change(AdminOperation),
}

/// The result of a call.
#[derive(Debug)]
enum CallResult {
    Begun(Result<(WritePointer, Arc<Snapshot>), BeginError>),
    Committed(Result<CommitNumber, CommitError>),
    Status(Status),
    Invalidated(bool),
    Snapshot(Arc<Snapshot>),
    Timestamps(Result<WritePointer, BeginError>),
    Changed(Result<(), MembersRefusal>),
    /// The server rejected the request with this code and message.
    Error(ErrorCode, String),
}

impl Client {
    pub fn connection(&self) -> Option<u64> {
        self.link.as_ref().map(|link| link.connection)
    }

    pub fn has_finished(&self) -> bool {
        self.is_operator || (self.has_finished && self.pending.is_none() && self.tx.is_none())
    }

    /// True if the client mostly commits. The others mostly read, so they do not block on a leader that has lost its
    /// quorum.
    pub fn is_writer(&self) -> bool {
        self.index % 2 == 1
    }

    /// True if no call is pending.
    pub fn is_idle(&self) -> bool {
        self.pending.is_none()
    }

    pub fn describe(&self) -> String {
        let call = self.pending.as_ref().map(|pending| &pending.call);
        let node = self.link.as_ref().map(|link| link.node);
        format!("{} waits for {call:?} from node {node:?}", self.index)
    }
}

impl Call {
    fn tx(&self) -> Option<WritePointer> {
        match self {
            Call::Commit(tx) | Call::Abort(tx) | Call::Invalidate(tx) | Call::Settle(tx) | Call::Status(tx) => {
                Some(*tx)
            }
            Call::Begin | Call::Snapshot | Call::Timestamps(_) | Call::Change(_) => None,
        }
    }
}

impl Cluster {
    /// Adds a client. The first one is the operator.
    pub fn add_client(&mut self) {
        let index = self.clients.len();
        self.clients.push(Client {
            index,
            session: self.rng.u64(1..1 << 62),
            link: None,
            target: 0,
            attempt: 0,
            failures: 0,
            kept: None,
            step: 0,
            pending: None,
            tx: None,
            is_operator: index == 0,
            has_finished: false,
        });
        self.connect_later(index, 0);
        self.idle(index);
    }

    fn connect_later(&mut self, client: usize, delay_us: u64) {
        let at = self.now() + delay_us;
        self.clients[client].attempt += 1;
        let attempt = self.clients[client].attempt;
        self.queue.push(at, Event::Connect { client, attempt });
    }

    /// Tries the next node, with exponential backoff.
    fn try_next(&mut self, client: usize) {
        let nodes = self.nodes.len();
        let me = &mut self.clients[client];
        me.target = (me.target + 1) % nodes;
        me.failures += 1;
        let pause_us = 5_000u64 << me.failures.min(if me.is_writer() && self.phase == Phase::Safety { 2 } else { 5 });
        let delay_us = self.rng.u64(pause_us / 2..=pause_us);
        self.connect_later(client, delay_us);
    }

    /// A client without a connection tries this member at once.
    pub fn connect_to(&mut self, client: usize, node: usize) -> CheckResult {
        self.clients[client].target = node;
        self.connect(client, self.clients[client].attempt)
    }

    pub fn connect(&mut self, client: usize, attempt: u64) -> CheckResult {
        let (me, node) = (&self.clients[client], self.clients[client].target);
        if me.attempt != attempt || me.link.is_some() {
            return Ok(());
        }
        let Some(connection) = self.open_connection(client, node) else {
            self.try_next(client);
            return Ok(());
        };
        let me = &mut self.clients[client];
        let mut session = Session::new(&Hello::new(me.session));
        session.set_current_snapshot(me.kept.take());
        me.link = Some(Link { connection, node, session, chain: None });
        self.note("connect", &[("client", client as u64), ("node", node as u64), ("connection", connection)]);
        self.put(client);
        self.flush(client);
        Ok(())
    }

    /// Schedules a client's next step after its think time.
    pub fn idle(&mut self, client: usize) {
        let is_operator = self.clients[client].is_operator;
        let pause = match is_operator {
            // A resize takes many changes, and should happen while faults are still injected.
            true if !self.is_complete() && !self.once_in(8) => (1_000, 200_000),
            true => self.knobs.manage_us,
            false => self.knobs.think_us,
        };
        let at = self.within(pause);
        self.clients[client].step += 1;
        let step = self.clients[client].step;
        self.queue.push(at, Event::Wake { client, step });
        if self.once_in(4)
            && let Some(link) = &mut self.clients[client].link
        {
            // A ping that is not awaited, so that the server may read the next request in the same turn.
            link.session.ping(b"");
            self.flush(client);
        }
        if !self.clients[client].is_operator && self.once_in(self.knobs.switch_one_in) {
            // Switching nodes lets some clients discover a new leader early.
            let other = self.rng.usize(..self.nodes.len());
            self.disconnect(client, Some(other));
        }
    }

    /// Makes the member's idle readers send a ping now, so that its next turn reads their connections. They send their
    /// next request before that turn ends at `over_us`.
    pub fn ping_from_readers(&mut self, node: usize, over_us: u64) {
        let now_us = self.now();
        for client in self.clients.iter_mut().filter(|client| !client.is_writer() && client.pending.is_none()) {
            let Some(link) = client.link.as_mut().filter(|link| link.node == node) else { continue };
            let Some(server) = self.nodes[node].server.as_mut() else { return };
            link.session.ping(b"");
            let mut bytes = Vec::new();
            link.session.take_output(&mut bytes);
            server.pipeline.network().arrive(now_us, link.connection, Arrival::Bytes(bytes));
            client.step += 1;
            let at = self.rng.u64(now_us..over_us);
            self.queue.push(at, Event::Wake { client: client.index, step: client.step });
        }
    }

    pub fn wake_client(&mut self, client: usize, step: u64) -> CheckResult {
        let me = &self.clients[client];
        if me.step != step || me.pending.is_some() {
            return Ok(());
        }
        let is_over = self.phase == Phase::Liveness;
        if me.is_operator {
            match self.next_operation() {
                Some(operation) => self.start_call(client, Call::Change(operation)),
                None => self.idle(client),
            }
            return Ok(());
        }
        let own = me.tx.as_ref().map(|own| own.tx);
        let writes = me.is_writer() || self.rng.u8(..8) == 0;
        let choice = self.rng.u8(if writes { 0..100 } else { 60..100 });
        let call = match own {
            Some(tx) if is_over || choice < 84 => Call::Commit(tx),
            Some(tx) if choice < 90 => Call::Abort(tx),
            Some(tx) if choice < 94 => Call::Invalidate(tx),
            Some(tx) if choice < 97 => Call::Settle(tx),
            Some(_) => {
                // The client abandons the transaction.
                self.clients[client].tx = None;
                Call::Snapshot
            }
            None if is_over && me.has_finished && !self.has_load => return Ok(()),
            None if is_over || choice < 60 => Call::Begin,
            None if choice < 75 => Call::Snapshot,
            None if choice < 85 => Call::Timestamps(self.rng.u64(1..5)),
            None => {
                let count = self.checker.txs.len();
                let age = self.rng.usize(..count.max(1));
                match self.checker.txs.keys().rev().nth(age.min(20)) {
                    Some(tx) => Call::Status(WritePointer(*tx)),
                    None => Call::Begin,
                }
            }
        };
        self.start_call(client, call);
        Ok(())
    }

    fn start_call(&mut self, client: usize, call: Call) {
        self.wait_for(client, PendingCall { call, request: None, context: CallContext::default() });
        self.put(client);
        self.flush(client);
    }

    /// Makes a call the pending one, and starts its timeout.
    fn wait_for(&mut self, client: usize, pending: PendingCall) {
        let at =
            self.now() + self.knobs.call_us.max(if matches!(pending.call, Call::Change(_)) { 6_000_000 } else { 0 });
        let me = &mut self.clients[client];
        me.step += 1;
        me.pending = Some(pending);
        self.queue.push(at, Event::TimeOut { client, step: me.step });
    }

    /// Puts the pending call into the session, if the client is connected.
    fn put(&mut self, client: usize) {
        let timeout_ms = self.rng.u64(self.knobs.timeout_ms.0..=self.knobs.timeout_ms.1);
        let is_deferred = self.rng.bool();
        let is_over = self.phase == Phase::Liveness;
        let timeout_ms = Some(if is_over { 30_000 } else { timeout_ms });
        let options = BeginOptions { timeout_ms, deferred: is_deferred, ..BeginOptions::default() };
        let me = &mut self.clients[client];
        let (Some(PendingCall { call, request, context }), Some(Link { session, node, connection, chain })) =
            (&mut me.pending, &mut me.link)
        else {
            return;
        };
        let reported = call.tx().map_or(Reported::Nothing, |tx| self.checker.reported(tx.0));
        *context = CallContext { csn: self.checker.acked_csn, pointer: self.checker.issued_pointer, reported };
        let answer = match call {
            Call::Begin if self.has_hot_keys && !is_over && self.rng.bool() => {
                // The checker takes the time of the reply for that of the begin, so it must not wait for the disk.
                let timeout_ms = timeout_ms.map(|ms| ms.min(self.knobs.options.limits.short_timeout_ms));
                let options = BeginOptions { timeout_ms, ..options };
                let queued = session.begin_queued(options, None, draw_queue(&mut self.rng, PLAIN));
                queued.unwrap_or_else(|| session.begin(options, 1))
            }
            Call::Begin => session.begin(options, 1),
            Call::Commit(tx) => {
                let own = me.tx.as_mut().expect("a committing client has a transaction");
                let before = own.commit_sent_to.replace((*node, *connection));
                self.probes.hit_if(before.is_some_and(|(before, _)| before != *node), Probe::CommitRepeatedElsewhere);
                let commit = session.commit(*tx, &own.changes).expect("change sets are small");
                if !is_over
                    && chain.as_ref().is_none_or(|chain| chain.begin.is_none())
                    && self.chain_one_in.is_some_and(|one_in| self.rng.u32(..one_in) == 0)
                    && let Some(begin) = session.begin_chained(options, None, 1)
                {
                    let (begin, check) = (Some(begin.request), ChainCheck::default());
                    *chain = Some(Chain { commit: commit.request, begin, context: *context, check });
                }
                commit
            }
            Call::Abort(tx) => session.abort(*tx),
            Call::Invalidate(tx) => session.invalidate(*tx),
            Call::Settle(tx) => session.settle(*tx),
            Call::Status(tx) => session.status(*tx),
            Call::Snapshot => session.snapshot(),
            Call::Timestamps(count) => session.timestamps(*count),
            Call::Change(operation) => operation.put(session),
        };
        *request = Some(answer.request);
    }

    fn flush(&mut self, client: usize) {
        let Some(link) = &mut self.clients[client].link else { return };
        let (connection, mut bytes) = (link.connection, Vec::new());
        link.session.take_output(&mut bytes);
        if !bytes.is_empty() {
            self.send_to_server(connection, bytes);
        }
    }

    /// Processes bytes from a member.
    pub fn receive(&mut self, client: usize, connection: u64, bytes: &[u8]) -> CheckResult {
        match &mut self.clients[client].link {
            Some(link) if link.connection == connection => link.session.receive(bytes),
            _ => return Ok(()),
        }
        loop {
            let me = &mut self.clients[client];
            let Some(link) = me.link.as_mut().filter(|link| link.connection == connection) else { return Ok(()) };
            let (request, result) = match link.session.next_answer() {
                Ok(Some((request, answer))) => (request, unpack(answer)),
                Ok(None) => return Ok(()),
                Err(error @ ProtocolError::SnapshotWentBack { .. }) => {
                    return violation(invariants::ACKNOWLEDGED, error.to_string());
                }
                Err(error @ ProtocolError::PointerWentBack { .. }) => {
                    return violation(invariants::POINTERS, error.to_string());
                }
                Err(error) => return violation(invariants::PROTOCOL, error.to_string()),
            };
            let Some(result) = result else { continue };
            if let CallResult::Error(code, text) = result {
                self.refused(client, request, code, &text);
                continue;
            }
            self.check_chain(client, request, &result)?;
            let me = &mut self.clients[client];
            let Some(pending) = me.pending.take_if(|pending| pending.request == Some(request)) else { continue };
            me.failures = 0;
            self.answered(client, &pending, result)?;
        }
    }

    /// Checks the reply to a chained begin or to its commit.
    fn check_chain(&mut self, client: usize, request: u64, result: &CallResult) -> CheckResult {
        let me = &mut self.clients[client];
        let Some(chain) = me.link.as_mut().and_then(|link| link.chain.as_mut()) else { return Ok(()) };
        let is_begin = chain.begin.take_if(|begin| *begin == request).is_some();
        match result {
            CallResult::Committed(outcome) if request == chain.commit => chain.check.commit_answered(outcome),
            CallResult::Begun(Ok((tx, snapshot))) if is_begin => {
                chain.check.begun(snapshot)?;
                if me.pending.as_ref().is_some_and(|pending| pending.request == Some(request)) {
                    return Ok(());
                }
                // The commit did not succeed, so the client abandons this transaction.
                self.checker.check_pointers(*tx, 1, chain.context.pointer)?;
                self.checker.check_snapshot(snapshot, chain.context.csn)
            }
            _ => Ok(()),
        }
    }

    /// The unanswered begin that is chained to this request.
    fn chained_begin(&self, client: usize, commit: Option<u64>) -> Option<PendingCall> {
        let chain = self.clients[client].link.as_ref()?.chain.as_ref().filter(|chain| Some(chain.commit) == commit)?;
        Some(PendingCall { call: Call::Begin, request: Some(chain.begin?), context: chain.context })
    }

    /// Handles the rejection of a request or of the whole connection.
    fn refused(&mut self, client: usize, request: u64, code: ErrorCode, text: &str) {
        self.note("refused", &[("client", client as u64), ("request", request), ("code", u64::from(code.to_u16()))]);
        match code {
            ErrorCode::NotLeader | ErrorCode::ShuttingDown => {
                let leader = Node::of_address(text);
                self.probes.hit(if leader.is_some() { Probe::Redirected } else { Probe::NobodyLeads });
                self.disconnect(client, leader);
            }
            _ => {
                self.probes.hit_if(code == ErrorCode::DiskFull, Probe::DiskFullSaid);
                // A full disk or similar: retry later, perhaps on another node.
                self.disconnect(client, None);
            }
        }
    }

    /// Closes the connection and reconnects, to `leader` if known.
    fn disconnect(&mut self, client: usize, leader: Option<usize>) {
        let Some(connection) = self.clients[client].connection() else { return };
        self.close_connection(connection);
        self.connection_lost(client);
        if let Some(leader) = leader {
            self.clients[client].target = leader;
            let delay_us = self.rng.u64(..3_000);
            self.connect_later(client, delay_us);
        }
    }

    /// Drops the connection. The member may have executed the requests already sent.
    pub fn connection_lost(&mut self, client: usize) {
        let me = &mut self.clients[client];
        let Some(link) = me.link.take() else { return };
        me.kept = link.session.current_snapshot().cloned();
        // The operator reads the membership again instead of retrying.
        let is_given_up = me.is_operator && me.pending.take().is_some();
        if let Some(pending) = &mut me.pending {
            pending.request = None;
            if let Call::Commit(tx) = pending.call
                && self.rng.bool()
            {
                pending.call = Call::Settle(tx);
            }
        }
        self.try_next(client);
        if is_given_up {
            self.idle(client);
        }
    }

    pub fn time_out(&mut self, client: usize, step: u64) -> CheckResult {
        let me = &self.clients[client];
        if me.step != step || me.pending.is_none() {
            return Ok(());
        }
        self.note("timed out", &[("client", client as u64)]);
        self.probes.hit(Probe::TimedOut);
        let at = self.now() + self.knobs.call_us;
        self.queue.push(at, Event::TimeOut { client, step });
        self.disconnect(client, None);
        Ok(())
    }

    fn answered(
        &mut self,
        client: usize,
        PendingCall { call, request, context }: &PendingCall,
        result: CallResult,
    ) -> CheckResult {
        let node = self.clients[client].link.as_ref().map_or(0, |link| link.node) as u64;
        let reported = call.tx().map_or(0, |tx| tx.0);
        self.note(
            "answered",
            &[("client", client as u64), ("node", node), ("tx", reported), ("csn", self.checker.acked_csn)],
        );
        let is_over = self.phase == Phase::Liveness;
        match (call, result) {
            (Call::Begin, CallResult::Begun(Ok((tx, snapshot)))) => {
                self.checker.check_pointers(tx, 1, context.pointer)?;
                self.checker.check_snapshot(&snapshot, context.csn)?;
                self.nodes[node as usize].queues.check_snapshot(tx, &snapshot)?;
                self.checker.txs.entry(tx.0).or_default().is_issued = true;
                let changes = self.draw_changes();
                self.clients[client].tx = Some(Transaction { tx, changes, commit_sent_to: None });
            }
            (Call::Begin, CallResult::Begun(Err(_))) => self.probes.hit(Probe::BeginRefused),
            (Call::Commit(tx), CallResult::Committed(outcome)) => {
                let is_open = match &outcome {
                    Ok(csn) => {
                        self.checker.check_committed(tx.0, csn.0)?;
                        self.probes.hit_if(self.checker.committed_in_later_term(tx.0), Probe::AcknowledgedByNext);
                        self.clients[client].has_finished |= is_over;
                        false
                    }
                    Err(error) => self.check_refusal(*tx, error, context)?,
                };
                if matches!(outcome, Err(CommitError::Conflict { .. } | CommitError::TooOld { .. })) {
                    // The client aborts, or repeats the refused commit.
                    let call = if self.once_in(3) { Call::Commit(*tx) } else { Call::Abort(*tx) };
                    self.start_call(client, call);
                    return Ok(());
                }
                if !is_open {
                    self.clients[client].tx = None;
                }
                if let Some(begin) = self.chained_begin(client, *request).filter(|_| outcome.is_ok()) {
                    self.wait_for(client, begin);
                    return Ok(());
                }
            }
            (Call::Abort(tx) | Call::Settle(tx), CallResult::Status(status)) => {
                self.checker.check_status(tx.0, status, context.reported)?;
                if matches!(call, Call::Settle(_)) {
                    let own = self.clients[client].tx.as_ref().and_then(|own| own.commit_sent_to);
                    let is_elsewhere = own.is_some_and(|(pending, _)| pending as u64 != node);
                    let is_committed = matches!(status, Status::Committed(_));
                    self.probes.hit_if(is_elsewhere && is_committed, Probe::SettledElsewhere);
                    self.probes.hit_if(is_elsewhere && !is_committed, Probe::SettledLost);
                    let is_in_doubt = matches!(status, Status::Open | Status::Deciding);
                    crate::violation::ensure(!is_in_doubt, invariants::OUTCOME, || {
                        format!("{tx} was settled and is {status:?}")
                    })?;
                }
                self.clients[client].tx = None;
            }
            (Call::Invalidate(tx), CallResult::Invalidated(is_ended)) => {
                if is_ended {
                    self.checker.check_ended(tx.0, &"invalid")?;
                }
                self.clients[client].tx = None;
            }
            (Call::Status(tx), CallResult::Status(status)) => {
                self.checker.check_status(tx.0, status, context.reported)?
            }
            (Call::Snapshot, CallResult::Snapshot(snapshot)) => self.checker.check_snapshot(&snapshot, context.csn)?,
            (Call::Timestamps(count), CallResult::Timestamps(Ok(first))) => {
                self.checker.check_pointers(first, *count, context.pointer)?;
            }
            (Call::Timestamps(_), CallResult::Timestamps(Err(_))) => {}
            (Call::Change(operation), CallResult::Changed(changed)) => self.operation_finished(*operation, changed),
            (call, result) => {
                return violation(invariants::PROTOCOL, format!("unexpected reply to {call:?}: {result:?}"));
            }
        }
        self.idle(client);
        Ok(())
    }

    fn draw_changes(&mut self) -> ChangeSet {
        let (mut changes, counter) = (ChangeSet::default(), change_id(PLAIN));
        match self.has_hot_keys.then(|| self.rng.u8(..8)) {
            Some(0..3) => changes.add(counter),
            Some(3) => {
                changes.writes.push(counter);
                changes.check_adds(counter);
            }
            _ => {
                let count = self.rng.usize(1..=3);
                changes.writes = (0..count).map(|_| ChangeId::of(&[self.rng.u8(..self.knobs.keys)])).collect();
            }
        }
        changes
    }

    /// Checks a failed commit. Returns whether the transaction is still open.
    fn check_refusal(
        &mut self,
        tx: WritePointer,
        error: &CommitError,
        context: &CallContext,
    ) -> Result<bool, crate::Violation> {
        match error {
            CommitError::Conflict { .. } => self.probes.hit(Probe::ConflictSaid),
            CommitError::TooOld { .. } => self.probes.hit(Probe::TooOldSaid),
            CommitError::Expired { .. } => self.probes.hit(Probe::ExpiredSaid),
            CommitError::NotInProgress { ended, .. } => {
                self.probes.hit_if(matches!(ended, Status::Committed(_)), Probe::RepeatedCommit);
                self.checker.check_status(tx.0, *ended, context.reported)?;
                return Ok(false);
            }
            // The request had no effect.
            _ => return Ok(true),
        }
        self.checker.check_ended(tx.0, error)?;
        Ok(false)
    }
}

/// The result in a reply; `None` for replies that are not awaited.
fn unpack(answer: Answer<'_>) -> Option<CallResult> {
    Some(match answer {
        Answer::Begun(begun) => CallResult::Begun(begun.map(|begun| (begun.block.first, begun.snapshot))),
        Answer::Committed(mut outcomes) => CallResult::Committed(outcomes.next()?),
        Answer::Aborted(mut statuses) | Answer::Status(mut statuses) | Answer::Settled(mut statuses) => {
            CallResult::Status(statuses.next()?)
        }
        Answer::Invalidated(ended) => CallResult::Invalidated(ended.iter().next()?),
        Answer::Snapshot(snapshot) => CallResult::Snapshot(snapshot),
        Answer::Timestamps(block) => CallResult::Timestamps(block.map(|block| block.first)),
        Answer::MembersChanged(changed) => CallResult::Changed(changed),
        Answer::Error(error) => CallResult::Error(error.code, error.message.to_owned()),
        _ => return None,
    })
}
