//! A pipeline on the test's thread, with an in-memory network, clock and storage that the test controls.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use seriatim_core::{BeginOptions, CommitError, CommitNumber, Snapshot, Status, Submission, WritePointer};
use seriatim_net::{
    BugHooks, Clock, ConnectionId, Failure, Network, NetworkEvent, NoBugs, Options, Pipeline, ReadOutcome,
    RecoveryReport, ServerLimits, StartError,
};
use seriatim_wal::{MemoryStorage, Stallable};
use seriatim_wire::{
    BeginRequest, CleanBound, ErrorCode, Frame, FrameBuffer, Frames, Hello, ListKind, ListRequest, Op, PruneReport,
    Reply, State, StoreReply, StoreRequest, request,
};

use super::{BEGIN, SHORT, change_set, expecting, read_begun, read_outcome, read_status};

/// A wall clock and a monotonic clock that only the test advances.
#[derive(Clone)]
pub struct FakeClock {
    wall_ms: Arc<AtomicU64>,
    monotonic_ns: Arc<AtomicU64>,
    /// The wall clock stands still while time passes.
    frozen: Arc<AtomicBool>,
}

impl FakeClock {
    pub fn new() -> FakeClock {
        FakeClock {
            wall_ms: Arc::new(AtomicU64::new(1_800_000_000_000)),
            // The monotonic clock of a machine does not start with the process.
            monotonic_ns: Arc::new(AtomicU64::new(60_000_000_000)),
            frozen: Arc::default(),
        }
    }

    /// Advances both clocks.
    pub fn pass(&self, time: Duration) {
        if !self.frozen.load(Ordering::Relaxed) {
            self.step_wall_ms(time.as_millis() as i64);
        }
        self.step_monotonic_ns(time.as_nanos() as i64);
    }

    /// Freezes or unfreezes the wall clock.
    pub fn freeze_wall(&self, frozen: bool) {
        self.frozen.store(frozen, Ordering::Relaxed);
    }

    /// Steps only the monotonic clock.
    pub fn step_monotonic_ns(&self, ns: i64) {
        self.monotonic_ns.fetch_add(ns as u64, Ordering::Relaxed);
    }

    /// Steps only the wall clock.
    pub fn step_wall_ms(&self, ms: i64) {
        self.wall_ms.fetch_add(ms as u64, Ordering::Relaxed);
    }
}

impl Clock for FakeClock {
    fn wall_ms(&self) -> u64 {
        self.wall_ms.load(Ordering::Relaxed)
    }

    fn monotonic(&self) -> Duration {
        Duration::from_nanos(self.monotonic_ns.load(Ordering::Relaxed))
    }
}

/// Connections that are two buffers each.
#[derive(Default)]
pub struct FakeNetwork {
    events: Vec<NetworkEvent>,
    next: u64,
    pipes: BTreeMap<ConnectionId, Pipe>,
    /// The timeout of the server's last poll.
    waits: Option<Duration>,
    /// If set, a poll without events takes its whole timeout on this clock.
    pub sleeps_on: Option<FakeClock>,
    /// Called at each read.
    pub on_read: Option<Box<dyn FnMut(ConnectionId)>>,
}

#[derive(Default)]
struct Pipe {
    to_server: Vec<u8>,
    ended: bool,
    /// The client sends nothing more, and still reads.
    is_shut: bool,
    /// The client does not read.
    is_blocked: bool,
    to_client: Vec<u8>,
    closed: bool,
    is_tephra: bool,
}

impl Network for FakeNetwork {
    fn poll(&mut self, timeout: Option<Duration>, events: &mut Vec<NetworkEvent>) -> io::Result<()> {
        self.waits = timeout;
        if let Some(clock) = self.sleeps_on.as_ref().filter(|_| self.events.is_empty()) {
            clock.pass(timeout.unwrap_or_default());
        }
        events.append(&mut self.events);
        Ok(())
    }

    fn read(&mut self, id: ConnectionId, into: &mut FrameBuffer, max: usize) -> ReadOutcome {
        self.on_read.iter_mut().for_each(|on_read| on_read(id));
        let Some(pipe) = self.pipes.get_mut(&id) else { return ReadOutcome::Closed };
        let rest = pipe.to_server.split_off(max.min(pipe.to_server.len()));
        into.extend(&std::mem::replace(&mut pipe.to_server, rest));
        match (pipe.to_server.is_empty(), pipe.ended || pipe.is_shut) {
            (false, _) => ReadOutcome::More,
            (true, true) => ReadOutcome::Closed,
            (true, false) => ReadOutcome::Drained,
        }
    }

    fn write(&mut self, id: ConnectionId, bytes: &[u8]) -> io::Result<usize> {
        match self.pipes.get_mut(&id) {
            Some(pipe) if pipe.is_blocked && !pipe.ended => Ok(0),
            Some(pipe) if !pipe.ended => {
                pipe.to_client.extend_from_slice(bytes);
                Ok(bytes.len())
            }
            _ => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    fn close(&mut self, id: ConnectionId) {
        if let Some(pipe) = self.pipes.get_mut(&id) {
            pipe.closed = true;
        }
    }

    fn is_tephra(&self, id: ConnectionId) -> bool {
        self.pipes[&id].is_tephra
    }
}

/// The error code of a failed disk.
const EIO: i32 = 5;

/// The disk, clock and settings, which survive a crash. Its clones share disk and clock.
#[derive(Clone)]
pub struct Machine {
    pub disk: MemoryStorage,
    pub clock: FakeClock,
    pub options: Options,
    pub limits: ServerLimits,
    pub stalled: Arc<AtomicBool>,
    /// The disk stalls as soon as one more write has ended.
    pub stalls_after_next: Arc<AtomicBool>,
    /// While set, every write fails.
    pub broken: Arc<AtomicBool>,
    /// Duration of the next log write.
    pub next_takes_ms: Arc<AtomicU64>,
}

/// A pipeline that runs on a machine, turn by turn. Dropping it is a crash.
pub struct Harness<P: BugHooks = NoBugs> {
    pub pipeline: Pipeline<FakeNetwork, FakeClock, Stallable<MemoryStorage>, P>,
    pub report: RecoveryReport,
    pub machine: Machine,
    replies: BTreeMap<(ConnectionId, u64), Vec<u8>>,
    next_id: u64,
}

impl Machine {
    pub fn new() -> Machine {
        Machine {
            disk: MemoryStorage::new(),
            clock: FakeClock::new(),
            options: super::small(),
            limits: ServerLimits::default(),
            stalled: Arc::default(),
            stalls_after_next: Arc::default(),
            broken: Arc::default(),
            next_takes_ms: Arc::default(),
        }
    }

    pub fn start(&self) -> Harness {
        self.try_start().unwrap_or_else(|error| panic!("{error}"))
    }

    /// A server with a client of session 7.
    pub fn start_connected(&self) -> (Harness, ConnectionId) {
        let mut server = self.start();
        let client = server.connect(7);
        (server, client)
    }

    pub fn try_start<P: BugHooks>(&self) -> Result<Harness<P>, StartError> {
        self.stalled.store(false, Ordering::Relaxed);
        let Machine { stalled, stalls_after_next, broken, next_takes_ms, clock, .. } = self.clone();
        let storage = Stallable::new(self.disk.clone(), |_, _| false).on_poll(move |poll| {
            let written = if stalled.load(Ordering::Relaxed) { None } else { poll() }?;
            stalled.fetch_or(stalls_after_next.swap(false, Ordering::Relaxed), Ordering::Relaxed);
            clock.pass(Duration::from_millis(next_takes_ms.swap(0, Ordering::Relaxed)));
            Some(if broken.load(Ordering::Relaxed) { Err(io::Error::from_raw_os_error(EIO)) } else { written })
        });
        let started =
            Pipeline::start(FakeNetwork::default(), self.clock.clone(), storage, &self.options, self.limits.clone());
        let (pipeline, report) = started?;
        Ok(Harness { pipeline, report, machine: self.clone(), replies: BTreeMap::new(), next_id: 1 })
    }
}

impl<P: BugHooks> Harness<P> {
    pub fn turn(&mut self) {
        self.try_turn().unwrap_or_else(|failure| panic!("{failure}"));
    }

    pub fn turns(&mut self, count: usize) {
        (0..count).for_each(|_| self.turn());
    }

    pub fn try_turn(&mut self) -> Result<(), Failure> {
        self.pipeline.turn()?;
        self.collect();
        Ok(())
    }

    /// Runs a turn of a worker, and returns whether it wakes the event loop.
    pub fn turn_worker(&mut self, index: usize) -> bool {
        let wakes = self.pipeline.turn_worker(index);
        self.collect();
        wakes
    }

    /// Crashes, unless it has stopped, and starts again with a new client.
    pub fn restart(self) -> (Harness, ConnectionId) {
        let machine = self.machine.clone();
        drop(self);
        machine.start_connected()
    }

    /// Stops the server cleanly.
    pub fn stop(&mut self) {
        self.pipeline.stop().unwrap_or_else(|failure| panic!("{failure}"));
        self.collect();
    }

    /// Runs turns until all work is durable, including lazily written begins.
    pub fn settle_down(&mut self) {
        self.turn();
        self.machine.clock.pass(Duration::from_millis(10));
        self.turns(6);
    }

    /// Advances time, with a turn every 50 ms.
    pub fn pass(&mut self, time: Duration) {
        let step = Duration::from_millis(50);
        let mut left = time;
        while left > Duration::ZERO {
            let now = left.min(step);
            self.machine.clock.pass(now);
            self.turn();
            left -= now;
        }
    }

    /// Advances time in one step, as if the server had been paused, and runs a turn.
    pub fn clock_only(&mut self, time: Duration) {
        self.machine.clock.pass(time);
        self.turn();
    }

    /// The monotonic clock.
    pub fn now(&self) -> Duration {
        self.machine.clock.monotonic()
    }

    /// Stalls or resumes log writes.
    pub fn stall_disk(&self, stalled: bool) {
        self.machine.stalled.store(stalled, Ordering::Relaxed);
    }

    /// A connection that has sent nothing.
    pub fn open(&mut self) -> ConnectionId {
        let network = self.pipeline.network();
        network.next += 1;
        let id = ConnectionId(network.next);
        network.pipes.insert(id, Pipe::default());
        network.events.push(NetworkEvent::Opened(id));
        id
    }

    /// A connection to the listener for Tephra's clients.
    pub fn open_tephra(&mut self) -> ConnectionId {
        let id = self.open();
        self.pipe(id, None).is_tephra = true;
        id
    }

    /// Takes the next reply of such a connection, without its frame.
    pub fn take_thrift_message(&mut self, id: ConnectionId) -> Option<Vec<u8>> {
        let received = &mut self.pipe(id, None).to_client;
        let bytes = u32::from_be_bytes(*received.first_chunk()?) as usize;
        Some(received.drain(..4 + bytes).skip(4).collect())
    }

    /// A connection that has said hello.
    pub fn connect(&mut self, session: u64) -> ConnectionId {
        let id = self.open();
        self.query(id, |out, id| Hello::new(session).encode_for_lasting_session(out, id), |_| ());
        id
    }

    /// The pipe of a connection, after an event for the server if there is one.
    fn pipe(&mut self, id: ConnectionId, event: Option<NetworkEvent>) -> &mut Pipe {
        let network = self.pipeline.network();
        network.events.extend(event);
        network.pipes.get_mut(&id).expect("connected")
    }

    /// Closes the client's end.
    pub fn disconnect(&mut self, id: ConnectionId) {
        self.pipe(id, Some(NetworkEvent::Readable(id))).ended = true;
    }

    /// Stops or resumes the client's reading.
    pub fn block(&mut self, id: ConnectionId, is_blocked: bool) {
        self.pipe(id, (!is_blocked).then_some(NetworkEvent::Writable(id))).is_blocked = is_blocked;
    }

    /// The client sends nothing more, and waits for its answers.
    pub fn shut(&mut self, id: ConnectionId) {
        self.pipe(id, Some(NetworkEvent::Readable(id))).is_shut = true;
    }

    /// True if the server has closed the connection.
    pub fn is_closed(&mut self, id: ConnectionId) -> bool {
        self.pipeline.network().pipes[&id].closed
    }

    /// The timeout of the server's last poll.
    pub fn waits(&mut self) -> Option<Duration> {
        self.pipeline.network().waits
    }

    /// Bytes that a client has sent and the server has not read.
    pub fn unread(&mut self, connection: ConnectionId) -> usize {
        self.pipeline.network().pipes[&connection].to_server.len()
    }

    /// Sends a request without running a turn, and returns its ID.
    pub fn send(&mut self, connection: ConnectionId, write: impl FnOnce(&mut Vec<u8>, u64)) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        write(&mut self.pipe(connection, Some(NetworkEvent::Readable(connection))).to_server, id);
        id
    }

    /// Sends a request, and returns its reply once all work is durable.
    pub fn ask<T>(
        &mut self,
        client: ConnectionId,
        write: impl FnOnce(&mut Vec<u8>, u64),
        read: impl FnOnce(Reply<'_>) -> T,
    ) -> T {
        let id = self.send(client, write);
        self.settle_down();
        self.reply(client, id, read).expect("a reply")
    }

    /// Sends a request that must be answered within one turn, and returns its reply.
    pub fn query<T>(
        &mut self,
        client: ConnectionId,
        write: impl FnOnce(&mut Vec<u8>, u64),
        read: impl FnOnce(Reply<'_>) -> T,
    ) -> T {
        let id = self.send(client, write);
        self.turn();
        self.reply(client, id, read).expect("it waits for nothing")
    }

    /// Asks about stores, and waits for the answer.
    pub fn ask_store(&mut self, client: ConnectionId, asked: StoreRequest<'_>) -> StoreReply {
        self.ask(client, |out, id| request::store(out, id, asked), expecting!(Reply::Store(said) => said))
    }

    pub fn clean_bound(&mut self, client: ConnectionId) -> CleanBound {
        seriatim_kit::wait_for_reclamation();
        let StoreReply::CleanBound(bounds) = self.ask_store(client, StoreRequest::CleanBound) else { panic!() };
        bounds
    }

    /// Registers a store if necessary, commits a transaction, and acknowledges the clean bound.
    pub fn clean(&mut self, client: ConnectionId, name: &str) {
        self.ask_store(client, StoreRequest::Register { name });
        let tx = self.begin_registered(client, BeginOptions::default());
        self.commit(client, tx, &[]).expect("it commits");
        let bound = self.clean_bound(client).clean;
        assert_eq!(self.ask_store(client, StoreRequest::Cleaned { name, bound }), StoreReply::Cleaned(Ok(())));
    }

    /// Begins a transaction whose stores are registered.
    pub fn begin_registered(&mut self, client: ConnectionId, options: BeginOptions) -> WritePointer {
        let begin = BeginRequest { options, ..BEGIN };
        let write = |out: &mut Vec<u8>, id| request::registered(out, |out| request::begin(out, id, &begin));
        self.query(client, write, read_begun).expect("it begins").0
    }

    /// The pointer in the reply to a begin, if the server has sent it.
    pub fn begun(&mut self, connection: ConnectionId, id: u64) -> Option<WritePointer> {
        self.reply(connection, id, expecting!(Reply::Begin(Ok((block, _))) => block.first))
    }

    pub fn pruning(&mut self, client: ConnectionId) -> PruneReport {
        let StoreReply::Pruning(report) = self.ask_store(client, StoreRequest::Pruning) else { panic!() };
        *report
    }

    /// Takes the reply to a request, if the server has sent it.
    pub fn reply<T>(&mut self, connection: ConnectionId, id: u64, read: impl FnOnce(Reply<'_>) -> T) -> Option<T> {
        self.frame(connection, id, |frame| read(Reply::decode(&frame).expect("a reply")))
    }

    /// The same, undecoded.
    pub fn frame<T>(&mut self, connection: ConnectionId, id: u64, read: impl FnOnce(Frame<'_>) -> T) -> Option<T> {
        let bytes = self.replies.remove(&(connection, id))?;
        let mut frames = Frames::new(&bytes, seriatim_wire::BODY_BYTES_MAX);
        Some(read(frames.next().expect("a frame").expect("a whole frame")))
    }

    pub fn has_reply(&self, connection: ConnectionId, id: u64) -> bool {
        self.replies.contains_key(&(connection, id))
    }

    /// Runs a turn that answers several requests, and returns the ID in its first reply.
    pub fn first_answered(&mut self, connection: ConnectionId) -> u64 {
        self.pipeline.turn().expect("a turn");
        let mut frames = Frames::new(&self.pipe(connection, None).to_client, seriatim_wire::BODY_BYTES_MAX);
        let id = frames.next().expect("a frame").expect("a whole frame").id;
        self.collect();
        id
    }

    fn collect(&mut self) {
        for (id, pipe) in self.pipeline.network().pipes.iter_mut().filter(|(_, pipe)| !pipe.is_tephra) {
            let mut frames = Frames::new(&pipe.to_client, seriatim_wire::BODY_BYTES_MAX);
            let mut from = 0;
            while let Some(frame) = frames.next().expect("frames") {
                let request = frame.id;
                self.replies.insert((*id, request), pipe.to_client[from..frames.taken()].to_vec());
                from = frames.taken();
            }
            pipe.to_client.drain(..from);
        }
    }

    pub fn send_begin(&mut self, client: ConnectionId, options: BeginOptions, count: u32) -> u64 {
        self.send(client, |out, id| request::begin(out, id, &BeginRequest { options, count, ..BEGIN }))
    }

    pub fn send_commit(&mut self, client: ConnectionId, tx: WritePointer, keys: &[&str]) -> u64 {
        self.send_submission(client, tx, &change_set(keys))
    }

    pub fn send_submission<'c>(
        &mut self,
        client: ConnectionId,
        tx: WritePointer,
        set: impl Into<Submission<'c>>,
    ) -> u64 {
        self.send(client, |out, id| request::commit(out, id, [(tx, set)]))
    }

    pub fn send_pointers(&mut self, client: ConnectionId, op: Op, tx: WritePointer) -> u64 {
        self.send(client, |out, id| request::pointers(out, op, id, [tx]))
    }

    pub fn begin(&mut self, client: ConnectionId) -> (WritePointer, Arc<Snapshot>) {
        self.begin_as(client, SHORT)
    }

    pub fn begin_as(&mut self, client: ConnectionId, options: BeginOptions) -> (WritePointer, Arc<Snapshot>) {
        let begin = BeginRequest { options, ..BEGIN };
        self.query(client, |out, id| request::begin(out, id, &begin), read_begun).expect("it begins")
    }

    pub fn begin_many(&mut self, client: ConnectionId, count: u32) -> Vec<WritePointer> {
        let write = |out: &mut Vec<u8>, id| request::begin(out, id, &BeginRequest { count, ..BEGIN });
        let block = self.query(client, write, expecting!(Reply::Begin(Ok((block, _))) => block));
        (block.first.0..block.first.0 + block.count).map(WritePointer).collect()
    }

    pub fn outcome(&mut self, client: ConnectionId, id: u64) -> Option<Result<CommitNumber, CommitError>> {
        self.reply(client, id, read_outcome)
    }

    /// The code of the error frame that answers a request; `None` if there is another reply, or none.
    pub fn error(&mut self, client: ConnectionId, id: u64) -> Option<ErrorCode> {
        self.reply(client, id, |reply| if let Reply::Error(error) = reply { Some(error.code) } else { None })?
    }

    pub fn commit(
        &mut self,
        client: ConnectionId,
        tx: WritePointer,
        keys: &[&str],
    ) -> Result<CommitNumber, CommitError> {
        self.submit(client, tx, &change_set(keys))
    }

    pub fn submit<'c>(
        &mut self,
        client: ConnectionId,
        tx: WritePointer,
        set: impl Into<Submission<'c>>,
    ) -> Result<CommitNumber, CommitError> {
        self.ask(client, |out, id| request::commit(out, id, [(tx, set)]), read_outcome)
    }

    /// Begins and commits a transaction, which becomes the greatest finished pointer.
    pub fn finish(&mut self, client: ConnectionId, keys: &[&str]) -> WritePointer {
        let (tx, _) = self.begin(client);
        self.commit(client, tx, keys).expect("it commits");
        tx
    }

    pub fn invalidate(&mut self, client: ConnectionId, tx: WritePointer) -> WritePointer {
        let write = |out: &mut Vec<u8>, id| request::pointers(out, Op::Invalidate, id, [tx]);
        assert!(self.ask(client, write, expecting!(Reply::Invalidate(ended) => ended.iter().eq([true]))));
        tx
    }

    pub fn status_by(&mut self, client: ConnectionId, op: Op, tx: WritePointer) -> Status {
        self.ask(client, |out, id| request::pointers(out, op, id, [tx]), read_status)
    }

    /// The first hundred transactions or intervals of a list, as pointers and lengths.
    pub fn list(&mut self, client: ConnectionId, kind: ListKind) -> Vec<(WritePointer, u64)> {
        let page = ListRequest { kind, after: WritePointer(0), max: 100 };
        let read = expecting!(Reply::List(page) => page.map(|entry| (entry.tx, entry.count)).collect());
        self.query(client, |out, id| request::list(out, id, &page), read)
    }

    pub fn snapshot(&mut self, connection: ConnectionId) -> Arc<Snapshot> {
        self.query(
            connection,
            |out, id| request::snapshot(out, id, None),
            expecting!(Reply::Snapshot(snapshot) => snapshot.decode(None).expect("a snapshot")),
        )
    }

    /// The server's counters.
    pub fn state(&mut self, connection: ConnectionId) -> State {
        self.query(connection, request::state, expecting!(Reply::State(state) => state))
    }

    /// The last durable record.
    pub fn lsn(&mut self, connection: ConnectionId) -> u64 {
        self.state(connection).durable_lsn
    }
}
