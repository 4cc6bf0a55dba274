//! When connections move between the event loop and the workers.
//!
//! A commit on a worker takes two more wake-ups than one on the event loop. So the event loop keeps every connection
//! until it is short of time, and gets them back once it could serve them again.
//!
//! Lending begins when the event loop is 80 % busy, so light loads keep their latency. A connection gains nothing if it
//! mixes in requests that only the event loop answers.

use std::time::Duration;

/// Interval at which a thread's load is sampled, and connections may move: 10 ms.
const SAMPLE_EVERY: Duration = Duration::from_millis(10);
/// Load from which the event loop lends, in percent.
const BUSY: u32 = 80;
/// A worker gets connections only if its load is lower than the event loop's by this much, and returns some if it is higher
/// by twice as much.
const MARGIN: u32 = 15;
/// A worker returns its connections if its load and the event loop's together are below this.
const CALM: u32 = 60;
/// Connections that move at once, at most.
const MOVES_MAX: usize = 16;

/// When the event loop lends connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Lending {
    WhenBusy,
    /// Whatever the load, so that tests and checks reach the workers.
    Always,
}

impl Lending {
    /// Consecutive frames that a worker could have answered, after which a connection may be lent.
    pub fn plain_frames(self) -> u32 {
        if self == Lending::Always { 1 } else { 16 }
    }

    /// How many of its `connections` the event loop lends to a worker, given the loads of both.
    pub fn lends(self, event_loop: u32, worker: u32, connections: usize) -> usize {
        match self {
            Lending::Always => 1,
            Lending::WhenBusy if event_loop >= BUSY && worker + MARGIN <= event_loop => share(connections),
            Lending::WhenBusy => 0,
        }
    }

    /// How many of its `connections` a worker returns, given the loads of both.
    pub fn returns(self, event_loop: u32, worker: u32, connections: usize) -> usize {
        match self {
            Lending::WhenBusy if event_loop + worker < CALM => MOVES_MAX,
            Lending::WhenBusy if worker > event_loop + 2 * MARGIN => share(connections),
            _ => 0,
        }
    }
}

fn share(connections: usize) -> usize {
    connections.div_ceil(16).min(MOVES_MAX)
}

/// The share of its time that a thread is busy.
#[derive(Default)]
pub(crate) struct LoadMeter {
    since: Duration,
    idle: Duration,
    /// In percent, smoothed over a few samples.
    pub load: u32,
}

impl LoadMeter {
    pub fn note_idle(&mut self, time: Duration) {
        self.idle += time;
    }

    /// Updates and returns the load, if a sample is due.
    pub fn sample(&mut self, now: Duration) -> Option<u32> {
        let passed = now.checked_sub(self.since).filter(|passed| *passed >= SAMPLE_EVERY)?;
        let busy = passed.saturating_sub(std::mem::take(&mut self.idle));
        self.since = now;
        self.load = (self.load + (100 * busy.as_nanos() / passed.as_nanos()) as u32) / 2;
        Some(self.load)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_event_loop_lends_to_a_calmer_worker() {
        let lends = |(event_loop, worker)| Lending::WhenBusy.lends(event_loop, worker, 64);
        assert_eq!([(79, 0), (80, 0), (95, 80), (95, 81)].map(lends), [0, 4, 4, 0]);
        assert_eq!([1, 10_000].map(|connections| Lending::WhenBusy.lends(99, 0, connections)), [1, MOVES_MAX]);
    }

    #[test]
    fn no_loads_make_connections_move_both_ways() {
        for (event_loop, worker) in (0..=100).flat_map(|one| (0..=100).map(move |other| (one, other))) {
            let lending = Lending::WhenBusy;
            assert!(lending.lends(event_loop, worker, 9) == 0 || lending.returns(event_loop, worker, 9) == 0);
        }
        let returns = |(event_loop, worker)| Lending::WhenBusy.returns(event_loop, worker, 64);
        assert_eq!([(30, 29), (30, 30), (60, 91)].map(returns), [MOVES_MAX, 0, 4]);
    }

    #[test]
    fn one_slow_turn_is_no_load() {
        let (mut meter, ms) = (LoadMeter::default(), Duration::from_millis);
        assert_eq!([9, 10, 20, 30].map(|at| meter.sample(ms(at))), [None, Some(50), Some(75), Some(87)]);
        meter.note_idle(ms(50));
        assert_eq!(meter.sample(ms(80)), Some(43));
    }
}
