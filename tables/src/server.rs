//! The server's threads.
//!
//! All workers are alike. Each waits for the port, reads what has arrived, takes a batch, works on it, and sends its replies. So a lone
//! request stays on one thread, and costs no wake-up beyond that of its socket. A worker that takes a batch leaves another one waiting,
//! and starts it if necessary; the lanes limit their number.
//!
//! **Concurrency.** One mutex guards port and dispatcher, and nothing blocks under it. A transaction is in the dispatcher or in one job,
//! and moves only under that mutex. A thread that unlocks it with work left raises an event. The thread that consumes that event looks
//! for work under the mutex afterwards, so none is forgotten.

use std::io;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use seriatim_core::text::escape;
use seriatim_kv::hosted::{Host, Reach, StoreWatch, has_gone_back};
use seriatim_kv::{Db, Error};
use seriatim_net::port::{Port, Readiness};
use seriatim_net::{ServerOptions, StartError, Stop};
use seriatim_wire::SequencerId;

use crate::counts::TableCounts;
use crate::dispatcher::{Dispatcher, TableLimits, Task};
use crate::steps;

const TICK: Duration = Duration::from_millis(25);
/// The ticks from one look at all transactions to the next.
const TICKS_PER_LOOK: u64 = 8;
/// How long a worker polls for the next request of a lone client, and the replies without that after a poll in vain.
const BUSY_POLL: Duration = Duration::from_micros(200);
const BUSY_POLL_PAUSE: u32 = 8;
const PROBE_EVERY: Duration = Duration::from_millis(500);
const WATCH_STORES_EVERY: Duration = Duration::from_secs(1);
const MAINTAIN_EVERY: Duration = Duration::from_secs(2);
const WARN_EVERY: Duration = Duration::from_secs(10);

/// Why a table server did not start, or has ended.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// The database does not open.
    #[error(transparent)]
    Database(#[from] Error),
    /// The embedded log or store takes no more writes.
    #[error(
        "the embedded database has failed: {0}; no acknowledged commit is lost: check its disk for space and errors, and start again"
    )]
    Embedded(String),
    /// The sequencer is behind what it has told this server, which only a new process accepts.
    #[error("the sequencer has gone back, as it does in a restore ({0}): start the table server again")]
    SequencerWentBack(String),
    /// The server may not or cannot listen.
    #[error(transparent)]
    Listen(#[from] StartError),
    /// The system has refused a thread, or a wait for sockets; or a thread has panicked.
    #[error(transparent)]
    System(#[from] io::Error),
}

/// A table server that listens, and serves once it is run.
pub struct TableServer {
    host: Host,
    port: Port,
    readiness: Readiness,
    stop: Stop,
    address: SocketAddr,
    limits: TableLimits,
    counts: Arc<TableCounts>,
    may_poll: bool,
}

impl TableServer {
    /// Checks the database, and listens. Of the options it uses the addresses, the credentials and the limits of connections.
    ///
    /// # Errors
    /// See [`ServeError`].
    pub fn start(db: Db, options: &ServerOptions, limits: TableLimits) -> Result<TableServer, ServeError> {
        let host = Host::new(db)?;
        let (port, readiness, stop) = Port::listen(options, host.id())?;
        let (address, counts) = (port.address()?, Arc::new(TableCounts::new(port.rejections())));
        let may_poll = thread::available_parallelism().is_ok_and(|cores| cores.get() > 1);
        Ok(TableServer { host, port, readiness, stop, address, limits, counts, may_poll })
    }

    /// Where clients connect.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The ID that all servers of this database announce.
    pub fn database_id(&self) -> SequencerId {
        self.host.id()
    }

    /// Its metrics.
    pub fn counts(&self) -> Arc<TableCounts> {
        Arc::clone(&self.counts)
    }

    /// A handle that stops it from any thread.
    pub fn stop_handle(&self) -> Stop {
        self.stop.clone()
    }

    /// Keeps it from busy-polling for the next request of a lone, quick client.
    pub fn disable_busy_poll(&mut self) {
        self.may_poll = false;
    }

    /// Serves until it is stopped. The commits that are under way then get their replies, and open transactions are aborted.
    ///
    /// # Errors
    /// See [`ServeError`]. Acknowledged commits are safe; end the process.
    pub fn run(self) -> Result<(), ServeError> {
        let TableServer { host, port, readiness, stop, limits, counts, may_poll, .. } = self;
        let state = State {
            port,
            dispatcher: Dispatcher::new(&host, &counts, limits),
            idle: 0,
            poll_pause: may_poll.then_some(0),
            is_over: false,
            failure: None,
        };
        let shared = Shared { host: &host, counts: &counts, readiness, stop, state: Mutex::new(state) };
        let served = thread::scope(|scope| {
            let served = shared.serve(scope);
            shared.lock().is_over = true;
            served.and(shared.readiness.wake()).and(shared.readiness.rearm())
        });
        let failure = shared.lock().failure.take();
        failure.map_or(served.map_err(ServeError::from), Err)
    }
}

struct State<'h> {
    port: Port,
    dispatcher: Dispatcher<'h>,
    /// The workers that wait for the port.
    idle: usize,
    /// The replies until the next busy poll, if there are any.
    poll_pause: Option<u32>,
    is_over: bool,
    failure: Option<ServeError>,
}

struct Shared<'h> {
    host: &'h Host,
    counts: &'h TableCounts,
    readiness: Readiness,
    stop: Stop,
    state: Mutex<State<'h>>,
}

/// Calls `act` now and then, until the channel closes.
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
        // After a panic the server only stops.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Unlocks, and has a worker look after what is left.
    fn leave(&self, state: MutexGuard<'_, State<'h>>) -> io::Result<()> {
        let has_work = state.port.has_more() || state.dispatcher.has_batch();
        drop(state);
        if has_work { self.readiness.wake() } else { Ok(()) }
    }

    fn fail(&self, failure: ServeError) {
        self.lock().failure.get_or_insert(failure);
        self.stop.stop();
    }

    /// Starts the other threads, and keeps the time limits.
    fn serve<'s>(&'s self, scope: &'s Scope<'s, '_>) -> io::Result<()> {
        let [(_probing, probed), (_watching, watched), (_maintaining, maintained)] = [(); 3].map(|()| mpsc::channel());
        let named = |name: &str| thread::Builder::new().name(name.to_owned());
        named("tables-probe").spawn_scoped(scope, move || repeat(PROBE_EVERY, &probed, || self.probe()))?;
        if !self.host.is_embedded() {
            // A thread of its own, because a store that hangs must not delay the probe of the sequencer.
            let mut watch = StoreWatch::default();
            let look = move || repeat(WATCH_STORES_EVERY, &watched, || self.watch_stores(&mut watch));
            named("tables-watch").spawn_scoped(scope, look)?;
        }
        let mut warned = None;
        named("tables-maintain")
            .spawn_scoped(scope, move || repeat(MAINTAIN_EVERY, &maintained, || self.maintain(&mut warned)))?;
        self.add_worker(scope, &mut self.lock().idle)?;
        loop {
            let (mut state, is_stopping) = (self.lock(), self.stop.is_asked());
            let State { port, dispatcher, failure, .. } = &mut *state;
            if is_stopping {
                self.counts.replace_refusal(Some("the table server is stopping".to_owned()));
                port.set_refusal(self.counts.obstacle());
                dispatcher.end_all();
            }
            port.receive(dispatcher)?;
            let ended = dispatcher.tick(port, self.counts.ticks.get().is_multiple_of(TICKS_PER_LOOK));
            port.flush(dispatcher);
            let is_done = is_stopping && (dispatcher.is_idle() || failure.is_some());
            self.counts.ticks.add(1);
            self.leave(state)?;
            drop(ended);
            if is_done {
                return Ok(());
            }
            thread::sleep(TICK);
        }
    }

    fn add_worker<'s>(&'s self, scope: &'s Scope<'s, '_>, idle: &mut usize) -> io::Result<()> {
        let work = move || {
            let worked = catch_unwind(AssertUnwindSafe(|| self.work(scope)));
            if let Err(error) = worked.unwrap_or_else(|_| Err(io::Error::other("a worker has panicked"))) {
                self.fail(error.into());
            }
        };
        thread::Builder::new().name("tables-worker".to_owned()).spawn_scoped(scope, work)?;
        self.counts.threads.add(1);
        *idle += 1;
        Ok(())
    }

    fn work<'s>(&'s self, scope: &'s Scope<'s, '_>) -> io::Result<()> {
        loop {
            self.readiness.wait()?;
            let mut state = self.lock();
            let State { port, dispatcher, idle, is_over, .. } = &mut *state;
            if *is_over {
                // The event stays, for the next worker.
                return self.readiness.rearm();
            }
            *idle -= 1;
            port.receive(dispatcher).and(self.readiness.rearm())?;
            loop {
                let State { port, dispatcher, idle, .. } = &mut *state;
                port.flush(dispatcher);
                let Some((batch, tasks)) = dispatcher.take(port) else { break };
                if *idle == 0 {
                    // Without a further thread, the port waits for this one or for the next tick.
                    drop(self.add_worker(scope, idle));
                }
                self.leave(state)?;
                let mut jobs = Vec::with_capacity(tasks.len());
                for task in tasks {
                    match task {
                        Task::Request(job) => jobs.push(job),
                        Task::Abort(held) => drop(held),
                    }
                }
                steps::run(self.host, batch.lane, &mut jobs);
                state = self.lock();
                let State { port, dispatcher, .. } = &mut *state;
                let was_alone = jobs.len() == 1;
                dispatcher.finish(batch, jobs, port);
                if was_alone {
                    self.busy_poll(&mut state)?;
                }
            }
            state.idle += 1;
            self.leave(state)?;
        }
    }

    /// If there is nothing else to do, replies and polls briefly: waking a thread takes longer than a quick client does.
    fn busy_poll(&self, State { port, dispatcher, poll_pause, is_over, .. }: &mut State<'h>) -> io::Result<()> {
        let Some(pause) = poll_pause.as_mut().filter(|_| !*is_over && dispatcher.is_idle() && !dispatcher.has_batch())
        else {
            return Ok(());
        };
        if *pause > 0 {
            *pause -= 1;
            return Ok(());
        }
        self.readiness.disarm()?;
        let until = Instant::now() + BUSY_POLL;
        while dispatcher.is_idle() && Instant::now() < until {
            port.flush(dispatcher);
            // The client may be waiting for this processor.
            thread::yield_now();
            port.receive(dispatcher)?;
        }
        // If another program has had the processor for a time slice, a sleep would have ended sooner.
        let late = Instant::now().saturating_duration_since(until).as_millis().min(100) as u32;
        *pause = BUSY_POLL_PAUSE * (u32::from(dispatcher.is_idle()) + 16 * late);
        self.readiness.rearm()
    }

    /// Sends the clients to another server while the sequencer does not answer this one.
    fn probe(&self) {
        let obstacle = match self.host.probe() {
            _ if let Some(why) = self.host.embedded_failure() => {
                return self.fail(ServeError::Embedded(why.to_owned()));
            }
            Err(error @ Error::Transport(_)) if self.host.is_embedded() => {
                return self.fail(ServeError::Embedded(error.to_string()));
            }
            Err(error) if has_gone_back(&error) => return self.fail(ServeError::SequencerWentBack(error.to_string())),
            probed => probed.err().as_ref().map(not_ready),
        };
        let mut state = self.lock();
        if self.stop.is_asked() {
            return;
        }
        match (self.counts.replace_refusal(obstacle.clone()), &obstacle) {
            (None, Some(why)) => tracing::warn!("{why}; check the sequencer and its disk"),
            (Some(_), None) if self.counts.obstacle().is_none() => tracing::info!("the table server is ready again"),
            _ => {}
        }
        state.port.set_refusal(obstacle);
    }

    /// Fails the readiness probe while this server lacks its stores.
    fn watch_stores(&self, watch: &mut StoreWatch) {
        let obstacle = match watch.look(self.host) {
            Ok(Reach::Lost(error)) => Some(not_ready(&error)),
            Ok(Reach::Enough) => None,
            Err(error) if has_gone_back(&error) => return self.fail(ServeError::SequencerWentBack(error.to_string())),
            // The probe of the sequencer reports that.
            Err(_) => return,
        };
        match (self.counts.replace_lost_stores(obstacle.clone()), obstacle) {
            (None, Some(why)) => tracing::warn!("{why}; check the store, and the network from here to it"),
            (Some(_), None) if self.counts.obstacle().is_none() => tracing::info!("the table server is ready again"),
            _ => {}
        }
    }

    /// `warned` is the time of the last warning.
    fn maintain(&self, warned: &mut Option<Instant>) {
        let failure = self.host.maintain().err().map(|error| error.to_string());
        if warned.is_none_or(|at| at.elapsed() >= WARN_EVERY)
            && let Some(why) = self.counts.take_store_failure().or(failure)
        {
            *warned = Some(Instant::now());
            tracing::warn!(
                "work on the stores has failed: {}; check the disk of an embedded database, or external stores with \
                 `seriatim tables status`",
                escape(&why)
            );
        }
    }
}
