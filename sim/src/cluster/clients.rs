//! Simulated clients of a cluster.
//!
//! After losing a connection, a client resends its request to the current leader. It either repeats an in-doubt commit
//! and accepts the second reply, or settles it.

use std::sync::Arc;

use seriatim_client::{Answer, ProtocolError, Session};
use seriatim_core::{BeginError, BeginOptions, ChangeSet, CommitError, CommitNumber, Snapshot, Status, WritePointer};
use seriatim_wire::{ErrorCode, Hello, MembersRefusal};

use super::checker::Told;
use super::node::Node;
use super::operator::Order;
use super::{Cluster, Event};
use crate::invariants;
use crate::network::Arrival;
use crate::probes::Probe;
use crate::violation::{Judged, broken};
use crate::world::Phase;

/// A session that follows the leader and makes one call at a time.
pub(super) struct Client {
    name: usize,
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
    asked: Option<Asked>,
    tx: Option<Mine>,
    /// The client changes the membership and runs no transactions.
    pub is_operator: bool,
    /// The client has committed since the faults stopped.
    pub has_finished: bool,
}

struct Link {
    connection: u64,
    place: usize,
    session: Session,
}

/// A call that awaits its reply.
struct Asked {
    call: Call,
    /// The request ID, once the call is sent.
    request: Option<u64>,
    facts: Facts,
}

/// The results that any client had received when a call was sent.
#[derive(Clone, Copy, Default)]
struct Facts {
    csn: u64,
    pointer: u64,
    told: Told,
}

/// A client's current transaction.
struct Mine {
    tx: WritePointer,
    changes: ChangeSet,
    /// The node and connection to which the commit was last sent.
    asked_at: Option<(usize, u64)>,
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
    Stamps(u64),
    Change(Order),
}

/// The result of a call.
#[derive(Debug)]
enum Heard {
    Begun(Result<(WritePointer, Arc<Snapshot>), BeginError>),
    Committed(Result<CommitNumber, CommitError>),
    Status(Status),
    Invalidated(bool),
    Snapshot(Arc<Snapshot>),
    Stamps(Result<WritePointer, BeginError>),
    Changed(Result<(), MembersRefusal>),
    /// The server rejected the request with this code and message.
    Error(ErrorCode, String),
}

impl Client {
    pub fn connection(&self) -> Option<u64> {
        self.link.as_ref().map(|link| link.connection)
    }

    pub fn has_finished(&self) -> bool {
        self.is_operator || (self.has_finished && self.asked.is_none() && self.tx.is_none())
    }

    /// True if the client mostly commits. The others mostly read, so they do not block on a leader that has lost its
    /// quorum.
    pub fn is_writer(&self) -> bool {
        self.name % 2 == 1
    }

    /// True if no call is pending.
    pub fn is_resting(&self) -> bool {
        self.asked.is_none()
    }

    pub fn describe(&self) -> String {
        let call = self.asked.as_ref().map(|asked| &asked.call);
        let place = self.link.as_ref().map(|link| link.place);
        format!("{} waits for {call:?} from node {place:?}", self.name)
    }
}

impl Call {
    fn tx(&self) -> Option<WritePointer> {
        match self {
            Call::Commit(tx) | Call::Abort(tx) | Call::Invalidate(tx) | Call::Settle(tx) | Call::Status(tx) => {
                Some(*tx)
            }
            Call::Begin | Call::Snapshot | Call::Stamps(_) | Call::Change(_) => None,
        }
    }
}

impl Cluster {
    /// Adds a client. The first one is the operator.
    pub fn add_client(&mut self) {
        let name = self.clients.len();
        self.clients.push(Client {
            name,
            session: self.rng.u64(1..1 << 62),
            link: None,
            target: 0,
            attempt: 0,
            failures: 0,
            kept: None,
            step: 0,
            asked: None,
            tx: None,
            is_operator: name == 0,
            has_finished: false,
        });
        self.connect_later(name, 0);
        self.rest(name);
    }

    fn connect_later(&mut self, client: usize, delay_us: u64) {
        let at = self.now() + delay_us;
        self.clients[client].attempt += 1;
        let attempt = self.clients[client].attempt;
        self.queue.push(at, Event::Connect { client, attempt });
    }

    /// Tries the next node, with exponential backoff.
    fn try_next(&mut self, client: usize) {
        let places = self.places.len();
        let me = &mut self.clients[client];
        me.target = (me.target + 1) % places;
        me.failures += 1;
        let pause_us = 5_000u64 << me.failures.min(if me.is_writer() && self.phase == Phase::Safety { 2 } else { 5 });
        let delay_us = self.rng.u64(pause_us / 2..=pause_us);
        self.connect_later(client, delay_us);
    }

    /// A client without a connection tries this member at once.
    pub fn connect_to(&mut self, client: usize, place: usize) -> Judged {
        self.clients[client].target = place;
        self.connect(client, self.clients[client].attempt)
    }

    pub fn connect(&mut self, client: usize, attempt: u64) -> Judged {
        let (me, place) = (&self.clients[client], self.clients[client].target);
        if me.attempt != attempt || me.link.is_some() {
            return Ok(());
        }
        let Some(connection) = self.open_wire(client, place) else {
            self.try_next(client);
            return Ok(());
        };
        let me = &mut self.clients[client];
        let mut session = Session::new(&Hello::new(me.session));
        session.set_current_snapshot(me.kept.take());
        me.link = Some(Link { connection, place, session });
        self.note("connect", &[("client", client as u64), ("place", place as u64), ("connection", connection)]);
        self.put(client);
        self.flush(client);
        Ok(())
    }

    /// Schedules a client's next step after its think time.
    pub fn rest(&mut self, client: usize) {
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
        if !self.clients[client].is_operator && self.once_in(self.knobs.wanders_in) {
            // Switching nodes lets some clients discover a new leader early.
            let other = self.rng.usize(..self.places.len());
            self.hang_up(client, Some(other));
        }
    }

    /// Makes the member's idle readers send a ping now, so that its next turn reads their connections. They send their
    /// next request before that turn ends at `over_us`.
    pub fn poke(&mut self, place: usize, over_us: u64) {
        let now_us = self.now();
        for client in self.clients.iter_mut().filter(|client| !client.is_writer() && client.asked.is_none()) {
            let Some(link) = client.link.as_mut().filter(|link| link.place == place) else { continue };
            let Some(server) = self.places[place].server.as_mut() else { return };
            link.session.ping(b"");
            let mut bytes = Vec::new();
            link.session.take_output(&mut bytes);
            server.pipeline.network().arrive(now_us, link.connection, Arrival::Bytes(bytes));
            client.step += 1;
            let at = self.rng.u64(now_us..over_us);
            self.queue.push(at, Event::Wake { client: client.name, step: client.step });
        }
    }

    pub fn wake_client(&mut self, client: usize, step: u64) -> Judged {
        let me = &self.clients[client];
        if me.step != step || me.asked.is_some() {
            return Ok(());
        }
        let is_over = self.phase == Phase::Liveness;
        if me.is_operator {
            match self.next_order() {
                Some(order) => self.ask(client, Call::Change(order)),
                None => self.rest(client),
            }
            return Ok(());
        }
        let mine = me.tx.as_ref().map(|mine| mine.tx);
        let writes = me.is_writer() || self.rng.u8(..8) == 0;
        let dice = self.rng.u8(if writes { 0..100 } else { 60..100 });
        let call = match mine {
            Some(tx) if is_over || dice < 84 => Call::Commit(tx),
            Some(tx) if dice < 90 => Call::Abort(tx),
            Some(tx) if dice < 94 => Call::Invalidate(tx),
            Some(tx) if dice < 97 => Call::Settle(tx),
            Some(_) => {
                // The client abandons the transaction.
                self.clients[client].tx = None;
                Call::Snapshot
            }
            None if is_over && me.has_finished && !self.has_load => return Ok(()),
            None if is_over || dice < 60 => Call::Begin,
            None if dice < 75 => Call::Snapshot,
            None if dice < 85 => Call::Stamps(self.rng.u64(1..5)),
            None => {
                let count = self.ledger.txs.len();
                let place = self.rng.usize(..count.max(1));
                match self.ledger.txs.keys().rev().nth(place.min(20)) {
                    Some(tx) => Call::Status(WritePointer(*tx)),
                    None => Call::Begin,
                }
            }
        };
        self.ask(client, call);
        Ok(())
    }

    fn ask(&mut self, client: usize, call: Call) {
        let at = self.now() + self.knobs.call_us.max(if matches!(call, Call::Change(_)) { 6_000_000 } else { 0 });
        let me = &mut self.clients[client];
        me.step += 1;
        me.asked = Some(Asked { call, request: None, facts: Facts::default() });
        self.queue.push(at, Event::TimeOut { client, step: me.step });
        self.put(client);
        self.flush(client);
    }

    /// Puts the pending call into the session, if the client is connected.
    fn put(&mut self, client: usize) {
        let timeout_ms = self.rng.u64(self.knobs.timeout_ms.0..=self.knobs.timeout_ms.1);
        let is_deferred = self.rng.bool();
        let is_over = self.phase == Phase::Liveness;
        let me = &mut self.clients[client];
        let (Some(Asked { call, request, facts }), Some(Link { session, place, connection })) =
            (&mut me.asked, &mut me.link)
        else {
            return;
        };
        let told = call.tx().map_or(Told::Nothing, |tx| self.ledger.told(tx.0));
        *facts = Facts { csn: self.ledger.told_csn, pointer: self.ledger.told_pointer, told };
        let answer = match call {
            Call::Begin => {
                let timeout_ms = Some(if is_over { 30_000 } else { timeout_ms });
                session.begin(BeginOptions { timeout_ms, deferred: is_deferred, ..BeginOptions::default() }, 1)
            }
            Call::Commit(tx) => {
                let mine = me.tx.as_mut().expect("a committing client has a transaction");
                let before = mine.asked_at.replace((*place, *connection));
                self.probes.hit_if(before.is_some_and(|(before, _)| before != *place), Probe::CommitRepeatedElsewhere);
                session.commit(*tx, &mine.changes).expect("change sets are small")
            }
            Call::Abort(tx) => session.abort(*tx),
            Call::Invalidate(tx) => session.invalidate(*tx),
            Call::Settle(tx) => session.settle(*tx),
            Call::Status(tx) => session.status(*tx),
            Call::Snapshot => session.snapshot(),
            Call::Stamps(count) => session.timestamps(*count),
            Call::Change(order) => order.put(session),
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
    pub fn hear(&mut self, client: usize, connection: u64, bytes: &[u8]) -> Judged {
        match &mut self.clients[client].link {
            Some(link) if link.connection == connection => link.session.receive(bytes),
            _ => return Ok(()),
        }
        loop {
            let me = &mut self.clients[client];
            let Some(link) = me.link.as_mut().filter(|link| link.connection == connection) else { return Ok(()) };
            let (request, heard) = match link.session.next_answer() {
                Ok(Some((request, answer))) => (request, unpack(answer)),
                Ok(None) => return Ok(()),
                Err(error @ ProtocolError::SnapshotWentBack { .. }) => {
                    return broken(invariants::ACKNOWLEDGED, error.to_string());
                }
                Err(error @ ProtocolError::PointerWentBack { .. }) => {
                    return broken(invariants::POINTERS, error.to_string());
                }
                Err(error) => return broken(invariants::PROTOCOL, error.to_string()),
            };
            let Some(heard) = heard else { continue };
            if let Heard::Error(code, text) = heard {
                self.refused(client, request, code, &text);
                continue;
            }
            let Some(asked) = me.asked.take_if(|asked| asked.request == Some(request)) else { continue };
            me.failures = 0;
            self.answered(client, &asked, heard)?;
        }
    }

    /// Handles the rejection of a request or of the whole connection.
    fn refused(&mut self, client: usize, request: u64, code: ErrorCode, text: &str) {
        self.note("refused", &[("client", client as u64), ("request", request), ("code", u64::from(code.to_u16()))]);
        match code {
            ErrorCode::NotLeader | ErrorCode::ShuttingDown => {
                let leader = Node::of_address(text);
                self.probes.hit(if leader.is_some() { Probe::Redirected } else { Probe::NobodyLeads });
                self.hang_up(client, leader);
            }
            _ => {
                self.probes.hit_if(code == ErrorCode::DiskFull, Probe::DiskFullSaid);
                // A full disk or similar: retry later, perhaps on another node.
                self.hang_up(client, None);
            }
        }
    }

    /// Closes the connection and reconnects, to `leader` if known.
    fn hang_up(&mut self, client: usize, leader: Option<usize>) {
        let Some(connection) = self.clients[client].connection() else { return };
        self.close_wire(connection);
        self.lose(client);
        if let Some(leader) = leader {
            self.clients[client].target = leader;
            let delay_us = self.rng.u64(..3_000);
            self.connect_later(client, delay_us);
        }
    }

    /// Drops the connection. The member may have executed the requests already sent.
    pub fn lose(&mut self, client: usize) {
        let me = &mut self.clients[client];
        let Some(link) = me.link.take() else { return };
        me.kept = link.session.current_snapshot().cloned();
        // The operator reads the membership again instead of retrying.
        let is_given_up = me.is_operator && me.asked.take().is_some();
        if let Some(asked) = &mut me.asked {
            asked.request = None;
            if let Call::Commit(tx) = asked.call
                && self.rng.bool()
            {
                asked.call = Call::Settle(tx);
            }
        }
        self.try_next(client);
        if is_given_up {
            self.rest(client);
        }
    }

    pub fn time_out(&mut self, client: usize, step: u64) -> Judged {
        let me = &self.clients[client];
        if me.step != step || me.asked.is_none() {
            return Ok(());
        }
        self.note("timed out", &[("client", client as u64)]);
        self.probes.hit(Probe::TimedOut);
        let at = self.now() + self.knobs.call_us;
        self.queue.push(at, Event::TimeOut { client, step });
        self.hang_up(client, None);
        Ok(())
    }

    fn answered(&mut self, client: usize, Asked { call, facts, .. }: &Asked, heard: Heard) -> Judged {
        let place = self.clients[client].link.as_ref().map_or(0, |link| link.place) as u64;
        let told = call.tx().map_or(0, |tx| tx.0);
        self.note(
            "answered",
            &[("client", client as u64), ("place", place), ("tx", told), ("csn", self.ledger.told_csn)],
        );
        let is_over = self.phase == Phase::Liveness;
        match (call, heard) {
            (Call::Begin, Heard::Begun(Ok((tx, snapshot)))) => {
                self.ledger.judge_pointers(tx, 1, facts.pointer)?;
                self.ledger.judge_snapshot(&snapshot, facts.csn)?;
                self.ledger.txs.entry(tx.0).or_default().is_given = true;
                let count = self.rng.usize(1..=3);
                let keys: Vec<[u8; 1]> = (0..count).map(|_| [self.rng.u8(..self.knobs.keys)]).collect();
                let changes = ChangeSet::of_writes(keys.iter().map(|key| &key[..]));
                self.clients[client].tx = Some(Mine { tx, changes, asked_at: None });
            }
            (Call::Begin, Heard::Begun(Err(_))) => self.probes.hit(Probe::BeginRefused),
            (Call::Commit(tx), Heard::Committed(outcome)) => {
                let is_open = match &outcome {
                    Ok(csn) => {
                        self.ledger.judge_committed(tx.0, csn.0)?;
                        self.probes.hit_if(self.ledger.is_of_later_epoch(tx.0), Probe::AcknowledgedByNext);
                        self.clients[client].has_finished |= is_over;
                        false
                    }
                    Err(error) => self.judge_refusal(*tx, error, facts)?,
                };
                if matches!(outcome, Err(CommitError::Conflict { .. } | CommitError::TooOld { .. })) {
                    // The client aborts, or repeats the refused commit.
                    let call = if self.once_in(3) { Call::Commit(*tx) } else { Call::Abort(*tx) };
                    self.ask(client, call);
                    return Ok(());
                }
                if !is_open {
                    self.clients[client].tx = None;
                }
            }
            (Call::Abort(tx) | Call::Settle(tx), Heard::Status(status)) => {
                self.ledger.judge_status(tx.0, status, facts.told)?;
                if matches!(call, Call::Settle(_)) {
                    let mine = self.clients[client].tx.as_ref().and_then(|mine| mine.asked_at);
                    let is_elsewhere = mine.is_some_and(|(asked, _)| asked as u64 != place);
                    let is_committed = matches!(status, Status::Committed(_));
                    self.probes.hit_if(is_elsewhere && is_committed, Probe::SettledElsewhere);
                    self.probes.hit_if(is_elsewhere && !is_committed, Probe::SettledLost);
                    let is_doubt = matches!(status, Status::Open | Status::Deciding);
                    crate::violation::hold(!is_doubt, invariants::OUTCOME, || {
                        format!("{tx} was settled and is {status:?}")
                    })?;
                }
                self.clients[client].tx = None;
            }
            (Call::Invalidate(tx), Heard::Invalidated(is_ended)) => {
                if is_ended {
                    self.ledger.judge_ended(tx.0, &"invalid")?;
                }
                self.clients[client].tx = None;
            }
            (Call::Status(tx), Heard::Status(status)) => self.ledger.judge_status(tx.0, status, facts.told)?,
            (Call::Snapshot, Heard::Snapshot(snapshot)) => self.ledger.judge_snapshot(&snapshot, facts.csn)?,
            (Call::Stamps(count), Heard::Stamps(Ok(first))) => {
                self.ledger.judge_pointers(first, *count, facts.pointer)?;
            }
            (Call::Stamps(_), Heard::Stamps(Err(_))) => {}
            (Call::Change(order), Heard::Changed(changed)) => self.carried_out(*order, changed),
            (call, heard) => return broken(invariants::PROTOCOL, format!("unexpected reply to {call:?}: {heard:?}")),
        }
        self.rest(client);
        Ok(())
    }

    /// Checks a failed commit. Returns whether the transaction is still open.
    fn judge_refusal(
        &mut self,
        tx: WritePointer,
        error: &CommitError,
        facts: &Facts,
    ) -> Result<bool, crate::Violation> {
        match error {
            CommitError::Conflict { .. } => self.probes.hit(Probe::ConflictSaid),
            CommitError::TooOld { .. } => self.probes.hit(Probe::TooOldSaid),
            CommitError::Expired { .. } => self.probes.hit(Probe::ExpiredSaid),
            CommitError::NotInProgress { ended, .. } => {
                self.probes.hit_if(matches!(ended, Status::Committed(_)), Probe::RepeatedCommit);
                self.ledger.judge_status(tx.0, *ended, facts.told)?;
                return Ok(false);
            }
            // The request had no effect.
            _ => return Ok(true),
        }
        self.ledger.judge_ended(tx.0, error)?;
        Ok(false)
    }
}

/// The result in a reply; `None` for replies that are not awaited.
fn unpack(answer: Answer<'_>) -> Option<Heard> {
    Some(match answer {
        Answer::Begun(begun) => Heard::Begun(begun.map(|begun| (begun.block.first, begun.snapshot))),
        Answer::Committed(mut outcomes) => Heard::Committed(outcomes.next()?),
        Answer::Aborted(mut statuses) | Answer::Status(mut statuses) | Answer::Settled(mut statuses) => {
            Heard::Status(statuses.next()?)
        }
        Answer::Invalidated(ended) => Heard::Invalidated(ended.iter().next()?),
        Answer::Snapshot(snapshot) => Heard::Snapshot(snapshot),
        Answer::Timestamps(block) => Heard::Stamps(block.map(|block| block.first)),
        Answer::MembersChanged(changed) => Heard::Changed(changed),
        Answer::Error(error) => Heard::Error(error.code, error.message.to_owned()),
        _ => return None,
    })
}
