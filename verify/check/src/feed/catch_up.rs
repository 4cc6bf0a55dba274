//! A phase of `check feed`: a consumer was away while much was committed, and now reads it all from the history.
//!
//! The callers commit at a steady pace throughout. Their latency is measured in turns: without the consumer, and while it catches up.

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use serde::Serialize;
use seriatim_core::feed::FeedPosition;
use seriatim_core::{CommitNumber, StoreName};
use seriatim_kv::{Db, Error, FollowOptions};

use super::load::{Acknowledged, Load, Pace, newest};
use crate::error::{CheckError, running};
use crate::harness::Harness;
use crate::harness::report::{Durations, median, write_counts};
use crate::harness::stores::open_shards;
use crate::harness::threads::{alongside, lock};

const MIB: u64 = 1 << 20;
/// The commits that the consumer misses.
const FILL: Pace = Pace { per_s: None, message_bytes: 16 << 10, has_large: false };
/// The commits whose latency is measured.
const STEADY: Pace = Pace { per_s: Some(1_000), ..Pace::FULL };
const ROUNDS: usize = 3;
/// The least time of a round without the consumer.
const ALONE_MIN: Duration = Duration::from_secs(1);
const SAMPLE_EVERY: Duration = Duration::from_millis(100);

const MB_PER_S_MIN: u64 = 100;
const P99_RATIO_MAX: f64 = 2.0;
/// By how much the server's memory may grow: the pages that are on their way, and what the store holds for a few seconds.
const SLACK_MIB: u64 = 32;

/// Results of the phase. Rates and latencies are medians of the rounds. Field names are stable JSON keys.
#[derive(Serialize)]
pub struct CatchUp {
    behind_mib: u64,
    entries: u64,
    /// Of the messages alone, in millions of bytes.
    mb_per_s: u64,
    /// The leader's peak without the consumer, and with it.
    memory_mib: [u64; 2],
    /// The latency of commits, likewise.
    p99_ms: [f64; 2],
}

/// One side of a round.
struct Measured {
    p99_ms: f64,
    memory_mib: u64,
}

pub fn check(
    harness: &Harness,
    shard: &str,
    load: &Load<'_>,
    behind_mib: u64,
    is_timed: bool,
) -> Result<CatchUp, CheckError> {
    let db = open_shards(&[shard.to_owned()], harness.connect()?)?;
    let holder = StoreName::new("away").expect("a short name");
    let by_holder = FollowOptions { holder: Some(holder.clone()), ..FollowOptions::default() };
    let from = db.follow(by_holder.clone()).map_err(running("follow"))?.position();
    let mut missed = Vec::new();
    while missed.len() as u64 * FILL.message_bytes as u64 / MIB < behind_mib {
        missed.extend(load.run(FILL, || harness.wait(Duration::from_millis(250)))?);
    }
    missed.sort_unstable_by_key(|commit| commit.csn);
    harness.wait_until_ok("the tail was not released", || load.db.catch_up())?;

    let bytes = missed.len() as u64 * FILL.message_bytes as u64;
    let (mut alone, mut beside, mut rates) = (Vec::new(), Vec::new(), Vec::new());
    for round in 1..=ROUNDS {
        // Only the last round moves the holder, so that each finds it where it was.
        let options = if round == ROUNDS {
            by_holder.clone()
        } else {
            FollowOptions { after: Some(from), ..FollowOptions::default() }
        };
        let began = Instant::now();
        let read = || read_all(&db, options, &missed).map_err(running("catch up"));
        let (side, wrong) = measure(harness, load, read)?;
        let took = began.elapsed();
        wrong.into_iter().for_each(|why| harness.violations.add(why));
        beside.push(side);
        rates.push(bytes as f64 / 1e6 / took.as_secs_f64());
        alone.push(measure(harness, load, || harness.wait(took.max(ALONE_MIN)))?.0);
    }
    db.remove_holder(&holder).map_err(running("remove the consumer's holder"))?;

    let peak = |sides: &[Measured]| sides.iter().map(|side| side.memory_mib).max().unwrap_or(0);
    let p99 = |sides: &[Measured]| median(sides.iter().map(|side| side.p99_ms).collect());
    let results = CatchUp {
        behind_mib: bytes / MIB,
        entries: missed.len() as u64,
        mb_per_s: median(rates) as u64,
        memory_mib: [peak(&alone), peak(&beside)],
        p99_ms: [p99(&alone), p99(&beside)],
    };
    results.violations(is_timed).into_iter().for_each(|why| harness.violations.add(why));
    Ok(results)
}

/// Commits at the steady pace, and samples the leader's memory, until `control` returns.
fn measure<T>(
    harness: &Harness,
    load: &Load<'_>,
    control: impl FnOnce() -> Result<T, CheckError>,
) -> Result<(Measured, T), CheckError> {
    let (server, peak) = (&harness.servers.all()[harness.servers.leader()?], std::sync::Mutex::new(0));
    let sample = |(), is_over: &AtomicBool| {
        while !is_over.load(std::sync::atomic::Ordering::Relaxed) {
            let mut peak = lock(&peak);
            *peak = server.resident_bytes().unwrap_or(0).max(*peak);
            drop(peak);
            std::thread::sleep(SAMPLE_EVERY);
        }
    };
    let mut result = None;
    let (_, commits) = alongside([()], sample, || load.run(STEADY, || control().map(|value| result = Some(value))))?;
    let mut latencies: Vec<_> = commits.iter().map(|commit| commit.took).collect();
    let measured = Measured { p99_ms: Durations::of(&mut latencies).p99, memory_mib: *lock(&peak) / MIB };
    Ok((measured, result.expect("the control has succeeded")))
}

/// Reads up to the last missed commit. Returns what was wrong with the transactions, if anything was.
fn read_all(db: &Db, options: FollowOptions, missed: &[Acknowledged]) -> Result<Option<String>, Error> {
    let (mut follower, mut expected) = (db.follow(options)?, missed.iter());
    let end = FeedPosition { csn: CommitNumber(newest(missed)), ..follower.position() };
    while follower.position().csn < end.csn {
        for got in follower.poll(Duration::ZERO)?.iter().filter(|got| got.position.csn <= end.csn) {
            let is_whole = got.messages.iter().map(|message| message.payload.len()).eq([FILL.message_bytes]);
            let found = (got.position.csn.0, got.tx.0, got.changes.len() + got.messages.len());
            let wanted = expected.next().map(|commit| (commit.csn, commit.tx, commit.parts));
            if !is_whole || Some(found) != wanted {
                return Ok(Some(format!("the consumer got {found:?} from the history instead of {wanted:?}")));
            }
        }
    }
    follower.acknowledge(end)?;
    Ok(expected.next().map(|commit| format!("the consumer did not get commit {} from the history", commit.csn)))
}

impl CatchUp {
    fn violations(&self, is_timed: bool) -> Vec<String> {
        let CatchUp { mb_per_s, memory_mib: [memory_alone, memory], p99_ms: [p99_alone, p99], .. } = *self;
        let mut found = Vec::new();
        if memory > memory_alone + SLACK_MIB {
            found.push(format!(
                "the server's memory grew from {memory_alone} to {memory} MiB while a consumer caught up"
            ));
        }
        if is_timed && mb_per_s < MB_PER_S_MIN {
            found.push(format!("the consumer caught up at {mb_per_s} MB a second, below {MB_PER_S_MIN}"));
        }
        if is_timed && p99 > P99_RATIO_MAX * p99_alone {
            found.push(format!("the p99 of commits rose from {p99_alone} to {p99} ms while a consumer caught up"));
        }
        found
    }
}

impl fmt::Display for CatchUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            ("MiB that a consumer was behind", self.behind_mib),
            ("  in transactions", self.entries),
            ("  MB a second at which it caught up", self.mb_per_s),
        ];
        write_counts(f, counts)?;
        let ([memory_alone, memory], [p99_alone, p99]) = (self.memory_mib, self.p99_ms);
        writeln!(f, "{:<42} {memory:>12} MiB, and {memory_alone} without it", "  peak of the server's memory")?;
        writeln!(f, "{:<42} {p99:>12} ms, and {p99_alone} without it", "  p99 of commits")
    }
}
