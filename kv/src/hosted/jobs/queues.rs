//! A table server's state for job queues: the board, the follower that keeps the board up to date, and the time.
//!
//! **Concurrency.** Only the holder of the lock `feed` adds jobs or gaps to the board. The holder may wait for the sequencer
//! and the stores, and takes the other locks meanwhile. Nothing waits under those, so the server's loop may take them.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use seriatim_core::WritePointer;
use seriatim_core::text::{escape, quote};

use super::JobRows;
use crate::error::Error;
use crate::follower::{ChangeKind, Committed, Follower};
use crate::hosted::{Host, Start};
use crate::jobs::{Board, Failure, Queue};
use crate::lock;

/// The server stops following the feed for a queue that no worker has asked for in this time.
const UNUSED_AFTER: Duration = Duration::from_secs(600);
/// After a start or an outage, the workers have this long to renew their leases.
const GRACE: Duration = Duration::from_secs(3);
/// After a lease has lost a conflict, this server avoids the queue's first jobs for this long.
const CONTENDED_FOR: Duration = Duration::from_millis(500);
/// A contended lease passes over a random number of jobs, up to this many for each job that it takes, but at least
/// [`SKIPPED_MIN`].
const SKIPPED_PER_JOB: usize = 8;
const SKIPPED_MIN: usize = 32;
/// The least time between two lines in the log about one queue.
const WARN_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct Queues {
    pub(super) board: Mutex<Board>,
    /// `None` while the board knows no job.
    feed: Mutex<Option<Follower>>,
    notes: Mutex<Notes>,
    pub(super) sweep: Mutex<super::workers::Sweep>,
}

struct Notes {
    /// The time of the latest pointer, in ms since the Unix epoch, and when it was seen.
    time: Option<(u64, Instant)>,
    /// The last moment at which workers may have been unable to renew their leases.
    away_at: Instant,
    queues: BTreeMap<String, QueueNotes>,
}

struct QueueNotes {
    used_at: Instant,
    contended_at: Option<Instant>,
    warned_at: Option<Instant>,
    counts: FailureCounts,
}

/// The failures of one queue that this server has recorded since its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FailureCounts {
    /// The attempts that have failed or lapsed.
    pub attempts: u64,
    /// The jobs that were given up.
    pub given_up: u64,
}

impl Notes {
    fn of(&mut self, queue: &str) -> &mut QueueNotes {
        if !self.queues.contains_key(queue) {
            let counts = FailureCounts::default();
            let new = QueueNotes { used_at: Instant::now(), contended_at: None, warned_at: None, counts };
            self.queues.insert(queue.to_owned(), new);
        }
        self.queues.get_mut(queue).expect("it was inserted")
    }

    fn now_ms(&self) -> u64 {
        self.time.map_or(0, |(ms, seen_at)| ms + seen_at.elapsed().as_millis() as u64)
    }
}

impl Queues {
    pub fn new() -> Queues {
        let notes = Notes { time: None, away_at: Instant::now(), queues: BTreeMap::new() };
        Queues { board: Mutex::default(), feed: Mutex::default(), notes: Mutex::new(notes), sweep: Mutex::default() }
    }

    /// An estimate of the time of the next pointer. It only decides when a transaction is worth beginning.
    pub(super) fn now_ms(&self) -> u64 {
        lock(&self.notes).now_ms()
    }

    /// Whether the last pointer was seen so long ago that a clock may have jumped since.
    pub(super) fn is_time_older(&self, age: Duration) -> bool {
        lock(&self.notes).time.is_none_or(|(_, seen_at)| seen_at.elapsed() > age)
    }

    /// Notes the pointer of a transaction that has just begun.
    pub(super) fn note_time(&self, pointer: WritePointer) {
        let now_ms = pointer.ms_since_epoch();
        let mut notes = lock(&self.notes);
        notes.time = Some((now_ms, Instant::now()));
        let grace = GRACE.saturating_sub(notes.away_at.elapsed());
        drop(notes);
        lock(&self.board).grace_until_ms = if grace.is_zero() { 0 } else { now_ms + grace.as_millis() as u64 };
    }

    /// Notes an error of the server's own work, if it may have kept workers from renewing their leases.
    pub(super) fn note_error(&self, error: &Error) {
        if let Error::Transport(_) | Error::Begin(_) | Error::Store(_) | Error::Unknown { .. } = error {
            lock(&self.notes).away_at = Instant::now();
        }
    }

    /// Notes that a lease has failed, probably because another server has leased the same job.
    pub(super) fn note_contention(&self, queue: &str) {
        lock(&self.notes).of(queue).contended_at = Some(Instant::now());
    }

    /// The number of first jobs that a lease of this many jobs should leave to other servers.
    pub(super) fn jobs_to_skip(&self, queue: &str, jobs: usize) -> usize {
        let is_contended = lock(&self.notes).of(queue).contended_at.is_some_and(|at| at.elapsed() < CONTENDED_FOR);
        if is_contended { fastrand::usize(..SKIPPED_MIN.max(SKIPPED_PER_JOB * jobs)) } else { 0 }
    }

    /// Counts the failures of a transaction that has committed, and logs the jobs that it has given up.
    pub(super) fn note_failures(&self, queue: &str, failures: Vec<Failure>) {
        for Failure { key, final_error } in failures {
            let mut notes = lock(&self.notes);
            let QueueNotes { counts, warned_at, .. } = notes.of(queue);
            counts.attempts += 1;
            let Some(error) = final_error else { continue };
            counts.given_up += 1;
            if warned_at.is_some_and(|at| at.elapsed() < WARN_EVERY) {
                continue;
            }
            *warned_at = Some(Instant::now());
            drop(notes);
            tracing::warn!(
                "job {} of queue {} is given up after attempt {}: {}; `seriatim tables jobs failed` lists all such jobs",
                key.id,
                quote(queue),
                key.attempts,
                escape(error.lines().next().unwrap_or_default())
            );
        }
    }

    /// Gives the board all that the feed has. Starts over with an empty board if the feed cannot go on.
    fn catch_up(&self, feed: &mut Option<Follower>) -> Result<(), Error> {
        while let Some(follower) = feed {
            let timeline = follower.position().timeline;
            match follower.poll(Duration::ZERO) {
                Ok(commits) if follower.position().timeline == timeline => {
                    self.apply(&commits);
                    if follower.is_at_end() {
                        break;
                    }
                }
                Err(error @ Error::Transport(_)) => return Err(error),
                // The entries are gone, or a restore has undone commits that a scan may have seen.
                _ => {
                    *feed = None;
                    lock(&self.board).retain(|_| false);
                }
            }
        }
        Ok(())
    }

    fn apply(&self, commits: &[Committed]) {
        // A job without a delay is due at the time of its pointer, so the estimate must reach that time first.
        let Some(newest_ms) = commits.iter().map(|commit| commit.tx.ms_since_epoch()).max() else { return };
        let mut notes = lock(&self.notes);
        if newest_ms > notes.now_ms() {
            notes.time = Some((newest_ms, Instant::now()));
        }
        drop(notes);
        for commit in commits {
            if let Some(cleared) = &commit.cleared {
                lock(&self.board).note_cleared(&cleared.table);
            }
            for change in &commit.changes {
                let mut board = lock(&self.board);
                match &change.kind {
                    ChangeKind::Put(value) => {
                        board.note_put(&change.table, &change.key, value.len(), (commit.position.csn, newest_ms));
                    }
                    ChangeKind::Delete => board.note_delete(&change.table, &change.key),
                    ChangeKind::Add(_) => {}
                }
            }
        }
    }
}

impl Host {
    /// Brings the head of a queue so far that this many jobs can be taken, if the queue has them. With `must_be_current`,
    /// the head also gets every commit that was acknowledged before the call.
    pub(super) fn prepare_head(&self, queue: &str, jobs: usize, must_be_current: bool) -> Result<(), Error> {
        let queues = &self.queues;
        lock(&queues.notes).of(queue).used_at = Instant::now();
        if must_be_current {
            queues.catch_up(&mut lock(&queues.feed))?;
        }
        let now_ms = queues.now_ms();
        if lock(&queues.board).gap_to_scan(queue, now_ms, jobs).is_none() {
            return Ok(());
        }
        let mut feed = lock(&queues.feed);
        if feed.is_none() {
            *feed = Some(self.follower_after(self.end_of_feed()?)?);
        }
        let mut held = self.begin_unqueued(&Start::default())?;
        queues.note_time(held.tx.time());
        let snapshot = held.csn();
        let now_ms = held.tx.time().ms_since_epoch();
        let Some(gap) = lock(&queues.board).gap_to_scan(queue, now_ms, jobs) else { return Ok(()) };
        let scanned = Queue::new(queue, &mut JobRows { held: &mut held, is_moving: false }).scan_gap(&gap)?;
        lock(&queues.board).fill_gap(queue, &scanned, snapshot);
        Ok(())
    }

    /// Waits for at most `wait` until the feed has a new entry, and then updates the heads of the queues. Returns false
    /// at once if this server has no such head. Call it several times a second, because a sequencer without a history
    /// soon drops its entries.
    pub fn follow_queues(&self, wait: Duration) -> Result<bool, Error> {
        let queues = &self.queues;
        let Some(position) = lock(&queues.feed).as_ref().map(Follower::position) else { return Ok(false) };
        if wait.is_zero() || self.await_entry(position, wait) {
            queues.catch_up(&mut lock(&queues.feed)).inspect_err(|error| queues.note_error(error))?;
        }
        Ok(true)
    }

    /// Forgets the queues that no worker has asked for lately.
    pub(in crate::hosted) fn forget_unused_queues(&self) {
        // The holder of the lock may wait for a store, and the next call does as well.
        let Ok(mut feed) = self.queues.feed.try_lock() else { return };
        let mut notes = lock(&self.queues.notes);
        let is_used = |queue: &QueueNotes| queue.used_at.elapsed() < UNUSED_AFTER;
        notes.queues.retain(|_, queue| is_used(queue) || queue.counts != FailureCounts::default());
        lock(&self.queues.board).retain(|name| notes.queues.get(name).is_some_and(is_used));
        if !notes.queues.values().any(is_used) {
            *feed = None;
        }
    }

    /// For the waiting workers of these processes, in their order: whether a take may find the worker a job. The result
    /// ends after the last such worker. Never waits.
    pub fn job_prospects(&self, queue: &str, processes: impl ExactSizeIterator<Item = u64>) -> Vec<bool> {
        let now_ms = self.queues.now_ms();
        lock(&self.queues.board).prospects(queue, now_ms, processes)
    }

    /// The queues whose workers this server has served lately, or for which it has recorded a failure. Never waits.
    pub fn queue_failures(&self) -> Vec<(String, FailureCounts)> {
        Vec::from_iter(lock(&self.queues.notes).queues.iter().map(|(name, queue)| (name.clone(), queue.counts)))
    }
}
