//! `seriatim check pointers`: verifies that timestamps and write pointers are unique and monotonic across server kills.
//!
//! Threads take blocks of timestamps and begin transactions, each through its own reconnecting client. The check first
//! takes enough timestamps to run ahead of the clock. Otherwise a server that lost its state would still issue higher
//! ones.

use std::collections::HashSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;
use seriatim_client::{Client, ClientOptions, Error};
use seriatim_core::{BeginError, BeginOptions, WritePointer};
use seriatim_wire::HelloReply;

use crate::error::CheckError;
use crate::harness::calls::protocol_violation;
use crate::harness::report::{Violations, write_counts};
use crate::harness::server::connect;
use crate::harness::threads::alongside;
use crate::harness::{self, Harness, HarnessArgs, Requirements};
use seriatim_console::output::Outcome;

/// Pause before a retry when the pointer window is exhausted.
const PAUSE_WHEN_FULL: Duration = Duration::from_millis(1);

/// Further kills, if none has met a request yet. On a busy machine the clients may not run during a short uptime.
const EXTRA_RESTARTS: u32 = 50;

/// Lead of the timestamps over the clock before the first kill: longer than a restart.
const AHEAD_MS: u64 = 5_000;

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct PointersArgs {
    /// How often the server is killed and started again; more often if no kill has met a request
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    restarts: u32,
    /// Number of clients, each with its own thread and connection
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=256))]
    clients: u32,
    /// Maximum uptime before each kill, in ms; each uptime is random, and at least a tenth of this
    #[arg(long, value_name = "MS", default_value_t = 50, value_parser = clap::value_parser!(u64).range(10..=60_000))]
    life_ms: u64,
    #[command(flatten)]
    harness: HarnessArgs,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Debug, Default, Serialize)]
struct Results {
    restarts: u32,
    /// Timestamps and write pointers that were issued, and compared.
    numbers: u64,
    /// Number of blocks; a begin counts as one.
    blocks: u64,
    /// Blocks that were asked for before a kill and received after it.
    over_a_kill: u64,
    /// Failed requests: the pointer window was exhausted, or the server was down too long.
    refused: u64,
}

/// A block of numbers issued to a client.
#[derive(Clone, Copy, Debug)]
pub struct Issued {
    pub first: u64,
    pub last: u64,
    asked: Instant,
    received: Instant,
    /// Boot ID of the issuing server, if it is certain.
    by: Option<u64>,
}

/// Runs the check and prints its report.
pub fn run(args: &PointersArgs) -> Outcome {
    harness::run("pointers", &args.harness, Requirements::SERVER, |harness| check(args, harness))
}

fn check(args: &PointersArgs, harness: &Harness) -> Result<Results, CheckError> {
    let mut random = harness.random();
    let client = |number| {
        let label = format!("pointers-{number}");
        // A request must outlast even a slow restart to count as in flight.
        connect(harness.servers.addresses(), ClientOptions { attempts_max: u32::MAX, label, ..Default::default() })
    };
    let clients = (0..args.clients).map(client).collect::<Result<Vec<_>, _>>()?;
    let mut results = Results::default();
    // The highest number of all earlier cycles; every later number must exceed it.
    let mut greatest = run_ahead(&clients[0], harness)?;
    let goal = |results: &Results| args.restarts + if results.over_a_kill == 0 { EXTRA_RESTARTS } else { 0 };
    // Stop at the first violation: a server with such a bug may not restart.
    while results.restarts < goal(&results) && harness.violations.count() == 0 {
        harness.check_interrupted()?;
        let uptime = Duration::from_millis(random.u64(args.life_ms / 10..=args.life_ms));
        let takers = clients.iter().map(|client| (client, random.fork()));
        let take = |(client, random), is_over: &AtomicBool| take(client, random, &harness.violations, is_over);
        // Pending requests complete at the new server before their threads stop.
        let (seen, killed) = alongside(takers, take, || {
            thread::sleep(uptime);
            let killed = Instant::now();
            harness.kill_and_restart().map(|()| killed)
        })?;
        results.restarts += 1;
        results.refused += seen.iter().map(|seen| seen.refused).sum::<u64>();
        let mut blocks: Vec<_> = seen.into_iter().flat_map(|seen| seen.blocks).collect();
        results.blocks += blocks.len() as u64;
        results.numbers += blocks.iter().map(|block| block.last - block.first + 1).sum::<u64>();
        results.over_a_kill +=
            blocks.iter().filter(|block| block.asked < killed && block.received > killed).count() as u64;
        greatest = check_blocks(&mut blocks, greatest, &harness.violations);
    }
    if results.over_a_kill == 0 && harness.violations.count() == 0 {
        return Err(CheckError::Inconclusive("no request was in flight when the server was killed"));
    }
    Ok(results)
}

/// Takes timestamps until they are ahead of the clock. Returns the highest.
pub fn run_ahead(client: &Client, harness: &Harness) -> Result<u64, CheckError> {
    let HelloReply { server_time_ms, limits, .. } = client.hello();
    let goal = WritePointer::at_ms(server_time_ms + AHEAD_MS);
    loop {
        harness.check_interrupted()?;
        match client.timestamps(limits.block.into()) {
            Ok(block) if block.first >= goal => return Ok(block.first.0 + block.count - 1),
            Ok(_) => {}
            Err(Error::Begin(BeginError::Overloaded(_))) => thread::sleep(PAUSE_WHEN_FULL),
            Err(error) => {
                let Some(broken) = protocol_violation(&error) else { return Err(error.into()) };
                harness.violations.add(broken);
                return Ok(0);
            }
        }
    }
}

/// The observations of one client in one cycle.
#[derive(Debug, Default)]
pub struct Seen {
    pub blocks: Vec<Issued>,
    refused: u64,
}

/// Takes timestamps and write pointers until `is_over` is set.
pub fn take(client: &Client, mut random: fastrand::Rng, violations: &Violations, is_over: &AtomicBool) -> Seen {
    let mut seen = Seen::default();
    let most = u64::from(client.hello().limits.block);
    while !is_over.load(Ordering::Relaxed) {
        let (asked, run) = (Instant::now(), client.hello().boot);
        let taken = match random.u8(0..8) {
            0..4 => client.begin(BeginOptions::default()).map(|tx| (tx.id(), 1)),
            4..7 => client.timestamps(random.u64(1..=1000)).map(|block| (block.first, block.count)),
            _ => client.timestamps(most).map(|block| (block.first, block.count)),
        };
        match taken {
            Ok((first, count)) => {
                let received = Instant::now();
                // The client may have reconnected during the call.
                let by = Some(run).filter(|run| *run == client.hello().boot);
                seen.blocks.push(Issued { first: first.0, last: first.0 + count - 1, asked, received, by });
            }
            Err(error) => {
                seen.refused += 1;
                protocol_violation(&error).into_iter().for_each(|broken| violations.add(broken));
                if matches!(error, Error::Begin(BeginError::Overloaded(_))) {
                    thread::sleep(PAUSE_WHEN_FULL);
                }
            }
        }
    }
    seen
}

/// Checks one cycle's blocks against each other and against the previous maximum, `before`. Returns the new maximum.
pub fn check_blocks(blocks: &mut [Issued], before: u64, violations: &Violations) -> u64 {
    blocks.sort_unstable_by_key(|block| block.first);
    // The greatest number among blocks that start lower: one that starts at or below it shares numbers with them.
    let mut reached = 0;
    // The current issuer, and the deposed ones.
    let (mut serves, mut over) = (None, HashSet::new());
    for block in &*blocks {
        if block.first <= reached {
            violations.add(format!("number {} was issued twice", block.first));
        }
        reached = reached.max(block.last);
        if block.by.is_some() && block.by != serves {
            over.extend(serves);
            serves = block.by;
            if block.by.is_some_and(|run| over.contains(&run)) {
                violations.add(format!("number {} was issued by a deposed leader", block.first));
            }
        }
    }
    let mut received = blocks.to_vec();
    received.sort_unstable_by_key(|block| block.received);
    blocks.sort_unstable_by_key(|block| block.asked);
    let (mut earlier, mut greatest) = (received.iter().peekable(), before);
    for block in &*blocks {
        while let Some(earlier) = earlier.next_if(|earlier| earlier.received < block.asked) {
            greatest = greatest.max(earlier.last);
        }
        if block.first <= greatest {
            violations.add(format!("number {} was issued after {greatest} had been received", block.first));
        }
    }
    before.max(reached)
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            ("kills", u64::from(self.restarts)),
            ("timestamps and write pointers issued", self.numbers),
            ("  in blocks", self.blocks),
            ("  of these in flight during a kill", self.over_a_kill),
            ("requests refused temporarily", self.refused),
        ];
        write_counts(f, counts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks blocks given as (first, last, asked, received).
    fn count_violations(blocks: &[(u64, u64, u64, u64)], before: u64) -> (u64, u64) {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let block =
            |(first, last, asked, received)| Issued { first, last, asked: at(asked), received: at(received), by: None };
        let violations = Violations::default();
        let greatest = check_blocks(&mut blocks.iter().copied().map(block).collect::<Vec<_>>(), before, &violations);
        (violations.count(), greatest)
    }

    #[test]
    fn only_concurrent_disjoint_blocks_may_be_reordered() {
        // Concurrent requests may be ordered either way.
        assert_eq!(count_violations(&[(20, 29, 0, 5), (10, 19, 1, 6), (30, 30, 7, 8)], 9), (0, 30));
        // The second request started after the first completed.
        assert_eq!(count_violations(&[(20, 29, 0, 5), (10, 19, 6, 7)], 9), (1, 29));
        // Overlapping blocks, nested blocks, and a number of an earlier cycle.
        assert_eq!(count_violations(&[(10, 20, 0, 5), (20, 29, 1, 6)], 9), (1, 29));
        assert_eq!(count_violations(&[(10, 40, 0, 5), (20, 20, 1, 6), (30, 30, 2, 7)], 9), (2, 40));
        assert_eq!(count_violations(&[(10, 19, 0, 5)], 10), (1, 19));
    }

    #[test]
    fn number_from_a_deposed_leader_is_a_violation() {
        let now = Instant::now();
        let count = |by: &[Option<u64>]| {
            let block =
                |(first, by): (u64, &Option<u64>)| Issued { first, last: first, asked: now, received: now, by: *by };
            let violations = Violations::default();
            check_blocks(&mut (1..).zip(by).map(block).collect::<Vec<_>>(), 0, &violations);
            violations.count()
        };
        assert_eq!(count(&[Some(1), None, Some(1), Some(2), None, Some(2)]), 0);
        assert_eq!(count(&[Some(1), Some(2), Some(1)]), 1);
    }
}
