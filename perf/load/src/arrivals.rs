//! The arrival times of an open loop, which do not depend on the server's replies.

use std::time::{Duration, Instant};

use rand_distr::{Distribution, Exp1};

use crate::load::{Arrival, Load};
use crate::rng::{Rng, seed_of};

/// Keeps the random stream of arrivals distinct from every connection's keys.
const SEED_INDEX: u64 = u64::MAX;

/// Arrivals within this many nanoseconds count as one, at the time of the first. Above a million a second, handling each on its own
/// would take the generator more time than their transactions.
const TOGETHER_NS: f64 = 4_000.0;

/// A generator of arrivals.
#[derive(Clone, Debug)]
pub struct Arrivals {
    rng: Rng,
    process: Arrival,
    /// Mean interval between arrivals.
    interval_ns: f64,
    start: Instant,
    /// Offset of the next arrival from `start`. A float, so that rounding errors do not accumulate.
    next_ns: f64,
    /// Transactions that arrive together.
    burst: u32,
    /// Arrivals that count as one.
    together: u32,
    connections: u32,
    index: u64,
}

/// A burst of transactions, due at the same time on one connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Due {
    pub at: Instant,
    pub count: u32,
    pub connection: usize,
}

impl Arrivals {
    /// The arrivals of a load; `None` if it is a closed loop.
    pub fn of(load: &Load, start: Instant) -> Option<Arrivals> {
        let rate = load.rate?;
        let interval_ns = 1e9 * f64::from(load.burst) / rate;
        Some(Arrivals {
            rng: Rng(fastrand::Rng::with_seed(seed_of(load.seed, SEED_INDEX))),
            process: load.arrival,
            interval_ns,
            together: ((TOGETHER_NS / interval_ns) as u32).max(1),
            start,
            next_ns: 0.0,
            burst: load.burst,
            connections: load.connections,
            index: 0,
        })
    }

    /// The time of the next arrival.
    pub fn next_at(&self) -> Instant {
        self.start + Duration::from_nanos(self.next_ns as u64)
    }

    /// Takes the next arrival if it is due.
    pub fn take(&mut self, now: Instant) -> Option<Due> {
        let at = self.next_at();
        if at > now {
            return None;
        }
        let connection = (self.index % u64::from(self.connections)) as usize;
        self.index += 1;
        self.next_ns += match self.process {
            Arrival::Constant => self.interval_ns * f64::from(self.together),
            Arrival::Poisson => {
                let wait: f64 = (0..self.together).map(|_| -> f64 { Exp1.sample(&mut self.rng) }).sum();
                self.interval_ns * wait
            }
        };
        Some(Due { at, count: self.burst * self.together, connection })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(load: &Load, time: Duration) -> Vec<(u128, u32, usize)> {
        let start = Instant::now();
        let mut arrivals = Arrivals::of(load, start).expect("an open loop");
        let due = std::iter::from_fn(|| arrivals.take(start + time));
        due.map(|due| ((due.at - start).as_micros(), due.count, due.connection)).collect()
    }

    #[test]
    fn constant_arrivals_are_even_and_round_robin() {
        let load = Load { rate: Some(1000.0), connections: 2, ..Load::default() };
        let due = all(&load, Duration::from_millis(3));
        assert_eq!(due, [(0, 1, 0), (1000, 1, 1), (2000, 1, 0), (3000, 1, 1)]);
        let bursts = all(&Load { burst: 2, ..load }, Duration::from_millis(3));
        assert_eq!(bursts, [(0, 2, 0), (2000, 2, 1)]);
        assert!(Arrivals::of(&Load::default(), Instant::now()).is_none());
    }

    #[test]
    fn very_close_arrivals_count_as_one() {
        let load = Load { rate: Some(1e6), connections: 2, ..Load::default() };
        assert_eq!(all(&load, Duration::from_micros(8)), [(0, 4, 0), (4, 4, 1), (8, 4, 0)]);
    }

    #[test]
    fn poisson_arrivals_keep_the_mean_rate() {
        let load = Load { rate: Some(10_000.0), arrival: Arrival::Poisson, seed: 3, ..Load::default() };
        let due = all(&load, Duration::from_secs(1));
        assert!((9_600..10_400).contains(&due.len()), "{}", due.len());
        // A share of 1/e of the intervals is longer than the mean.
        let longer = due.windows(2).filter(|pair| pair[1].0 - pair[0].0 > 100).count();
        assert!((3_300..4_000).contains(&longer), "{longer}");
        assert_eq!(due, all(&load, Duration::from_secs(1)), "one seed, one schedule");
    }
}
