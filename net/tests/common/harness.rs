//! A pipeline on the test's thread, with an in-memory network, clock and storage that the test controls.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use seriatim_core::{BeginOptions, ChangeSet, CommitError, CommitNumber, Snapshot, Status, WritePointer};
use seriatim_net::{
    BugHooks, Clock, ConnectionId, Failure, Network, NetworkEvent, NoBugs, Options, Pipeline, ReadOutcome,
    RecoveryReport, ServerLimits, StartError,
};
use seriatim_wal::{MemoryStorage, Stallable};
use seriatim_wire::{
    BeginRequest, CleanBound, FrameBuffer, Frames, Hello, Op, PruneReport, Reply, State, StoreReply, StoreRequest,
    request,
};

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
        events.append(&mut self.events);
        Ok(())
    }

    fn read(&mut self, id: ConnectionId, into: &mut FrameBuffer, max: usize) -> ReadOutcome {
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

/// The disk, clock and settings, which survive a crash.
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
    clock: FakeClock,
    stalled: Arc<AtomicBool>,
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

    pub fn try_start<P: BugHooks>(&self) -> Result<Harness<P>, StartError> {
        let (stalled, broken) = (self.stalled.clone(), self.broken.clone());
        let (next_takes_ms, clock) = (self.next_takes_ms.clone(), self.clock.clone());
        let stalls_after_next = self.stalls_after_next.clone();
        let storage = Stallable::new(self.disk.clone(), |_, _| false).on_poll(move |poll| {
            let written = if stalled.load(Ordering::Relaxed) { None } else { poll() }?;
            stalled.fetch_or(stalls_after_next.swap(false, Ordering::Relaxed), Ordering::Relaxed);
            clock.pass(Duration::from_millis(next_takes_ms.swap(0, Ordering::Relaxed)));
            Some(if broken.load(Ordering::Relaxed) { Err(io::Error::from_raw_os_error(EIO)) } else { written })
        });
        let started =
            Pipeline::start(FakeNetwork::default(), self.clock.clone(), storage, &self.options, self.limits.clone());
        let (pipeline, report) = started?;
        Ok(Harness {
            pipeline,
            report,
            clock: self.clock.clone(),
            stalled: self.stalled.clone(),
            replies: BTreeMap::new(),
            next_id: 1,
        })
    }
}

impl<P: BugHooks> Harness<P> {
    pub fn turn(&mut self) {
        self.try_turn().unwrap_or_else(|failure| panic!("{failure}"));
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

    /// Stops the server cleanly.
    pub fn stop(&mut self) {
        self.pipeline.stop().unwrap_or_else(|failure| panic!("{failure}"));
        self.collect();
    }

    /// Runs turns until all work is durable, including lazily written begins.
    pub fn settle_down(&mut self) {
        self.turn();
        self.clock.pass(Duration::from_millis(10));
        for _ in 0..6 {
            self.turn();
        }
    }

    /// Advances time, with a turn every 50 ms.
    pub fn pass(&mut self, time: Duration) {
        let step = Duration::from_millis(50);
        let mut left = time;
        while left > Duration::ZERO {
            let now = left.min(step);
            self.clock.pass(now);
            self.turn();
            left -= now;
        }
    }

    /// Advances time in one step, as if the server had been paused, and runs a turn.
    pub fn clock_only(&mut self, time: Duration) {
        self.clock.pass(time);
        self.turn();
    }

    /// The monotonic clock.
    pub fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    /// Stalls or resumes log writes.
    pub fn stall_disk(&self, stalled: bool) {
        self.stalled.store(stalled, Ordering::Relaxed);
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
        self.pipeline.network().pipes.get_mut(&id).expect("connected").is_tephra = true;
        id
    }

    /// Takes the next reply of such a connection, without its frame.
    pub fn take_thrift_message(&mut self, id: ConnectionId) -> Option<Vec<u8>> {
        let received = &mut self.pipeline.network().pipes.get_mut(&id).expect("connected").to_client;
        let bytes = u32::from_be_bytes(*received.first_chunk()?) as usize;
        Some(received.drain(..4 + bytes).skip(4).collect())
    }

    /// A connection that has said hello.
    pub fn connect(&mut self, session: u64) -> ConnectionId {
        let id = self.open();
        let hello = self.send(id, |out, id| Hello::new(session).encode(out, id));
        self.turn();
        self.reply(id, hello, |_| ()).expect("welcome");
        id
    }

    /// Closes the client's end.
    pub fn disconnect(&mut self, id: ConnectionId) {
        let network = self.pipeline.network();
        network.pipes.get_mut(&id).expect("connected").ended = true;
        network.events.push(NetworkEvent::Readable(id));
    }

    /// Stops or resumes the client's reading.
    pub fn block(&mut self, id: ConnectionId, is_blocked: bool) {
        let network = self.pipeline.network();
        network.pipes.get_mut(&id).expect("connected").is_blocked = is_blocked;
        if !is_blocked {
            network.events.push(NetworkEvent::Writable(id));
        }
    }

    /// The client sends nothing more, and waits for its answers.
    pub fn shut(&mut self, id: ConnectionId) {
        let network = self.pipeline.network();
        network.pipes.get_mut(&id).expect("connected").is_shut = true;
        network.events.push(NetworkEvent::Readable(id));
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
        let network = self.pipeline.network();
        let pipe = network.pipes.get_mut(&connection).expect("connected");
        write(&mut pipe.to_server, id);
        network.events.push(NetworkEvent::Readable(connection));
        id
    }

    /// Asks about stores, and waits for the answer.
    pub fn ask_store(&mut self, client: ConnectionId, asked: StoreRequest<'_>) -> StoreReply {
        let id = self.send(client, |out, id| request::store(out, id, asked));
        self.settle_down();
        let said = self.reply(client, id, |reply| match reply {
            Reply::Store(said) => said,
            other => panic!("{other:?}"),
        });
        said.expect("an answer")
    }

    pub fn clean_bound(&mut self, client: ConnectionId) -> CleanBound {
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
    pub fn begin_registered(&mut self, connection: ConnectionId, options: BeginOptions) -> WritePointer {
        let begin = BeginRequest { options, count: 1, base: None, label: None };
        let id = self.send(connection, |out, id| request::registered(out, |out| request::begin(out, id, &begin)));
        self.turn();
        self.begun(connection, id).expect("a reply")
    }

    /// The pointer in the reply to a begin, if the server has sent it.
    pub fn begun(&mut self, connection: ConnectionId, id: u64) -> Option<WritePointer> {
        self.reply(connection, id, |reply| match reply {
            Reply::Begin(Ok((block, _))) => block.first,
            other => panic!("{other:?}"),
        })
    }

    pub fn pruning(&mut self, client: ConnectionId) -> PruneReport {
        let StoreReply::Pruning(report) = self.ask_store(client, StoreRequest::Pruning) else { panic!() };
        *report
    }

    /// Takes the reply to a request, if the server has sent it.
    pub fn reply<T>(&mut self, connection: ConnectionId, id: u64, read: impl FnOnce(Reply<'_>) -> T) -> Option<T> {
        let bytes = self.replies.remove(&(connection, id))?;
        let mut frames = Frames::new(&bytes, seriatim_wire::BODY_BYTES_MAX);
        let frame = frames.next().expect("a frame").expect("a whole frame");
        Some(read(Reply::decode(&frame).expect("a reply")))
    }

    pub fn has_reply(&self, connection: ConnectionId, id: u64) -> bool {
        self.replies.contains_key(&(connection, id))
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

    pub fn send_begin(&mut self, connection: ConnectionId, options: BeginOptions, count: u32) -> u64 {
        self.send(connection, |out, id| {
            request::begin(out, id, &BeginRequest { options, count, base: None, label: None })
        })
    }

    pub fn send_commit(&mut self, connection: ConnectionId, tx: WritePointer, keys: &[&str]) -> u64 {
        let changes: ChangeSet = super::change_set(keys);
        self.send(connection, |out, id| request::commit(out, id, [(tx, &changes)]))
    }

    pub fn send_pointers(&mut self, connection: ConnectionId, op: Op, tx: WritePointer) -> u64 {
        self.send(connection, |out, id| request::pointers(out, op, id, [tx]))
    }

    pub fn begin(&mut self, connection: ConnectionId) -> (WritePointer, Arc<Snapshot>) {
        self.begin_as(connection, BeginOptions::default())
    }

    pub fn begin_as(&mut self, connection: ConnectionId, options: BeginOptions) -> (WritePointer, Arc<Snapshot>) {
        let id = self.send_begin(connection, options, 1);
        self.turn();
        self.reply(connection, id, |reply| match reply {
            Reply::Begin(Ok((block, snapshot))) => (block.first, snapshot.decode(None).expect("a snapshot")),
            other => panic!("{other:?}"),
        })
        .expect("a begin waits for nothing")
    }

    pub fn outcome(&mut self, connection: ConnectionId, id: u64) -> Option<Result<CommitNumber, CommitError>> {
        self.reply(connection, id, |reply| match reply {
            Reply::Commit(mut outcomes) => outcomes.next().expect("one outcome"),
            other => panic!("{other:?}"),
        })
    }

    pub fn commit(
        &mut self,
        connection: ConnectionId,
        tx: WritePointer,
        keys: &[&str],
    ) -> Result<CommitNumber, CommitError> {
        let id = self.send_commit(connection, tx, keys);
        self.settle_down();
        self.outcome(connection, id).expect("an outcome")
    }

    pub fn status_by(&mut self, connection: ConnectionId, op: Op, tx: WritePointer) -> Status {
        let id = self.send_pointers(connection, op, tx);
        self.settle_down();
        self.reply(connection, id, |reply| match reply {
            Reply::Status(mut s) | Reply::Abort(mut s) | Reply::Settle(mut s) => s.next().expect("one status"),
            other => panic!("{other:?}"),
        })
        .expect("a status")
    }

    pub fn snapshot(&mut self, connection: ConnectionId) -> Arc<Snapshot> {
        let id = self.send(connection, |out, id| request::snapshot(out, id, None));
        self.turn();
        self.reply(connection, id, |reply| match reply {
            Reply::Snapshot(snapshot) => snapshot.decode(None).expect("a snapshot"),
            other => panic!("{other:?}"),
        })
        .expect("a snapshot waits for nothing")
    }

    /// The server's counters.
    pub fn state(&mut self, connection: ConnectionId) -> State {
        let id = self.send(connection, request::state);
        self.turn();
        self.reply(connection, id, |reply| match reply {
            Reply::State(state) => state,
            other => panic!("{other:?}"),
        })
        .expect("questions wait for nothing")
    }

    /// The last durable record.
    pub fn lsn(&mut self, connection: ConnectionId) -> u64 {
        self.state(connection).durable_lsn
    }
}
