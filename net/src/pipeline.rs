//! The path of a request, step by step. Start reading the code here.
//!
//! One thread calls [`Pipeline::turn`] in a loop. It takes requests from their sockets to the disk and back. When it is
//! short of time, it lends connections to workers (`worker/pool.rs`). Clock, network and storage are traits, so the simulation runs this same code.
//!
//! ```text
//!   read ──▶ decode ──▶ decide ──▶ append ──▶ submit ┄┄▶ (disk) ┄┄▶ publish ──▶ reply
//!                         │                                                       ▲
//!                         └── begins and queries are answered at once ────────────┘
//! ```
//!
//! Invariants between the steps:
//! - A begin loads its snapshot after its request was read, so it sees every commit acknowledged before it was sent. In a
//!   cluster, a majority first confirms that no other member leads (`request_handler/confirmation.rs`).
//! - A begin enters the event ring before its reply is sent, but the reply does not wait for the disk. Only the first
//!   begin after a rest waits, for a new window (`pipeline/rest.rs`).
//! - Begins and commits are collected across connections and decided together, before any other request.
//! - A chained begin is decided after the commits before it on its connection are published.
//! - A reply that reports the end of a transaction is sent after the group with that end is durable and published.

mod admission;
mod backpressure;
mod collecting;
mod current;
mod injected_bugs;
mod large;
#[cfg(feature = "cluster")]
mod leadership;
#[cfg(not(feature = "cluster"))]
#[path = "pipeline/standalone.rs"]
mod leadership;
mod lifecycle;
mod maintenance;
mod reading;
mod rest;
mod sessions;
pub(crate) mod sliced;
pub(crate) mod waiting;
mod workers;

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::Sequencer;
use seriatim_engine::driver::{Injector, SyncMonitor};
use seriatim_engine::{Clock, Count, Failure, Now, RecoveryReport};
use seriatim_wal::Storage;
use seriatim_wire::{DecodeError, ErrorCode, ErrorReply, FLAG_QUEUED, Frame, Op, Request, Role, reply};

#[cfg(feature = "cluster")]
use crate::cluster::leadership::Leadership;
use crate::loop_clock::LoopClock;
use crate::monitoring::catch_up::CatchUpReport;
use crate::monitoring::rejections::Rejection;
use crate::request_handler::{AnyRequest, RequestHandler, Turn};
use crate::tephra::Gateway;
use crate::tephra::calls::{TephraCall, take_frames};
use crate::transport::connection::{Connection, Phase};
use crate::transport::network::{ConnectionId, Network, NetworkEvent};
use crate::transport::table::ConnectionTable;
use crate::worker::pool::Workers;
pub(crate) use admission::{Admission, InternalAccess};
pub(crate) use backpressure::BufferLimits;
use current::Current;
use large::{LARGE_BYTES, LargeRequests, is_large};
#[cfg(not(feature = "cluster"))]
use leadership::Leadership;
pub(crate) use maintenance::Schedule;
use rest::Waking;
pub(crate) use sessions::Sessions;
use sliced::{NamedTransactions, SlicedQueue};
use waiting::{NAP, Wait, Waiting};

/// Maximum time that a turn waits for events, and the interval of periodic maintenance.
const TURN_MAX: Duration = Duration::from_millis(50);

/// Limits on connections and their buffers.
#[derive(Clone, Debug)]
pub struct ServerLimits {
    /// Bytes of a frame's body. Default and maximum 16 MiB.
    pub body_bytes_max: u32,
    /// Open connections. Default 10 000. A further one replaces the oldest connection that has sent no hello. If there
    /// is none, it is closed, with an error reply unless TLS is in use.
    pub connections_max: usize,
    /// How long the open SHORT transactions of a session outlive its last connection. Default 5 s.
    pub grace_ms: u64,
    /// Limit for each of three buffers: incomplete large frames, unread replies, and commits that are not durable yet.
    /// Default 128 MiB.
    pub waiting_bytes_max: usize,
    /// Time for a new connection to send its hello, including the TLS handshake. Default 10 s.
    pub hello_within: Duration,
}

impl Default for ServerLimits {
    fn default() -> ServerLimits {
        ServerLimits {
            body_bytes_max: seriatim_wire::BODY_BYTES_MAX,
            connections_max: 10_000,
            grace_ms: 5_000,
            waiting_bytes_max: 128 << 20,
            hello_within: Duration::from_secs(10),
        }
    }
}

/// A step in a turn of the pipeline `P`.
type TurnStep<P, T> = fn(&mut P) -> T;

/// A started pipeline and its recovery report.
pub type Started<N, C, S, B> = (Pipeline<N, C, S, B>, RecoveryReport);

/// The event loop's state that other threads read, besides its metrics.
#[derive(Clone)]
pub(crate) struct Reports {
    /// The decided state.
    pub core: Current<Sequencer>,
    pub catch_up: CatchUpReport,
    /// Requests that workers have decided.
    pub worker_requests: Arc<Count>,
}

/// A server's event loop over a network, a clock and a storage. `B` is [`NoBugs`](crate::NoBugs) outside tests.
pub struct Pipeline<N, C, S: Storage, B> {
    /// `None` with one deciding thread. First, so that the workers stop before anything else is dropped.
    workers: Option<Box<Workers>>,
    network: N,
    events: Vec<NetworkEvent>,
    clock: LoopClock<C>,
    limits: ServerLimits,
    handler: RequestHandler<S>,
    /// The begins and commits that are not decided yet. Empty outside [`Self::decide`].
    collected: Turn,
    connections: ConnectionTable,
    admission: Admission,
    buffers: BufferLimits,
    sessions: Sessions,
    maintenance: Schedule,
    waiting: Waiting,
    waking: Waking,
    syncs: SyncMonitor,
    large: LargeRequests,
    sliced: SlicedQueue,
    /// `None` on a standalone server.
    cluster: Option<Box<Leadership>>,
    /// `None` unless Tephra's clients are served.
    tephra: Option<Box<Gateway>>,
    reports: Reports,
    /// `None` except in tests of the checkers; see [`crate::testing`].
    injector: Option<Box<Injector>>,
    hooks: PhantomData<B>,
}

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// Runs one iteration of the event loop, which takes every received request as far as it can go.
    ///
    /// # Errors
    /// If the log or the event loop failed. Nothing is answered after that: end the process.
    pub fn turn(&mut self) -> Result<(), Failure> {
        self.step(Self::run_turn, Self::around_turn).inspect_err(|_| self.recall())
    }

    /// Runs a step of the turn. With an injector, `around` gets the step, and may act before, after or instead of it.
    #[inline(always)]
    fn step<T>(&mut self, real: TurnStep<Self, T>, around: fn(&mut Self, TurnStep<Self, T>) -> T) -> T {
        if self.injector.is_none() { real(self) } else { around(self, real) }
    }

    fn run_turn(&mut self) -> Result<(), Failure> {
        let idle = self.wait()?;
        self.step_cluster()?;
        self.large.begin_turn();
        // Publish first, so that this turn's begins see the group that became durable during the wait. Its clients
        // then work while this turn decides.
        if self.publish()? {
            self.reply();
        }
        self.resume_after_rest();
        self.answer_confirmed();
        let is_slice_due = self.is_slice_due();
        self.read(idle);
        self.step(Self::decide, Self::around_decide);
        self.step(Self::maintain, Self::around_maintain);
        self.flush()?;
        // Sliced requests come last, while the disk writes what the short ones decided.
        if is_slice_due {
            self.decide_sliced();
            self.flush()?;
        }
        // `flush` publishes a group that has become durable at once, and no event would end the next wait then.
        self.resume_after_rest();
        self.lend();
        Ok(())
    }

    /// Passes the decisions on to the disk, the other members and the clients.
    fn flush(&mut self) -> Result<(), Failure> {
        // The disk comes first only if a reply waits for it.
        if !self.handler.group_commit.is_awaited() {
            self.reply();
        }
        // A group that overlaps a finished write would leave that write in doubt for nothing.
        if self.handler.group_commit.may_overlap() {
            self.publish()?;
        }
        self.step(Self::submit, Self::around_submit)?;
        // Storage in memory completes at once.
        if self.handler.group_commit.is_in_flight() && self.publish()? {
            self.step(Self::submit, Self::around_submit)?;
            self.workers.iter_mut().for_each(|workers| workers.note_unannounced_write());
        }
        self.send_group_and_round();
        if self.reply() {
            // The next wait then ends when their group is due.
            self.handler.group_commit.append()?;
        }
        Ok(())
    }

    /// Waits for a network event, a disk completion or the next timer. Returns how long the loop has waited, if that was measured.
    fn wait(&mut self) -> Result<Duration, Failure> {
        let due = [
            self.handler.group_commit.next_write_due_in(self.clock.now()),
            self.large.due_in(self.clock.now().monotonic, self.buffers.has_large()),
            self.handler.group_commit.replication_due_in(self.clock.now().monotonic),
            self.sliced_due_in(),
            self.admission.due_in(self.clock.now().monotonic),
            self.workers.as_ref().and_then(|workers| workers.due_in(&self.handler)),
            self.handler.images_due_in(),
            self.handler.begin_queue().due_in(),
            self.handler.follows_due_in(self.clock.now().monotonic),
            self.handler.queues().due_in(self.clock.now().monotonic),
            (self.handler.group_commit.has_backlog() || self.sessions.has_more()).then_some(Duration::ZERO),
        ];
        let due = due.into_iter().flatten().fold(TURN_MAX, Duration::min);
        let is_idle = self.connections.ready().is_empty() && !self.buffers.has_backlog();
        let is_writing = self.handler.group_commit.log().is_in_flight();
        let may_wait = is_idle && !due.is_zero();
        let (turn_began, had_requests) = (self.clock.now().monotonic, self.waiting.had_requests);
        let is_timed = self.waiting.may_nap || self.handler.begin_queue().is_rationed();
        let idle_from = (may_wait && is_timed).then(|| self.clock.monotonic());
        let timeout = match idle_from {
            Some(now) if self.waiting.may_nap => self.prepare_sleep(now, due, is_writing),
            _ if may_wait => due,
            _ => Duration::ZERO,
        };
        self.events.clear();
        self.network.poll(Some(timeout), &mut self.events).map_err(|error| Failure::Poll(error.to_string()))?;
        self.clock.advance();
        for place in 0..self.events.len() {
            match self.events[place] {
                NetworkEvent::Opened(id) => self.open(id),
                NetworkEvent::Readable(id) => self.mark_ready(id),
                NetworkEvent::Writable(id) => self.connections.touch(id),
            }
        }
        self.waiting.woke(self.clock.now().monotonic, !self.events.is_empty() || !is_idle || due.is_zero(), is_writing);
        let turn_ended = idle_from.unwrap_or(self.clock.now().monotonic);
        if had_requests && is_timed {
            self.handler.saturation.turn_time.note(turn_ended.saturating_sub(turn_began).as_micros() as u64);
        }
        let idle = self.clock.now().monotonic.saturating_sub(turn_ended);
        self.hear_workers().map(|()| idle)
    }

    /// Polls or naps if that pays, and returns how long the loop may then sleep.
    fn prepare_sleep(&mut self, now: Duration, due: Duration, is_writing: bool) -> Duration {
        self.waiting.awaits_members = self.awaits_members();
        match self.waiting.choose(now, is_writing.then_some(self.syncs.submitted_at())) {
            Wait::Sleep => return due,
            // The kernel's thread that completes the sync may be waiting for this processor.
            Wait::Poll => std::thread::yield_now(),
            Wait::Nap => std::thread::sleep(NAP),
        }
        Duration::ZERO
    }

    fn open(&mut self, id: ConnectionId) {
        let mut connection = Box::new(Connection::new(id, self.clock.now().monotonic));
        connection.is_tephra = self.tephra.is_some() && self.network.is_tephra(id);
        if self.connections_len() >= self.limits.connections_max && !self.evict_unauthenticated() {
            return self.reject_over_limit(&mut connection);
        }
        match connection.is_tephra {
            // That protocol has no hello.
            true => connection.phase = Phase::Open,
            false => self.admission.register(&connection),
        }
        self.connections.insert(connection);
        self.mark_ready(id);
    }

    fn mark_ready(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(id)
            && connection.reading.mark_ready()
        {
            match connection.phase {
                Phase::New => self.admission.mark_readable(id),
                Phase::Open if connection.reservation.bytes() > LARGE_BYTES => self.buffers.queue_read(connection),
                Phase::Open | Phase::Ending => self.connections.schedule([id]),
            }
        }
    }

    /// Decides every complete frame, connection by connection, in the order sent.
    fn decide(&mut self) {
        self.note_reads();
        self.tick();
        self.update_turn_sizes();
        // Connections that wait for a scan go ahead of the one that just had one, so that none starves.
        let mut later = Vec::new();
        for id in self.connections.take_ready() {
            let Some(mut connection) = self.connections.remove(id) else { continue };
            let had_scanned = self.large.has_scanned();
            let pause = match connection.is_tephra {
                true => self.decide_tephra_frames(&mut connection),
                false => self.decide_frames(&mut connection),
            };
            let is_paused = pause.is_some();
            if !is_paused && !connection.has_ended {
                self.buffers.reserve(&mut connection, self.limits.waiting_bytes_max);
            }
            if pause == Some(Pause::Confirmation) {
                // A busy connection pauses after every read, and its unread input must still count as a sign of overload.
                connection.reading.note_if_drained();
            } else if is_paused || !connection.may_read() {
                connection.reading.stop_waiting();
            }
            connection.reading.set_paused(is_paused);
            // If the output buffer is full, `reply` resumes the connection once it has drained.
            if connection.has_ended && !is_paused && connection.may_read() {
                self.end(&mut connection);
            }
            if connection.reading.has_more() && connection.may_read() {
                match pause {
                    _ if connection.phase == Phase::New => self.admission.mark_readable(id),
                    Some(Pause::Large | Pause::Reply) => {}
                    Some(Pause::Window) => self.waking.connections.push(id),
                    Some(Pause::Confirmation) => self.handler.confirmation.pause(&connection),
                    Some(Pause::Scan) if had_scanned => self.connections.schedule([id]),
                    Some(Pause::Scan | Pause::Queued) => later.push(id),
                    None => self.buffers.queue_read(&connection),
                }
            }
            self.workers.iter_mut().for_each(|workers| workers.consider(&connection));
            self.connections.put_back(connection);
        }
        self.request_round();
        self.decide_collected(None);
        self.workers.iter_mut().for_each(|workers| workers.resume());
        self.connections.schedule(later);
        self.buffers.grant_waiting(&mut self.connections, self.limits.waiting_bytes_max);
    }

    /// Decides the frames of one connection. Returns the reason if a frame was left for later.
    ///
    /// Listings and similar requests scan many transactions. A turn runs one such scan in total, which bounds the delay
    /// for other clients.
    fn decide_frames(&mut self, connection: &mut Connection) -> Option<Pause> {
        // Frames are decoded in place, so the buffer is moved out of the connection meanwhile.
        let mut input = std::mem::replace(&mut connection.input, seriatim_wire::FrameBuffer::new(0));
        let mut frames = input.frames();
        let (mut taken, mut pause, mut sliced) = (0, None, None);
        let was_new = connection.phase == Phase::New;
        while connection.may_read() {
            match frames.next() {
                Ok(Some(frame)) if connection.phase == Phase::New => {
                    self.decide_frame(connection, &frame);
                    frames.allow(self.limits.body_bytes_max);
                }
                Ok(Some(frame)) if self.needs_window(frame.op) => {
                    pause = Some(Pause::Window);
                    break;
                }
                // Before the scans: one that waits for a majority must not use up this turn's scan.
                Ok(Some(frame)) if self.handler.confirmation.holds_up(connection, frame.op, frame.flags) => {
                    pause = Some(Pause::Confirmation);
                    break;
                }
                Ok(Some(frame)) if is_scan(connection, &frame) && !self.large.may_scan() => {
                    pause = Some(Pause::Scan);
                    break;
                }
                Ok(Some(frame)) if self.needs_sliced_queue(connection, &frame) => {
                    if self.is_queue_full_for(connection) {
                        pause = Some(Pause::Large);
                        break;
                    }
                    if let Some(request) = self.admit_frame(connection, &frame)
                        && !self.deny_if_unissued(connection, frame.id, &request)
                    {
                        (sliced, pause) = (Some(NamedTransactions::by(&request)), Some(Pause::Queued));
                        break;
                    }
                }
                Ok(Some(frame)) if is_large(frame.body) => {
                    let from = self.clock.monotonic();
                    if !self.large.may_start(connection, from) {
                        pause = Some(Pause::Large);
                        break;
                    }
                    self.decide_frame(connection, &frame);
                    self.large.started(from, self.clock.monotonic(), self.handler.last_awaited());
                }
                Ok(Some(frame)) => {
                    self.large.note_small(connection, self.clock.now().monotonic);
                    if !self.collect(connection, &frame) {
                        self.decide_frame(connection, &frame);
                    }
                }
                Ok(None) => break,
                Err(error) => {
                    self.decide_collected(Some(connection));
                    self.deny_malformed(connection, 0, &error);
                }
            }
            taken = frames.taken();
        }
        input.consume(taken);
        if taken > 0 {
            self.buffers.release(connection);
        }
        if connection.phase != Phase::New {
            input.allow(self.limits.body_bytes_max);
        }
        if was_new {
            // Free the buffer for the next new connection; otherwise many idle connections would each keep one.
            input.release();
        }
        connection.input = input;
        if let Some(named) = sliced {
            self.queue_sliced(connection, named);
        }
        pause
    }

    /// As [`Self::decide_frames`], for a connection of Tephra's protocol.
    fn decide_tephra_frames(&mut self, connection: &mut Connection) -> Option<Pause> {
        self.decide_collected(None);
        let (taken, pause) = take_frames(connection, self.limits.body_bytes_max, |connection, frame| match frame {
            // Replies must keep the order of the calls, so a connection has one call at a time.
            Ok(_) if connection.waiting > 0 => Some(Pause::Reply),
            Ok(frame) => self.decide_tephra_frame(connection, frame),
            Err(error) => self.reject_stream(connection, &error),
        });
        if taken > 0 {
            self.buffers.release(connection);
        }
        pause
    }

    fn decide_tephra_frame(&mut self, connection: &mut Connection, frame: &[u8]) -> Option<Pause> {
        let from = is_large(frame).then(|| self.clock.monotonic());
        match from {
            Some(from) if !self.large.may_start(connection, from) => return Some(Pause::Large),
            Some(_) => {}
            None => self.large.note_small(connection, self.clock.now().monotonic),
        }
        let call = match TephraCall::decode(frame, &mut connection.output) {
            Ok(call) => call?,
            Err(error) => return self.reject_stream(connection, &error),
        };
        if !self.is_serving() {
            call.refuse_as_follower(&mut connection.output);
            self.end(connection);
            return None;
        }
        if self.handler.confirmation.holds_up(connection, call.native_op() as u8, 0) {
            return Some(Pause::Confirmation);
        }
        if call.is_scan() && !self.large.may_scan() {
            return Some(Pause::Scan);
        }
        if call.needs_one_thread() {
            self.with_workers(Workers::pause);
        }
        let gateway = self.tephra.as_deref_mut().expect("only the gateway has such connections");
        if !call.decide(gateway, &mut self.handler, connection, self.buffers.unsent(), self.clock.now()) {
            return Some(Pause::Reply);
        }
        if let Some(from) = from {
            // Not its ticket: with many invalid transactions every abort is large, and they must share groups.
            self.large.started(from, self.clock.monotonic(), None);
        }
        None
    }

    /// Closes a connection whose bytes are not Thrift calls. Without a sequence number, no reply is possible.
    fn reject_stream(&mut self, connection: &mut Connection, error: &dyn std::error::Error) -> Option<Pause> {
        self.admission.rejections.note(Rejection::Protocol, self.clock.now().monotonic, error);
        self.end(connection);
        None
    }

    /// Decodes a frame and returns its request, or replies with an error if this connection or this member may not run
    /// it. The collected requests are decided first, because they came before this frame.
    #[inline]
    fn admit_frame<'f>(&mut self, connection: &mut Connection, frame: &Frame<'f>) -> Option<AnyRequest<'f>> {
        self.decide_collected(Some(connection));
        let decoded = AnyRequest::decode(frame);
        if let Some(workers) = self.workers.as_deref().filter(|_| connection.phase == Phase::Open) {
            connection.history.note_frame(Turn::takes(frame.op) && frame.flags & FLAG_QUEUED == 0);
            if decoded.as_ref().is_ok_and(|request| workers.could_disturb(connection, request, &self.handler)) {
                self.with_workers(Workers::pause);
            }
        }
        match (connection.phase, decoded) {
            // The peer most likely uses another protocol.
            (Phase::New, Err(error)) => {
                self.not_hello(connection, frame, &format!("a connection starts with a hello: {error}"))
            }
            (_, Err(DecodeError::CountTooLarge { what: "number of transactions", value })) => {
                self.handler.deny_oversized_begin(connection, frame.id, value)
            }
            (_, Err(error)) => self.deny_malformed(connection, frame.id, &error),
            (Phase::New, Ok(hello @ AnyRequest::Plain(Request::Hello(_)))) => return Some(hello),
            (Phase::New, _) => self.not_hello(connection, frame, "a connection starts with a hello"),
            (_, Ok(AnyRequest::Plain(Request::Hello(_)))) => {
                self.not_hello(connection, frame, "this connection has already sent a hello")
            }
            (_, Ok(request)) if self.deny_if_unauthorized(connection, frame, &request) => {}
            (_, Ok(request)) if self.redirect_to_leader(connection, frame.id, &request) => {}
            (_, Ok(request)) => return Some(request),
        }
        None
    }

    fn decide_frame(&mut self, connection: &mut Connection, frame: &Frame<'_>) {
        match self.admit_frame(connection, frame) {
            Some(AnyRequest::Plain(request)) if self.injector.is_none() => self.dispatch(connection, frame, request),
            Some(AnyRequest::Plain(request)) => self.dispatch_with_bugs(connection, frame, request),
            Some(AnyRequest::CommitWithWrites(items)) if self.injector.is_some() => {
                self.commit_writes_with_bugs(connection, frame, items)
            }
            Some(request) => self.handler.decide_any(connection, frame, request, self.clock.now()),
            None => {}
        }
    }

    /// Answers requests about the connection, the server and the cluster; passes all others to the request handler.
    #[inline]
    fn dispatch(&mut self, connection: &mut Connection, frame: &Frame<'_>, request: Request<'_>) {
        let id = frame.id;
        match request {
            Request::Hello(hello) => self.hello(connection, frame, &hello),
            Request::Members => reply::members(&mut connection.output, id, &self.members()),
            Request::ChangeMembers(change) => self.change_members(connection, id, &change),
            Request::State => {
                let mut state = self.handler.state(self.clock.now());
                if !self.is_serving() {
                    // A follower decides nothing, so only its log tells.
                    let published = self.handler.group_commit.published();
                    (state.open, state.next_pointer) = (published.open_len() as u64, published.first_free());
                }
                state.uptime_ms = self.clock.uptime().as_millis() as u64;
                state.connections = self.connections_len() as u64 + 1;
                reply::state(&mut connection.output, id, &state);
            }
            request => self.handler.decide(connection, frame, request, self.clock.now()),
        }
    }

    /// Appends the decided events to the open group, and starts its write if that is due.
    fn submit(&mut self) -> Result<(), Failure> {
        self.workers.iter().for_each(|workers| workers.request_sync(&mut self.handler));
        self.handler.group_commit.append()?;
        if self.handler.group_commit.submit(self.clock.now())? {
            self.syncs.submitted(&self.handler.group_commit, &self.handler.counts, self.clock.monotonic());
        }
        Ok(())
    }

    /// Publishes the groups in flight that have become durable. Returns true if there were any.
    fn publish(&mut self) -> Result<bool, Failure> {
        let is_published = self.publish_oldest()?;
        while is_published && self.handler.group_commit.is_in_flight() && self.publish_oldest()? {}
        Ok(is_published)
    }

    fn publish_oldest(&mut self) -> Result<bool, Failure> {
        let is_published =
            self.step(|this| this.handler.group_commit.publish(this.clock.now()), Self::around_publish)?;
        if is_published {
            self.with_workers(Workers::share_view);
            let (now, took) =
                (self.clock.now().monotonic, self.clock.monotonic().saturating_sub(self.syncs.submitted_at()));
            if self.syncs.published(&mut self.handler.group_commit, &self.handler.counts, took, now) {
                self.waiting.synced(now, took);
            }
        }
        Ok(is_published)
    }

    /// Encodes the released replies, decides the begins that waited for them, then sends as much as each affected connection
    /// accepts. Returns true if there were such begins.
    fn reply(&mut self) -> bool {
        let now = Now { monotonic: self.clock.monotonic(), ..self.clock.now() };
        self.handler.release(now, |id, write| {
            let Some(connection) = self.connections.for_reply(id) else { return };
            connection.waiting -= 1;
            if let Some(gateway) = self.tephra.as_deref_mut().filter(|_| connection.is_tephra) {
                gateway.buffers.lend(connection);
            }
            write(&mut connection.output);
            if connection.is_tephra && connection.reading.is_paused() {
                self.connections.schedule([id]);
            }
        });
        let has_space = self.buffers.unsent() <= self.limits.waiting_bytes_max;
        self.handler.release_follows(&mut self.connections, has_space, now);
        let mut has_begun = self.step(Self::advance_queues, Self::around_queues);
        has_begun |= self.begin_released();
        if let begins @ 1.. = std::mem::take(&mut self.handler.begins) {
            let took = now.monotonic - self.clock.now().monotonic;
            self.handler.counts.begin_time.note_all(took.as_micros() as u64, begins);
        }
        for id in self.connections.take_touched() {
            let Some(connection) = self.connections.get_mut(id) else { continue };
            let was_full = !connection.may_read();
            let alive = connection.flush(&mut self.network, self.clock.now().monotonic);
            if let Some(gateway) = self.tephra.as_deref_mut().filter(|_| connection.is_tephra) {
                gateway.buffers.reclaim(connection);
            }
            self.buffers.count_unsent(connection);
            if !alive || connection.is_done() {
                self.close(id);
            } else if was_full && connection.may_read() && !connection.reading.has_more() {
                // Frames that were read before the output was full are still to be decided.
                self.mark_ready(id);
            } else if was_full
                && connection.may_read()
                && !self.connections.ready().contains(&id)
                && !self.is_scheduled(id)
            {
                self.connections.schedule([id]);
            }
        }
        self.close_slow_readers();
        has_begun
    }

    fn advance_queues(&mut self) -> bool {
        self.handler.advance_queues(&mut self.connections, self.clock.now())
    }

    fn not_hello(&mut self, connection: &mut Connection, frame: &Frame<'_>, message: &str) {
        let reply = ErrorReply::new(ErrorCode::NotHello, message).with_numbers(u64::from(frame.op), 0);
        self.deny_with(connection, frame.id, reply);
    }

    fn deny_malformed(&mut self, connection: &mut Connection, id: u64, error: &DecodeError) {
        let ((asked, limit), message) = (error.numbers(), error.to_string());
        self.deny_with(connection, id, ErrorReply::new(error.code(), &message).with_numbers(asked, limit));
    }

    fn deny_with(&mut self, connection: &mut Connection, id: u64, reply: ErrorReply<'_>) {
        if self.admission.deny(connection, id, reply, self.clock.now().monotonic) {
            self.end(connection);
        }
    }

    /// Stops reading from a connection. Its pending replies are still sent, and its session may reconnect.
    fn end(&mut self, connection: &mut Connection) {
        connection.phase = Phase::Ending;
        self.admission.unregister(connection, self.clock.now().monotonic);
        self.buffers.release(connection);
        self.handler.forget(connection);
        self.tephra.iter_mut().for_each(|gateway| gateway.repeats.close(connection.id));
        if connection.session != 0 {
            let until = self.clock.now().sequencer.plus_ms(self.limits.grace_ms);
            if self.sessions.leave(connection.session, connection.has_begun, until) {
                self.handler.group_commit.set_transient(connection.session, false);
            }
        }
    }

    /// Whether a connection is in a queue that will resume it without a network event.
    fn is_scheduled(&self, id: ConnectionId) -> bool {
        self.buffers.has(id) || self.large.has(id) || self.sliced.holds_up(id)
    }
}

/// Why a frame was left for later.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pause {
    /// This turn has used its one scan.
    Scan,
    /// The frame before it has moved to the queue of sliced requests.
    Queued,
    /// Another large request is in progress, the pause after one has not ended, or the sliced queue is full.
    Large,
    /// The sequencer has rested, and its next pointer window is not durable yet.
    Window,
    /// This member must first confirm that it is still the leader.
    Confirmation,
    /// A Tephra client's previous call is not answered yet, or the gateway has deferred this one.
    Reply,
}

/// Whether a request scans a page or all of the open or invalid transactions. Only admins may send those.
fn is_scan(connection: &Connection, frame: &Frame<'_>) -> bool {
    let scans = [Op::List, Op::TruncateBefore, Op::Image].iter().any(|walk| *walk as u8 == frame.op);
    scans && connection.credentials.role == Role::Admin
}
