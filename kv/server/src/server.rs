//! The server's threads.
//!
//! The server has one *loop*: read the requests that have arrived, answer those that the server's memory is enough for,
//! queue the others, and send the replies. The loop never waits for the sequencer or a store.
//!
//! All workers are alike, and any of them may run the loop. When a turn of the loop leaves a batch of queued requests,
//! the worker gives the loop up and works on the batch itself, which may wait. A lone request therefore stays on one
//! thread, and costs no wake-up beyond that of its socket. Before a worker starts on a batch, it makes sure that
//! another worker waits for the port (the sockets), and starts a new worker if there is none. The limits of the work
//! queues bound the number of workers.
//!
//! The loop has no thread of its own, and each hand-over between workers costs a system call.
//!
//! The thread that calls [`TableServer::run`] enforces the time limits. Three further threads probe the sequencer,
//! watch the stores and maintain the database. One follows the feed for job queues, and another serves the admins who use
//! the sequencer through this server. Two more collect what `monitoring.rs` shows: the state of the database, and the sizes
//! of its tables.
//!
//! **Concurrency.** One mutex guards the port and the dispatcher. Its holder runs the loop, and nothing blocks under it. A transaction is either
//! in the dispatcher or with one request that is under way, and moves between them only under that mutex. A thread that
//! unlocks the mutex while work is left raises an event. The thread that consumes the event looks for work under the
//! mutex afterwards, so no work is forgotten.

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};
use std::{io, mem};

use seriatim_core::text::escape;
use seriatim_kv::hosted::{Host, Reach, ReadContext, StoreWatch, has_gone_back};
use seriatim_kv::{Db, Error};
use seriatim_net::port::{Port, Readiness, SequencerPort};
use seriatim_net::{ServerOptions, StartError, Stop};
use seriatim_wire::SequencerId;

use crate::counts::TableCounts;
use crate::dispatcher::{Dispatcher, TableLimits};
use crate::job::Task;
use crate::rights::RightsCheck;
use crate::{batch, lock, sequencer};

/// The pause between two *ticks*, in which the main thread enforces the time limits and checks for a stop.
const TICK: Duration = Duration::from_millis(25);
/// Only one tick in this many searches for expired transactions, because the search visits every open transaction.
const TICKS_PER_EXPIRY_CHECK: u64 = 8;
/// After a reply to a lone client, a worker spins for this long in case the client's next request comes at once.
const BUSY_POLL: Duration = Duration::from_micros(200);
/// After a worker has spun for [`BUSY_POLL`] and no request came, this many replies are sent without spinning.
const BUSY_POLL_PAUSE: u32 = 8;
/// A worker that keeps answering a lone client gives up the mutex after this long, so that the other threads get it too.
const BUSY_POLL_TURN: Duration = Duration::from_millis(5);
/// In overload, requests gather for this long between two turns. Reading and refusing them one by one would take the
/// processors from the transactions that have begun.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(1);
/// The pause between two checks that the sequencer answers.
const PROBE_EVERY: Duration = Duration::from_millis(500);
const WATCH_STORES_EVERY: Duration = Duration::from_secs(1);
const WATCH_DATABASE_EVERY: Duration = Duration::from_secs(1);
const MAINTAIN_EVERY: Duration = Duration::from_secs(2);
/// While no worker of a job queue waits, the queues are updated from the feed only this often, or when a worker needs it.
const FOLLOW_QUEUES_EVERY: Duration = Duration::from_millis(100);
/// The same pause while the server has no such queue.
const LOOK_FOR_QUEUES_EVERY: Duration = Duration::from_millis(500);
/// The least time between two warnings in the log about failed work on the stores.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// Why a table server did not start, or has ended.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// The database cannot be opened.
    #[error(transparent)]
    Database(#[from] Error),
    /// The database is embedded in this process, and its sequencer's log or its store accepts no more writes.
    #[error(
        "the embedded database has failed: {0}; no acknowledged commit is lost: check its disk for space and errors, \
         and start again"
    )]
    Embedded(String),
    /// The sequencer has an older state than it has already shown to this server, for example because it was restored
    /// from a backup. Only a newly started table server accepts that sequencer.
    #[error("the sequencer has gone back, as it does in a restore ({0}): start the table server again")]
    SequencerWentBack(String),
    /// The server cannot listen on its address, or its options do not allow it to.
    #[error(transparent)]
    Listen(#[from] StartError),
    /// The operating system has failed to start a thread or to wait for sockets, or a thread has panicked.
    #[error(transparent)]
    System(#[from] io::Error),
}

/// A table server that is listening on its address. It answers requests once [`TableServer::run`] is called.
pub struct TableServer {
    host: Host,
    port: Port,
    sequencer_port: Option<SequencerPort>,
    readiness: Readiness,
    stop: Stop,
    address: SocketAddr,
    pub(crate) limits: TableLimits,
    counts: Arc<TableCounts>,
    /// Whether a worker may spin while it waits for the next request. On a single core, spinning would only keep the
    /// client from running.
    may_poll: bool,
}

impl TableServer {
    /// Starts to listen. Fails first if the sequencer does not answer or does not match the stores.
    /// Only the addresses, the credentials and the limits of connections are taken from
    /// `options`.
    ///
    /// # Errors
    /// See [`ServeError`].
    pub fn start(db: Db, options: &ServerOptions, limits: TableLimits) -> Result<TableServer, ServeError> {
        let host = Host::new(db)?;
        let (mut port, readiness, stop) = Port::listen(options, host.id())?;
        let role_needed = RightsCheck::Sequencer.role_needed(limits.skipped_check);
        let found = sequencer::of(&host, options.gate.is_some());
        let sequencer_port = found.map(|found| port.offer_sequencer(options, found, role_needed)).transpose()?;
        let address = port.address()?;
        let counts = Arc::new(TableCounts::new(port.rejections()));
        let may_poll = thread::available_parallelism().is_ok_and(|cores| cores.get() > 1);
        Ok(TableServer { host, port, sequencer_port, readiness, stop, address, limits, counts, may_poll })
    }

    /// The address to which clients connect.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The ID that all table servers of this database announce to their clients.
    pub fn database_id(&self) -> SequencerId {
        self.host.id()
    }

    /// The server's metrics.
    pub fn counts(&self) -> Arc<TableCounts> {
        Arc::clone(&self.counts)
    }

    #[cfg(feature = "admin")]
    pub(crate) fn host(&self) -> &Host {
        &self.host
    }

    /// A handle with which any thread can stop the server.
    pub fn stop_handle(&self) -> Stop {
        self.stop.clone()
    }

    /// Turns off busy polling. By default, a worker that has answered a lone client spins briefly for the client's next
    /// request, which lowers the latency and costs processor time.
    pub fn disable_busy_poll(&mut self) {
        self.may_poll = false;
    }

    /// Serves requests until the server is stopped. The commits that are under way then still get their replies, and
    /// open transactions are aborted.
    ///
    /// # Errors
    /// See [`ServeError`]. Acknowledged commits are safe after any of these errors, and the caller should end the
    /// process.
    pub fn run(self) -> Result<(), ServeError> {
        let TableServer { host, port, sequencer_port, readiness, stop, limits, counts, may_poll, .. } = self;
        let state = State {
            port,
            dispatcher: Dispatcher::new(&host, &counts, limits),
            idle_workers: 0,
            has_lone_pair: false,
            replies_until_poll: may_poll.then_some(0),
            is_over: false,
            failure: None,
        };
        let shared = Shared { host: &host, counts: &counts, readiness, stop, state: Mutex::new(state) };
        let served = thread::scope(|scope| {
            let sequencer_stop = sequencer_port.as_ref().map(SequencerPort::stop_handle);
            let served = shared.serve_sequencer(scope, sequencer_port).and_then(|()| shared.serve(scope));
            sequencer_stop.iter().for_each(Stop::stop);
            counts.monitoring.sizes.stop();
            shared.lock().is_over = true;
            shared.lock().dispatcher.signal_idle_workers(None);
            // The workers have to wake up and see `is_over` even after an error, or the scope would never end.
            let woken = shared.readiness.wake();
            let rearmed = shared.readiness.rearm();
            served.and(woken).and(rearmed)
        });
        let failure = shared.lock().failure.take();
        match failure {
            Some(failure) => Err(failure),
            None => Ok(served?),
        }
    }
}

/// Everything that the server's one mutex guards.
struct State<'h> {
    port: Port,
    dispatcher: Dispatcher<'h>,
    /// The number of workers that have no batch, and wait for input on the port.
    idle_workers: usize,
    /// Whether the last [`State::receive`] has brought exactly two requests to a server that had none.
    has_lone_pair: bool,
    /// The number of replies to send before a worker tries busy polling again. `None` if busy polling is turned off.
    replies_until_poll: Option<u32>,
    /// Set when the server has stopped. Each worker that sees this flag ends.
    is_over: bool,
    /// The first fatal failure of any thread, which [`TableServer::run`] returns.
    failure: Option<ServeError>,
}

impl State<'_> {
    /// Reads the requests that have arrived, and answers or queues each. Returns their number.
    fn receive(&mut self) -> io::Result<u64> {
        let before = self.dispatcher.requests();
        let was_idle = self.dispatcher.is_idle();
        // Only a busy server times its turns, so that a lone client does not pay for it.
        let started = (!was_idle).then(Instant::now);
        self.port.receive(&mut self.dispatcher)?;
        let arrived = self.dispatcher.requests() - before;
        if let Some(started) = started.filter(|_| arrived > 0) {
            self.dispatcher.note_turn(started.elapsed());
        }
        self.has_lone_pair = was_idle && arrived == 2;
        Ok(arrived)
    }

    /// Sends the replies that are ready, unless the only one is for a lone client's abort.
    ///
    /// A client ends a transaction that has only read with an abort, which often arrives together with the client's
    /// next request. No caller waits for the reply to the abort, so that reply leaves with the next one. That spares a
    /// system call before the work on the request, and a wake-up of the client. If the request is slow, the main thread
    /// sends the reply within a [`TICK`].
    fn flush(&mut self) {
        if !(self.has_lone_pair && self.dispatcher.is_abort_followed()) {
            self.port.flush(&mut self.dispatcher);
        }
    }
}

/// The data that all threads of a running server share.
struct Shared<'h> {
    host: &'h Host,
    counts: &'h TableCounts,
    readiness: Readiness,
    stop: Stop,
    state: Mutex<State<'h>>,
}

/// Calls `act` at once, and again after each pause of `every`, until the sender of the channel `closed` is dropped.
fn repeat(every: Duration, closed: &Receiver<()>, mut act: impl FnMut()) {
    act();
    while closed.recv_timeout(every) == Err(RecvTimeoutError::Timeout) {
        act();
    }
}

fn not_ready(error: &Error) -> String {
    format!("the table server is not ready: {}", escape(&error.to_string()))
}

impl<'h> Shared<'h> {
    fn lock(&self) -> MutexGuard<'_, State<'h>> {
        // A panic may leave the state inconsistent. That is harmless, because the server then only stops.
        lock(&self.state)
    }

    /// Unlocks the state. If input is unread or a batch could start, it also wakes a worker for that work.
    fn leave(&self, state: MutexGuard<'_, State<'h>>) -> io::Result<()> {
        let has_work = state.port.has_more() || state.dispatcher.has_batch();
        drop(state);
        if has_work { self.readiness.wake() } else { Ok(()) }
    }

    /// Stops the server because of a fatal failure. If several threads fail, the first failure is reported.
    fn fail(&self, failure: ServeError) {
        self.lock().failure.get_or_insert(failure);
        self.stop.stop();
    }

    /// The work of the main thread: starts the other threads, and then enforces the time limits until the server has
    /// stopped.
    fn serve<'s>(&'s self, scope: &'s Scope<'s, '_>) -> io::Result<()> {
        // Nothing is sent on these channels. The return from this function drops the senders, which ends the
        // periodic threads.
        let (_keep_probing, probing) = mpsc::channel();
        let (_keep_watching, watching) = mpsc::channel();
        let (_keep_maintaining, maintaining) = mpsc::channel();
        let (_keep_monitoring, monitoring_lasts) = mpsc::channel();
        let named = |name: &str| thread::Builder::new().name(name.to_owned());
        named("tables-probe").spawn_scoped(scope, move || repeat(PROBE_EVERY, &probing, || self.probe()))?;
        // The stores are watched by a thread of their own, because a store that hangs must not delay the probe of the
        // sequencer.
        let mut watch = StoreWatch::default();
        let watch_stores = move || repeat(WATCH_STORES_EVERY, &watching, || self.watch_stores(&mut watch));
        named("tables-watch").spawn_scoped(scope, watch_stores)?;
        let mut last_warning = None;
        let maintain = move || repeat(MAINTAIN_EVERY, &maintaining, || self.maintain(&mut last_warning));
        named("tables-maintain").spawn_scoped(scope, maintain)?;
        let (signal, workers_wait) = mpsc::sync_channel(1);
        self.lock().dispatcher.signal_idle_workers(Some(signal));
        named("tables-queues").spawn_scoped(scope, move || self.follow_queues(&workers_wait))?;
        let monitoring = &self.counts.monitoring;
        if monitoring.setup.get().is_some() {
            let started = Instant::now();
            let watch_database = move || {
                monitoring.watch_database(self.host, started.elapsed());
                monitoring.find_ended_transactions(self.host);
            };
            let monitor = move || repeat(WATCH_DATABASE_EVERY, &monitoring_lasts, watch_database);
            named("tables-monitor").spawn_scoped(scope, monitor)?;
            named("tables-sizes").spawn_scoped(scope, move || monitoring.sizes.run(self.host))?;
        }
        self.add_worker(scope, &mut self.lock().idle_workers)?;
        loop {
            let mut state = self.lock();
            let is_stopping = self.stop.is_asked();
            let State { port, dispatcher, failure, .. } = &mut *state;
            if is_stopping {
                self.counts.replace_refusal(Some("the table server is stopping".to_owned()));
                port.set_refusal(self.counts.obstacle());
                dispatcher.end_all();
            }
            port.receive(dispatcher)?;
            let checks_expiry = self.counts.ticks.get().is_multiple_of(TICKS_PER_EXPIRY_CHECK);
            let ended_transactions = dispatcher.tick(port, checks_expiry);
            port.flush(dispatcher);
            let is_done = is_stopping && (dispatcher.is_idle() || failure.is_some());
            self.counts.ticks.add(1);
            self.leave(state)?;
            // Dropping a transaction aborts it at the sequencer, which must not happen under the mutex.
            drop(ended_transactions);
            if is_done {
                return Ok(());
            }
            thread::sleep(TICK);
        }
    }

    /// The life of the thread that updates the job queues from the feed, and wakes their waiting workers. The channel
    /// `workers_wait` gets a signal when a worker begins to wait, and closes when the server stops.
    fn follow_queues(&self, workers_wait: &Receiver<()>) {
        let mut pause = LOOK_FOR_QUEUES_EVERY;
        while workers_wait.recv_timeout(pause) != Err(RecvTimeoutError::Disconnected) {
            let has_idle_workers = self.lock().dispatcher.has_idle_workers();
            let followed = self.host.follow_queues(if has_idle_workers { FOLLOW_QUEUES_EVERY } else { Duration::ZERO });
            let mut state = self.lock();
            state.dispatcher.wake_workers();
            pause = match followed {
                Ok(true) if state.dispatcher.has_idle_workers() => Duration::ZERO,
                Ok(false) => LOOK_FOR_QUEUES_EVERY,
                // `probe` reports a failure of the sequencer.
                _ => FOLLOW_QUEUES_EVERY,
            };
            if let Err(error) = self.leave(state) {
                return self.fail(error.into());
            }
        }
    }

    /// Starts the thread for the connections that use the sequencer. Its failure stops the server.
    fn serve_sequencer<'s>(&'s self, scope: &'s Scope<'s, '_>, port: Option<SequencerPort>) -> io::Result<()> {
        let Some(port) = port else { return Ok(()) };
        let run = move || port.run().unwrap_or_else(|error| self.fail(error.into()));
        thread::Builder::new().name("tables-sequencer".to_owned()).spawn_scoped(scope, run).map(drop)
    }

    /// Starts a worker thread, and counts it as idle. An error or a panic in the worker stops the server.
    fn add_worker<'s>(&'s self, scope: &'s Scope<'s, '_>, idle_workers: &mut usize) -> io::Result<()> {
        let work = move || match catch_unwind(AssertUnwindSafe(|| self.work(scope))) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => self.fail(error.into()),
            Err(_) => self.fail(io::Error::other("a worker has panicked").into()),
        };
        thread::Builder::new().name("tables-worker".to_owned()).spawn_scoped(scope, work)?;
        self.counts.threads.add(1);
        *idle_workers += 1;
        Ok(())
    }

    /// The life of a worker thread: waits for input, and then works until nothing is left to do.
    fn work<'s>(&'s self, scope: &'s Scope<'s, '_>) -> io::Result<()> {
        let mut context = ReadContext::for_worker();
        loop {
            self.readiness.wait()?;
            let mut state = self.lock();
            if state.is_over {
                // This worker ends without consuming the event that woke it, so the event also wakes the next worker.
                return self.readiness.rearm();
            }
            state.idle_workers -= 1;
            // No other worker is woken for input until this worker hands the port on, before it unlocks the mutex.
            let mut has_port = true;
            let mut is_alone = state.receive()? == 1;
            let mut locked_at = Instant::now();
            loop {
                state.flush();
                let State { port, dispatcher, idle_workers, .. } = &mut *state;
                let Some((running, tasks)) = dispatcher.take(port) else {
                    if is_alone && locked_at.elapsed() < BUSY_POLL_TURN {
                        let arrived = self.busy_poll(&mut state, &mut has_port)?;
                        is_alone = arrived == 1;
                        if arrived > 0 {
                            continue;
                        }
                    }
                    break;
                };
                if *idle_workers == 0 {
                    // A failure to start a thread is not fatal. New requests then wait until this worker has finished
                    // its batch, or until the main thread reads them in its periodic work.
                    drop(self.add_worker(scope, idle_workers));
                }
                if mem::take(&mut has_port) {
                    self.readiness.rearm()?;
                }
                self.leave(state)?;
                let mut jobs = Vec::with_capacity(tasks.len());
                for task in tasks {
                    match task {
                        Task::Request(job) => jobs.push(job),
                        Task::Abort(held) => drop(held),
                    }
                }
                batch::run(self.host, running.lane, &mut jobs, &mut context);
                state = self.lock();
                locked_at = Instant::now();
                is_alone = jobs.len() == 1;
                let State { port, dispatcher, .. } = &mut *state;
                dispatcher.finish(running, jobs, port);
            }
            if has_port && state.dispatcher.is_overloaded() && !state.port.has_more() {
                // No other worker is woken for input meanwhile, and those with a batch go on to the next.
                drop(state);
                thread::sleep(OVERLOAD_PAUSE);
                state = self.lock();
            }
            state.idle_workers += 1;
            if has_port {
                self.readiness.rearm()?;
            }
            self.leave(state)?;
        }
    }

    /// If the server has nothing else to do, spins briefly for the next request. A quick client sends that request in
    /// less time than it takes to wake a sleeping thread. Returns the number of requests that have arrived, and sets
    /// `has_port` if this worker has taken the port from the sleeping workers.
    fn busy_poll(&self, state: &mut State<'h>, has_port: &mut bool) -> io::Result<u64> {
        let Some(replies_until_poll) = &mut state.replies_until_poll else { return Ok(0) };
        if state.is_over || !state.dispatcher.is_idle() {
            return Ok(0);
        }
        if *replies_until_poll > 0 {
            *replies_until_poll -= 1;
            return Ok(0);
        }
        if !mem::replace(has_port, true) {
            self.readiness.disarm()?;
        }
        let until = Instant::now() + BUSY_POLL;
        let mut arrived = 0;
        while arrived == 0 && Instant::now() < until {
            // A client on the same machine may need this processor to send its next request.
            thread::yield_now();
            arrived = state.receive()?;
            state.flush();
        }
        // If the loop has ended late, a yield has given the processor to another program for a whole time slice. A
        // sleeping thread would have been woken sooner, so each millisecond of delay turns busy polling off for many
        // further replies.
        let late_ms = Instant::now().saturating_duration_since(until).as_millis().min(100) as u32;
        let was_in_vain = arrived == 0;
        state.replies_until_poll = Some(BUSY_POLL_PAUSE * (u32::from(was_in_vain) + 16 * late_ms));
        Ok(arrived)
    }

    /// Checks that the sequencer answers. While it does not, this server refuses all requests, which sends its clients
    /// to another table server. A failure that only a restart can mend stops the server.
    fn probe(&self) {
        let probed = self.host.probe();
        if let Some(why) = self.host.embedded_failure() {
            return self.fail(ServeError::Embedded(why.to_owned()));
        }
        let (refusal, full_log) = match probed {
            Ok(()) => (None, None),
            Err(error) if self.host.can_read_despite(&error) => (None, Some(not_ready(&error))),
            Err(error @ Error::Transport(_)) if self.host.is_embedded() => {
                return self.fail(ServeError::Embedded(error.to_string()));
            }
            Err(error) if has_gone_back(&error) => return self.fail(ServeError::SequencerWentBack(error.to_string())),
            Err(error) => (Some(not_ready(&error)), None),
        };
        let mut state = self.lock();
        if self.stop.is_asked() {
            return;
        }
        let previous_refusal = self.counts.replace_refusal(refusal.clone());
        let previous_full_log = self.counts.replace_full_log(full_log.clone());
        match (previous_refusal.or(previous_full_log), refusal.as_ref().or(full_log.as_ref())) {
            (None, Some(why)) => tracing::warn!("{why}; check the sequencer and its disk"),
            (Some(_), None) if self.counts.obstacle().is_none() => tracing::info!("the table server is ready again"),
            _ => {}
        }
        state.port.set_refusal(refusal);
    }

    /// Reads from each store as often as the server's use calls for, and reports this server as not ready on the admin
    /// port while it cannot reach the stores that it needs.
    fn watch_stores(&self, watch: &mut StoreWatch) {
        // An embedded database gets external stores when it moves, which it does while the server runs.
        let reach = if self.host.has_external_stores() {
            watch.look(self.host, self.counts.usage())
        } else {
            Ok(Reach::Enough)
        };
        self.counts.monitoring.note_store_troubles(watch.troubles());
        let obstacle = match reach {
            Ok(Reach::Lost(error)) => Some(not_ready(&error)),
            Ok(Reach::Enough) => None,
            Err(error) if has_gone_back(&error) => return self.fail(ServeError::SequencerWentBack(error.to_string())),
            // The sequencer has failed, which says nothing about the stores. `probe` reports failures of the sequencer.
            Err(_) => return,
        };
        let previous = self.counts.replace_lost_stores(obstacle.clone());
        match (previous, obstacle) {
            (None, Some(why)) => tracing::warn!("{why}; check the store, and the network from here to it"),
            (Some(_), None) if self.counts.obstacle().is_none() => tracing::info!("the table server is ready again"),
            _ => {}
        }
    }

    /// Does the database's periodic work on the stores. If that work or a client's request has failed at a store, logs
    /// a warning, but at most once in [`WARN_EVERY`].
    fn maintain(&self, last_warning: &mut Option<Instant>) {
        let failure = self.host.maintain().err().map(|error| error.to_string());
        if last_warning.is_none_or(|at| at.elapsed() >= WARN_EVERY)
            && let Some(why) = self.counts.take_store_failure().or(failure)
        {
            *last_warning = Some(Instant::now());
            tracing::warn!(
                "work on the stores has failed: {}; check the disk of an embedded database, or external stores with \
                 `seriatim tables status`",
                escape(&why)
            );
        }
    }
}
