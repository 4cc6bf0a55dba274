//! The threads that keep a logged database's stores up to date. The first commit starts them.
//!
//! One only applies. The other also releases and collects garbage, and so may wait for replicas for seconds. Nothing depends on
//! them: reads take what the stores lack from the feed, and above a backlog committers do their work.
//!
//! A committer sets a thread's `has_commit` *after* its commit, and the thread clears it *before* a round. Both are `SeqCst`, so a
//! committer that finds it set knows that a round will begin after its commit.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::io::Blocking;
use crate::error::Error;
use crate::logged::Logged;
use crate::read::ready;

/// Without commits, the pause between rounds doubles up to this. A round then only looks for garbage that has become due.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// The longest pause after a failure, so that a store that is back soon gets what it lacks.
const RETRY_MAX: Duration = Duration::from_secs(1);
/// Below this backlog, rounds are this far apart: their steps would cost more than their rows.
const LIGHT_BYTES: u64 = 128 << 10;
const LIGHT_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Job {
    Apply,
    Maintain,
}

impl Job {
    /// The pause between rounds while there are commits, which a round then takes together. A step costs a store as much as ten rows.
    fn pause_min(self) -> Duration {
        Duration::from_millis(if self == Job::Apply { 50 } else { 250 })
    }
}

#[derive(Default)]
pub(super) struct Applier {
    workers: [Worker; 2],
    is_stopping: Arc<AtomicBool>,
}

#[derive(Default)]
struct Worker {
    has_commit: Arc<AtomicBool>,
    /// `None` if it could not be started.
    thread: OnceLock<Option<JoinHandle<()>>>,
}

impl Applier {
    /// Makes the threads begin a round soon.
    pub fn note_commit(&self, core: &Arc<Logged>, io: &Blocking) {
        for (job, Worker { has_commit, thread }) in [Job::Apply, Job::Maintain].into_iter().zip(&self.workers) {
            if has_commit.load(Ordering::SeqCst) || has_commit.swap(true, Ordering::SeqCst) {
                continue;
            }
            let thread = thread.get_or_init(|| {
                let (core, io, has_commit) =
                    (Arc::clone(core), io.in_background(&self.is_stopping), Arc::clone(has_commit));
                let builder = thread::Builder::new().name("seriatim-apply".into());
                let started = builder.spawn(move || run(job, &core, &io, &has_commit));
                started
                    .inspect_err(|error| tracing::warn!("cannot start a thread that writes the stores: {error}"))
                    .ok()
            });
            thread.iter().for_each(|thread| thread.thread().unpark());
        }
    }

    /// Ends the threads, and waits for them: they keep the stores open, and with them the lock of a directory.
    pub fn stop(&mut self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        for thread in self.workers.iter_mut().filter_map(|worker| worker.thread.take().flatten()) {
            thread.thread().unpark();
            // A wrapper of a store may have panicked, which the thread has reported.
            drop(thread.join());
        }
    }
}

fn run(job: Job, core: &Logged, io: &Blocking, has_commit: &AtomicBool) {
    let (mut pause, mut failing_until, mut is_sequencer_down) = (job.pause_min(), Instant::now(), false);
    loop {
        let ended = Instant::now();
        while !io.is_stopping() {
            let due = if has_commit.load(Ordering::SeqCst) { job.pause_min() } else { pause };
            match due.checked_sub(ended.elapsed()) {
                Some(left) => thread::park_timeout(left),
                None if job == Job::Apply && core.backlog() < LIGHT_BYTES && ended.elapsed() < LIGHT_PAUSE => {
                    thread::park_timeout(job.pause_min());
                }
                None => break,
            }
        }
        let began = Instant::now();
        if io.is_stopping() {
            // The next client does what is left, so a store or a server that fails is not waited for again.
            let is_down = || is_sequencer_down || matches!(ready(core.shorten_tail(io)), Err(Error::Transport(_)));
            if job == Job::Maintain && !is_down() {
                drop(ready(core.maintain(io)));
            }
            return;
        }
        let had_commit = has_commit.swap(false, Ordering::SeqCst);
        let round = if job == Job::Apply { ready(core.keep_applied(io)) } else { ready(core.maintain(io)) };
        is_sequencer_down = matches!(round, Err(Error::Transport(_)));
        if let Err(error) = &round {
            io.report(None, error);
            // The core leaves the store out for a while, and the rounds until then succeed.
            failing_until = Instant::now() + 2 * RETRY_MAX + 4 * began.elapsed();
        }
        pause = match round {
            Ok(had_entries) if had_entries || had_commit => job.pause_min(),
            _ => (2 * pause).min(if began < failing_until { RETRY_MAX } else { PAUSE_MAX }),
        };
    }
}
