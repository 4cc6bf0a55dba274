//! The begins that wait in this server for their turn at a hot key. Only the first few of each key go on to the sequencer's queue,
//! because each of those takes a thread.
//!
//! The begins of a key start in the order of their arrival, unless their callers are about to give up. If more callers arrive than the
//! key can serve, the oldest is always just at its deadline, and would waste the turn. So such a begin is *late*, and gets a turn only
//! if nobody else wants it.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use seriatim_core::ChangeId;
use seriatim_kv::hosted::Turn;

/// The most begins that wait at the sequencer for one key. With two, the second is already in the sequencer's queue when the
/// first transaction ends.
const WAITERS_PER_KEY: usize = 2;
/// A begin is late once its caller has less time left than this many waits at the sequencer. One such wait is ahead of it, its
/// transaction takes about half of another, and the rest is a margin.
const WAITS_NEEDED: u32 = 4;

/// What a begin waits for, and for how long.
#[derive(Clone, Copy)]
pub(crate) struct Wish {
    pub turn: Turn,
    pub arrived: Instant,
    /// The time after its arrival at which the caller may give up.
    pub patience: Option<Duration>,
}

impl Wish {
    /// `wait` is the time that the key's begins spend at the sequencer. It may be long by accident, so no begin is late at once.
    fn is_late(&self, wait: Duration, now: Instant) -> bool {
        self.patience.is_some_and(|patience| now >= self.arrived + patience - (WAITS_NEEDED * wait).min(patience / 2))
    }

    fn is_outwaited(&self, now: Instant) -> bool {
        self.patience.is_some_and(|patience| now >= self.arrived + patience)
    }
}

/// The begins of one key.
struct Waiters<J> {
    /// Oldest first. A begin is found to be late only when it is the first here.
    in_order: VecDeque<(Wish, J)>,
    late: VecDeque<(Wish, J)>,
    /// The key's batches that are under way.
    running: usize,
    /// A moving average of the time that those batches take.
    wait: Duration,
}

impl<J> Waiters<J> {
    fn new() -> Waiters<J> {
        Waiters { in_order: VecDeque::new(), late: VecDeque::new(), running: 0, wait: Duration::ZERO }
    }

    fn is_empty(&self) -> bool {
        self.in_order.is_empty() && self.late.is_empty()
    }

    fn is_ready(&self) -> bool {
        !self.is_empty() && self.running < WAITERS_PER_KEY
    }

    fn set_late_ones_aside(&mut self, now: Instant) {
        while let Some(first) = self.in_order.pop_front_if(|(wish, _)| wish.is_late(self.wait, now)) {
            self.late.push_back(first);
        }
    }

    /// Removes the begins for which `is_taken` holds, and appends them to `taken`.
    fn take_all(&mut self, is_taken: impl Fn(&Wish) -> bool, taken: &mut Vec<J>) {
        for list in [&mut self.in_order, &mut self.late] {
            if list.iter().any(|(wish, _)| is_taken(wish)) {
                let (chosen, others): (VecDeque<_>, _) = list.drain(..).partition(|(wish, _)| is_taken(wish));
                *list = others;
                taken.extend(chosen.into_iter().map(|(_, job)| job));
            }
        }
    }
}

/// The waiting begins of all hot keys, as jobs of type `J`.
pub(super) struct HotKeys<J> {
    /// The keys with waiting begins, or with batches under way.
    by_key: FxHashMap<ChangeId, Waiters<J>>,
    /// Exactly those keys that may start a batch, the next one first.
    ready: VecDeque<ChangeId>,
}

impl<J> HotKeys<J> {
    pub fn new() -> HotKeys<J> {
        HotKeys { by_key: FxHashMap::default(), ready: VecDeque::new() }
    }

    pub fn push(&mut self, wish: Wish, job: J) {
        let waiters = self.by_key.entry(wish.turn.queue).or_insert_with(Waiters::new);
        let was_ready = waiters.is_ready();
        waiters.in_order.push_back((wish, job));
        if !was_ready && waiters.is_ready() {
            self.ready.push_back(wish.turn.queue);
        }
    }

    /// Whether a begin for this key would have to wait behind another.
    pub fn has_waiters(&self, key: ChangeId) -> bool {
        self.by_key.get(&key).is_some_and(|waiters| !waiters.is_empty())
    }

    pub fn has_batch(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Starts the next batch, which is one writer of a key or all its waiting readers. Returns the key and the jobs.
    pub fn take(&mut self, now: Instant) -> Option<(ChangeId, Vec<J>)> {
        let key = self.ready.pop_front()?;
        let waiters = self.by_key.get_mut(&key).expect("a ready key has begins");
        waiters.set_late_ones_aside(now);
        // Of the late ones, the last has the most time left.
        let (Wish { turn, .. }, first) =
            waiters.in_order.pop_front().or_else(|| waiters.late.pop_back()).expect("a ready key has begins");
        let mut jobs = vec![first];
        if turn.is_shared {
            waiters.take_all(|wish| wish.turn.is_shared, &mut jobs);
        }
        waiters.running += 1;
        if waiters.is_ready() {
            self.ready.push_back(key);
        }
        Some((key, jobs))
    }

    /// Ends a batch of this key, which has taken this long.
    pub fn finish(&mut self, key: ChangeId, took: Duration) {
        let waiters = self.by_key.get_mut(&key).expect("its batch is under way");
        let was_ready = waiters.is_ready();
        waiters.running -= 1;
        waiters.wait = if waiters.wait.is_zero() { took } else { (3 * waiters.wait + took) / 4 };
        if !was_ready && waiters.is_ready() {
            self.ready.push_back(key);
        } else if waiters.is_empty() && waiters.running == 0 {
            self.by_key.remove(&key);
        }
    }

    /// Removes the begins whose callers may have given up.
    pub fn take_outwaited(&mut self, now: Instant) -> Vec<J> {
        self.take_from_each(|waiters, taken| waiters.take_all(|wish| wish.is_outwaited(now), taken))
    }

    /// Removes the begins that have arrived before this moment.
    pub fn take_older(&mut self, moment: Instant) -> Vec<J> {
        self.take_from_each(|waiters, taken| waiters.take_all(|wish| wish.arrived < moment, taken))
    }

    fn take_from_each(&mut self, take: impl Fn(&mut Waiters<J>, &mut Vec<J>)) -> Vec<J> {
        let mut taken = Vec::new();
        self.by_key.retain(|_, waiters| {
            take(waiters, &mut taken);
            !waiters.is_empty() || waiters.running > 0
        });
        self.ready.retain(|key| self.by_key.get(key).is_some_and(Waiters::is_ready));
        taken
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn writer(key: u64, arrived: Instant) -> Wish {
        Wish { turn: Turn { queue: ChangeId(key), is_shared: false }, arrived, patience: None }
    }

    fn all_batches(keys: &mut HotKeys<u64>, now: Instant) -> Vec<Vec<u64>> {
        Vec::from_iter(iter::from_fn(|| keys.take(now)).map(|(_, jobs)| jobs))
    }

    #[test]
    fn readers_of_one_key_form_a_batch_past_its_writers() {
        let (mut keys, now) = (HotKeys::new(), Instant::now());
        for (job, (key, is_shared)) in (0..).zip([(1, false), (1, true), (1, false), (2, true), (1, true)]) {
            keys.push(Wish { turn: Turn { queue: ChangeId(key), is_shared }, ..writer(key, now) }, job);
        }
        assert_eq!(all_batches(&mut keys, now), [vec![0], vec![3], vec![1, 4]]);
    }

    #[test]
    fn waiters_of_one_key_leave_threads_for_another() {
        let (mut keys, now) = (HotKeys::new(), Instant::now());
        (0..100).for_each(|job| keys.push(writer(job / 99, now), job));
        assert_eq!(all_batches(&mut keys, now), [[0], [99], [1]]);
        keys.finish(ChangeId(0), MS);
        assert_eq!(all_batches(&mut keys, now), [[2]]);
        assert_eq!(keys.take_older(now + MS).len(), 96);
        [0, 0, 1].into_iter().for_each(|key| keys.finish(ChangeId(key), MS));
        assert!(keys.by_key.is_empty() && !keys.has_batch());
    }

    /// Three callers arrive for each turn, and wait 60 ms. A begin spends two turns at the sequencer, and needs one for itself.
    #[test]
    fn overloaded_key_gives_its_turns_to_callers_with_time_left() {
        let (mut keys, start) = (HotKeys::new(), Instant::now());
        let (mut in_time, mut given_up) = (0, 0);
        for ms in 0..1_000 {
            let now = start + ms * MS;
            (0..3).for_each(|_| keys.push(Wish { patience: Some(60 * MS), ..writer(1, now) }, ms));
            let (key, jobs) = keys.take(now).unwrap();
            keys.finish(key, 2 * MS);
            in_time += u32::from(ms + 3 <= jobs[0] + 60);
            given_up += keys.take_outwaited(now).len();
        }
        assert_eq!(in_time, 1_000);
        assert!(given_up >= 2_000 - 3 * 60, "{given_up} begins were dropped");
    }

    #[test]
    fn late_begin_waits_for_the_others_and_still_gets_a_free_turn() {
        let (mut keys, start) = (HotKeys::new(), Instant::now());
        keys.push(writer(1, start), 0);
        keys.push(Wish { patience: Some(100 * MS), ..writer(1, start) }, 1);
        keys.push(writer(1, start), 2);
        keys.take(start).unwrap();
        keys.finish(ChangeId(1), 5 * MS);
        assert_eq!(all_batches(&mut keys, start + 90 * MS), [[2], [1]]);
    }
}
