//! Maximum-size change sets on many connections, and more open transactions than allowed. The server must refuse the
//! excess with specific errors, bound its memory, and keep serving small transactions.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use seriatim_client::{Answer, BulkConnection, Client, ClientOptions, Error};
use seriatim_core::{BeginError, BeginOptions, CHANGE_IDS_MAX, ChangeId, ChangeSet, CommitError, Full};

use super::Context;
use super::report::Findings;
use super::well_behaved::{WellBehaved, while_attacked};
use crate::error::CheckError;
use crate::harness::server::{Server, ServerSetup};
use crate::harness::threads::lock;

/// Connections that commit maximum-size change sets.
const CONNECTIONS: u64 = 64;
/// The same while the well-behaved clients are measured: fewer, because all clients share the CPUs.
const CONNECTIONS_BESIDE: u64 = 2;
/// Limit for the factor by which the throughput of small transactions drops.
const FEWER_MAX: f64 = 2.0;
/// Limit for the server's memory growth: 640 MiB.
const GROWN_MAX: u64 = 640 << 20;
/// Transactions that may be open.
const BEGUN: u32 = 1 << 20;
/// Transactions begun per frame.
const BLOCK: u32 = 1 << 10;
/// Limit for the time until begins succeed again: the grace period of 5 s, plus time to end the abandoned transactions.
const RECOVERS_WITHIN: Duration = Duration::from_secs(15);

/// Outcomes of the large commits.
#[derive(Default)]
struct Tally {
    committed: AtomicU64,
    /// Refused with a specific error.
    refused: AtomicU64,
    failed: AtomicU64,
    /// The first error of each kind.
    examples: Mutex<BTreeMap<&'static str, String>>,
}

impl Tally {
    fn remark(&self, what: &'static str, error: &Error) {
        lock(&self.examples).entry(what).or_insert_with(|| seriatim_console::output::chain(error));
    }
}

pub fn run(context: &Context<'_>, findings: &mut Findings) -> Result<(), CheckError> {
    let server = Server::start(ServerSetup::within(&context.directory))?;
    let clients = WellBehaved::connect(context, &server, &ClientOptions::default())?;
    let ids = if context.args.quick { CHANGE_IDS_MAX / 10 } else { CHANGE_IDS_MAX };
    let (tally, grown, before) = (Tally::default(), AtomicU64::new(0), server.resident_bytes()?);
    let attack = |connections, round: u32, is_over: &AtomicBool| {
        thread::scope(|scope| {
            for number in 0..connections {
                let seed = context.seed ^ (u64::from(round) << 32 | number);
                let (server, tally) = (&server, &tally);
                scope.spawn(move || commit_large(server.address(), ids, seed, tally, is_over));
            }
            while !is_over.load(Ordering::Relaxed) {
                grown.fetch_max(server.resident_bytes()?.saturating_sub(before), Ordering::Relaxed);
                thread::sleep(Duration::from_millis(10));
            }
            Ok(())
        })
    };
    let impact = clients.compare(|round, is_over| attack(CONNECTIONS_BESIDE, round, is_over))?;
    let duration = Duration::from_millis(context.args.side_ms);
    while_attacked(|is_over| attack(CONNECTIONS, u32::MAX, is_over), || context.wait(duration))?;
    let count = |count: &AtomicU64| count.load(Ordering::Relaxed) as f64;
    findings.note("change IDs per large commit", ids as f64);
    findings.at_least("  committed over 64 connections", count(&tally.committed), 1.0);
    findings.note("  refused temporarily", count(&tally.refused));
    findings.at_most("  that failed otherwise", count(&tally.failed), 0.0);
    for (what, example) in lock(&tally.examples).iter() {
        findings.remark(format!("{what}, for example: {example}"));
    }
    clients.check_throughput(&impact, FEWER_MAX, findings);

    let (begun, refused, other) = begin_too_many(&server)?;
    grown.fetch_max(server.resident_bytes()?.saturating_sub(before), Ordering::Relaxed);
    let gone = Instant::now();
    let client = Client::connect(server.address(), ClientOptions::default())?;
    let begins = || Ok(client.begin(BeginOptions::default()).is_ok());
    let may_begin = context.holds_within(4 * RECOVERS_WITHIN, Duration::from_millis(10), begins)?;
    let recovered_after = gone.elapsed().as_secs_f64();
    findings.note("transactions begun and not ended", f64::from(begun));
    findings.at_least("  refused, since too many are open", f64::from(refused), 1.0);
    findings.at_most("  refused for other reasons", f64::from(other), 0.0);
    findings.at_most("  clients unable to begin afterwards", f64::from(u8::from(!may_begin)), 0.0);
    findings.time_at_most("  seconds until begins succeeded again", recovered_after, RECOVERS_WITHIN.as_secs_f64());
    findings.memory_growth(grown.into_inner(), GROWN_MAX);
    Ok(())
}

fn commit_large(address: &str, ids: usize, seed: u64, tally: &Tally, is_over: &AtomicBool) {
    let mut rng = Rng::with_seed(seed);
    let mut work = || -> Result<(), Error> {
        let client = Client::connect(address, ClientOptions::default())?;
        while !is_over.load(Ordering::Relaxed) {
            let writes = std::iter::repeat_with(|| ChangeId(rng.u64(..))).take(ids).collect();
            let changes = ChangeSet { writes, ..ChangeSet::default() };
            match client.begin(BeginOptions::default()).and_then(|tx| tx.commit(&changes)) {
                Ok(_) => tally.committed.fetch_add(1, Ordering::Relaxed),
                Err(error) if is_typed(&error) => {
                    tally.remark("refused temporarily", &error);
                    tally.refused.fetch_add(1, Ordering::Relaxed)
                }
                Err(error) => return Err(error),
            };
        }
        Ok(())
    };
    if let Err(error) = work() {
        tally.failed.fetch_add(1, Ordering::Relaxed);
        tally.remark("failed", &error);
    }
}

/// Whether the server refused the request with a specific error.
fn is_typed(error: &Error) -> bool {
    let by_commit = matches!(
        error,
        Error::Commit(
            CommitError::Overloaded(_)
                | CommitError::TooOld { .. }
                | CommitError::Conflict { .. }
                | CommitError::Expired { .. }
        )
    );
    by_commit || matches!(error, Error::Begin(BeginError::Overloaded(_)) | Error::Server(_))
}

/// Begins transactions up to the server's limit, then disconnects. Returns the numbers begun, refused for that limit,
/// and refused for other reasons.
fn begin_too_many(server: &Server) -> Result<(u32, u32, u32), CheckError> {
    let mut bulk = BulkConnection::connect(server.address(), &ClientOptions::default())?;
    let (mut begun, mut refused, mut other) = (0, 0, 0);
    while refused == 0 && begun + other < 2 * BEGUN {
        bulk.session().begin(BeginOptions::default(), BLOCK);
        match bulk.next_answer()?.1 {
            Answer::Begun(Ok(_)) => begun += BLOCK,
            Answer::Begun(Err(BeginError::Overloaded(Full::OpenTransactions))) => refused += BLOCK,
            // Let the log catch up.
            Answer::Begun(Err(BeginError::Overloaded(_))) => thread::sleep(Duration::from_millis(1)),
            _ => other += BLOCK,
        }
    }
    Ok((begun, refused, other))
}
