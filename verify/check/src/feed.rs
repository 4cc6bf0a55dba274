//! `seriatim check feed`: follows a database under load, from a consumer process that is killed and stopped.
//!
//! ```text
//!  committers ──▶ sequencer ──▶ a consumer process ── a line for each transaction ──▶ a replica of the tables
//!      └── acknowledgements, with their times ───────────────────────────────────────▶ compared at the end
//! ```
//! The phases: full load, to measure it; half of that, for the consumer's lag; the same while the consumer is killed;
//! commits with large messages while another consumer is stopped; and a third consumer that catches up from the history.

mod catch_up;
pub mod consumer;
mod load;
mod replica;
mod stopped;

use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde::Serialize;
use seriatim_console::output::{Outcome, note};
use seriatim_core::StoreName;
use seriatim_kv::FollowOptions;

use self::catch_up::CatchUp;
use self::consumer::{Consumer, HOLDER_BYTES};
use self::load::{Load, Pace};
use self::replica::Replica;
use self::stopped::Stopped;
use crate::error::{CheckError, running};
use crate::harness::report::{Durations, write_counts};
use crate::harness::stores::{open_shards, start_redis};
use crate::harness::threads::lock;
use crate::harness::{self, Harness, HarnessArgs, Requirements};

/// Little memory that has nothing to do with feeds.
const SERVER_FLAGS: &[&str] = &["--snapshot-age-secs", "10", "--conflict-index-mb", "16"];
const LAG_P99_MAX_MS: f64 = 5.0;
/// How long a consumer lives after its first transaction, in µs.
const LIFE_US: Range<u64> = 0..40_000;

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct FeedArgs {
    /// How often the consumer is killed
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    kills: u32,
    /// Seconds of full load, and again of half of it, in which the lag is measured
    #[arg(long, value_name = "SECS", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=120))]
    secs: u64,
    /// Seconds of load, at 4 MiB a second, for which a consumer is stopped
    #[arg(long, value_name = "SECS", default_value_t = 20, value_parser = clap::value_parser!(u64).range(2..=86_400))]
    stopped_secs: u64,
    /// Megabytes that are committed while a consumer is away, and which it then reads from the history
    #[arg(long, value_name = "MB", default_value_t = 256, value_parser = clap::value_parser!(u64).range(1..=3_500))]
    behind_mb: u64,
    /// Number of threads that commit
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=256))]
    callers: u32,
    /// Report the lag and the rates, but do not enforce their limits
    #[arg(long)]
    untimed: bool,
    #[command(flatten)]
    harness: HarnessArgs,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Serialize)]
struct Results {
    /// Commits a second of the callers without a pause.
    full_per_s: u64,
    /// Those while the lag was measured.
    half_per_s: u64,
    /// From a commit's acknowledgement until the consumer has it; 0 if the consumer is first.
    lag_ms: Durations,
    consumers_killed: u64,
    /// Transactions that were compared with their acknowledgements.
    received: u64,
    /// Those of them that took several pieces.
    large: u64,
    /// Rows of the tables that were compared with the replayed ones.
    rows: u64,
    stopped: Stopped,
    catch_up: CatchUp,
}

/// Runs the check and prints its report.
pub fn run(args: &FeedArgs) -> Outcome {
    let requirements = Requirements { arguments: SERVER_FLAGS, ..Requirements::SERVER };
    harness::run("feed", &args.harness, requirements, |harness| check(args, harness))
}

fn check(args: &FeedArgs, harness: &Harness) -> Result<Results, CheckError> {
    let store = start_redis(&harness.directory.join("store"))?;
    let shard = format!("store={}", store.address());
    let db = open_shards(std::slice::from_ref(&shard), harness.connect()?)?;
    db.init_logged().map_err(running("create the database"))?;
    // Before the first commit, so that the consumer gets them all.
    let holder = StoreName::new("replica").expect("a short name");
    let options = FollowOptions { holder: Some(holder.clone()), ..FollowOptions::default() };
    let replica = Arc::new(Mutex::new(Replica::after(db.follow(options).map_err(running("follow"))?.position())));
    let start = |by_holder| Consumer::start(harness, &shard, (&holder, HOLDER_BYTES), &replica, by_holder);
    let mut consumer = start(true)?;

    let (load, time) = (Load::open(&db, args.callers, harness.seed)?, Duration::from_secs(args.secs));
    let per_s = |commits: usize, from: Instant| (commits as f64 / from.elapsed().as_secs_f64()) as u64;
    let (from, full) = (Instant::now(), load.run(Pace::FULL, || harness.wait(time))?);
    let full_per_s = per_s(full.len(), from);
    let pace = Pace { per_s: Some(full_per_s.max(2) / 2), ..Pace::FULL };
    consumer.wait_for(harness, load::newest(&full))?;
    let (from, half) = (Instant::now(), load.run(pace, || harness.wait(time))?);
    let half_per_s = per_s(half.len(), from);
    consumer.wait_for(harness, load::newest(&half))?;
    let lag_ms = Durations::of(&mut lock(&replica).lags(&half));
    note!("{full_per_s} commits a second at full load; lag at half of it: {}", lag_ms.to_string().trim_start());
    if !args.untimed && lag_ms.p99 > LAG_P99_MAX_MS {
        harness.violations.add(format!("the consumer's lag is {} ms at p99, over {LAG_P99_MAX_MS}", lag_ms.p99));
    }

    if !args.untimed && harness.violations.count() == 0 && 10 * half_per_s <= 4 * full_per_s {
        return Err(CheckError::Inconclusive("the lag was measured at much less than half load"));
    }

    let mut random = harness.random();
    let killed = load.run(Pace { has_large: true, ..pace }, || {
        (1..=args.kills).try_for_each(|kill| {
            let next = lock(&replica).position.csn.0 + 1;
            consumer.wait_for(harness, next)?;
            harness.wait(Duration::from_micros(random.u64(LIFE_US)))?;
            if consumer.has_ended() {
                let why = consumer.why_it_ended().unwrap_or("was dropped".into());
                harness.violations.add(format!("a consumer {why} before it was killed"));
            }
            consumer.end();
            consumer = start(kill.is_multiple_of(2))?;
            Ok(())
        })
    })?;
    consumer.wait_for(harness, load::newest(&killed))?;
    consumer.end();
    let acknowledged = [full, half, killed].concat();
    let rows = lock(&replica).verify(&load, &acknowledged, &harness.violations)?;
    db.remove_holder(&holder).map_err(running("remove the consumer's holder"))?;

    let (received, large) = (acknowledged.len() as u64, acknowledged.iter().filter(|ack| ack.is_large).count() as u64);
    let stopped = stopped::check(harness, &shard, &load, args.stopped_secs, !args.untimed)?;
    let catch_up = catch_up::check(harness, &shard, &load, args.behind_mb, !args.untimed)?;
    let consumers_killed = args.kills.into();
    Ok(Results { full_per_s, half_per_s, lag_ms, consumers_killed, received, large, rows, stopped, catch_up })
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_counts(f, [("commits a second at full load", self.full_per_s), ("  at half load", self.half_per_s)])?;
        writeln!(f, "{:<42} {}", "lag at half load, p50", self.lag_ms)?;
        let counts = [
            ("consumers killed", self.consumers_killed),
            ("transactions received", self.received),
            ("  in several pieces", self.large),
            ("rows compared", self.rows),
        ];
        write_counts(f, counts)?;
        write!(f, "{}{}", self.stopped, self.catch_up)
    }
}
