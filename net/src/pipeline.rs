//! The way of a request, in order. Whoever has read this file has read the program.
//!
//! One thread runs [`Pipeline::turn`] for ever: it takes requests from their sockets to the disk and back, and nothing on
//! the way hands over to another thread. Clock, network and storage are reached through traits, so a simulation runs
//! this very code.
//!
//! ```text
//!   read ──▶ decode ──▶ decide ──▶ append ──▶ submit ┄┄▶ (disk) ┄┄▶ publish ──▶ reply
//!                         │                                                       ▲
//!                         └── begins and questions are answered at once ──────────┘
//! ```
//!
//! What holds between the steps:
//! - A begin loads its snapshot after its bytes were read, so a commit acknowledged before it was sent is visible to it.
//! - Begins enter the event ring before their replies leave; they are not waited for.
//! - A reply that claims an end leaves after the group that holds the end is durable and published.

mod admission;
mod backpressure;
pub(crate) mod current;
mod injected_bugs;
mod large;
#[cfg(feature = "cluster")]
mod leadership;
#[cfg(not(feature = "cluster"))]
#[path = "pipeline/standalone.rs"]
mod leadership;
mod lifecycle;
pub(crate) mod sessions;
mod sliced;

use std::marker::PhantomData;
use std::time::Duration;

use rustc_hash::{FxHashMap, FxHashSet};
use seriatim_core::Sequencer;
use seriatim_quorum::{Activity, ReplicatedLog};
use seriatim_wal::Storage;
use seriatim_wire::{DecodeError, ErrorCode, ErrorReply, FLAG_DEFER_SYNC, Frame, Op, Request, Role, reply};

use crate::clock::{Clock, Now, Times};
use crate::failure::Failure;
use crate::monitoring::alarms::StallAlarm;
use crate::monitoring::log_limiter::LogLimiter;
use crate::monitoring::rejections::Rejection;
use crate::recovery::RecoveryReport;
use crate::request_handler::{RequestHandler, Step};
use crate::testing::Injector;
use crate::transport::connection::{Connection, OUTPUT_BYTES_MAX, Phase, SLOW_READER_AFTER};
use crate::transport::network::{ConnectionId, Network, NetworkEvent, ReadOutcome};
use admission::Admission;
use backpressure::BufferLimits;
use current::Current;
use large::{LARGE_BYTES, LargeRequests, is_large};
use leadership::Agreement;
use sessions::Sessions;
use sliced::{Named, SlicedQueue};

/// The longest a turn waits for something to happen: housekeeping is due then.
const TURN_MAX: Duration = Duration::from_millis(50);
/// How often every connection is looked after, idle ones included.
const LOOK_AFTER_ALL_EVERY: Duration = Duration::from_millis(500);
/// A sync that takes longer is worth a line in the log: 100 ms.
const SLOW_SYNC: Duration = Duration::from_millis(100);

/// Bounds of the network's side.
#[derive(Clone, Debug)]
pub struct ServerLimits {
    /// Bytes of a frame's body. Default and maximum 16 MiB.
    pub body_bytes_max: u32,
    /// Connections. Default 10 000. One more takes the place of the one that has not said hello for longest; if all have, it is
    /// told so, but under TLS, and closed.
    pub connections_max: usize,
    /// How long the open SHORT transactions of a session outlive its last connection. Default 5 s.
    pub grace_ms: u64,
    /// Bytes that may wait: of large frames that have not come whole, of answers that are not read, and of commits that the disk
    /// has still to take, each. Default 128 MiB.
    pub waiting_bytes_max: usize,
    /// How long a connection may take to say hello, with all that has to come before. Default 10 s.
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

/// A pipeline that has started, and what it found.
pub type Started<N, C, S, B> = (Pipeline<N, C, S, B>, RecoveryReport);

/// The pipeline; see the head of this file.
pub struct Pipeline<N, C, S: Storage, B> {
    network: N,
    clock: C,
    times: Times,
    now: Now,
    started: Duration,
    limits: ServerLimits,
    handler: RequestHandler<S>,
    connections: FxHashMap<ConnectionId, Box<Connection>>,
    events: Vec<NetworkEvent>,
    /// Connections with something to read, and with something to send.
    ready: Vec<ConnectionId>,
    touched: FxHashSet<ConnectionId>,
    admission: Admission,
    room: BufferLimits,
    sessions: Sessions,
    /// The search for the transactions of sessions that are gone goes on in the next turn.
    has_more_orphans: bool,
    kept_at: Duration,
    looked_after_all_at: Duration,
    /// When the group in flight was handed to the disk.
    submitted_at: Duration,
    slow_syncs: LogLimiter,
    disk: StallAlarm,
    /// This turn has made its walk over everything that is open or invalid.
    has_walked: bool,
    large: LargeRequests,
    sliced: SlicedQueue,
    /// The other members, if there are any.
    agreement: Option<Box<Agreement>>,
    core_now: Current<Sequencer>,
    /// `None` except in tests of the checkers; see [`crate::testing`].
    injector: Option<Box<Injector>>,
    hooks: PhantomData<B>,
}

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// One turn: every request that has arrived goes as far as it can.
    ///
    /// # Errors
    /// If the log or the event loop failed. Nothing is answered after that: end the process.
    pub fn turn(&mut self) -> Result<(), Failure> {
        if self.injector.is_some() { self.turn_with_bugs() } else { self.run_turn() }
    }

    fn run_turn(&mut self) -> Result<(), Failure> {
        self.wait()?;
        self.agree()?;
        // What became durable meanwhile is visible to the begins of this turn.
        self.publish()?;
        let is_slice_due = self.is_slice_due();
        self.read();
        self.decide();
        self.keep();
        self.flush()?;
        // Long requests come last, while the disk writes what the short ones decided.
        if is_slice_due {
            self.decide_sliced();
            self.flush()?;
        }
        Ok(())
    }

    /// Passes on what was decided: to the disk, the other members and the clients.
    fn flush(&mut self) -> Result<(), Failure> {
        self.submit()?;
        // Storage that needs no time has its result already.
        if self.publish()? {
            self.submit()?;
        }
        self.tell_members();
        self.reply();
        Ok(())
    }

    /// Waits until something happens, or something is due.
    fn wait(&mut self) -> Result<(), Failure> {
        let due = [
            self.handler.group_commit.closing_due_in(self.now),
            self.large.due_in(self.now.monotonic, self.room.has_large()),
            self.handler.group_commit.log.due_in(self.now.monotonic),
            self.sliced_due_in(),
            (self.handler.group_commit.has_backlog || self.has_more_orphans).then_some(Duration::ZERO),
        ];
        let due = due.into_iter().flatten().fold(TURN_MAX, Duration::min);
        let is_idle = self.ready.is_empty() && !self.admission.has_callers() && !self.room.is_awaited();
        let timeout = if is_idle { due } else { Duration::ZERO };
        self.events.clear();
        self.network.poll(Some(timeout), &mut self.events).map_err(|error| Failure::Poll(error.to_string()))?;
        self.now = self.times.look(&self.clock);
        for event in std::mem::take(&mut self.events) {
            match event {
                NetworkEvent::Opened(id) => self.open(id),
                NetworkEvent::Readable(id) => self.mark_ready(id),
                NetworkEvent::Writable(id) => {
                    self.touched.insert(id);
                }
            }
        }
        Ok(())
    }

    fn open(&mut self, id: ConnectionId) {
        let mut connection = Box::new(Connection::new(id, self.now.monotonic));
        if self.connections.len() >= self.limits.connections_max && !self.make_room() {
            return self.turn_away(&mut connection);
        }
        self.admission.came(&connection);
        self.connections.insert(id, connection);
        self.mark_ready(id);
    }

    fn mark_ready(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(&id)
            && !std::mem::replace(&mut connection.has_more, true)
        {
            match connection.phase {
                Phase::New => self.admission.calls(id),
                Phase::Open if connection.lent > LARGE_BYTES => self.room.has_more(connection),
                Phase::Open | Phase::Ending => self.ready.push(id),
            }
        }
    }

    /// Brings in the bytes of every ready connection, of some that had sent more than a turn's share, and of one large frame.
    fn read(&mut self) {
        let connections = &self.connections;
        self.admission.let_some_speak(&mut self.ready, |id| connections.contains_key(&id));
        self.room.let_some_on(&mut self.ready);
        let group_commit = &self.handler.group_commit;
        let mut resumed = self.large.resume(self.now.monotonic, |ticket| group_commit.is_released(ticket));
        let is_large_decided = !resumed.is_empty();
        self.ready.append(&mut resumed);
        for place in 0..self.ready.len() {
            self.read_from(self.ready[place]);
        }
        // One that is whole comes before those that are still coming: to read those takes time as well.
        if !is_large_decided
            && self.large.rest_left(self.now.monotonic).is_zero()
            && let Some(id) = self.room.next_large()
        {
            let from = self.times.monotonic(&self.clock);
            self.read_from(id);
            self.large.worked(from, self.times.monotonic(&self.clock));
            self.ready.push(id);
        }
    }

    fn read_from(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if connection.is_paused || !connection.may_read() {
            return;
        }
        connection.was_read = true;
        let most = BufferLimits::turn_bytes(connection);
        match self.network.read(id, &mut connection.input, most) {
            ReadOutcome::More => {}
            ReadOutcome::Drained => connection.has_more = false,
            ReadOutcome::Closed => {
                connection.has_more = false;
                connection.has_ended = true;
            }
        }
    }

    /// Decides every whole frame, connection by connection, each in the order in which it was sent.
    fn decide(&mut self) {
        if !self.ready.is_empty() {
            self.handler.group_commit.tick(self.now);
        }
        self.has_walked = false;
        let ready = std::mem::take(&mut self.ready);
        // Whoever waits for a walk comes before all that have had theirs, so that nobody waits for ever.
        let mut later = Vec::new();
        for id in ready {
            let Some(mut connection) = self.connections.remove(&id) else { continue };
            let had_walked = self.has_walked;
            let pause = self.decide_frames(&mut connection);
            let is_paused = pause.is_some();
            if !is_paused && !connection.has_ended {
                self.room.ask(&mut connection, self.limits.waiting_bytes_max);
            }
            connection.is_paused = is_paused;
            connection.has_more |= is_paused;
            // Where there is no room for further answers, `reply` brings the connection back when there is.
            if connection.has_ended && !is_paused && connection.may_read() {
                self.end(&mut connection);
            }
            if connection.has_more && connection.may_read() {
                match pause {
                    _ if connection.phase == Phase::New => self.admission.calls(id),
                    Some(Pause::Large) => {}
                    Some(Pause::Doubt) => self.wait_in_doubt(id),
                    Some(Pause::Walk) if had_walked => self.ready.push(id),
                    Some(Pause::Walk | Pause::Queued) => later.push(id),
                    None => self.room.has_more(&connection),
                }
            }
            self.touched.insert(id);
            self.connections.insert(id, connection);
        }
        self.ready.append(&mut later);
        self.make_use_of_room();
    }

    /// Says why, if it left a frame for later. A list and its like walk over many transactions, so each turn
    /// makes one, whoever asks: they delay the others by one walk and no more.
    fn decide_frames(&mut self, connection: &mut Connection) -> Option<Pause> {
        // The buffer leaves the connection while its frames are read where they lie.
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
                Ok(Some(frame)) if is_walk(connection, &frame) && std::mem::replace(&mut self.has_walked, true) => {
                    pause = Some(Pause::Walk);
                    break;
                }
                Ok(Some(frame)) if self.is_in_doubt(connection, &frame) => {
                    pause = Some(Pause::Doubt);
                    break;
                }
                Ok(Some(frame)) if self.is_for_queue(connection, &frame) => {
                    if self.is_queue_full_for(connection) {
                        pause = Some(Pause::Large);
                        break;
                    }
                    if let Some(request) = self.admit_frame(connection, &frame)
                        && !self.is_denied_later(connection, frame.id, &request)
                    {
                        (sliced, pause) = (Some(Named::by(&request)), Some(Pause::Queued));
                        break;
                    }
                }
                Ok(Some(frame)) if is_large(frame.body) => {
                    let from = self.times.monotonic(&self.clock);
                    if !self.large.may_start(connection, from) {
                        pause = Some(Pause::Large);
                        break;
                    }
                    self.decide_frame(connection, &frame);
                    self.large.started(from, self.times.monotonic(&self.clock), self.handler.last_awaited());
                }
                Ok(Some(frame)) => {
                    self.large.note_small(connection, self.now.monotonic);
                    self.decide_frame(connection, &frame);
                }
                Ok(None) => break,
                Err(error) => self.refuse(connection, 0, &error),
            }
            taken = frames.taken();
        }
        input.consume(taken);
        if taken > 0 {
            self.room.give_back(connection);
        }
        if connection.phase != Phase::New {
            input.allow(self.limits.body_bytes_max);
        }
        if was_new {
            // The next one that comes takes the same memory; many that say hello and nothing more would keep it all.
            input.release();
        }
        connection.input = input;
        if let Some(named) = sliced {
            self.queue_sliced(connection, named);
        }
        if pause != Some(Pause::Doubt) {
            connection.round = None;
        }
        pause
    }

    /// Decodes a frame, and answers hellos and whatever this connection or this member may not do. Other requests are returned.
    #[inline]
    fn admit_frame<'f>(&mut self, connection: &mut Connection, frame: &Frame<'f>) -> Option<Request<'f>> {
        match (connection.phase, Request::decode(frame)) {
            // The peer most likely speaks something else.
            (Phase::New, Err(error)) => {
                self.not_hello(connection, frame, &format!("a connection starts with a hello: {error}"))
            }
            (_, Err(DecodeError::CountTooLarge { value, .. })) if frame.op == Op::Begin as u8 => {
                self.handler.refuse_block(connection, frame.id, value)
            }
            (_, Err(error)) => self.refuse(connection, frame.id, &error),
            (Phase::New, Ok(hello @ Request::Hello(_))) => return Some(hello),
            (Phase::New, _) => self.not_hello(connection, frame, "a connection starts with a hello"),
            (_, Ok(Request::Hello(_))) => self.not_hello(connection, frame, "this connection has said hello already"),
            (_, Ok(request)) if self.is_denied(connection, frame.id, &request) => {}
            (_, Ok(request)) if self.is_for_leader(connection, frame.id, &request) => {}
            (_, Ok(request)) => return Some(request),
        }
        None
    }

    fn decide_frame(&mut self, connection: &mut Connection, frame: &Frame<'_>) {
        let Some(request) = self.admit_frame(connection, frame) else { return };
        self.handler.is_patient = frame.flags & FLAG_DEFER_SYNC != 0;
        match self.injector {
            None => self.dispatch(connection, frame.id, request),
            Some(_) => self.dispatch_with_bugs(connection, frame.id, request),
        }
    }

    /// Answers requests about the connection, the server and the cluster; passes all others to the request handler.
    #[inline]
    fn dispatch(&mut self, connection: &mut Connection, id: u64, request: Request<'_>) {
        match request {
            Request::Hello(hello) => self.hello(connection, id, &hello),
            Request::Members => reply::members(&mut connection.output, id, &self.members()),
            Request::ChangeMembers(change) => self.change_members(connection, id, &change),
            Request::State => {
                let mut state = self.handler.state(self.now);
                state.uptime_ms = (self.now.monotonic - self.started).as_millis() as u64;
                state.connections = self.connections.len() as u64 + 1;
                reply::state(&mut connection.output, id, &state);
            }
            request => self.handler.decide(connection, id, request, self.now),
        }
    }

    /// Housekeeping: the window, deadlines, sessions that did not come back, readers that do not read.
    fn keep(&mut self) {
        self.handler.group_commit.keep(self.now);
        let is_due = self.now.monotonic - self.kept_at >= TURN_MAX;
        if is_due {
            self.sessions.start_search(self.now.sequencer);
        }
        let step =
            self.sessions.search(|after, gone| self.handler.end_orphans(after, |session| gone.contains(&session)));
        self.has_more_orphans = step == Step::More;
        if !is_due {
            return;
        }
        self.kept_at = self.now.monotonic;
        self.keep_out();
        let mut writes = Activity::of_log(self.handler.group_commit.log());
        // A write that waits for space is reported as a full disk.
        writes.is_pending &= !self.handler.group_commit.has_no_room();
        self.disk.report(writes, self.now.monotonic, &self.handler.counts);
        self.handler.keep(self.now);
        self.handler.counts.connections.set(self.connections.len() as u64);
        self.count_members();
        if self.now.monotonic - self.looked_after_all_at < LOOK_AFTER_ALL_EVERY {
            return;
        }
        self.looked_after_all_at = self.now.monotonic;
        for connection in self.connections.values_mut() {
            if !std::mem::take(&mut connection.was_read) {
                // An idle connection keeps no buffer.
                connection.input.release();
            }
            if self.room.is_overdue(connection) {
                let why = "it sends a large frame too slowly while others wait for buffer space";
                self.admission.rejections.note(Rejection::Slow, self.now.monotonic, why);
                connection.is_broken = true;
                self.touched.insert(connection.id);
            }
            if connection.unsent() <= OUTPUT_BYTES_MAX {
                connection.full_since = None;
            } else if self.now.monotonic - *connection.full_since.get_or_insert(self.now.monotonic) > SLOW_READER_AFTER
            {
                let why = format!("it does not read: {} bytes wait for it", connection.unsent());
                self.admission.rejections.note(Rejection::Slow, self.now.monotonic, why);
                connection.is_broken = true;
                self.touched.insert(connection.id);
            }
        }
    }

    /// Appends what was decided and starts the write of the open group, if it is time.
    fn submit(&mut self) -> Result<(), Failure> {
        self.handler.group_commit.append()?;
        if self.handler.group_commit.submit(self.now)? {
            self.submitted_at = self.times.monotonic(&self.clock);
            let (counts, waited) = (&self.handler.counts, self.handler.group_commit.waited);
            waited.into_iter().for_each(|waited| counts.group_wait.note(waited.as_micros() as u64));
        }
        Ok(())
    }

    /// Publishes what has become durable, if anything has.
    fn publish(&mut self) -> Result<bool, Failure> {
        let is_published = self.handler.group_commit.publish(self.now)?;
        if is_published {
            self.record_sync();
        }
        Ok(is_published)
    }

    /// Records the size and the sync time of the group that was just published.
    fn record_sync(&mut self) {
        let seen_at = self.times.monotonic(&self.clock);
        if let Some(group) = self.handler.group_commit.log.group() {
            let (header, counts) = (group.header(), &self.handler.counts);
            counts.group_records.note(u64::from(header.records));
            counts.group_bytes.note(u64::from(header.payload_bytes));
            let took = seen_at.saturating_sub(self.submitted_at);
            self.handler.group_commit.tally.note_sync(took);
            counts.sync_time.note(took.as_micros() as u64);
            if took >= SLOW_SYNC
                && let Some(others) = self.slow_syncs.happened(self.now.monotonic)
            {
                tracing::warn!(ms = took.as_millis() as u64, others, "the disk took long to sync a group of the log");
            }
        }
    }

    /// Writes what was released to its connections, and sends what every touched connection takes.
    fn reply(&mut self) {
        let now = Now { monotonic: self.times.monotonic(&self.clock), ..self.now };
        if let begins @ 1.. = std::mem::take(&mut self.handler.begins) {
            let took = now.monotonic - self.now.monotonic;
            self.handler.counts.begin_time.note_all(took.as_micros() as u64, begins);
        }
        let (connections, touched) = (&mut self.connections, &mut self.touched);
        self.handler.release(now, |id, write| {
            if let Some(connection) = connections.get_mut(&id) {
                connection.waiting -= 1;
                write(&mut connection.output);
                touched.insert(id);
            }
        });
        for id in std::mem::take(&mut self.touched) {
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            let was_full = !connection.may_read();
            let unsent = connection.unsent();
            let alive = !connection.is_broken && connection.send(&mut self.network);
            if connection.unsent() < unsent {
                connection.took_at = self.now.monotonic;
            }
            self.room.count_unsent(connection);
            if !alive || connection.is_done() {
                self.end_now(id);
            } else if was_full && connection.may_read() && !connection.has_more {
                // Frames that were read before the output was full are still to be decided.
                self.mark_ready(id);
            } else if was_full && connection.may_read() && !self.ready.contains(&id) && !self.is_on_its_way(id) {
                self.ready.push(id);
            }
        }
        self.send_the_deaf_away();
    }

    fn not_hello(&mut self, connection: &mut Connection, frame: &Frame<'_>, message: &str) {
        let reply = ErrorReply::new(ErrorCode::NotHello, message).with_numbers(u64::from(frame.op), 0);
        self.refuse_with(connection, frame.id, reply);
    }

    fn refuse(&mut self, connection: &mut Connection, id: u64, error: &DecodeError) {
        let ((asked, limit), message) = (error.numbers(), error.to_string());
        self.refuse_with(connection, id, ErrorReply::new(error.code(), &message).with_numbers(asked, limit));
    }

    /// Answers with an error. Who has not been let in yet is not kept.
    fn refuse_with(&mut self, connection: &mut Connection, id: u64, reply: ErrorReply<'_>) {
        let closes = reply.closes || connection.phase == Phase::New;
        ErrorReply { closes, ..reply }.encode(&mut connection.output, id);
        if closes {
            let rejection = match reply.code {
                ErrorCode::Unauthorized => Some(Rejection::Unauthorized),
                // Clients are sent elsewhere as a matter of course.
                code if code.is_retryable() => None,
                _ => Some(Rejection::Protocol),
            };
            if let Some(rejection) = rejection {
                self.admission.rejections.note(rejection, self.now.monotonic, reply.message);
            }
            self.end(connection);
        }
    }

    /// No more requests come from this connection. Its replies still leave; its session may come back.
    fn end(&mut self, connection: &mut Connection) {
        connection.phase = Phase::Ending;
        self.admission.no_stranger(connection);
        self.room.give_back(connection);
        self.handler.forget(connection);
        if connection.session != 0 {
            let until = self.now.sequencer.plus_ms(self.limits.grace_ms);
            self.sessions.leave(connection.session, connection.has_begun, until);
        }
    }

    /// True if a connection will be looked at again by itself.
    fn is_on_its_way(&self, id: ConnectionId) -> bool {
        self.room.has(id) || self.large.has(id) || self.sliced.holds_up(id)
    }
}

/// Why a frame was left for later.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pause {
    /// This turn has made its walk.
    Walk,
    /// The frame before it has moved to the queue of long requests.
    Queued,
    /// Another large request is under way, or others have their turn after one.
    Large,
    /// It is not sure at this moment that nobody else leads.
    Doubt,
}

/// Requests that walk over a page of the open or invalid transactions, or all, of those who may.
fn is_walk(connection: &Connection, frame: &Frame<'_>) -> bool {
    let walks = [Op::List, Op::TruncateBefore, Op::Image].iter().any(|walk| *walk as u8 == frame.op);
    walks && connection.pass.role == Role::Admin
}
