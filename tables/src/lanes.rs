//! The queues in which jobs (requests to answer, and transactions to abort) wait for a worker thread.
//!
//! Each kind of wait has a queue of its own, called a *lane*, with its own limit of threads. A hot key or a slow read
//! therefore takes no thread away from a commit. The separation is not perfect: any lane may wait for a store if a
//! table kind (plain, counters or expiring) is no longer cached and has to be read again.
//!
//! Batching needs no timer. While a lane has its usual number of batches under way, new jobs wait, and together they
//! form the next batch.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use seriatim_core::ChangeId;

/// A batch that has run for this long counts as slow. A slow batch no longer keeps its work queue (lane) from starting
/// the next batch, up to [`Limits::batches_if_slow`].
const SLOW_AFTER: Duration = Duration::from_millis(20);
/// The most begins that this server lets wait at the sequencer for one hot key. Each takes a thread. With two, the
/// second begin is already in the sequencer's queue when the first transaction ends.
const WAITERS_PER_KEY: usize = 2;

/// A work queue. Each queue is for the requests or aborts that wait for the same kind of thing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Lane {
    /// Small commits of a logged database. A batch of them shares one round trip to the sequencer.
    Commit,
    /// Begins, and the reads and writes that can be answered from memory, without a store.
    #[default]
    Quick,
    /// Begins that wait at the sequencer for their turn at a hot key, which is a key with recent conflicts.
    Queue,
    /// Requests that wait for a store, or are too large or slow for a batch. Each request has a thread to itself, but
    /// concurrent reads of these threads share round trips to the store.
    Store,
    /// Aborts that must not be delayed, and whose thread waits for the sequencer's answer.
    Abort,
    /// Polls, in which consumers read the change feed. Only a few run at a time, because one entry of the feed may have
    /// 64 MiB.
    Poll,
    /// Rare requests: finding the outcome of a commit in doubt, listing the tables, and all requests of the feed's
    /// consumers other than polls.
    Other,
    /// Polls that have found no new entry, and wait until the feed has one.
    Watch,
}

/// All work queues, in the order in which a free thread looks for work. This must also be the order of their
/// declaration, because `lane as usize` is an index into [`Lanes::queues`].
const LANES: [Lane; 8] =
    [Lane::Commit, Lane::Quick, Lane::Queue, Lane::Store, Lane::Abort, Lane::Poll, Lane::Other, Lane::Watch];

/// The limits of one work queue (lane). Each batch that is under way takes one thread.
struct Limits {
    jobs_per_batch: usize,
    /// The most batches that run at a time, not counting those that have run for longer than [`SLOW_AFTER`].
    batches: usize,
    /// The most batches that run at a time, slow batches included.
    batches_if_slow: usize,
}

impl Lane {
    fn limits(self) -> Limits {
        match self {
            Lane::Commit | Lane::Quick => Limits { jobs_per_batch: 256, batches: 1, batches_if_slow: 8 },
            Lane::Queue => Limits { jobs_per_batch: 1, batches: 8, batches_if_slow: 64 },
            Lane::Store => Limits { jobs_per_batch: 1, batches: 16, batches_if_slow: 64 },
            Lane::Abort => Limits { jobs_per_batch: 1, batches: 16, batches_if_slow: 16 },
            Lane::Poll => Limits { jobs_per_batch: 1, batches: 2, batches_if_slow: 2 },
            Lane::Other => Limits { jobs_per_batch: 1, batches: 4, batches_if_slow: 16 },
            Lane::Watch => Limits { jobs_per_batch: usize::MAX, batches: 1, batches_if_slow: 1 },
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
}

/// A queued piece of work (job) that no thread has taken yet.
struct Waiting<J> {
    /// The hot key that the job's begin will wait for, in [`Lane::Queue`]. `None` in all other lanes.
    hot_key: Option<ChangeId>,
    job: J,
}

/// One work queue (lane): the jobs that wait for a thread, and the batches of jobs that threads are working on.
struct Queue<J> {
    waiting: VecDeque<Waiting<J>>,
    running: Vec<Running>,
}

impl<J> Queue<J> {
    /// The index of the first waiting job that may start now. `None` if the lane is at its limit of batches, or if
    /// every waiting job is for a hot key that has enough waiters already.
    fn first_startable(&self, limits: Limits, now: Instant) -> Option<usize> {
        let recent_batches = self.running.iter().filter(|batch| now < batch.since + SLOW_AFTER).count();
        if recent_batches >= limits.batches || self.running.len() >= limits.batches_if_slow {
            return None;
        }
        let waiters_for = |hot_key| self.running.iter().filter(|batch| batch.hot_key == Some(hot_key)).count();
        self.waiting.iter().position(|job| job.hot_key.is_none_or(|key| waiters_for(key) < WAITERS_PER_KEY))
    }
}

/// The queues of all lanes, for jobs of type `J`.
pub(crate) struct Lanes<J> {
    queues: [Queue<J>; LANES.len()],
}

impl<J> Lanes<J> {
    pub fn new() -> Lanes<J> {
        Lanes { queues: LANES.map(|_| Queue { waiting: VecDeque::new(), running: Vec::new() }) }
    }

    /// Appends a job to the work queue `lane`. A job in [`Lane::Queue`] names the hot key that it waits for; others
    /// pass `None`.
    pub fn push(&mut self, lane: Lane, hot_key: Option<ChangeId>, job: J) {
        self.queues[lane as usize].waiting.push_back(Waiting { hot_key, job });
    }

    /// The first work queue (lane) that may start a batch now, and the index of that batch's first job among the lane's
    /// waiting jobs.
    fn next(&self, now: Instant) -> Option<(Lane, usize)> {
        for (lane, queue) in LANES.into_iter().zip(&self.queues) {
            if !queue.waiting.is_empty()
                && let Some(first) = queue.first_startable(lane.limits(), now)
            {
                return Some((lane, first));
            }
        }
        None
    }

    /// The number of waiting jobs in all lanes together.
    pub fn waiting(&self) -> usize {
        self.queues.iter().map(|queue| queue.waiting.len()).sum()
    }

    pub fn has_batch(&self, now: Instant) -> bool {
        self.next(now).is_some()
    }

    /// Starts the next batch, and returns it with its jobs. `None` if no work queue may start a batch now.
    pub fn take(&mut self, now: Instant) -> Option<(Running, Vec<J>)> {
        let (lane, first) = self.next(now)?;
        let Queue { waiting, running } = &mut self.queues[lane as usize];
        let batch = Running { lane, hot_key: waiting[first].hot_key, since: now };
        running.push(batch);
        let end = waiting.len().min(first + lane.limits().jobs_per_batch);
        let jobs = waiting.drain(first..end).map(|taken| taken.job).collect();
        Some((batch, jobs))
    }

    /// Ends a batch, so that its work queue may start another.
    pub fn finish(&mut self, batch: Running) {
        let running = &mut self.queues[batch.lane as usize].running;
        let index = running.iter().position(|other| *other == batch).expect("it was taken");
        running.swap_remove(index);
    }

    /// Removes and returns the jobs at the front of each work queue for which `is_overdue` holds. The search of a queue
    /// ends at its first job that is not overdue.
    pub fn take_overdue(&mut self, is_overdue: impl Fn(&J) -> bool) -> Vec<J> {
        let mut overdue = Vec::new();
        for queue in &mut self.queues {
            while let Some(first) = queue.waiting.pop_front_if(|first| is_overdue(&first.job)) {
                overdue.push(first.job);
            }
        }
        overdue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_gather_behind_a_batch_until_it_ends_or_is_slow() {
        let mut lanes = Lanes::new();
        let now = Instant::now();
        lanes.push(Lane::Quick, None, 0);
        let (first, _) = lanes.take(now).unwrap();
        for job in 1..4 {
            lanes.push(Lane::Quick, None, job);
        }
        assert!(!lanes.has_batch(now) && lanes.has_batch(now + SLOW_AFTER));
        lanes.finish(first);
        let (_, jobs) = lanes.take(now).unwrap();
        assert_eq!(jobs, [1, 2, 3]);
    }

    #[test]
    fn waiters_of_one_key_leave_threads_for_another() {
        let mut lanes = Lanes::new();
        let now = Instant::now();
        for job in 0..100 {
            lanes.push(Lane::Queue, Some(ChangeId(job / 99)), job);
        }
        let (batches, jobs): (Vec<_>, Vec<_>) = std::iter::from_fn(|| lanes.take(now)).unzip();
        assert_eq!(jobs, [[0], [1], [99]]);
        lanes.finish(batches[0]);
        let (_, jobs) = lanes.take(now).unwrap();
        assert_eq!(jobs, [2]);
    }
}
