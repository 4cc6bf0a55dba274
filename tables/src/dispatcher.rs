//! The clients with their open transactions, and the limits. It turns requests into jobs, and never waits.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_core::{Isolation, WritePointer};
use seriatim_kv::hosted::{Held, Host, Run, Start};
use seriatim_net::ConnectionId;
use seriatim_net::port::{Port, Service};
use seriatim_wire::tables::replies::{Found, Reply};
use seriatim_wire::tables::{Action, Begin, Call, Failure, Follow, FollowAction, Step, Target};
use seriatim_wire::{DecodeError, Frame, Hello, Role};

use crate::counts::TableCounts;
use crate::detours::Detours;
use crate::failure::{again, invalid, lost, unavailable};
use crate::job::{Job, Request, Work, memory_for};
use crate::lanes::{Lane, Lanes, Running};

/// The requests without a reply of one connection.
const PENDING_MAX: usize = 8192;
/// A larger request joins no batch.
const SMALL_BYTES: usize = 64 << 10;
/// A job that has found no thread for so long fails. It is more than a poll waits.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// The runs between two attempts, and how long each is kept.
const RUNS_MAX: usize = 4096;
const RUN_KEPT: Duration = Duration::from_secs(2);
const LABEL_BYTES_MAX: usize = 64;

/// The limits of a table server, besides those of its connections.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct TableLimits {
    /// Open transactions; one connection may have half of them. Further begins wait. Default 65 536.
    pub open_max: usize,
    /// The memory of open transactions and of requests. A transaction that needs more fails. Default 256 MiB.
    pub buffer_bytes_max: usize,
}

impl Default for TableLimits {
    fn default() -> TableLimits {
        TableLimits { open_max: 1 << 16, buffer_bytes_max: 256 << 20 }
    }
}

struct Client<'h> {
    session: u64,
    label: Option<Arc<str>>,
    transactions: HashMap<WritePointer, Slot<'h>>,
    pending: usize,
    bytes: usize,
}

/// An open transaction. While a job has it, the two options are empty.
struct Slot<'h> {
    held: Option<Box<Held<'h>>>,
    run: Option<Box<(u64, Run)>>,
    bytes: usize,
    deadline: Instant,
    is_committing: bool,
}

/// Work for one thread.
pub(crate) enum Task<'h> {
    Request(Box<Job<'h>>),
    /// An abort that waits for the sequencer.
    Abort(Box<Held<'h>>),
}

pub(crate) struct Dispatcher<'h> {
    host: &'h Host,
    counts: &'h TableCounts,
    limits: TableLimits,
    clients: HashMap<ConnectionId, Client<'h>>,
    lanes: Lanes<Task<'h>>,
    /// The jobs of clients that do not read their replies.
    deferred: Vec<Job<'h>>,
    /// The runs whose last attempt has failed, and when.
    runs: HashMap<(ConnectionId, u64), (Run, Instant)>,
    /// Transactions whose aborts are not urgent.
    ended: Vec<Held<'h>>,
    detours: Detours,
    open: usize,
    pending: usize,
    bytes: usize,
}

fn label(text: &str) -> Option<Arc<str>> {
    (!text.is_empty()).then(|| text[..text.floor_char_boundary(LABEL_BYTES_MAX)].into())
}

/// Whether replies have to be read first. Only that of a poll can be longer than a frame.
fn must_wait(job: &Job<'_>, port: &Port) -> bool {
    port.is_full(job.request.connection) || job.work.lane == Lane::Poll && port.is_over_limit()
}

impl Service for Dispatcher<'_> {
    fn opened(&mut self, id: ConnectionId, hello: &Hello<'_>) {
        self.clients.insert(
            id,
            Client {
                session: hello.session,
                label: label(hello.label),
                transactions: HashMap::new(),
                pending: 0,
                bytes: 0,
            },
        );
    }

    fn request(
        &mut self,
        connection: ConnectionId,
        role: Role,
        frame: &Frame<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        let (call, counts, arrived) = (Call::decode(frame)?, self.counts, Instant::now());
        let (id, op, body, time) = (frame.id, call.op(), frame.body.to_vec(), counts.time_of(&call));
        let bytes = memory_for(&call, body.len());
        let mut request = Request { connection, role, id, op, body, bytes, arrived, counts, time, taken: None };
        if let Call::Transaction(Step { target: Target::Open(tx), action: Action::Abort, .. }) = call
            && !self.is_committing(connection, tx)
        {
            self.remove(connection, tx);
            request.answer(&Reply::Transaction(Ok((tx, Found::Nothing))), out);
            return Ok(());
        }
        match self.admit(&mut request, &call) {
            Ok(work) => {
                self.client(connection).pending += 1;
                self.pending += 1;
                self.recount(connection, 0, request.bytes);
                self.push(Box::new(Job { request, work }));
            }
            Err(failure) => request.fail(failure, out),
        }
        Ok(())
    }

    fn ended(&mut self, id: ConnectionId) {
        for slot in self.clients.remove(&id).into_iter().flat_map(|client| client.transactions.into_values()) {
            self.counts.abandoned.add(slot.held.is_some().into());
            self.free(id, slot);
        }
    }
}

impl<'h> Dispatcher<'h> {
    pub fn new(host: &'h Host, counts: &'h TableCounts, limits: TableLimits) -> Dispatcher<'h> {
        let (clients, deferred, runs, ended, detours, open, pending, bytes) = Default::default();
        let lanes = Lanes::new();
        Dispatcher { host, counts, limits, clients, lanes, deferred, runs, ended, detours, open, pending, bytes }
    }

    fn client(&mut self, id: ConnectionId) -> &mut Client<'h> {
        self.clients.get_mut(&id).expect("only an open connection sends requests")
    }

    fn is_committing(&self, connection: ConnectionId, tx: WritePointer) -> bool {
        self.clients[&connection].transactions.get(&tx).is_some_and(|slot| slot.is_committing)
    }

    fn admit(&mut self, request: &mut Request<'h>, call: &Call<'_>) -> Result<Work<'h>, Failure> {
        if self.client(request.connection).pending >= PENDING_MAX {
            return Err(again(format!(
                "the connection has {PENDING_MAX} requests without a reply, which is the limit"
            )));
        }
        if let Call::Transaction(Step { target: Target::Open(tx), action, .. }) = call
            && let Some(work) = self.resume(request, *tx, action)?
        {
            return Ok(work);
        }
        let is_poll = matches!(call, Call::Follow(Follow { action: FollowAction::Poll(_), .. }));
        let work = Work { lane: if is_poll { Lane::Poll } else { Lane::Other }, ..Work::default() };
        match call {
            Call::Transaction(Step { target: Target::New(begin), action, .. }) => self.begin(request, begin, action),
            Call::Follow(Follow { action: FollowAction::FirstCopy(timeout_ms), .. }) => {
                let begin = Begin { timeout_ms: *timeout_ms, ..Begin::default() };
                Ok(Work { lane: Lane::Other, ..self.begin(request, &begin, &Action::Write)? })
            }
            _ => self.check_memory(request, 0).map(|()| work).map_err(again),
        }
    }

    /// Connections that hold much leave a fifth of the memory to the others.
    fn check_memory(&self, request: &Request<'_>, held_bytes: usize) -> Result<(), Failure> {
        let (own, all) = (request.bytes + held_bytes, self.limits.buffer_bytes_max);
        match if self.clients[&request.connection].bytes + request.bytes <= all / 32 { all } else { all / 5 * 4 } {
            max if own > max => {
                Err(invalid(format!("the transaction takes {own} bytes in the table server, over the limit of {max}")))
            }
            max if self.bytes + request.bytes > max => {
                Err(unavailable(format!("the table server's {max} bytes for transactions are in use")))
            }
            _ => Ok(()),
        }
    }

    /// Changes the memory that a connection holds.
    fn recount(&mut self, connection: ConnectionId, from: usize, to: usize) {
        let own = self.clients.get_mut(&connection).map(|client| &mut client.bytes);
        own.into_iter().chain([&mut self.bytes]).for_each(|bytes| *bytes = *bytes + to - from);
    }

    fn begin(&mut self, request: &Request<'_>, begin: &Begin<'_>, action: &Action<'_>) -> Result<Work<'h>, Failure> {
        self.check_memory(request, 0)?;
        let (client, max) = (&self.clients[&request.connection], self.limits.open_max);
        // Any request may be a begin, and any task an abort.
        if self.open + self.pending.max(self.lanes.waiting()) >= max
            || client.transactions.len() + client.pending >= max.div_ceil(2)
        {
            return Err(again(format!(
                "too many transactions are open: the limit is {max}, and half of it for a connection"
            )));
        }
        let start = Start {
            isolation: if begin.is_serializable { Isolation::Serializable } else { Isolation::Snapshot },
            timeout_ms: Some(begin.timeout_ms).filter(|ms| *ms > 0),
            label: label(begin.label).or_else(|| client.label.clone()),
        };
        let run = match (self.runs.remove(&(request.connection, begin.run)), action) {
            (Some((run, _)), _) => run,
            (None, Action::Get(read) | Action::Count(read)) if begin.run != 0 && !begin.is_once => {
                self.host.run(begin.site ^ client.session, read.table, &read.keys)
            }
            (None, _) => self.host.run(begin.site ^ client.session, "", &[]),
        };
        let lane = match run.queue() {
            Some(_) => Lane::Queue,
            // A begin with a long timeout waits for the disk.
            None if request.bytes > SMALL_BYTES || begin.timeout_ms > seriatim_core::SHORT_TIMEOUT_MS_DEFAULT => {
                Lane::Store
            }
            None => Lane::Quick,
        };
        Ok(Work { start: Some(start), run: Some(Box::new((begin.run, run))), lane, ..Work::default() })
    }

    /// Takes an open transaction for a step. `None` if the step has to settle it.
    fn resume(
        &mut self,
        request: &mut Request<'_>,
        tx: WritePointer,
        action: &Action<'_>,
    ) -> Result<Option<Work<'h>>, Failure> {
        let connection = request.connection;
        let slot = self.client(connection).transactions.get(&tx).map(|slot| (slot.held.is_some(), slot.bytes));
        let checked = match (slot, action) {
            (Some((false, _)), _)
                if matches!(action, Action::Commit | Action::Settle) || self.is_committing(connection, tx) =>
            {
                return Err(again(format!("transaction {tx} has a request without a reply")));
            }
            (None, Action::Commit) | (_, Action::Settle) => {
                self.remove(connection, tx);
                return Ok(None);
            }
            (None, _) => {
                Err(lost(format!("transaction {tx} is not open: its timeout is over, or its connection was lost")))
            }
            (Some((false, _)), _) => {
                Err(invalid(format!("transaction {tx} got a request before the reply to its last one")))
            }
            (Some((true, bytes)), _) => self.check_memory(request, bytes),
        };
        checked.inspect_err(|_| _ = self.remove(connection, tx))?;
        let lane = match action {
            _ if request.bytes > SMALL_BYTES || !self.host.is_logged() => Lane::Store,
            Action::Commit => Lane::Commit,
            Action::Write | Action::Get(_) => Lane::Quick,
            _ => Lane::Store,
        };
        let slot = self.client(connection).transactions.get_mut(&tx).expect("it was found");
        (request.taken, slot.is_committing) = (Some(tx), *action == Action::Commit);
        Ok(Some(Work { held: slot.held.take(), run: slot.run.take(), lane, ..Work::default() }))
    }

    fn push(&mut self, job: Box<Job<'h>>) {
        let key = job.work.run.as_ref().and_then(|run| run.1.queue()).filter(|_| job.work.lane == Lane::Queue);
        self.lanes.push(job.work.lane, key, Task::Request(job));
    }

    /// Aborts a transaction, and returns false if the connection did not have it. One that a job has ends with that job.
    fn remove(&mut self, connection: ConnectionId, tx: WritePointer) -> bool {
        let slot = self.clients.get_mut(&connection).and_then(|client| client.transactions.remove(&tx));
        slot.map(|slot| self.free(connection, slot)).is_some()
    }

    fn free(&mut self, connection: ConnectionId, slot: Slot<'h>) {
        self.open -= 1;
        self.recount(connection, slot.bytes, 0);
        slot.held.into_iter().for_each(|held| self.end(held));
    }

    fn end(&mut self, held: Box<Held<'h>>) {
        if held.has_urgent_abort() {
            self.lanes.push(Lane::Abort, None, Task::Abort(held))
        } else {
            self.ended.push(*held)
        }
    }

    pub fn has_batch(&self) -> bool {
        self.lanes.has_batch(Instant::now())
    }

    /// Starts the next batch, which may be empty.
    pub fn take(&mut self, port: &mut Port) -> Option<(Running, Vec<Task<'h>>)> {
        let (batch, tasks) = self.lanes.take(Instant::now())?;
        let tasks = tasks.into_iter().filter_map(|task| {
            match task {
                Task::Request(job) if !self.clients.contains_key(&job.request.connection) => {
                    self.fail(job, "the connection has ended", port);
                }
                Task::Request(job) if must_wait(&job, port) => self.deferred.push(*job),
                task => return Some(task),
            }
            None
        });
        Some((batch, tasks.collect()))
    }

    /// Takes back the jobs of a batch: each has a reply, or goes on in a lane.
    pub fn finish(&mut self, batch: Running, jobs: impl IntoIterator<Item = Box<Job<'h>>>, port: &mut Port) {
        self.lanes.finish(batch);
        for job in jobs {
            if job.work.reply.is_empty() { self.push(job) } else { self.reply(*job, port) }
        }
    }

    /// Fails a job that is waiting. One without a transaction may be settling a commit, whose outcome must stay open.
    fn fail(&mut self, mut job: Box<Job<'h>>, why: &str, port: &mut Port) {
        job.request.fail(if job.work.run.is_some() { unavailable(why) } else { again(why) }, &mut job.work.reply);
        self.reply(*job, port);
    }

    fn reply(&mut self, Job { request, work }: Job<'h>, port: &mut Port) {
        let (Work { mut held, mut run, stays_open, reply, store_failure, .. }, connection) = (work, request.connection);
        // A connection that has ended may have been sent away for an earlier request. Its other requests must follow that one.
        let is_sent_away = |_: &String| {
            self.clients.get(&connection).is_none_or(|client| self.detours.begin(client.session, Instant::now()))
        };
        match store_failure.filter(is_sent_away) {
            Some(why) => port.send_away(connection, request.id, &why, self),
            None => port.reply(connection, reply),
        }
        self.pending -= 1;
        self.recount(connection, request.bytes, 0);
        let is_wanted = request.taken.is_none_or(|tx| self.remove(connection, tx));
        if let Some(client) = self.clients.get_mut(&connection) {
            client.pending -= 1;
            if let Some(held) = held.take_if(|_| stays_open && is_wanted) {
                let (tx, bytes, deadline) = (held.tx(), held.bytes(), Instant::now() + held.time_left());
                client
                    .transactions
                    .insert(tx, Slot { held: Some(held), run: run.take(), bytes, deadline, is_committing: false });
                self.open += 1;
                self.recount(connection, 0, bytes);
            } else if let Some((number @ 1.., run)) = run.map(|run| *run).filter(|_| self.runs.len() < RUNS_MAX) {
                self.runs.insert((connection, number), (run, Instant::now()));
            }
        }
        held.into_iter().for_each(|held| self.end(held));
    }

    /// Whether every request has its reply.
    pub fn is_idle(&self) -> bool {
        self.pending == 0
    }

    /// Does the periodic work, and returns the transactions to drop. `looks_at_all` includes every client.
    pub fn tick(&mut self, port: &mut Port, looks_at_all: bool) -> Vec<Held<'h>> {
        let now = Instant::now();
        let is_due = |job: &mut Job<'_>| !must_wait(job, port) || !self.clients.contains_key(&job.request.connection);
        Vec::from_iter(self.deferred.extract_if(.., is_due)).into_iter().for_each(|job| self.push(Box::new(job)));
        for task in
            self.lanes.take_overdue(|task| matches!(task, Task::Request(job) if now > job.request.arrived + WAIT_MAX))
        {
            let Task::Request(job) = task else { continue };
            self.fail(job, "the request has waited too long in the table server, for a store or a hot key", port);
        }
        if looks_at_all {
            self.detours.forget_old(now);
            self.runs.retain(|_, (_, failed)| now < *failed + RUN_KEPT);
            let is_over = |_: &_, slot: &mut Slot<'_>| slot.held.is_some() && slot.deadline <= now;
            let expired = self
                .clients
                .iter_mut()
                .flat_map(|(id, client)| client.transactions.extract_if(is_over).map(|(_, slot)| (*id, slot)));
            for (id, slot) in expired.collect::<Vec<_>>() {
                self.counts.abandoned.add(1);
                self.free(id, slot);
            }
        }
        let TableCounts { connections, open, pending, buffered_bytes, .. } = self.counts;
        let gauges = [
            (connections, port.connections()),
            (open, self.open),
            (pending, self.pending),
            (buffered_bytes, self.bytes),
        ];
        gauges.into_iter().for_each(|(gauge, value)| gauge.set(value as u64));
        std::mem::take(&mut self.ended)
    }

    /// Ends every client's transactions, for a stop. Their jobs that still wait are then answered without work.
    pub fn end_all(&mut self) {
        Vec::from_iter(self.clients.keys().copied()).into_iter().for_each(|id| self.ended(id));
    }
}
