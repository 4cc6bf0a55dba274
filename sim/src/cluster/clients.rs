//! Clients: each has a session, follows the leader, and does one thing at a time.
//!
//! What a lost connection leaves open is asked again, wherever somebody leads by then; of a commit the second answer counts, or
//! the doubt is settled.

use std::sync::Arc;

use seriatim_client::{Answer, ProtocolError, Session};
use seriatim_core::{BeginError, BeginOptions, ChangeSet, CommitError, CommitNumber, Snapshot, Status, WritePointer};
use seriatim_wire::{ErrorCode, Hello, MembersRefusal};

use super::ledger::Told;
use super::node::Node;
use super::operator::Order;
use super::{Cluster, Event};
use crate::invariants;
use crate::network::Arrival;
use crate::probes::Probe;
use crate::verdict::{Judged, broken};
use crate::world::Phase;

/// See the head of this file.
pub(super) struct Client {
    name: usize,
    session: u64,
    link: Option<Link>,
    /// The member that it tries next.
    target: usize,
    attempt: u64,
    /// Connections in a row that came to nothing.
    failures: u32,
    /// What the last connection's newest snapshot was.
    kept: Option<Arc<Snapshot>>,
    /// Counts what it does.
    step: u64,
    asked: Option<Asked>,
    tx: Option<Mine>,
    /// It changes the members and begins nothing.
    pub is_operator: bool,
    /// It has committed since the faults were over.
    pub has_finished: bool,
}

struct Link {
    connection: u64,
    place: usize,
    session: Session,
}

/// What it waits for.
struct Asked {
    call: Call,
    /// The request that it was sent with, if it was.
    request: Option<u64>,
    facts: Facts,
}

/// What anybody knew when a call was sent.
#[derive(Clone, Copy, Default)]
struct Facts {
    csn: u64,
    pointer: u64,
    told: Told,
}

/// Its transaction.
struct Mine {
    tx: WritePointer,
    changes: ChangeSet,
    /// Where its commit was asked for.
    asked_at: Option<(usize, u64)>,
}

/// What a client asks for.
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

/// An answer.
#[derive(Debug)]
enum Heard {
    Begun(Result<(WritePointer, Arc<Snapshot>), BeginError>),
    Committed(Result<CommitNumber, CommitError>),
    Status(Status),
    Invalidated(bool),
    Snapshot(Arc<Snapshot>),
    Stamps(Result<WritePointer, BeginError>),
    Changed(Result<(), MembersRefusal>),
    /// The request was not done. The text is the server's.
    Error(ErrorCode, String),
}

impl Client {
    pub fn connection(&self) -> Option<u64> {
        self.link.as_ref().map(|link| link.connection)
    }

    pub fn has_finished(&self) -> bool {
        self.is_operator || (self.has_finished && self.asked.is_none() && self.tx.is_none())
    }

    /// It mostly commits. The others mostly read, so that they do not wait for a leader that has lost the others.
    pub fn is_writer(&self) -> bool {
        self.name % 2 == 1
    }

    /// It waits for nothing but time.
    pub fn is_resting(&self) -> bool {
        self.asked.is_none()
    }

    pub fn describe(&self) -> String {
        let call = self.asked.as_ref().map(|asked| &asked.call);
        let place = self.link.as_ref().map(|link| link.place);
        format!("{} waits for {call:?} of {place:?}", self.name)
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
    /// The first that comes is the operator.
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

    /// It tries the next member, after a pause that grows.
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

    /// A client does nothing for a while.
    pub fn rest(&mut self, client: usize) {
        let is_operator = self.clients[client].is_operator;
        let pause = match is_operator {
            // A resize takes many orders, and is to happen while the faults last.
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
            // Something that is not waited for, so that what comes next may be read in the same turn.
            link.session.ping(b"");
            self.flush(client);
        }
        if !self.clients[client].is_operator && self.once_in(self.knobs.wanders_in) {
            // It asks somebody else next, and so some learn early who leads by now.
            let other = self.rng.usize(..self.places.len());
            self.hang_up(client, Some(other));
        }
    }

    /// Who reads from this member and rests says something at this very moment, so that the next turn reads from it, and goes on
    /// before that turn is over.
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
                // It forgets about it.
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

    /// Puts what it waits for into the session, if there is one.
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
                let mine = me.tx.as_mut().expect("it commits its own");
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

    /// Bytes came.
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

    /// The server has not done what it was asked for, or wants nothing more to do with this client.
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
                // A full disk or the like: it asks again later, maybe elsewhere.
                self.hang_up(client, None);
            }
        }
    }

    /// It ends its connection, and goes to where the leader is said to be.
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

    /// The connection is lost; what was sent may have been done.
    pub fn lose(&mut self, client: usize) {
        let me = &mut self.clients[client];
        let Some(link) = me.link.take() else { return };
        me.kept = link.session.current_snapshot().cloned();
        // The operator looks at the members again before it asks for more.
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
                    // It rolls back, and says so; or it does not believe it.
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
                    crate::verdict::hold(!is_doubt, invariants::OUTCOME, || {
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
            (call, heard) => return broken(invariants::PROTOCOL, format!("{call:?} was answered {heard:?}")),
        }
        self.rest(client);
        Ok(())
    }

    /// Whether the transaction is still open after this answer to its commit.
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
            // Nothing was done.
            _ => return Ok(true),
        }
        self.ledger.judge_ended(tx.0, error)?;
        Ok(false)
    }
}

/// `None` for what nobody waits for.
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
