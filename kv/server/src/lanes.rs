//! The queues in which jobs (requests to answer, and transactions to abort) wait for a worker thread.
//!
//! Each kind of wait has a queue of its own, called a *lane*, with its own limit of threads. Each store has lanes of its
//! own too. A hot key or a store that hangs therefore takes no thread away from a commit, or from the reads of another
//! store.
//!
//! Batching needs no timer. While a lane has its usual number of batches under way, new jobs wait, and together they
//! form the next batch. Only commits that wait for a slow volume start at once, since the sequencer can then write several groups
//! at a time.
//!
//! Each thread has a heap of its own, so the lanes of a server with little memory get fewer threads. That limit is for each lane, and
//! not for all together, which a store that hangs could use up.

mod hot_keys;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use seriatim_core::ChangeId;

use self::hot_keys::HotKeys;
pub(crate) use self::hot_keys::Wish;

/// In most work queues (lanes), a batch that has run for this long counts as slow. See [`Limits::slow_after`].
const SLOW_AFTER: Duration = Duration::from_millis(20);
/// A batch of reads from an embedded store counts as slow after this time. It is then waiting for the disk, which serves
/// more reads if it gets several at a time.
const DISK_READ_AFTER: Duration = Duration::from_millis(2);
/// A batch of commits has waited for a slow volume if it took longer than this, beyond the work for each of its commits.
const SLOW_WRITE: Duration = Duration::from_micros(500);
const WORK_PER_COMMIT: Duration = Duration::from_micros(20);
/// After this many such batches in a row, this many batches of commits may run at a time.
const SLOW_WRITES_IN_A_ROW: u32 = 8;
const COMMIT_BATCHES_ON_SLOW_VOLUME: usize = 16;
/// A lane gets a thread for this many bytes of the server's buffer, but at least two. A busy thread keeps about as much memory, and a
/// thread that reads large values holds several copies of each.
const BUFFER_BYTES_PER_THREAD: usize = 2 << 20;
/// A lane for a store hangs if none of its batches has started within this time.
const HANGS_AFTER: Duration = Duration::from_millis(100);

/// A work queue. Each queue is for the requests or aborts that wait for the same kind of thing. A free thread looks for
/// work in the order of these variants.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Lane {
    /// Small commits. A batch of them shares one round trip to the sequencer.
    Commit,
    /// Small commits with conditions. A batch of them is one round, which shares its reads from the stores and its sync.
    Decide,
    /// Requests that need a new transaction or a new snapshot. A batch of them shares one round trip to the sequencer.
    /// A read also waits here if the loop found the cache locked, or its client has not taken its earlier replies.
    #[default]
    Begin,
    /// The reports of job queues' workers. Those of a batch that name the same queue share a transaction.
    Report,
    /// The requests of such workers for a job, which share transactions likewise.
    Take,
    /// Reads whose rows are not cached. A batch of them shares one call to the store with this number.
    Fetch(usize),
    /// Begins that wait at the sequencer for their turn at a hot key, which is a key with recent conflicts. A batch is one
    /// writer of the key, or all its waiting readers.
    Queue,
    /// Begins, writes and commits that are too large or slow for a batch. They seldom need a store.
    Alone,
    /// Requests that make their own calls to the stores: scans, uncached counters and large reads.
    /// Each request has a thread to itself. The number is that of the store, if a request needs only one.
    Store(Option<usize>),
    /// Scans and queries that may read large values from an embedded store. Each has a thread to itself, and the
    /// number of these threads fits the memory.
    LargeScan,
    /// Aborts that must not be delayed, and whose thread waits for the sequencer's answer.
    Abort,
    /// Polls, in which consumers read the change feed. Only a few run at a time, because one entry of the feed may have
    /// 64 MiB.
    Poll,
    /// Consumers' requests for work. They read the feed like polls, and also need a store.
    Consume,
    /// Watches that read their key. There may be thousands, which must not delay the consumers.
    WatchedKey,
    /// Rare requests: finding the outcome of a commit in doubt, listing the tables, and all requests of the feed's
    /// consumers other than polls.
    Other,
    /// The calls of an operator's command to the stores. Only a few run at a time, so that an import or an export
    /// leaves the stores and the processors to the applications.
    StoreCall,
    /// Polls, consumers and watches that have found nothing, and wait until the feed has a new entry.
    Watch,
    /// Takes that have found no job. The dispatcher keeps them by their queue, so this lane never has a batch.
    Idle,
}

/// The limits of one work queue (lane). Each batch that is under way takes one thread.
#[derive(Clone, Copy)]
struct Limits {
    jobs_per_batch: usize,
    /// The most batches that run at a time, not counting slow batches.
    batches: usize,
    /// The most batches that run at a time, slow batches included.
    batches_if_slow: usize,
    /// A batch that has run for this long counts as slow, and no longer keeps its lane from starting the next batch.
    slow_after: Duration,
}

impl Lane {
    fn limits(self, is_embedded: bool) -> Limits {
        let one_by_one =
            |batches, batches_if_slow| Limits { jobs_per_batch: 1, batches, batches_if_slow, slow_after: SLOW_AFTER };
        match self {
            Lane::Commit | Lane::Begin | Lane::Report | Lane::Take | Lane::Idle => {
                Limits { jobs_per_batch: 256, ..one_by_one(1, 8) }
            }
            // A second round beside the first would make bases stale, so it starts only if the first seems to hang.
            Lane::Decide => Limits { jobs_per_batch: 512, slow_after: HANGS_AFTER, ..one_by_one(1, 8) },
            Lane::Fetch(0) if is_embedded => {
                Limits { jobs_per_batch: 32, slow_after: DISK_READ_AFTER, ..one_by_one(2, 16) }
            }
            Lane::Fetch(_) => Limits { jobs_per_batch: 128, ..one_by_one(2, 8) },
            Lane::Queue => one_by_one(8, 64),
            Lane::Alone | Lane::Store(_) | Lane::LargeScan => one_by_one(16, 64),
            Lane::Abort => one_by_one(16, 16),
            Lane::Poll => one_by_one(2, 2),
            Lane::Consume | Lane::WatchedKey => one_by_one(2, 8),
            Lane::Other => one_by_one(4, 16),
            Lane::StoreCall => one_by_one(2, 8),
            Lane::Watch => Limits { jobs_per_batch: usize::MAX, ..one_by_one(1, 1) },
        }
    }
}

/// A batch that a thread is working on. The thread passes this value to [`Lanes::finish`] when it is done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Running {
    pub lane: Lane,
    /// The hot key that the batch's begin waits for, in [`Lane::Queue`]. `None` in all other lanes.
    hot_key: Option<ChangeId>,
    since: Instant,
    jobs: u32,
}

/// What the lanes have to know about a job.
pub(crate) trait Queued {
    /// Whether the job is a request of a transaction, which further requests will follow or have preceded.
    fn is_of_transaction(&self) -> bool;

    /// The arrival of its request. `None` for a job that has to be done however late.
    fn arrived(&self) -> Option<Instant>;
}

/// One work queue (lane): the jobs that wait for a thread, and the batches of jobs that threads are working on.
struct Queue<J> {
    lane: Lane,
    limits: Limits,
    /// The jobs of [`Lane::Queue`] are not here, but with their hot keys.
    waiting: VecDeque<J>,
    /// The number of waiting jobs that belong to transactions.
    transactions: usize,
    running: Vec<Running>,
}

impl<J: Queued> Queue<J> {
    /// Counts a job that has left `waiting`.
    fn note_taken(&mut self, job: &J) {
        self.transactions -= usize::from(job.is_of_transaction());
    }

    /// Whether new transactions should wait for this lane's jobs. A hot key or a store that hangs must delay nobody else.
    fn delays_begins(&self, now: Instant) -> bool {
        match self.lane {
            Lane::Commit | Lane::Begin => true,
            Lane::Decide | Lane::Fetch(_) | Lane::Alone | Lane::Store(_) | Lane::LargeScan => {
                self.running.is_empty() || self.running.iter().any(|batch| now < batch.since + HANGS_AFTER)
            }
            _ => false,
        }
    }

    /// Whether the lane is below its own limit of batches.
    fn may_start(&self, now: Instant) -> bool {
        let limits = self.limits;
        let recent_batches = self.running.iter().filter(|batch| now < batch.since + limits.slow_after).count();
        recent_batches < limits.batches && self.running.len() < limits.batches_if_slow
    }
}

/// The queues of all lanes, for jobs of type `J`.
pub(crate) struct Lanes<J> {
    /// The queues that have ever had a job, in the order of their lanes.
    queues: Vec<Queue<J>>,
    hot_keys: HotKeys<J>,
    /// Whether the store with the number 0 runs in this process.
    is_embedded: bool,
    /// The most threads of each lane. Only commits on a slow volume may have more.
    threads_max: usize,
    /// The last batches of commits that have all waited for a slow volume.
    slow_writes: u32,
}

impl<J: Queued> Lanes<J> {
    pub fn new(is_embedded: bool) -> Lanes<J> {
        Lanes { queues: Vec::new(), hot_keys: HotKeys::new(), is_embedded, threads_max: usize::MAX, slow_writes: 0 }
    }

    /// Fits the threads to a buffer of this size.
    pub fn within(self, buffer_bytes: usize) -> Lanes<J> {
        Lanes { threads_max: (buffer_bytes / BUFFER_BYTES_PER_THREAD).max(2), ..self }
    }

    fn queue_of(&mut self, lane: Lane) -> &mut Queue<J> {
        let place = self.queues.iter().position(|queue| queue.lane == lane).unwrap_or_else(|| {
            let place = self.queues.partition_point(|queue| queue.lane < lane);
            let mut limits = lane.limits(self.is_embedded);
            limits.batches = limits.batches.min(self.threads_max);
            limits.batches_if_slow = limits.batches_if_slow.min(self.threads_max);
            self.queues
                .insert(place, Queue { lane, limits, waiting: VecDeque::new(), transactions: 0, running: Vec::new() });
            place
        });
        &mut self.queues[place]
    }

    /// Appends a job to any work queue but [`Lane::Queue`].
    pub fn push(&mut self, lane: Lane, job: J) {
        assert!(lane != Lane::Queue, "a begin waits for no hot key");
        let queue = self.queue_of(lane);
        queue.transactions += usize::from(job.is_of_transaction());
        queue.waiting.push_back(job);
    }

    /// Appends a begin to [`Lane::Queue`].
    pub fn push_for_turn(&mut self, wish: Wish, job: J) {
        self.queue_of(Lane::Queue);
        self.hot_keys.push(wish, job);
    }

    /// Whether begins wait in [`Lane::Queue`] for this key.
    pub fn has_waiters(&self, key: ChangeId) -> bool {
        self.hot_keys.has_waiters(key)
    }

    /// The first work queue (lane) that may start a batch now.
    fn next(&self, now: Instant) -> Option<Lane> {
        let may_start = |queue: &&Queue<J>| {
            (!queue.waiting.is_empty() || (queue.lane == Lane::Queue && self.hot_keys.has_batch()))
                && queue.may_start(now)
        };
        self.queues.iter().find(may_start).map(|queue| queue.lane)
    }

    /// Whether a batch of this lane seems to hang.
    pub fn hangs(&self, lane: Lane, now: Instant) -> bool {
        let of_lane = self.queues.iter().filter(|queue| queue.lane == lane);
        of_lane.flat_map(|queue| &queue.running).any(|batch| now >= batch.since + HANGS_AFTER)
    }

    /// The number of waiting jobs in one lane.
    pub fn waiting_in(&self, lane: Lane) -> usize {
        self.queues.iter().find(|queue| queue.lane == lane).map_or(0, |queue| queue.waiting.len())
    }

    /// The number of waiting requests of transactions that new transactions would only add to.
    pub fn backlog(&self, now: Instant) -> usize {
        let with_jobs = self.queues.iter().filter(|queue| queue.transactions > 0);
        with_jobs.filter(|queue| queue.delays_begins(now)).map(|queue| queue.transactions).sum()
    }

    pub fn has_batch(&self, now: Instant) -> bool {
        self.next(now).is_some()
    }

    /// Starts the next batch, and returns it with its jobs. `None` if no work queue may start a batch now.
    pub fn take(&mut self, now: Instant) -> Option<(Running, Vec<J>)> {
        let lane = self.next(now)?;
        let (hot_key, of_hot_key) = if lane == Lane::Queue { self.hot_keys.take(now).unzip() } else { (None, None) };
        let queue = self.queue_of(lane);
        let jobs = of_hot_key.unwrap_or_else(|| {
            let jobs = Vec::from_iter(queue.waiting.drain(..queue.limits.jobs_per_batch.min(queue.waiting.len())));
            jobs.iter().for_each(|job| queue.note_taken(job));
            jobs
        });
        let batch = Running { lane, hot_key, since: now, jobs: jobs.len() as u32 };
        queue.running.push(batch);
        Some((batch, jobs))
    }

    /// Ends a batch, so that its work queue may start another.
    pub fn finish(&mut self, batch: Running, now: Instant) {
        if batch.lane == Lane::Commit {
            self.adapt_to_volume(now > batch.since + SLOW_WRITE + WORK_PER_COMMIT * batch.jobs);
        } else if let Some(key) = batch.hot_key {
            self.hot_keys.finish(key, now.saturating_duration_since(batch.since));
        }
        let running = &mut self.queue_of(batch.lane).running;
        let index = running.iter().position(|other| *other == batch).expect("it was taken");
        running.swap_remove(index);
    }

    fn adapt_to_volume(&mut self, was_write_slow: bool) {
        self.slow_writes = if was_write_slow { self.slow_writes.saturating_add(1) } else { 0 };
        let (usual, batches) = (Lane::Commit.limits(self.is_embedded), COMMIT_BATCHES_ON_SLOW_VOLUME);
        self.queue_of(Lane::Commit).limits = match self.slow_writes {
            SLOW_WRITES_IN_A_ROW.. => Limits { batches, batches_if_slow: batches, ..usual },
            _ => usual,
        };
    }

    /// Removes and returns the jobs that have arrived before `moment`. The search of a work queue ends at its first job that has not.
    pub fn take_older(&mut self, moment: Instant) -> Vec<J> {
        let mut older = self.hot_keys.take_older(moment);
        for queue in &mut self.queues {
            while let Some(first) = queue.waiting.pop_front_if(|first| first.arrived().is_some_and(|at| at < moment)) {
                queue.note_taken(&first);
                older.push(first);
            }
        }
        older
    }

    /// Removes and returns the begins that have waited for a hot key until their callers may have given up.
    pub fn take_outwaited(&mut self, now: Instant) -> Vec<J> {
        self.hot_keys.take_outwaited(now)
    }
}

#[cfg(test)]
mod tests {
    use seriatim_kv::hosted::Turn;

    use super::*;

    impl Queued for u64 {
        fn is_of_transaction(&self) -> bool {
            true
        }

        fn arrived(&self) -> Option<Instant> {
            None
        }
    }

    #[test]
    fn small_buffer_allows_each_lane_few_threads() {
        let threads = |buffer_mib: usize| {
            let (mut lanes, now) = (Lanes::new(true).within(buffer_mib << 20), Instant::now());
            [Lane::Store(Some(0)), Lane::Store(None), Lane::Alone].map(|lane| {
                (0..100).for_each(|job| lanes.push(lane, job));
                (0..100).filter_map(|second| lanes.take(now + Duration::from_secs(second))).count()
            })
        };
        assert_eq!([threads(1), threads(8), threads(256)], [[2; 3], [4; 3], [64; 3]]);
    }

    #[test]
    fn commits_start_at_once_only_while_the_volume_is_slow() {
        let (mut lanes, now) = (Lanes::new(true), Instant::now());
        let mut batches_after = |writes, took_us| {
            for _ in 0..writes {
                lanes.push(Lane::Commit, 0);
                let (batch, _) = lanes.take(now).unwrap();
                lanes.finish(batch, now + Duration::from_micros(took_us));
            }
            lanes.queue_of(Lane::Commit).limits.batches
        };
        assert_eq!([batches_after(7, 2_000), batches_after(1, 2_000), batches_after(1, 200)], [1, 16, 1]);
    }

    #[test]
    fn backlog_leaves_out_hot_keys_and_a_store_that_hangs() {
        let (mut lanes, now) = (Lanes::new(false), Instant::now());
        (0..200).for_each(|job| lanes.push(Lane::Fetch(1), job));
        lanes.take(now).unwrap();
        let turn = Turn { queue: ChangeId(1), is_shared: false };
        lanes.push_for_turn(Wish { turn, arrived: now, patience: None }, 0);
        lanes.push(Lane::Commit, 0);
        assert_eq!([lanes.backlog(now), lanes.backlog(now + HANGS_AFTER)], [73, 1]);
    }

    #[test]
    fn jobs_gather_behind_a_batch_until_it_ends_or_is_slow() {
        let mut lanes = Lanes::new(false);
        let now = Instant::now();
        lanes.push(Lane::Begin, 0);
        let (first, _) = lanes.take(now).unwrap();
        for job in 1..4 {
            lanes.push(Lane::Begin, job);
        }
        assert!(!lanes.has_batch(now) && lanes.has_batch(now + SLOW_AFTER));
        lanes.finish(first, now);
        let (_, jobs) = lanes.take(now).unwrap();
        assert_eq!(jobs, [1, 2, 3]);
    }
}
