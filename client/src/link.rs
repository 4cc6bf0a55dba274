//! One connection for many callers. Whoever waits does the work: there is no thread behind it.
//!
//! A caller puts its call into the session under the lock, and then, until its answer is there, takes whichever of two
//! roles is free: the *writer* sends what the session has gathered, the *reader* reads and hands answers out. Both
//! work on the socket without the lock. Who finds both roles taken sleeps; who leaves a role with work in it wakes a
//! sleeper.
//!
//! Why not a thread that reads: waking a sleeping thread costs about 27 µs one way, twice per call, as much as the
//! server needs to decide and store a commit. A lone caller here makes two system calls and switches to nobody. Why
//! not a timer that gathers calls: while one caller writes, those who come join the next frame, so frames grow by
//! themselves as the load does, and nobody waits for others to come.
//!
//! | role taken by | does | then |
//! |---|---|---|
//! | writer | takes the output, writes it | again, while there is more and its answer is not there |
//! | reader | reads once, hands out answers | again, while its own answer is not among them |
//! | who has an answer | leaves | wakes a sleeper if a role is free and has work; if none sleeps, writes first |
//!
//! Tasks must not block, so they take no role: two threads do it for them, see `io_threads.rs`.

use std::mem::take;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use seriatim_core::{BeginOptions, ChangeSet, CommitError, Submission, WritePointer};
use seriatim_wire::{
    BatchRequest, ErrorCode, ErrorReply, HelloReply, ImageRequest, ListRequest, MembersChange, Op, SequencerId,
    StoreRequest,
};

use crate::address::{Address, Addresses, READ_BYTES, Stream, is_timeout};
use crate::background::BackgroundQueue;
use crate::backoff::random;
use crate::error::{Cause, ServerError};
use crate::fork::Creator;
use crate::io_threads::IoThreads;
use crate::options::ClientOptions;
use crate::panic::caught;
use crate::route::Route;
use crate::session::{Answer, AnswerPlace, Session};
use crate::waiters::{Done, Failure, Waiters};

/// What a caller wants.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Call<'c> {
    Begin(BeginOptions, Option<&'c Arc<str>>),
    Commit(WritePointer, Submission<'c>),
    CanCommit(WritePointer, &'c ChangeSet),
    Checkpoint(WritePointer, u32),
    /// Abort, invalidate, status, settle or truncate. Of several, the last one's answer is handed out.
    Name(Op, &'c [WritePointer]),
    Snapshot,
    Timestamps(u64),
    State,
    HotIds,
    Members,
    ChangeMembers(MembersChange<'c>),
    List(ListRequest),
    Reset(SequencerId),
    TruncateBefore(WritePointer),
    Fence(u64),
    Image(ImageRequest),
    Store(StoreRequest<'c>),
    Batch(&'c BatchRequest<'c>),
    Ping,
}

/// One connection for many callers; see the head of this file.
#[derive(Debug)]
pub(crate) struct Link {
    options: ClientOptions,
    /// The addresses and the hello that it started with, for a forked process that cannot take the lock.
    origin: (Addresses, HelloReply),
    creator: Creator,
    endings: Arc<BackgroundQueue>,
    state: Mutex<State>,
    /// A connection was made, or could not be.
    pub(crate) connected: Condvar,
    /// What the threads that work for tasks sleep on.
    pub(crate) writer_wake: Condvar,
    pub(crate) reader_wake: Condvar,
}

#[derive(Debug)]
pub(crate) struct State {
    pub session: Session,
    pub stream: Option<Arc<Stream>>,
    /// Counts connections, so that who comes back from the socket of an old one keeps its hands off the new one.
    generation: u64,
    hello: HelloReply,
    pub writing: bool,
    pub reading: bool,
    connecting: bool,
    /// Attempts to connect again that failed, and why the last one did: who waited for it has failed with it.
    pub refusals: u64,
    pub refusal: Option<Cause>,
    pub waiters: Waiters,
    pub io_threads: IoThreads,
    /// Where the next connection is made,
    pub route: Route,
    /// not before this time,
    retry_at: Instant,
    /// and why the last one ended, or was not made.
    ended: Option<Cause>,
    last_received: Instant,
    /// When the first call was made that was cancelled since the server last sent anything.
    cancelled_at: Option<Instant>,
    /// Where there are other servers: since when this one owes an answer and says nothing,
    silent_since: Instant,
    /// and whether it was asked if it is there.
    is_doubted: bool,
    /// Of the socket; the greatest there is makes the next reader set its own.
    read_timeout: Duration,
    /// Memory for the writer and the reader.
    write_buffer: Vec<u8>,
    read_buffer: Vec<u8>,
}

pub(crate) type Guard<'l> = MutexGuard<'l, State>;

impl Link {
    /// Connects and says hello.
    pub fn connect(addresses: Addresses, options: ClientOptions) -> Result<Link, Cause> {
        let mut route = Route::new(addresses);
        let (session, stream, hello) = route.open(&options, false)?;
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
        Link::new(Route::new(addresses), options, session, None, hello)
    }

    fn new(route: Route, options: ClientOptions, session: Session, stream: Option<Stream>, hello: HelloReply) -> Link {
        let origin = (route.addresses(), hello);
        let now = Instant::now();
        let state = State {
            session,
            stream: stream.map(Arc::new),
            generation: 1,
            hello,
            writing: false,
            reading: false,
            connecting: false,
            refusals: 0,
            refusal: None,
            waiters: Waiters::default(),
            io_threads: IoThreads::default(),
            route,
            retry_at: now,
            ended: None,
            last_received: now,
            cancelled_at: None,
            silent_since: now,
            is_doubted: false,
            read_timeout: Duration::MAX,
            write_buffer: Vec::new(),
            read_buffer: Vec::new(),
        };
        let endings = BackgroundQueue::new(options.calls_max);
        let [connected, writer_wake, reader_wake] = Default::default();
        let creator = Creator::default();
        Link { options, origin, creator, endings, state: Mutex::new(state), connected, writer_wake, reader_wake }
    }

    /// Where the server at hand listens.
    pub fn address(&self) -> Address {
        self.lock().route.current().clone()
    }

    /// Where the servers listen that it knows, the one at hand first.
    pub fn addresses(&self) -> Addresses {
        self.lock().route.addresses()
    }

    /// Connections that one call may lose or fail to make.
    pub fn attempts_max(&self) -> u32 {
        self.options.attempts_max.saturating_mul(self.lock().route.count() as u32)
    }

    /// Why none of several servers is there to ask, if so.
    pub fn astray(&self) -> Option<Cause> {
        let state = self.lock();
        state
            .ended
            .clone()
            .filter(|cause| state.stream.is_none() && (state.route.has_others() || cause.leader().is_some()))
    }

    pub fn options(&self) -> &ClientOptions {
        &self.options
    }

    /// The ends of its dropped transactions.
    pub fn endings(&self) -> &Arc<BackgroundQueue> {
        &self.endings
    }

    /// When the time of a call that starts now is over.
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.options.request_timeout
    }

    /// Nobody will call any more.
    pub fn close(&self) {
        self.endings.close();
        self.stop_io_threads();
    }

    /// What the server said when the newest connection was made.
    pub fn hello(&self) -> HelloReply {
        self.lock().hello
    }

    /// Calls under way.
    pub fn in_flight(&self) -> usize {
        self.lock().waiters.len()
    }

    /// Makes one call and waits for its answer.
    pub fn call(&self, call: Call<'_>, deadline: Instant) -> Result<Done, Failure> {
        let mut state = self.ready(deadline)?;
        let asked = Instant::now();
        let me = self.put(&mut state, call)?;
        let (state, done) = self.wait(state, me, asked, deadline);
        self.leave(state);
        done
    }

    /// Makes many calls at once and waits for all answers.
    pub fn call_all(&self, calls: &[Call<'_>], deadline: Instant) -> Vec<Result<Done, Failure>> {
        let mut state = match self.ready(deadline) {
            Ok(state) => state,
            Err(failure) => return calls.iter().map(|_| Err(failure.clone())).collect(),
        };
        let asked = Instant::now();
        let callers: Vec<_> = calls.iter().map(|call| self.put(&mut state, *call)).collect();
        let mut answers = Vec::with_capacity(callers.len());
        for caller in callers {
            let answer;
            match caller {
                Ok(me) => (state, answer) = self.wait(state, me, asked, deadline),
                Err(failure) => answer = Err(failure),
            }
            answers.push(answer);
        }
        self.leave(state);
        answers
    }

    /// Works on the socket, or sleeps, until a caller has its answer or its time is over.
    fn wait<'l>(
        &'l self,
        mut state: Guard<'l>,
        me: u64,
        asked: Instant,
        deadline: Instant,
    ) -> (Guard<'l>, Result<Done, Failure>) {
        loop {
            if let Some(done) = state.waiters.take_done(me) {
                return (state, done);
            }
            let now = Instant::now();
            if now >= deadline {
                return self.give_up(state, me, asked);
            }
            if !state.writing && state.session.has_output() {
                state = self.write(state);
            } else if !state.reading {
                state = self.read(state, deadline - now);
            } else if let Some(wake) = state.waiters.fall_asleep(me) {
                state = wake.wait_timeout(state, deadline - now).unwrap_or_else(PoisonError::into_inner).0;
                state.waiters.wake_up(me);
            }
        }
    }

    /// Puts a call into the session; the caller's number.
    pub(crate) fn put(&self, state: &mut State, call: Call<'_>) -> Result<u64, Failure> {
        let State { session, waiters, .. } = state;
        if waiters.len().max(session.in_flight()) >= self.options.calls_max {
            return Err(Failure::QueueFull);
        }
        if state.route.has_others() && !waiters.expect_answers() {
            (state.silent_since, state.is_doubted) = (Instant::now(), false);
        }
        Ok(waiters.add(call.put(session).map_err(Failure::Refused)?))
    }

    pub(crate) fn lock(&self) -> Guard<'_> {
        // Nothing that can panic leaves the state half changed.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The lock with a connection; made by this caller if there is none and nobody is making one.
    pub(crate) fn ready(&self, deadline: Instant) -> Result<Guard<'_>, Failure> {
        let mut state = self.lock();
        let refusals = state.refusals;
        loop {
            if state.stream.is_some() {
                return Ok(state);
            }
            if let Some(cause) = state.refusal.clone().filter(|_| state.refusals != refusals) {
                return Err(Failure::Connect(cause));
            }
            let now = Instant::now();
            if now >= deadline || state.io_threads.dismissed {
                return Err(Failure::TimedOut { sent: false });
            }
            if !state.connecting && now >= state.retry_at {
                state = self.connect_again(state, deadline - now)?;
                continue;
            }
            // The end of another's attempt wakes everybody, so only a pause needs a time.
            let until = if state.connecting { deadline } else { deadline.min(state.retry_at) };
            state = self.connected.wait_timeout(state, until - now).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn connect_again<'l>(&'l self, mut state: Guard<'l>, time: Duration) -> Result<Guard<'l>, Failure> {
        state.connecting = true;
        let (store, address) = (state.hello.store, state.route.current().clone());
        let options = state.route.attempt(&self.options, time);
        drop(state);
        let opened = open(&address, &options, Some(store), false);
        let mut state = self.lock();
        state.connecting = false;
        self.connected.notify_all();
        let State { io_threads, waiters, .. } = &mut *state;
        waiters.woken.extend(io_threads.unconnected.drain().map(|(_, task)| task));
        match opened {
            Ok((mut session, stream, hello)) => {
                let snapshot = state.session.current_snapshot().filter(|old| old.id.boot == hello.boot).cloned();
                session.set_current_snapshot(snapshot);
                session.set_greatest_pointer(state.session.greatest_pointer());
                session.set_greatest_commit(state.session.greatest_commit());
                (state.session, state.hello, state.stream) = (session, hello, Some(Arc::new(stream)));
                (state.writing, state.reading) = (false, false);
                state.generation += 1;
                state.last_received = Instant::now();
                state.read_timeout = Duration::MAX;
                self.wake_reader(&mut state);
                Ok(self.tell(state))
            }
            Err(cause) => {
                state.count_failure(&cause);
                state.refusals += 1;
                state.refusal = Some(cause.clone());
                drop(self.tell(state));
                Err(Failure::Connect(cause))
            }
        }
    }

    /// In the writer's role: sends what has been gathered.
    pub(crate) fn write<'l>(&'l self, mut state: Guard<'l>) -> Guard<'l> {
        let Some(stream) = state.stream.clone() else { return state };
        let generation = state.generation;
        let mut buffer = std::mem::take(&mut state.write_buffer);
        state.session.take_output(&mut buffer);
        state.writing = true;
        drop(state);
        let result = stream.write_all(&buffer);
        let mut state = self.lock();
        if buffer.capacity() <= 16 * READ_BYTES {
            state.write_buffer = buffer;
        }
        if state.generation == generation {
            state.writing = false;
            if let Err(error) = result {
                let cause = if is_timeout(&error) { Cause::Silent } else { error.into() };
                state.lose(cause);
            }
        }
        self.tell(state)
    }

    /// In the reader's role: reads once, and hands out what came.
    pub(crate) fn read<'l>(&'l self, mut state: Guard<'l>, time: Duration) -> Guard<'l> {
        let Some(stream) = state.stream.clone() else { return state };
        let generation = state.generation;
        let time = state.patience(time, self.options.silence_max);
        let mut buffer = std::mem::take(&mut state.read_buffer);
        buffer.resize(READ_BYTES, 0);
        // A system call for each small difference would cost more than waking an eighth too late.
        let timeout = if state.read_timeout > time + time / 8 { Some(time) } else { None };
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
                // Whose time it was will find out; the next reader sets its own.
                Err(error) if is_timeout(&error) => {
                    state.read_timeout = Duration::MAX;
                    if state.doubt_silence(self.options.silence_max) {
                        self.wake_writer(&mut state);
                    }
                }
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(error) => state.lose(error.into()),
            }
        }
        state.read_buffer = buffer;
        self.tell(state)
    }

    /// Wakes the tasks that have their answers, and has transactions ended that nobody waits for any more: without the
    /// lock, for both lead elsewhere. Whatever was known of the state has to be looked at again.
    pub(crate) fn tell<'l>(&'l self, mut state: Guard<'l>) -> Guard<'l> {
        if state.waiters.woken.is_empty() && state.waiters.orphans.is_empty() {
            return state;
        }
        let (woken, orphans) = (take(&mut state.waiters.woken), take(&mut state.waiters.orphans));
        drop(state);
        // A waker is foreign code: its panic must not end the thread that reads for all other tasks.
        woken.into_iter().for_each(|task| drop(caught(|| task.wake())));
        orphans.into_iter().for_each(|tx| self.endings.push_orphan(tx));
        self.lock()
    }

    /// The caller's time is over. If the server has been silent since it asked, the connection is taken for dead.
    pub(crate) fn give_up<'l>(
        &'l self,
        mut state: Guard<'l>,
        me: u64,
        asked: Instant,
    ) -> (Guard<'l>, Result<Done, Failure>) {
        let is_unsent = state.waiters.leave(me).is_some_and(|request| state.session.is_unsent(request));
        if !is_unsent && state.last_received < asked {
            state.lose(Cause::Silent);
        }
        // What was asked cannot be taken back: whoever writes next sends it, so it may be done yet.
        (self.tell(state), Err(Failure::TimedOut { sent: true }))
    }

    /// Called by whoever goes. A free role with work in it goes to a sleeper, or to the thread that takes it for tasks. If
    /// nobody sleeps, the others are all at work: whoever writes now will look for a reader's work before it sleeps, but
    /// whoever reads now may wait for the answer to what nobody has sent, so that is sent before leaving.
    pub(crate) fn leave<'l>(&'l self, mut state: Guard<'l>) {
        while state.stream.is_some() && !state.writing && state.session.has_output() {
            if state.waiters.wake_one() {
                return;
            }
            if self.wake_writer(&mut state) {
                break;
            }
            state = self.write(state);
        }
        if state.stream.is_some() && !state.reading {
            let taken = state.waiters.expect_answers() && state.waiters.wake_one();
            if !taken {
                self.wake_reader(&mut state);
            }
        }
    }
}

impl Call<'_> {
    fn put(self, session: &mut Session) -> Result<AnswerPlace, CommitError> {
        Ok(match self {
            Call::Begin(options, label) => session.begin_as(options, label, 1),
            Call::Commit(tx, submission) => session.commit(tx, submission)?,
            Call::CanCommit(tx, changes) => session.can_commit(tx, changes)?,
            Call::Checkpoint(tx, number) => session.checkpoint(tx, number),
            Call::Name(op, pointers) => {
                let name = match op {
                    Op::Abort => Session::abort,
                    Op::Invalidate => Session::invalidate,
                    Op::Status => Session::status,
                    Op::Truncate => Session::truncate,
                    _ => Session::settle,
                };
                let mut place = None;
                for pointer in pointers {
                    place = Some(name(session, *pointer));
                }
                place.unwrap_or_else(|| session.ping(&[]))
            }
            Call::Snapshot => session.snapshot(),
            Call::Timestamps(count) => session.timestamps(count),
            Call::State => session.state(),
            Call::HotIds => session.hot_ids(),
            Call::Members => session.members(),
            Call::ChangeMembers(change) => session.change_members(&change),
            Call::List(list) => session.list(&list),
            Call::Reset(store) => session.reset(store),
            Call::TruncateBefore(bound) => session.truncate_before(bound),
            Call::Fence(timeout_ms) => session.fence(timeout_ms),
            Call::Image(image) => session.image(image),
            Call::Store(store) => session.store(store),
            Call::Batch(batch) => session.batch(batch),
            Call::Ping => session.ping(&[]),
        })
    }
}

impl State {
    /// A task has dropped a call that it made at this time.
    pub(crate) fn note_cancelled(&mut self, asked: Instant) {
        if self.stream.is_some() && self.last_received < asked && self.waiters.expect_answers() {
            self.cancelled_at.get_or_insert(asked);
        }
    }

    /// Drops the connection if a cancelled call would have timed out by now. Tasks with shorter timeouts of their own would
    /// otherwise stay on a dead connection for ever.
    pub(crate) fn time_out_cancelled(&mut self, request_timeout: Duration) {
        if self.cancelled_at.is_some_and(|asked| asked.elapsed() >= request_timeout) {
            self.lose(Cause::Silent);
        }
    }

    fn receive(&mut self, bytes: &[u8]) {
        let State { session, waiters, .. } = self;
        session.receive(bytes);
        let mut said = None;
        let broken = loop {
            match session.next_answer() {
                Ok(Some((request, answer))) => {
                    if let Answer::Error(error) = &answer
                        && (error.closes || error.code == ErrorCode::NotLeader)
                    {
                        said = Some(Cause::Server((*error).into()));
                    }
                    waiters.answer(request, answer);
                }
                Ok(None) => break said,
                Err(error) => break Some(error.into()),
            }
        };
        (self.last_received, self.cancelled_at) = (Instant::now(), None);
        (self.silent_since, self.is_doubted) = (self.last_received, false);
        match broken {
            None => self.route.answered(),
            Some(cause) => self.lose(cause),
        }
    }

    /// Ends the connection: every call on it fails, and who is at work on its socket is woken.
    fn lose(&mut self, cause: Cause) {
        let Some(stream) = self.stream.take() else { return };
        stream.shutdown();
        self.generation += 1;
        self.cancelled_at = None;
        (self.writing, self.reading) = (false, false);
        let State { session, waiters, .. } = self;
        waiters.fail_all(&cause, |request| session.is_unsent(request));
        self.count_failure(&cause);
    }

    fn count_failure(&mut self, cause: &Cause) {
        self.retry_at = Instant::now() + self.route.go_on(cause, random());
        self.ended = Some(cause.clone());
    }

    /// How long to read at most for who has this time: where there are other servers, until it is time to doubt this one.
    fn patience(&self, time: Duration, silence_max: Duration) -> Duration {
        if !self.route.has_others() {
            return time;
        }
        let silent = if self.waiters.expect_answers() { self.silent_since.elapsed() } else { Duration::ZERO };
        time.min(silence_max.saturating_sub(silent).max(Duration::from_millis(1)))
    }

    /// Nothing came for a while. Where there are other servers, one that owes an answer is asked whether it is there, and given
    /// up if it does not say so. True if there is something to send for that.
    fn doubt_silence(&mut self, silence_max: Duration) -> bool {
        let is_late = self.silent_since.elapsed() >= silence_max;
        if !is_late || !self.route.has_others() || !self.waiters.expect_answers() {
            return false;
        }
        if self.is_doubted {
            self.lose(Cause::Silent);
            return false;
        }
        self.session.ping(&[]);
        (self.silent_since, self.is_doubted) = (Instant::now(), true);
        true
    }
}

/// A connection after both have said hello.
pub(crate) type Opened = (Session, Stream, HelloReply);

/// Connects, says hello, and hears it; from a server that leads, if that is wanted.
pub(crate) fn open(
    address: &Address,
    options: &ClientOptions,
    store: Option<SequencerId>,
    wants_leader: bool,
) -> Result<Opened, Cause> {
    let deadline = Instant::now() + options.connect_timeout;
    let stream = Stream::connect(address, options)?;
    stream.set_write_timeout(options.request_timeout)?;
    let wanted = options.hello(store);
    let mut session = Session::new(&wanted);
    let (mut welcome, mut may_lead) = (None, !wants_leader);
    if wants_leader {
        session.members();
    }
    let mut bytes = Vec::new();
    session.take_output(&mut bytes);
    stream.write_all(&bytes)?;
    bytes.resize(READ_BYTES, 0);
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(Cause::Silent);
        }
        stream.set_read_timeout(left)?;
        match stream.read(&mut bytes) {
            Ok(0) => return Err(Cause::Closed),
            Ok(count) => session.receive(&bytes[..count]),
            Err(error) if is_timeout(&error) => return Err(Cause::Silent),
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error.into()),
        }
        while let Some((_, answer)) = session.next_answer()? {
            match answer {
                Answer::Hello(hello) if wanted.store.is_some_and(|store| store != hello.store) => {
                    return Err(Cause::OtherStore);
                }
                Answer::Hello(hello) => welcome = Some(hello),
                Answer::Members(members) if members.leader != members.me => {
                    let leader = members.leading().map_or("", |leader| &leader.client);
                    return Err(ServerError::from(ErrorReply::new(ErrorCode::NotLeader, leader)).into());
                }
                Answer::Members(_) => may_lead = true,
                // It knows nothing of clusters, so it is a server of its own.
                Answer::Error(error) if error.code == ErrorCode::UnknownOp => may_lead = true,
                Answer::Error(error) => return Err(Cause::Server(error.into())),
                // Nothing else was asked, so the session takes nothing else for an answer.
                _ => {}
            }
        }
        if let Some(hello) = welcome.filter(|_| may_lead) {
            stream.set_read_timeout(options.connect_timeout)?;
            return Ok((session, stream, hello));
        }
    }
}
