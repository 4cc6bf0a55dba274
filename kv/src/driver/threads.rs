//! The background threads that keep a database's stores up to date. The first commit starts them.
//!
//! Each thread works in *rounds*, with pauses between them. One thread only applies committed writes to the stores. The
//! second also releases (tells the sequencer what the stores have durably) and collects garbage, and so may wait for a
//! store's replicas for seconds. The third, the reaper, deletes expired values (`replication/expiry.rs`).
//!
//! Correctness does not depend on the threads. Reads take the writes that the stores lack from the sequencer's feed,
//! and committers do the threads' work themselves when too many writes are unapplied. While an embedded store is slow,
//! they pause instead (`throttle.rs`).
//!
//! **Concurrency.** A committer sets a thread's `has_commit` *after* its commit, and the thread clears the flag
//! *before* a round. Both accesses are `SeqCst`, so a committer that finds the flag set knows that a round will begin
//! after its commit.
//!
//! **Garbage.** Commits wait for applying and releasing, but not for the removal of garbage. A long transaction can
//! leave minutes of removals, and clients time out sooner. So writers that add versions faster than one thread removes
//! them make the store grow until their load drops.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::io::Blocking;
use crate::error::Error;
use crate::replication::Replicator;
use crate::replication::expiry::reaper::Reaper;
use crate::rows::ready;

/// While nothing is committed, the pause between two rounds doubles up to this limit. Such a round usually asks only
/// the sequencer, to learn whether garbage has become due for removal.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// The longest pause between two rounds after a failure, so that a store that comes back soon gets the writes that it
/// lacks.
const RETRY_MAX: Duration = Duration::from_secs(1);
/// While fewer bytes than this wait to be applied, the load counts as light. The calls to the stores would then cost
/// more than the rows that they write, so the applying thread waits for [`LIGHT_PAUSE`].
const LIGHT_BYTES: u64 = 128 << 10;
/// The pause between two rounds of the applying thread under a light load.
const LIGHT_PAUSE: Duration = Duration::from_millis(500);

/// The work of one background thread.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Job {
    /// Applies committed writes to the stores, and waits for no sync.
    Apply,
    /// Applies too, tells the sequencer what the stores have durably, and collects garbage.
    Maintain,
    /// Commits the deletes of expired values.
    Reap,
}

impl Job {
    /// The pause between two rounds while commits keep coming. A round takes all commits of the pause together, because
    /// each update of a partition has a fixed cost of about ten rows in its store.
    fn pause_min(self) -> Duration {
        match self {
            Job::Apply => Duration::from_millis(50),
            Job::Maintain => Duration::from_millis(250),
            Job::Reap => Duration::from_millis(400),
        }
    }
}

/// The background threads of one process.
#[derive(Default)]
pub(super) struct BackgroundThreads {
    applying: Worker,
    maintaining: Worker,
    reaping: Worker,
    is_stopping: Arc<AtomicBool>,
}

/// One background thread.
#[derive(Default)]
struct Worker {
    /// Whether this process has committed since the thread began its last round.
    has_commit: Arc<AtomicBool>,
    /// The thread's handle. It is unset before the first commit, and `None` if the thread could not be started.
    thread: OnceLock<Option<JoinHandle<()>>>,
}

impl BackgroundThreads {
    /// Tells all threads about a commit, so that each begins a round soon. The first call starts the threads.
    pub fn note_commit(&self, core: &Arc<Replicator>, io: &Blocking) {
        for (job, worker) in
            [(Job::Apply, &self.applying), (Job::Maintain, &self.maintaining), (Job::Reap, &self.reaping)]
        {
            // Reading the flag first spares most commits a write to the flag, which all committing threads share.
            if worker.has_commit.load(Ordering::SeqCst) || worker.has_commit.swap(true, Ordering::SeqCst) {
                continue;
            }
            let handle = worker.thread.get_or_init(|| {
                spawn(job, Arc::clone(core), io.in_background(&self.is_stopping), Arc::clone(&worker.has_commit))
            });
            if let Some(handle) = handle {
                handle.thread().unpark();
            }
        }
    }

    /// Ends the threads, and waits until they have ended. A running thread keeps the stores open, and an open store on
    /// disk keeps its directory locked.
    pub fn stop(&mut self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        for worker in [&mut self.applying, &mut self.maintaining, &mut self.reaping] {
            if let Some(handle) = worker.thread.take().flatten() {
                handle.thread().unpark();
                // The join fails if the thread has panicked, as it may in a program's wrapper of a store. The thread
                // has then already printed the panic.
                drop(handle.join());
            }
        }
    }
}

/// Starts a background thread. If the system refuses, logs a warning and returns `None`.
fn spawn(job: Job, core: Arc<Replicator>, io: Blocking, has_commit: Arc<AtomicBool>) -> Option<JoinHandle<()>> {
    let builder = thread::Builder::new().name("seriatim-apply".into());
    let work = move || match job {
        Job::Apply | Job::Maintain => run(job, &core, &io, &has_commit),
        Job::Reap => reap(&core, &io, &has_commit),
    };
    match builder.spawn(work) {
        Ok(handle) => Some(handle),
        Err(error) => {
            tracing::warn!("cannot start a thread that writes the stores: {error}");
            None
        }
    }
}

/// The loop of a thread that writes to the stores, which alternates pauses and rounds until the database closes.
fn run(job: Job, core: &Replicator, io: &Blocking, has_commit: &AtomicBool) {
    let _running = core.maintenance.enter_background();
    let mut pause = job.pause_min();
    let mut failing_until = Instant::now();
    let mut is_sequencer_down = false;
    loop {
        wait_for_round(job, pause, core, io, has_commit);
        let began = Instant::now();
        if io.is_stopping() {
            // The next client of the database does whatever work is left. So the last round does not wait again for a
            // sequencer or a store that has just failed.
            if job == Job::Maintain && !is_sequencer_down {
                last_round(core, io);
            }
            return;
        }
        let had_commit = has_commit.swap(false, Ordering::SeqCst);
        let round = if job == Job::Apply { ready(core.keep_applied(io)) } else { ready(core.maintain(io)) };
        is_sequencer_down = matches!(round, Err(Error::Transport(_)));
        if let Err(error) = &round {
            io.report(None, error);
            // A failed store is skipped for a while, so the next rounds succeed although the store is still behind. The
            // pauses must stay short until that store has been tried again.
            failing_until = Instant::now() + 2 * RETRY_MAX + 4 * began.elapsed();
        }
        let pause_max = if began < failing_until { RETRY_MAX } else { PAUSE_MAX };
        pause = match round {
            // A round also counts as busy while entries are held back, so the stores get them without a long pause.
            Ok(is_busy) if is_busy || had_commit => job.pause_min(),
            _ => (2 * pause).min(pause_max),
        };
    }
}

/// The loop of the reaper's thread. The thread wakes when a reminder is due, and after commits that may have brought one.
fn reap(core: &Replicator, io: &Blocking, has_commit: &AtomicBool) {
    let mut reaper = Reaper::default();
    let mut idle_pause = Job::Reap.pause_min();
    let mut pause = idle_pause;
    loop {
        wait_for_round(Job::Reap, pause, core, io, has_commit);
        if io.is_stopping() {
            return;
        }
        let had_commit = has_commit.swap(false, Ordering::SeqCst);
        idle_pause = if had_commit { Job::Reap.pause_min() } else { (2 * idle_pause).min(PAUSE_MAX) };
        pause = match ready(reaper.take_turn(core, io)) {
            Ok(until_due) => until_due.map_or(idle_pause, |until_due| until_due.min(idle_pause)),
            Err(error) => {
                if !error.is_retryable() {
                    io.report(None, &error);
                }
                idle_pause.max(RETRY_MAX)
            }
        };
    }
}

/// Sleeps until the next round is due, or the database closes. A commit shortens `pause` to this thread's minimum.
/// Under a light load, the applying thread sleeps for at least [`LIGHT_PAUSE`].
fn wait_for_round(job: Job, pause: Duration, core: &Replicator, io: &Blocking, has_commit: &AtomicBool) {
    let since = Instant::now();
    while !io.is_stopping() {
        let due = if has_commit.load(Ordering::SeqCst) { job.pause_min().min(pause) } else { pause };
        match due.checked_sub(since.elapsed()) {
            Some(left) => thread::park_timeout(left),
            None if job == Job::Apply && core.backlog() < LIGHT_BYTES && since.elapsed() < LIGHT_PAUSE => {
                thread::park_timeout(job.pause_min());
            }
            None => break,
        }
    }
}

/// Applies the remaining writes when the database closes, and tells the sequencer what the stores have durably. If the
/// sequencer has answered, one more round of maintenance follows. Errors are ignored, because the sequencer still has
/// the writes.
fn last_round(core: &Replicator, io: &Blocking) {
    let is_sequencer_down = matches!(ready(core.shorten_tail(io)), Err(Error::Transport(_)));
    if !is_sequencer_down {
        drop(ready(core.maintain(io)));
    }
}
