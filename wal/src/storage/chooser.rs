//! Chooses the sync method again while the log is in use.
//!
//! The probe at the start sees one moment, and no load. So the log times its own writes. Now and then, and when they have
//! become twice as slow, it makes a few with each other method, and keeps one that is clearly faster. Every method is
//! durable, and they alternate only between two writes, so a trial risks nothing but time. That time is kept small.

use std::time::Duration;

use crate::storage::sync::Sync;

/// Writes whose median stands for the chosen method.
const WINDOW: usize = 15;
/// A method on trial wins with this many writes that are a tenth faster than that median, and loses with this many that
/// are not.
const WINS: u32 = 12;
const MISSES: u32 = 4;
/// Time from the start to the first routine trial.
const FIRST_TRIAL: Duration = Duration::from_secs(1);
/// The pause after a trial: at least this long, and this many times what the trial has cost.
const ROUTINE_PAUSE: (Duration, u32) = (Duration::from_secs(5), 2_000);
/// Writes between two routine trials, at least, which keeps those of the trials under a thousandth.
const ROUTINE_WRITES: u32 = 10_000;
/// The same as [`ROUTINE_PAUSE`] before a trial that slow writes call for.
const SLOW_PAUSE: (Duration, u32) = (Duration::from_millis(100), 200);
/// A stall during a trial postpones the next one by at most this long.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// The chosen method, and the trials of the others. Times are since the chooser's start.
pub(crate) struct Chooser {
    chosen: Sync,
    others: Vec<Sync>,
    window: Vec<Duration>,
    /// The lowest median since the last trial.
    usual: Duration,
    routine_at: Duration,
    routine_in_writes: u32,
    slow_at: Duration,
    trial: Option<Trial>,
    /// The last change: the method that lost, and its median.
    pub replaced: Option<(Sync, Duration)>,
}

#[derive(Default)]
struct Trial {
    /// The index of the method on trial among the others.
    other: usize,
    /// The median of the chosen method.
    median: Duration,
    wins: u32,
    misses: u32,
    cost: Duration,
}

impl Chooser {
    /// `methods` are those that work here, and include `chosen`.
    pub fn new(chosen: Sync, methods: &[Sync]) -> Chooser {
        Chooser {
            chosen,
            others: methods.iter().copied().filter(|other| *other != chosen).collect(),
            window: Vec::with_capacity(WINDOW),
            usual: Duration::MAX,
            routine_at: FIRST_TRIAL,
            routine_in_writes: 0,
            slow_at: Duration::ZERO,
            trial: None,
            replaced: None,
        }
    }

    pub fn chosen(&self) -> Sync {
        self.chosen
    }

    /// Whether the next write tries another method.
    pub fn is_on_trial(&self) -> bool {
        self.trial.is_some()
    }

    /// Notes a write that ended `now`, and returns the method for the next one.
    pub fn on_write(&mut self, took: Duration, now: Duration) -> Sync {
        self.trial = match self.trial.take() {
            Some(trial) => self.judge(trial, took, now),
            None => self.watch(took, now),
        };
        self.trial.as_ref().map_or(self.chosen, |trial| self.others[trial.other])
    }

    fn watch(&mut self, took: Duration, now: Duration) -> Option<Trial> {
        self.window.push(took);
        self.routine_in_writes = self.routine_in_writes.saturating_sub(1);
        if self.window.len() < WINDOW {
            return None;
        }
        let median = *self.window.select_nth_unstable(WINDOW / 2).1;
        self.window.clear();
        self.usual = self.usual.min(median);
        let is_routine = now >= self.routine_at && self.routine_in_writes == 0;
        let is_due = is_routine || (median > 2 * self.usual && now >= self.slow_at);
        is_due.then(|| Trial { median, ..Trial::default() })
    }

    fn judge(&mut self, mut trial: Trial, took: Duration, now: Duration) -> Option<Trial> {
        trial.cost += took.saturating_sub(trial.median);
        *(if 10 * took < 9 * trial.median { &mut trial.wins } else { &mut trial.misses }) += 1;
        if trial.wins == WINS {
            self.replaced = Some((self.chosen, trial.median));
            std::mem::swap(&mut self.chosen, &mut self.others[trial.other]);
            // The disk may just have recovered, so the loser gets its own trial at once.
            (self.usual, self.routine_at, self.routine_in_writes) = (Duration::MAX, now, 0);
            return None;
        }
        if trial.misses < MISSES {
            return Some(trial);
        }
        if trial.other + 1 < self.others.len() {
            return Some(Trial { other: trial.other + 1, wins: 0, misses: 0, ..trial });
        }
        let after = |(least, times): (Duration, u32)| now + (times * trial.cost).clamp(least, PAUSE_MAX);
        (self.usual, self.routine_at, self.slow_at) = (trial.median, after(ROUTINE_PAUSE), after(SLOW_PAUSE));
        self.routine_in_writes = ROUTINE_WRITES;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Sync; 3] = [Sync::Direct, Sync::DirectThenFlush, Sync::Buffered];

    /// A log that writes without a pause.
    struct Disk {
        chooser: Chooser,
        next: Sync,
        now: Duration,
    }

    impl Disk {
        fn new(chosen: Sync) -> Disk {
            Disk { chooser: Chooser::new(chosen, &ALL), next: chosen, now: Duration::ZERO }
        }

        /// Writes for `ms`, with these times in µs for the methods. Returns the number of writes with each.
        fn run(&mut self, ms: u64, us: [u64; 3]) -> [u64; 3] {
            let (until, mut writes) = (self.now + Duration::from_millis(ms), [0; 3]);
            while self.now < until {
                let took = Duration::from_micros(us[self.next as usize]);
                writes[self.next as usize] += 1;
                self.now += took;
                self.next = self.chooser.on_write(took, self.now);
            }
            writes
        }
    }

    #[test]
    fn wrong_choice_of_the_probe_is_corrected_in_a_second() {
        let mut disk = Disk::new(Sync::Buffered);
        disk.run(1_020, [110, 150, 200]);
        assert_eq!(disk.chooser.chosen(), Sync::Direct);
    }

    #[test]
    fn method_that_becomes_slow_is_replaced_and_comes_back() {
        let mut disk = Disk::new(Sync::Direct);
        disk.run(2_000, [110, 150, 200]);
        disk.run(100, [3_000, 150, 200]);
        assert_eq!(disk.chooser.chosen(), Sync::DirectThenFlush);
        disk.run(30_000, [110, 150, 200]);
        assert_eq!(disk.chooser.chosen(), Sync::Direct);
    }

    #[test]
    fn end_of_a_stall_does_not_crown_the_method_on_trial() {
        let mut disk = Disk::new(Sync::Direct);
        disk.run(500, [110, 150, 200]);
        while disk.next == Sync::Direct {
            disk.run(1, [4_000; 3]);
        }
        disk.run(20, [110, 150, 200]);
        assert_eq!(disk.chooser.chosen(), Sync::Direct);
    }

    #[test]
    fn trials_of_slow_methods_stay_out_of_the_p999() {
        for us in [[20, 1_000, 2_000], [110, 150, 200], [2_000, 2_100, 2_200]] {
            let [chosen, others @ ..] = Disk::new(Sync::Direct).run(120_000, us);
            let tried: u64 = others.iter().sum();
            assert!(others[0] > 0 && 1_000 * tried < chosen, "{us:?}: {chosen} and {others:?}");
        }
    }
}
