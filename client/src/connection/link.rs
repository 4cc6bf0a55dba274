//! One connection for many callers. The waiting callers do the socket I/O themselves.
//!
//! A caller queues its request in the session under the lock. Until its reply arrives it takes a free role: the
//! *writer* sends the queued requests, and the *reader* receives and dispatches replies. Both use the socket without
//! the lock. A caller sleeps if both roles are taken. A caller that leaves a role with pending work wakes a sleeper.
//!
//! A dedicated reader thread would cost two wake-ups of about 27 µs for each call, as much as the server needs to
//! decide and log a commit. Here a single caller makes two system calls and no thread switch. Batching needs no timer:
//! calls that arrive during a write join the next frame, so frames grow with the load. So do calls that arrive while
//! many woken callers have yet to run: each of those looks for work under the lock, and the last few do it for all.
//!
//! | caller | action | then |
//! |---|---|---|
//! | writer | writes the queued requests | repeats while there are more and its reply has not arrived |
//! | reader | reads once, dispatches replies | repeats until its own reply arrives |
//! | answered | returns | unless many woken callers follow, writes once, and wakes a sleeper if a free role still has work |
//!
//! Async callers must not block, so their runtime or the [`super::io_threads`] take the roles for them.

use std::io;
use std::mem::take;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::Thread;
use std::time::{Duration, Instant};

use seriatim_types::WritePointer;
use seriatim_wire::{ErrorCode, Features, HelloReply, Op};

use crate::config::address::{Address, Addresses};
use crate::config::options::{ClientOptions, LASTING_SILENCE_MAX};
use crate::connection::background::{BackgroundQueue, Ending};
use crate::connection::call::{Call, Done, Failure};
use crate::connection::handshake::{Opened, ServerKind};
use crate::connection::route::{Patience, Route};
use crate::connection::signal::Yields;
use crate::connection::silence::{LONE_SILENCE_MAX, Probe, Silence};
use crate::connection::stream::{READ_BYTES, Stream, is_timeout};
use crate::connection::task_state::{TaskState, wake_all};
use crate::connection::waiters::{Sleep, Waiters};
use crate::connection::write_buffer::WriteBuffer;
use crate::error::{Cause, Error};
use crate::protocol::requests::AnswerPlace;
use crate::protocol::session::feeds::AnyAnswer;
use crate::protocol::session::{Answer, Session};
use crate::util::clock::{Deadline, finite};
use crate::util::fork::Creator;
use crate::util::mutex::lock;

/// A connection that many callers share. Its [`Keeper`] replaces it when it is lost.
#[derive(Debug)]
pub(crate) struct Link {
    pub kind: ServerKind,
    options: ClientOptions,
    /// The addresses and the hello that it started with, for a forked process that cannot take the lock.
    origin: (Addresses, HelloReply),
    creator: Creator,
    /// The reply timeout, or 0. Outside the lock, for a forked process. Relaxed: it guards no other memory.
    reply_timeout_ns: AtomicU64,
    /// Calls are repeated after an overload. Outside the lock and relaxed, likewise.
    retries_overloads: AtomicBool,
    /// That of the latest hello, so that a begin needs no lock to read it. Relaxed, likewise.
    snapshot_age_ms: AtomicU64,
    background: Arc<BackgroundQueue>,
    state: Mutex<State>,
    /// Notified when a connect succeeds or a round of them fails.
    pub(crate) connected: Condvar,
    /// The I/O threads sleep on these.
    pub(crate) writer_wake: Condvar,
    pub(crate) reader_wake: Condvar,
}

#[derive(Debug)]
pub(crate) struct State {
    pub session: Session,
    pub stream: Option<Arc<Stream>>,
    /// Changes with the connection, so that a caller returning from an old socket leaves the new state alone.
    generation: u64,
    pub hello: HelloReply,
    /// The connection has brought a reply that only a leader gives.
    pub is_leader: bool,
    pub writing: bool,
    pub reading: bool,
    pub keeper: Keeper,
    pub is_closed: bool,
    /// The number of failed rounds, and the last cause. Callers that waited for a round share its failure.
    pub connect_failures: u64,
    pub connect_failure: Option<Cause>,
    pub waiters: Waiters,
    yields: Yields,
    pub tasks: TaskState,
    /// Selects the server for the next connect.
    pub route: Route,
    pub silence: Silence,
    pub write_buffer: WriteBuffer,
    /// The socket's read timeout. `Duration::MAX` makes the next reader set it.
    read_timeout: Duration,
    read_buffer: Vec<u8>,
}

/// State of the [`super::keeper`] thread, guarded by the link's lock.
#[derive(Debug, Default)]
pub(crate) struct Keeper {
    pub thread: Option<Thread>,
    /// It is parked without a timer, and has to be told of a new transaction.
    pub is_dormant: bool,
    /// The number of blocking callers that wait for a connection.
    pub callers: usize,
    /// The socket of the turn under way, so that a close can end it.
    pub socket: Option<Stream>,
}

impl Keeper {
    pub fn wake(&mut self) {
        self.is_dormant = false;
        self.thread.iter().for_each(Thread::unpark);
    }
}

pub(crate) type Guard<'l> = MutexGuard<'l, State>;

impl Link {
    /// Connects and completes the handshake.
    pub fn connect(
        addresses: Addresses,
        kind: ServerKind,
        options: ClientOptions,
        patience: Patience<'_>,
    ) -> Result<Link, Error> {
        let (route, (session, stream, hello)) = Route::open(addresses, kind, &options, patience, false)?;
        Ok(Link::new(route, options, session, Some(stream), hello))
    }

    /// True if it belongs to a process that this one was forked from.
    #[inline]
    pub fn is_inherited(&self) -> bool {
        self.creator.is_other_process()
    }

    /// In a forked process: a link to the same sequencer, with a session of its own, that connects on first use.
    pub fn for_forked_process(&self) -> Link {
        let (addresses, hello) = match self.state.try_lock() {
            Ok(mut state) => {
                // Closed, not shut down: the parent keeps its connection, and the server notices when the parent dies.
                state.stream = None;
                (state.route.addresses(), state.hello)
            }
            Err(_) => self.origin.clone(),
        };
        let options = self.options.with_new_session();
        let session = Session::new(&options.hello(Some(hello.store)));
        let reply_timeout_ns = self.reply_timeout_ns.load(Ordering::Relaxed).into();
        let retries_overloads = self.retries_overloads().into();
        let route = Route::new(addresses, self.kind);
        Link { reply_timeout_ns, retries_overloads, ..Link::new(route, options, session, None, hello) }
    }

    fn new(route: Route, options: ClientOptions, session: Session, stream: Option<Stream>, hello: HelloReply) -> Link {
        let (kind, origin) = (route.kind, (route.addresses(), hello));
        let state = State {
            session,
            stream: stream.map(Arc::new),
            generation: 1,
            hello,
            writing: false,
            reading: false,
            is_leader: false,
            keeper: Keeper::default(),
            is_closed: false,
            connect_failures: 0,
            connect_failure: None,
            waiters: Waiters::default(),
            yields: Yields::default(),
            tasks: TaskState::default(),
            route,
            silence: Silence::new(Instant::now()),
            read_timeout: Duration::MAX,
            write_buffer: WriteBuffer::default(),
            read_buffer: Vec::new(),
        };
        let background = BackgroundQueue::new(options.calls_max);
        let [connected, writer_wake, reader_wake] = Default::default();
        let (creator, reply_timeout_ns, state) = (Creator::default(), 0.into(), Mutex::new(state));
        Link {
            kind,
            options,
            origin,
            creator,
            reply_timeout_ns,
            retries_overloads: false.into(),
            snapshot_age_ms: u64::from(hello.limits.snapshot_age_ms).into(),
            background,
            state,
            connected,
            writer_wake,
            reader_wake,
        }
    }

    /// The address of the current server.
    pub fn address(&self) -> Address {
        self.lock().route.current().clone()
    }

    /// All known addresses, the current server first.
    pub fn addresses(&self) -> Addresses {
        self.lock().route.addresses()
    }

    /// The maximum number of lost connections and failed rounds for one call. Each further address allows one more, so that
    /// the failure of one member is never final.
    pub fn attempts_max(&self) -> u32 {
        self.options.attempts_max.saturating_add(self.lock().route.count() as u32 - 1)
    }

    /// What the servers said, while the link is disconnected.
    pub fn connect_error(&self) -> Option<Error> {
        let state = self.lock();
        state.stream.is_none().then(|| state.route.error(state.route.cause()))
    }

    /// Has aborts or invalidations sent again in the background.
    pub fn end_later(&self, op: Op, transactions: &[WritePointer]) {
        let ending = if op == Op::Abort { Ending::Abort } else { Ending::Invalidate };
        for tx in transactions {
            let deadline = self.lock().waiters.open.deadline(*tx);
            self.background.push_again(*tx, ending, deadline);
        }
    }

    pub fn options(&self) -> &ClientOptions {
        &self.options
    }

    pub fn background(&self) -> &Arc<BackgroundQueue> {
        &self.background
    }

    /// The deadline of a background call that starts now. It is short, because a close waits for it.
    pub fn deadline(&self) -> Deadline {
        Deadline::after(self.options.request_timeout.min(self.options.connect_timeout))
    }

    /// The longest silence of the server while a reply is due.
    pub fn reply_timeout(&self) -> Option<Duration> {
        Some(Duration::from_nanos(self.reply_timeout_ns.load(Ordering::Relaxed))).filter(|time| !time.is_zero())
    }

    pub fn set_reply_timeout(&self, timeout: Option<Duration>) {
        let timeout = timeout.map_or(Duration::ZERO, |time| finite(time).max(Duration::from_millis(1)));
        let mut state = self.lock();
        self.reply_timeout_ns.store(timeout.as_nanos() as u64, Ordering::Relaxed);
        state.silence.restart(Instant::now());
        // A reader is blocked with the old timeout, until something arrives.
        if state.reading {
            state.session.ping(&[]);
            self.leave(state);
        }
    }

    pub fn retries_overloads(&self) -> bool {
        self.retries_overloads.load(Ordering::Relaxed)
    }

    pub fn set_retry_overloads(&self, retry: bool) {
        self.retries_overloads.store(retry, Ordering::Relaxed);
    }

    /// Fails the calls in flight and all later ones, and stops its threads.
    pub fn close(&self) {
        self.close_spares();
        self.background.close();
        let mut state = self.lock();
        state.is_closed = true;
        // This shuts the socket down: a thread may be reading, and a forked process may hold it open.
        state.lose(Cause::ClientClosed);
        state.keeper.socket.iter().for_each(Stream::shutdown);
        state.keeper.wake();
        state.tasks.wake_timer();
        state.wake_unconnected();
        [&self.connected, &self.writer_wake, &self.reader_wake].iter().for_each(|wake| wake.notify_all());
        drop(self.notify(state));
    }

    /// Wakes the writer thread. Returns false if there are no I/O threads.
    pub fn wake_writer(&self, state: &mut State) -> bool {
        if take(&mut state.tasks.writer_sleeps) {
            self.writer_wake.notify_one();
        }
        state.tasks.threads > 0
    }

    /// Wakes the reader thread.
    pub fn wake_reader(&self, state: &mut State) {
        if take(&mut state.tasks.reader_sleeps) {
            self.reader_wake.notify_one();
        }
    }

    /// The server's reply to the latest handshake.
    pub fn hello(&self) -> HelloReply {
        self.lock().hello
    }

    pub fn snapshot_age(&self) -> Duration {
        Duration::from_millis(self.snapshot_age_ms.load(Ordering::Relaxed))
    }

    /// About as far as the sequencer's pointers have come.
    pub fn recent_pointer(&self) -> WritePointer {
        let state = self.lock();
        state.session.greatest_pointer().max(WritePointer::at_ms(state.hello.server_time_ms))
    }

    /// True if the server of the latest handshake accepts chained begins.
    pub fn has_chained_begins(&self) -> bool {
        self.lock().session.features().contains(Features::CHAINED_BEGIN)
    }

    /// True if the server of the latest handshake accepts queued begins.
    pub fn has_queues(&self) -> bool {
        self.lock().session.features().contains(Features::QUEUED_BEGIN)
    }

    pub fn in_flight(&self) -> usize {
        self.lock().waiters.len()
    }

    /// Makes one call and waits for its answer.
    pub fn call(&self, call: Call<'_>, deadline: Deadline) -> Result<Done, Failure> {
        let mut state = self.ready(deadline)?;
        let asked = Instant::now();
        let me = self.put(&mut state, call, asked)?;
        let (state, done) = self.wait(state, me, asked, deadline);
        self.leave(state);
        done
    }

    /// Sends a call if there is a connection, and leaves its reply to the next reader.
    pub fn send(&self, call: Call<'_>) {
        let mut state = self.lock();
        if self.queue_unawaited(&mut state, call).is_some() {
            self.leave(state);
        }
    }

    /// Queues a call without a waiter if there is a connection, and returns its request ID.
    pub(crate) fn queue_unawaited(&self, state: &mut State, call: Call<'_>) -> Option<u64> {
        state.stream.as_ref()?;
        let place = self.queue(state, call).ok()?;
        let request = place.request;
        state.waiters.ignore(place);
        if state.keeper.is_dormant {
            state.keeper.wake();
        }
        Some(request)
    }

    /// Gives up the connection. The next call makes a new one.
    pub fn disconnect(&self, cause: Cause) {
        let mut state = self.lock();
        state.lose(cause);
        drop(self.notify(state));
    }

    /// Does socket I/O or sleeps until the caller has its reply or times out.
    pub(crate) fn wait<'l>(
        &'l self,
        state: Guard<'l>,
        me: u64,
        asked: Instant,
        deadline: Deadline,
    ) -> (Guard<'l>, Result<Done, Failure>) {
        match self.wait_until(state, me, deadline.at) {
            (state, Some(done)) => (state, done),
            (state, None) => self.give_up(state, me, asked, deadline),
        }
    }

    /// As [`Link::wait`]. At `end` it returns `None`, and the caller still waits for its reply.
    #[inline]
    pub(super) fn wait_until<'l>(
        &'l self,
        mut state: Guard<'l>,
        me: u64,
        end: Instant,
    ) -> (Guard<'l>, Option<Result<Done, Failure>>) {
        let mut may_yield = true;
        loop {
            if let Some(done) = state.waiters.take_done(me) {
                return (state, Some(done));
            }
            let now = Instant::now();
            if now >= end {
                return (state, None);
            }
            if state.is_write_due() {
                state = self.write(state);
            } else if !state.reading {
                state = self.read(state, end - now);
            } else if take(&mut may_yield) {
                state = self.yield_to_callers(state, me, now);
            } else if let Some(signal) = state.waiters.rest(me, Sleep::Asleep) {
                state = signal.asleep.wait_timeout(state, end - now).unwrap_or_else(PoisonError::into_inner).0;
                state.waiters.wake_up(me);
            }
        }
    }

    /// Lets the other callers run without going to sleep, if that pays.
    fn yield_to_callers<'l>(&'l self, mut state: Guard<'l>, me: u64, now: Instant) -> Guard<'l> {
        let State { yields, waiters, .. } = &mut *state;
        if yields.try_start(waiters.resting.len(), now)
            && let Some(signal) = waiters.rest(me, Sleep::Yielding)
        {
            drop(state);
            let was_quick = signal.yield_until_set(now);
            state = self.lock();
            state.waiters.wake_up(me);
            if !was_quick {
                state.yields.note_preempted(now);
            }
        }
        state
    }

    /// Queues a call in the session and returns its waiter ID.
    pub(crate) fn put(&self, state: &mut State, call: Call<'_>, asked: Instant) -> Result<u64, Failure> {
        if state.waiters.len().max(state.session.in_flight()) >= self.options.calls_max {
            return Err(Failure::QueueFull);
        }
        self.queue(state, call).map(|place| state.waiters.add(place, call, asked))
    }

    fn queue(&self, state: &mut State, call: Call<'_>) -> Result<AnswerPlace, Failure> {
        if (state.route.has_others() || self.reply_timeout().is_some()) && !state.waiters.expect_answers() {
            state.silence.restart(Instant::now());
        }
        // The caller will see to a write of all calls, unless it is a task that holds them again.
        state.tasks.is_output_held = false;
        let place = call.put(&mut state.session).map_err(Failure::Refused)?;
        if let Call::CommitForSpare(_, options) = call {
            self.expect_spare(state, place.request, options);
        }
        Ok(place)
    }

    pub(crate) fn lock(&self) -> Guard<'_> {
        // Nothing that can panic leaves the state half changed.
        lock(&self.state)
    }

    /// Locks the state once there is a connection.
    pub(crate) fn ready(&self, deadline: Deadline) -> Result<Guard<'_>, Failure> {
        let mut state = self.lock();
        let connect_failures = state.connect_failures;
        loop {
            if state.is_closed {
                return Err(Failure::Connect(Cause::ClientClosed));
            }
            if state.stream.is_some() {
                return Ok(state);
            }
            if let Some(cause) = state.connect_failure.clone().filter(|_| state.connect_failures != connect_failures) {
                return Err(Failure::Connect(cause));
            }
            let now = Instant::now();
            if now >= deadline.at {
                return Err(Failure::TimedOut { sent: false });
            }
            state.keeper.callers += 1;
            state.keeper.wake();
            state = self.connected.wait_timeout(state, deadline.at - now).unwrap_or_else(PoisonError::into_inner).0;
            state.keeper.callers -= 1;
        }
    }

    /// Puts a new connection to use.
    pub(crate) fn install(&self, state: &mut State, (mut session, stream, hello): Opened) {
        let snapshot = state.session.current_snapshot().filter(|old| old.id.boot == hello.boot).cloned();
        session.set_current_snapshot(snapshot);
        session.set_greatest_pointer(state.session.greatest_pointer());
        session.set_greatest_commit(state.session.greatest_commit());
        self.snapshot_age_ms.store(hello.limits.snapshot_age_ms.into(), Ordering::Relaxed);
        (state.session, state.hello, state.stream) = (session, hello, Some(Arc::new(stream)));
        state.generation += 1;
        state.silence.connected(Instant::now());
        state.read_timeout = Duration::MAX;
        state.connect_failure = None;
        state.route.connected();
        state.wake_unconnected();
        self.connected.notify_all();
        self.wake_reader(state);
    }

    /// Tells the callers that wait for a connection that a round has failed.
    pub(crate) fn fail_unconnected<'l>(&'l self, mut state: Guard<'l>, cause: Cause) -> Guard<'l> {
        state.connect_failures += 1;
        state.connect_failure = Some(cause);
        state.wake_unconnected();
        self.connected.notify_all();
        self.notify(state)
    }

    /// The writer's role: writes once. What a full socket does not take is left for the next writer, so that each caller
    /// can leave at its own deadline.
    pub(crate) fn write<'l>(&'l self, state: Guard<'l>) -> Guard<'l> {
        self.write_by(state, Stream::write_sealed)
    }

    pub(crate) fn write_by<'l>(
        &'l self,
        mut state: Guard<'l>,
        write: fn(&Stream, &[u8]) -> io::Result<usize>,
    ) -> Guard<'l> {
        let Some(stream) = state.stream.clone() else { return state };
        let (generation, (mut buffer, rest)) = (state.generation, state.write_buffer.lend());
        if rest == 0 {
            state.session.take_output(&mut buffer);
        }
        state.writing = true;
        drop(state);
        let sealed = if rest == 0 { stream.seal(&mut buffer) } else { Ok(()) };
        let rest = if rest == 0 { buffer.len() } else { rest };
        let result = sealed.and_then(|()| write(&stream, &buffer[buffer.len() - rest..]));
        let mut state = self.lock();
        if state.generation == generation {
            state.writing = false;
            state.write_buffer.give_back(buffer, rest, result.as_ref().ok().copied());
            match result {
                Ok(_) => {}
                Err(error) if is_timeout(&error) || error.kind() == io::ErrorKind::Interrupted => {
                    let limit = state.route.write_timeout(&self.options);
                    if state.write_buffer.stalled() >= limit.min(self.reply_timeout().unwrap_or(limit)) {
                        state.lose(Cause::Silent);
                    }
                }
                Err(error) => state.lose(error.into()),
            }
        }
        self.notify(state)
    }

    /// The reader's role: reads once and dispatches the replies.
    pub(crate) fn read<'l>(&'l self, mut state: Guard<'l>, time: Duration) -> Guard<'l> {
        let Some(stream) = state.stream.clone() else { return state };
        let generation = state.generation;
        let time = state.read_time_max(time, self.options.silence_max, self.reply_timeout());
        let mut buffer = std::mem::take(&mut state.read_buffer);
        buffer.resize(READ_BYTES, 0);
        // Tolerate a timeout that is slightly too long, to save a system call.
        let timeout = (state.read_timeout > time + (time / 8).min(Duration::from_millis(20))).then_some(time);
        state.read_timeout = timeout.unwrap_or(state.read_timeout);
        state.reading = true;
        drop(state);
        let result =
            timeout.map_or(Ok(()), |time| stream.set_read_timeout(time)).and_then(|()| stream.read(&mut buffer));
        let mut state = self.lock();
        if state.generation == generation {
            state.reading = false;
            match result {
                Ok(0) => state.lose(Cause::Closed),
                Ok(count) => state.receive(&buffer[..count]),
                // Each caller checks its own deadline. The next reader sets a new timeout.
                Err(error) if is_timeout(&error) => {
                    state.read_timeout = Duration::MAX;
                    if state.check_silence(self.options.silence_max, self.reply_timeout()) {
                        self.wake_writer(&mut state);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => state.lose(error.into()),
            }
        }
        state.read_buffer = buffer;
        self.notify(state)
    }

    /// Wakes answered callers and queues aborts for orphaned transactions. The lock is released
    /// meanwhile: callers must check the state again.
    pub(crate) fn notify<'l>(&'l self, mut state: Guard<'l>) -> Guard<'l> {
        if state.waiters.woken.is_empty() && state.waiters.woken_threads.is_empty() && state.waiters.orphans.is_empty()
        {
            return state;
        }
        let State { tasks, waiters, .. } = &mut *state;
        let woken = tasks.queues.distribute(&mut waiters.woken);
        tasks.set_timer();
        let (threads, orphans) = (take(&mut waiters.woken_threads), take(&mut waiters.orphans));
        drop(state);
        threads.iter().for_each(|thread| thread.asleep.notify_one());
        wake_all(woken);
        // No caller has seen an orphan's pointer, so nothing was written under it.
        orphans.into_iter().for_each(|tx| self.background.push(tx, Ending::Abort));
        self.lock()
    }

    /// Times out a call. If the server has sent nothing since the call began, the connection counts as dead. A call with
    /// a short timeout of its own proves no such thing, and must not cost the others their connection.
    pub(crate) fn give_up<'l>(
        &'l self,
        mut state: Guard<'l>,
        me: u64,
        asked: Instant,
        deadline: Deadline,
    ) -> (Guard<'l>, Result<Done, Failure>) {
        let is_unsent = state.waiters.leave(me).is_some_and(|request| state.session.is_unsent(request));
        if self.reply_timeout().is_some() {
            // That alone decides when a connection is dead.
        } else if deadline.timeout < self.options.request_timeout {
            state.note_cancelled(asked);
            state.time_out_cancelled(self.options.request_timeout);
        } else if !is_unsent && state.silence.last_received() < asked {
            state.lose(Cause::Silent);
        }
        if state.keeper.is_dormant {
            state.keeper.wake();
        }
        // A queued request cannot be withdrawn. The next writer sends it, so it may still be executed.
        (self.notify(state), Err(Failure::TimedOut { sent: true }))
    }

    /// Hands pending work to a sleeping caller or an I/O thread before a caller returns. One write costs less than waking
    /// a thread for it. If no caller sleeps, all others are in socket I/O. A writer will look for read work before it
    /// sleeps, but a reader could wait for the reply to an unsent request. So the leaving caller sends such requests
    /// itself, and leaves to the keeper only what a full socket does not take.
    pub(crate) fn leave<'l>(&'l self, mut state: Guard<'l>) {
        if state.is_write_due() && !state.write_buffer.has_rest() && state.tasks.threads == 0 {
            state = self.write(state);
        }
        while state.is_write_due() {
            if state.waiters.wake_one() {
                return;
            }
            if self.wake_writer(&mut state) {
                break;
            }
            if state.write_buffer.has_rest() {
                state.keeper.wake();
                break;
            }
            state = self.write(state);
        }
        if state.stream.is_some() && !state.reading && !state.waiters.are_many_waking() {
            let taken = state.waiters.expect_answers() && state.waiters.wake_one();
            if !taken {
                self.wake_reader(&mut state);
            }
        }
    }
}

impl State {
    pub(crate) fn needs_writer(&self) -> bool {
        let has_output = self.session.has_output() && !self.tasks.is_output_held;
        self.stream.is_some() && !self.writing && (self.write_buffer.has_rest() || has_output)
    }

    fn is_write_due(&self) -> bool {
        self.needs_writer() && !self.waiters.are_many_waking()
    }

    pub(crate) fn has_unconnected_callers(&self) -> bool {
        self.keeper.callers > 0 || !self.tasks.unconnected.is_empty()
    }

    /// Queues the tasks that wait for a connection, to be woken.
    fn wake_unconnected(&mut self) {
        self.waiters.woken.extend(self.tasks.unconnected.drain().map(|(_, task)| task));
    }

    /// A caller has left a call that it made at this time, before the client's request timeout.
    pub(crate) fn note_cancelled(&mut self, asked: Instant) {
        if self.stream.is_some() && self.waiters.expect_answers() {
            self.silence.cancelled(asked);
        }
    }

    /// Drops the connection if a cancelled call would have timed out by now. Tasks with shorter timeouts of their own would
    /// otherwise stay on a dead connection for ever.
    pub(crate) fn time_out_cancelled(&mut self, request_timeout: Duration) {
        if self.silence.outlasts_cancelled(request_timeout) {
            self.lose(Cause::Silent);
        }
    }

    fn receive(&mut self, bytes: &[u8]) {
        let State { session, waiters, is_leader, .. } = self;
        session.receive(bytes);
        let (mut reply, mut has_only_pongs) = (None, None);
        let broken = loop {
            let error = match session.next_any_answer() {
                Ok(Some((request, answer))) => {
                    if let AnyAnswer::Plain(Answer::Error(error)) = &answer
                        && (error.closes || error.code == ErrorCode::NotLeader)
                    {
                        reply = Some(Cause::Server((*error).into()));
                    }
                    *has_only_pongs.get_or_insert(true) &= matches!(answer, AnyAnswer::Plain(Answer::Pong(_)));
                    *is_leader |=
                        !matches!(answer, AnyAnswer::Plain(Answer::Pong(_) | Answer::State(_) | Answer::Members(_)));
                    waiters.answer(request, answer);
                    continue;
                }
                Ok(None) => break reply,
                Err(error) => error,
            };
            match session.take_mismatch() {
                Some(mismatch) => waiters.repeat(mismatch, error),
                None if session.is_repeated_reply(&error) => {}
                None => break Some(error.into()),
            }
        };
        self.silence.received(Instant::now(), has_only_pongs == Some(true));
        if self.keeper.is_dormant {
            self.keeper.wake();
        }
        match broken {
            None if has_only_pongs == Some(false) => self.route.answered(),
            None => {}
            Some(cause) => self.lose(cause),
        }
    }

    /// Closes the connection, fails every call on it, and wakes threads that are blocked on its socket.
    fn lose(&mut self, cause: Cause) {
        let Some(stream) = self.stream.take() else { return };
        stream.shutdown();
        self.generation += 1;
        (self.writing, self.reading, self.is_leader) = (false, false, false);
        self.write_buffer = WriteBuffer::default();
        let State { session, waiters, .. } = self;
        waiters.fail_all(&cause, |request| session.is_unsent(request));
        self.route.failed(&cause, Instant::now());
        self.keeper.wake();
    }

    /// The silence after which the server is pinged, and that after which it is given up although it answers pings.
    fn silence_limits(&self, silence_max: Duration, reply_timeout: Option<Duration>) -> [Option<Duration>; 2] {
        let must_keep_session = silence_max <= LASTING_SILENCE_MAX && !self.waiters.open.is_empty();
        let silence_max = self.route.has_others().then_some(silence_max);
        match self.route.kind {
            ServerKind::Sequencer | ServerKind::SequencerViaTables => {
                [silence_max.or(must_keep_session.then_some(LONE_SILENCE_MAX)), reply_timeout]
            }
            // Its replies may wait for a store or a hot key, and its transactions would end with the connection.
            ServerKind::Tables => [silence_max.into_iter().chain(reply_timeout.map(|time| time / 2)).min(), None],
        }
    }

    /// The read timeout for a caller with `time` left. It ends when the silence needs a check.
    fn read_time_max(&self, time: Duration, silence_max: Duration, reply_timeout: Option<Duration>) -> Duration {
        let [silence_max, reply_timeout] = self.silence_limits(silence_max, reply_timeout);
        let check = self.silence.next_check(self.waiters.expect_answers(), silence_max, reply_timeout);
        check.map_or(time, |check| check.min(time))
    }

    /// Handles a read timeout. Pings a server whose reply is overdue, and disconnects if the ping
    /// is not answered either. Returns true if it queued a ping.
    fn check_silence(&mut self, silence_max: Duration, reply_timeout: Option<Duration>) -> bool {
        if !self.waiters.expect_answers() {
            return false;
        }
        let [silence_max, reply_timeout] = self.silence_limits(silence_max, reply_timeout);
        if reply_timeout.is_some_and(|limit| self.silence.outlasts(limit)) {
            self.lose(Cause::Silent);
        } else if let Some(silence_max) = silence_max {
            match self.silence.probe(silence_max) {
                Probe::Wait => {}
                Probe::Disconnect => self.lose(Cause::Silent),
                Probe::Ping => {
                    self.session.ping(&[]);
                    return true;
                }
            }
        }
        false
    }
}
