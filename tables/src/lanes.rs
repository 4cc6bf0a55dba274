//! The queues of jobs. Each kind of wait has its own, with its own threads, so a hot key or a slow read takes no thread from a
//! commit. Any lane may wait for a store if a table's kind has left the cache.
//!
//! Batching needs no timer: while a lane has its usual batches under way, the jobs that arrive form the next one.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use seriatim_core::ChangeId;

/// A batch that has taken so long no longer holds back the next.
const SLOW_AFTER: Duration = Duration::from_millis(20);
/// The begins that wait at the sequencer for one key. The second is there when the first has ended.
const WAITERS_PER_KEY: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Lane {
    /// Small commits of a logged database.
    Commit,
    /// Begins, and steps that need no store.
    #[default]
    Quick,
    /// Begins in the queue of a hot key.
    Queue,
    /// Steps that wait for stores. Their threads share round trips.
    Store,
    /// Aborts that wait for the sequencer.
    Abort,
    /// Polls. They are few at a time, because one entry may have 64 MiB.
    Poll,
    /// Settling, listing, and the holders of consumers.
    Other,
    /// Polls that wait for the feed.
    Watch,
}

const LANES: [Lane; 8] =
    [Lane::Commit, Lane::Quick, Lane::Queue, Lane::Store, Lane::Abort, Lane::Poll, Lane::Other, Lane::Watch];

impl Lane {
    /// The jobs of a batch, the usual batches at a time, and the most if they are slow.
    fn limits(self) -> [usize; 3] {
        match self {
            Lane::Commit | Lane::Quick => [256, 1, 8],
            Lane::Queue => [1, 8, 64],
            Lane::Store => [1, 16, 64],
            Lane::Abort => [1, 16, 16],
            Lane::Poll => [1, 2, 2],
            Lane::Other => [1, 4, 16],
            Lane::Watch => [usize::MAX, 1, 1],
        }
    }
}

/// A batch that is under way.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Running {
    pub lane: Lane,
    key: Option<ChangeId>,
    since: Instant,
}

struct Queue<J> {
    waiting: VecDeque<(Option<ChangeId>, J)>,
    running: Vec<Running>,
}

pub(crate) struct Lanes<J>([Queue<J>; LANES.len()]);

impl<J> Lanes<J> {
    pub fn new() -> Lanes<J> {
        Lanes(LANES.map(|_| Queue { waiting: VecDeque::new(), running: Vec::new() }))
    }

    /// `key` is that of [`Lane::Queue`].
    pub fn push(&mut self, lane: Lane, key: Option<ChangeId>, job: J) {
        self.0[lane as usize].waiting.push_back((key, job));
    }

    /// The lane of the next batch, and the place of its first job.
    fn next(&self, now: Instant) -> Option<(Lane, usize)> {
        LANES.into_iter().zip(&self.0).filter(|(_, queue)| !queue.waiting.is_empty()).find_map(
            |(lane, Queue { waiting, running })| {
                let ([_, usual, most], recent) =
                    (lane.limits(), running.iter().filter(|it| now < it.since + SLOW_AFTER));
                if recent.count() >= usual || running.len() >= most {
                    return None;
                }
                let is_free = |key: Option<_>| {
                    key.is_none() || running.iter().filter(|it| it.key == key).count() < WAITERS_PER_KEY
                };
                Some((lane, waiting.iter().position(|(key, _)| is_free(*key))?))
            },
        )
    }

    pub fn waiting(&self) -> usize {
        self.0.iter().map(|queue| queue.waiting.len()).sum()
    }

    pub fn has_batch(&self, now: Instant) -> bool {
        self.next(now).is_some()
    }

    /// Starts the next batch.
    pub fn take(&mut self, now: Instant) -> Option<(Running, Vec<J>)> {
        let (lane, first) = self.next(now)?;
        let Queue { waiting, running } = &mut self.0[lane as usize];
        let batch = Running { lane, key: waiting[first].0, since: now };
        running.push(batch);
        Some((batch, waiting.drain(first..waiting.len().min(first + lane.limits()[0])).map(|(_, job)| job).collect()))
    }

    pub fn finish(&mut self, batch: Running) {
        let running = &mut self.0[batch.lane as usize].running;
        running.swap_remove(running.iter().position(|it| *it == batch).expect("it was taken"));
    }

    /// Removes the jobs at the front of each lane for which `is_overdue` holds.
    pub fn take_overdue(&mut self, is_overdue: impl Fn(&J) -> bool) -> Vec<J> {
        let is_overdue = &is_overdue;
        let all = self
            .0
            .iter_mut()
            .flat_map(|queue| std::iter::from_fn(move || queue.waiting.pop_front_if(|(_, job)| is_overdue(job))));
        all.map(|(_, job)| job).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_gather_behind_a_batch_until_it_ends_or_is_slow() {
        let (mut lanes, now) = (Lanes::new(), Instant::now());
        lanes.push(Lane::Quick, None, 0);
        let (first, _) = lanes.take(now).unwrap();
        (1..4).for_each(|job| lanes.push(Lane::Quick, None, job));
        assert!(!lanes.has_batch(now) && lanes.has_batch(now + SLOW_AFTER));
        lanes.finish(first);
        assert_eq!(lanes.take(now).unwrap().1, [1, 2, 3]);
    }

    #[test]
    fn waiters_of_one_key_leave_threads_for_another() {
        let (mut lanes, now) = (Lanes::new(), Instant::now());
        (0..100).for_each(|job| lanes.push(Lane::Queue, Some(ChangeId(job / 99)), job));
        let (batches, jobs): (Vec<_>, Vec<_>) = std::iter::from_fn(|| lanes.take(now)).unzip();
        assert_eq!(jobs, [[0], [1], [99]]);
        lanes.finish(batches[0]);
        assert_eq!(lanes.take(now).unwrap().1, [2]);
    }
}
