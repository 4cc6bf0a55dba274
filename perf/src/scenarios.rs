//! Scenarios that slow down other transaction managers: idle transactions, queues of open ones, and one old
//! transaction.
//!
//! Transactions of ten change IDs each, in process over memory storage: begin, commit, published before the next turn.

use std::collections::VecDeque;
use std::time::Duration;

use serde::Serialize;
use seriatim_core::{BeginOptions, Kind, WritePointer};
use seriatim_load::error::{Error, refused};
use seriatim_load::preload::BEGIN;
use seriatim_load::rng::seed_of;
use seriatim_net::Embedded;

use crate::benchmarks::in_process::{Driver, rate, server_options, sum_on};

/// Change IDs of a transaction.
pub(crate) const WRITES: u32 = 10;

/// The conditions under which throughput is measured.
#[derive(Clone, Copy)]
pub(crate) struct Scenario {
    #[cfg_attr(not(feature = "peers"), expect(dead_code, reason = "only the comparison selects scenarios"))]
    pub id: &'static str,
    pub name: &'static str,
    pub threads: u64,
    /// LONG transactions that are open and idle.
    pub idle_long: u32,
    /// SHORT transactions that are open; the oldest commits, a new one begins.
    pub queued: u32,
    /// If not 0, one SHORT transaction stays open, and this many commit after it before the measurement.
    pub behind_old: u64,
}

const ALONE: Scenario = Scenario { id: "one", name: "one thread", threads: 1, idle_long: 0, queued: 0, behind_old: 0 };

pub(crate) const SCENARIOS: [Scenario; 6] = [
    ALONE,
    Scenario { id: "eight", name: "eight threads", threads: 8, ..ALONE },
    Scenario { id: "idle", name: "10 000 idle LONG open", idle_long: 10_000, ..ALONE },
    Scenario { id: "queue", name: "1 000 SHORT open, first in first out", queued: 1_000, ..ALONE },
    Scenario { id: "long-queue", name: "10 000 SHORT open, first in first out", queued: 10_000, ..ALONE },
    Scenario { id: "old", name: "behind one old SHORT, after 20 000 commits", behind_old: 20_000, ..ALONE },
];

/// The throughput in one scenario, in transactions per second.
#[derive(Clone, Debug, Serialize)]
pub struct Measured {
    /// The scenario's name.
    pub situation: &'static str,
    /// With turns of one: each waits until it is published.
    pub one_by_one: f64,
    /// With turns of 64.
    pub turns_of_64: f64,
}

/// Measures every scenario, for about `side` per turn size.
///
/// # Errors
/// If the sequencer fails or refuses an operation.
pub fn measure_scenarios(side: Duration, seed: u64) -> Result<Vec<Measured>, Error> {
    let measured = SCENARIOS.iter().map(|scenario| {
        let one_by_one = scenario.measure(1, side, seed)?;
        Ok(Measured { situation: scenario.name, one_by_one, turns_of_64: scenario.measure(64, side, seed)? })
    });
    measured.collect()
}

impl Scenario {
    pub fn measure(&self, turn: usize, side: Duration, seed: u64) -> Result<f64, Error> {
        let sequencer = Embedded::in_memory(&server_options())?;
        if self.idle_long > 0 {
            let long = BeginOptions { kind: Kind::Long, ..BEGIN };
            for _ in 0..self.idle_long.div_ceil(1_000) {
                sequencer.begin_many(&long, 1_000).map_err(refused)?;
            }
        }
        let mut driver = Driver::new(&sequencer, seed_of(seed, 1), WRITES);
        if self.behind_old > 0 {
            let patient = BeginOptions { timeout_ms: Some(3_600_000), ..BEGIN };
            sequencer.begin(&patient).map_err(refused)?;
            for _ in 0..self.behind_old / 50 {
                driver.turn(50)?;
            }
        }
        // Warm up, so that the tables' memory is already mapped.
        rate(side / 2, 50, || driver.turn(50))?;
        let mut queue = VecDeque::new();
        for _ in 0..self.queued {
            queue.extend(driver.begin(1)?.drain(..));
        }
        if self.threads == 1 {
            return rate(side, turn, || turn_through(&mut driver, &mut queue, turn));
        }
        sum_on(self.threads, |thread| {
            let mut driver = Driver::new(&sequencer, seed_of(seed, 2 + thread), WRITES);
            rate(side, turn, || driver.turn(turn))
        })
    }
}

/// Begins a turn at the end of the queue and commits one from its front.
fn turn_through(driver: &mut Driver, queue: &mut VecDeque<WritePointer>, turn: usize) -> Result<(), Error> {
    let transactions = driver.begin(turn)?;
    queue.extend(transactions.drain(..));
    transactions.extend(queue.drain(..turn));
    driver.commit().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scenario_reports_throughput() {
        let measured = measure_scenarios(Duration::from_millis(1), 7).unwrap();
        assert_eq!(measured.len(), SCENARIOS.len());
        assert!(
            measured.iter().all(|measured| measured.one_by_one > 0.0 && measured.turns_of_64 > 0.0),
            "{measured:?}"
        );
    }
}
