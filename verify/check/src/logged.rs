//! `seriatim check logged`: transfers money in a database whose stores lose their latest writes in failovers.
//!
//! ```text
//!  clients ──▶ a cluster of three          leaders and clients are killed
//!     └─────▶ primaries ──▶ replicas       a replica is made to lag, and promoted; the old primary rejoins
//!  an auditor checks balances, counters and coupons, snapshot by snapshot
//! ```
//! At the end the stores catch up, the feed's tail is released, and a new `Db` must find every acknowledged transfer in the
//! stores. Then the history is checked. `extended.rs` adds the calls on ranges and tables, and values that expire.

mod branches;
pub mod client;
mod counts;
mod extended;
mod failover;
mod group;
mod growth;
mod maintenance;
mod writes;

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;
use seriatim_client::{Client, ClientOptions};
use seriatim_console::output::{Outcome, chain, note};
use seriatim_core::{CommitNumber, Status, WritePointer};
use seriatim_history::Conflicts;
use seriatim_kit::TIMEOUT;
use seriatim_kv::{Db, Error};

use self::branches::Branches;
use self::client::is_outage;
use self::counts::Failovers;
use self::extended::{Calls, Tally};
use self::failover::{PARTITIONS, StoreArgs, StoreKind, Stores};
use self::growth::Growth;
use self::maintenance::Maintenance;
use self::writes::Writes;
use crate::bank::accounts::{ACCOUNTS_MIN, Bank};
use crate::bank::audit::{Auditor, Findings};
use crate::bank::coupons::Coupons;
use crate::bank::rows;
use crate::clients::record::HistoryFile;
use crate::clients::{ClientPool, ClientSetup};
use crate::error::{CheckError, running};
use crate::harness::args::InjectedBug;
use crate::harness::report::{Violations, write_counts};
use crate::harness::server::connect;
use crate::harness::stores::open_shards;
use crate::harness::threads::{alongside, lock};
use crate::harness::{self, Harness, HarnessArgs, Requirements};

/// Old versions are removed, and adds folded, within seconds. Values are overwritten between any two faults.
const SERVER_FLAGS: &[&str] = &["--snapshot-age-secs", "3", "--short-age-ms", "200", "--conflict-index-mb", "16"];
/// With a tail that the clients fill in two minutes.
const MAINTENANCE_FLAGS: &[&str] =
    &["--snapshot-age-secs", "3", "--short-age-ms", "200", "--conflict-index-mb", "16", "--feed-tail-mb", "16"];
/// Nothing is removed for one snapshot age after an election, so leaders live for several.
const LEADER_LIFE: Duration = Duration::from_secs(9);
/// The promotions that a run may take for each one that has to lose rows. On a busy machine a short lag may see no write.
const PROMOTIONS_FOR_A_LOSS: u64 = 10;
/// Pause between two audits, and after an outage.
const PAUSE: Duration = Duration::from_millis(50);

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct LoggedArgs {
    #[command(flatten)]
    stores: StoreArgs,
    /// Between the transfers, also scan in reverse, delete ranges, empty and drop tables, let keys expire, and insert under
    /// prefixes that serializable transactions scan
    #[arg(long, conflicts_with = "maintenance")]
    extended_calls: bool,
    /// Accounts in the bank
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u32).range(i64::from(ACCOUNTS_MIN)..=10_000))]
    accounts: u32,
    /// Number of concurrent client processes
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=64))]
    clients: u32,
    /// Transfers that all clients together try in a second
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Duration of the run, in seconds
    #[arg(long, value_name = "SECS", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    secs: u64,
    /// Seconds between failovers of stores, unless a replica takes longer to rejoin
    #[arg(long, value_name = "SECS", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    kill_every: u64,
    /// Go on beyond --secs until this many promoted replicas have lacked rows of their killed primaries
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    promotions: u64,
    #[command(flatten)]
    harness: HarnessArgs,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Default, Serialize)]
struct Results {
    /// The stores' kind and settings.
    stores: String,
    /// Transfers acknowledged to clients.
    acknowledged: u64,
    /// Those of them that are not in the ledger at the end. Must be 0.
    acknowledged_lost: u64,
    /// Snapshots in which all balances, counters and coupons were added up.
    audits: u64,
    /// Transactions in the history, including audits and refused ones.
    transactions: u64,
    /// Anomalies that the history checker has found. Must be 0.
    anomalies: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    extended_calls: Option<Calls>,
    /// With the extended calls. No loss may be needless, and no conflict missed.
    #[serde(skip_serializing_if = "Option::is_none")]
    conflicts: Option<Conflicts>,
    /// Counted while the faults go on.
    #[serde(flatten)]
    writes: Writes,
    #[serde(flatten)]
    failovers: Failovers,
    /// Failovers before which the tail had been released further, so that it could not repair everything.
    after_release: u64,
    /// The partitions of the store that was added.
    partitions_moved: u64,
    leaders_killed: u64,
    clients_killed: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    maintenance: Option<Maintenance>,
}

/// Runs the check and prints its report.
pub fn run(args: &LoggedArgs) -> Outcome {
    let arguments = if args.stores.maintenance { MAINTENANCE_FLAGS } else { SERVER_FLAGS };
    let requirements = Requirements { nodes: 3, arguments, ..Requirements::SERVER };
    harness::run("logged", &args.harness, requirements, |harness| check(args, harness))
}

fn check(args: &LoggedArgs, harness: &Harness) -> Result<Results, CheckError> {
    let mut stores = Stores::start(harness, args.stores)?;
    let (shards, bank, violations) = (stores.named(), Bank::new(args.accounts), &harness.violations);
    let open = |shards| open_shards(shards, connect(harness.servers.addresses(), ClientOptions::default())?);
    // All programs list the store that will be added.
    let (founders, added) = shards.split_at(shards.len() - usize::from(args.stores.add_store));
    open(founders)?.init_logged_with(PARTITIONS).map_err(running("create the database"))?;
    let (db, record) = (open(&shards)?, Arc::new(HistoryFile::create(&harness.directory.join("history.jsonl"))?));
    for opened in bank.open(&db).map_err(running("open the accounts"))? {
        record.add(rows::opening(opened));
    }
    Coupons::new().issue(&db, &mut harness.random()).map_err(running("issue the coupons"))?;
    if harness.bug == Some(InjectedBug::ReplicaClaimsPosition) {
        // The loss of an account would stop the clients before any audit could see a lost transfer.
        release_tail(harness, &db)?;
    }

    let findings = Arc::new(Findings::default());
    let pause_us = 1_000_000 * u64::from(args.clients) / u64::from(args.rate);
    let mut command =
        vec!["logged-client".into(), format!("--accounts={}", args.accounts), format!("--pause-us={pause_us}")];
    command.extend(shards.iter().map(|shard| format!("--shard={shard}")));
    command.extend(args.extended_calls.then(|| "--extended-calls".into()));
    let tally = Arc::new(Mutex::new(Tally::default()));
    let setup = ClientSetup {
        command,
        servers: vec![harness.servers.addresses().into()],
        run: (**harness).clone(),
        seed: harness.seed,
        on_message: Tally::listener(tally.clone(), writes::count(findings.listener())),
        record: Some(record.clone()),
    };
    let mut pool = ClientPool::start(setup, args.clients)?;
    let mut results = Results { stores: stores.to_string(), ..Results::default() };
    let growth = added.first().map(|store| Growth::new(store, Instant::now() + Duration::from_secs(args.secs) / 2));
    let watched = Watched { findings: &findings, audits: AtomicU64::new(0), growth: growth.as_ref(), tally: &tally };
    let uncached = open(&shards)?;
    uncached.set_cache_bytes(0);
    let watch = |(), is_over: &AtomicBool| {
        let mut auditor = Auditor::new(&bank, &db, &findings, Some(&record));
        while !is_over.load(Ordering::Relaxed) {
            let audited = audit(&mut auditor, violations)
                .and_then(|()| audit_stored_counters(&uncached, violations))
                .inspect(|()| _ = watched.audits.fetch_add(1, Ordering::Relaxed));
            if let Some(error) = audited.err().filter(|error| !is_outage(error)) {
                violations.add(format!("an audit failed: {}", chain(&error)));
            }
            thread::sleep(PAUSE);
        }
        auditor
    };
    let faults = || {
        Writes::restart();
        if args.stores.maintenance {
            results.maintenance = Some(maintenance::run(args, harness, &watched, &db, &mut stores, &mut pool)?);
        } else {
            let add = |growth: &Growth, is_over: &AtomicBool| {
                growth.add(&db, is_over).unwrap_or_else(|why| violations.add(why));
            };
            alongside(&growth, add, || inject_faults(args, harness, &watched, &mut stores, &mut pool, &mut results))?;
        }
        results.writes = Writes::so_far();
        pool.end()
    };
    let read_long = |(), is_over: &AtomicBool| writes::keep_long_views(&uncached, &bank, violations, is_over);
    let (_, (auditors, ())) = alongside([()], read_long, || alongside([()], watch, faults))?;
    drop(uncached);

    release_tail(harness, &db)?;
    let fresh = open(&shards)?;
    if let Some(growth) = &growth {
        results.partitions_moved = growth.partitions(&fresh).map_err(running("verify the stores"))?;
        if results.partitions_moved == 0 {
            violations.add("the added store has no partition");
        }
    }
    let auditor = || Auditor::new(&bank, &fresh, &findings, Some(&record));
    let lost = audit(&mut auditor(), violations).and_then(|()| auditor().final_audit(&auditors));
    results.acknowledged_lost = lost.map_err(running("make the last audit"))?;
    if results.acknowledged_lost > 0 {
        violations.add(format!("{} acknowledged transfers are lost", results.acknowledged_lost));
    }
    let history = if args.extended_calls {
        results.extended_calls = Some(lock(&tally).calls());
        record.add(extended::read_everything(&fresh).map_err(running("read all tables"))?);
        let client = harness.connect()?;
        let (history, conflicts) = record.check_settled(|tx| final_status(harness, &client, tx))?;
        conflicts.examples.iter().for_each(|example| violations.add(example));
        results.conflicts = Some(conflicts);
        history
    } else {
        record.check()?
    };
    results.anomalies = history.counts.values().sum();
    let (audited, reported) = (lock(&findings.report), lock(&findings.expected_state));
    audited.examples.iter().for_each(|example| violations.add(example));
    history.anomalies.iter().for_each(|anomaly| violations.add(anomaly));
    (results.acknowledged, results.audits) = (reported.acknowledged.len() as u64, watched.audits.into_inner());
    (results.transactions, results.clients_killed) = (history.transactions, pool.kills);
    if violations.count() == 0 && !args.stores.maintenance && results.failovers.with_loss < args.promotions {
        return Err(CheckError::Inconclusive("too few failovers lost a row"));
    }
    if violations.count() == 0 && args.stores.store == StoreKind::Cluster && results.failovers.slots_migrated == 0 {
        return Err(CheckError::Inconclusive("no slot has migrated"));
    }
    if violations.count() == 0 && growth.is_some() && results.failovers.during_move == 0 {
        return Err(CheckError::Inconclusive("no store failed over during the move"));
    }
    if violations.count() == 0 && !results.writes.has_both() {
        return Err(CheckError::Inconclusive("the stores did not take both overwrites and versions"));
    }
    if violations.count() == 0 && results.transactions < results.acknowledged {
        return Err(CheckError::Inconclusive("the history lacks acknowledged transfers"));
    }
    if violations.count() == 0 && results.extended_calls.is_some_and(|calls| !calls.has_each_kind()) {
        note!("{results}");
        return Err(CheckError::Inconclusive("one kind of the extended calls has never committed"));
    }
    if violations.count() == 0 && results.conflicts.as_ref().is_some_and(|conflicts| conflicts.losses == 0) {
        return Err(CheckError::Inconclusive("no transaction has lost a conflict"));
    }
    if violations.count() == 0 && args.extended_calls && results.leaders_killed.min(results.clients_killed) == 0 {
        return Err(CheckError::Inconclusive("no leader or no client was killed"));
    }
    Ok(results)
}

/// Waits until a transaction has ended, which for that of a killed client takes its timeout.
fn final_status(harness: &Harness, client: &Client, tx: WritePointer) -> Result<Status, CheckError> {
    let mut status = Status::Open;
    let has_ended = harness.holds_within(TIMEOUT, PAUSE, || {
        // A request that fails is repeated.
        status = client.settle(tx).unwrap_or(Status::Open);
        Ok(!matches!(status, Status::Open | Status::Deciding))
    })?;
    if has_ended { Ok(status) } else { Err(CheckError::Inconclusive("a transaction in doubt could not be settled")) }
}

/// Checks a new snapshot.
fn audit(auditor: &mut Auditor<'_>, violations: &Violations) -> Result<(), Error> {
    let (view, balances) = auditor.audit()?;
    Branches::new().miscounted(&view, &balances)?.into_iter().for_each(|text| violations.add(text));
    Coupons::new().miscounted(&view)?.into_iter().for_each(|text| violations.add(text));
    Ok(())
}

/// Checks the adds and folds in the stores, which the auditor's cached sums would hide.
fn audit_stored_counters(uncached: &Db, violations: &Violations) -> Result<(), Error> {
    Branches::new().unbalanced(&uncached.snapshot()?)?.into_iter().for_each(|text| violations.add(text));
    Ok(())
}

/// What goes on beside the faults.
struct Watched<'a> {
    findings: &'a Findings,
    /// Those that have read everything. Relaxed: it guards no other memory.
    audits: AtomicU64,
    growth: Option<&'a Growth>,
    tally: &'a Mutex<Tally>,
}

impl Watched<'_> {
    /// The audits and the transfers that have succeeded.
    fn progress(&self) -> (u64, usize) {
        (self.audits.load(Ordering::Relaxed), lock(&self.findings.expected_state).acknowledged.len())
    }
}

fn inject_faults(
    args: &LoggedArgs,
    harness: &Harness,
    watched: &Watched<'_>,
    stores: &mut Stores,
    pool: &mut ClientPool,
    results: &mut Results,
) -> Result<(), CheckError> {
    let (mut random, every, started) = (harness.random(), Duration::from_secs(args.kill_every), Instant::now());
    let (end, mut due, mut leader_dies) = (started + Duration::from_secs(args.secs), started + every, started + every);
    let (client, mut start_before) = (harness.connect()?, CommitNumber(0));
    let needs_more = |so_far: Failovers| {
        so_far.with_loss < args.promotions && so_far.promotions < args.promotions * PROMOTIONS_FOR_A_LOSS
    };
    let (growth, progress) = (watched.growth, || watched.progress());
    // The last failover comes after the move, so that clients are seen to go on.
    let mut is_growing = growth.is_some();
    let lacks_writes = || !Writes::so_far().has_both() && Instant::now() < end + TIMEOUT;
    while due < end || needs_more(results.failovers) || lacks_writes() || is_growing && due < end + 3 * TIMEOUT {
        pool.poll_for(due.saturating_duration_since(Instant::now()))?;
        if let Some(growth) = growth.filter(|_| due >= end && results.failovers.during_move > 0) {
            // On a slow machine, further failovers could keep the move from ever ending.
            harness.holds_within(3 * TIMEOUT, PAUSE, || pool.poll().map(|()| growth.has_ended()))?;
        }
        let start = harness::calls::feeds(&client)?.first().map_or(start_before, |feed| feed.start);
        results.after_release += u64::from(start > std::mem::replace(&mut start_before, start));
        is_growing &= growth.is_some_and(|growth| !growth.has_ended());
        // An added store is the last. It is spared until it has a partition, and is the next one then.
        let (last, grown) = (stores.count() - 1, growth.filter(|growth| growth.has_partition()));
        let store = match grown {
            Some(_) if results.failovers.in_added_store == 0 => last,
            None if growth.is_some() => random.usize(..last),
            _ => random.usize(..=last),
        };
        stores.fail_over(store, pool, &mut random, &mut results.failovers)?;
        results.failovers.in_added_store += u64::from(grown.is_some() && store == last);
        results.failovers.during_move += u64::from(grown.is_some_and(Growth::note_failover));
        let (audits, acknowledged) = progress();
        // While the store is behind, and lacks a replica.
        pool.choose_victim(&mut random)?;
        if Instant::now() >= leader_dies {
            harness.kill_and_restart()?;
            (leader_dies, results.leaders_killed) = (Instant::now() + LEADER_LIFE, results.leaders_killed + 1);
        }
        stores.restore_replicas(store, &mut random, &mut results.failovers)?;
        // Clients and the auditor take many errors for an outage, so one that never ends would go unnoticed.
        let has_resumed = || pool.poll().map(|()| progress()).map(|now| now.0 > audits && now.1 > acknowledged);
        if !harness.holds_within(TIMEOUT, PAUSE, has_resumed)? {
            harness.violations.add(format!("no audit or no transfer succeeded for {TIMEOUT:?} after a failover"));
            return Ok(());
        }
        due = (due + every).max(Instant::now() + every / 2);
        let Failovers { promotions, with_loss, .. } = results.failovers;
        let (secs, found) = (started.elapsed().as_secs(), harness.violations.count());
        note!("{secs:>4} s  {promotions} promotions, {with_loss} with lost rows, {found} violations");
    }
    pool.poll_for(end.saturating_duration_since(Instant::now()))?;
    if args.extended_calls {
        // If the calls stay too few, the run's end decides whether that leaves the run inconclusive.
        harness.holds_within(TIMEOUT, PAUSE, || pool.poll().map(|()| lock(watched.tally).calls().has_enough()))?;
    }
    Ok(())
}

/// Waits until the stores alone have every transfer.
fn release_tail(harness: &Harness, db: &Db) -> Result<(), CheckError> {
    let (mut last, mut said) = (None, String::new());
    let is_released = harness.holds_within(TIMEOUT, PAUSE, || {
        let report = db.catch_up().and_then(|()| db.feed_report());
        said = format!("{report:?}");
        Ok(report.is_ok_and(|report| report.feed.start >= *last.get_or_insert(report.feed.last) && report.is_sound()))
    })?;
    if !is_released {
        harness.violations.add(format!("the stores did not catch up and release the tail: {said}"));
    }
    Ok(())
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.stores)?;
        let counts = [
            ("transfers acknowledged", self.acknowledged),
            ("  of these lost", self.acknowledged_lost),
            ("snapshots audited", self.audits),
            ("transactions in the history", self.transactions),
            ("balances stored as overwrites", self.writes.overwrites),
            ("balances stored as versions", self.writes.versions),
            ("replicas promoted", self.failovers.promotions),
            ("  beside a primary that still ran", self.failovers.deposed),
            ("  that lacked rows of a killed primary", self.failovers.with_loss),
            ("  after a release of the tail", self.after_release),
            ("  while partitions moved", self.failovers.during_move),
            ("  in the added store", self.failovers.in_added_store),
            ("balances that stores lost", self.failovers.rows_lost),
            ("slots migrated", self.failovers.slots_migrated),
            ("partitions moved to an added store", self.partitions_moved),
            ("leaders killed", self.leaders_killed),
            ("clients killed", self.clients_killed),
        ];
        match &self.maintenance {
            Some(maintenance) => {
                write_counts::<6>(f, std::array::from_fn(|line| counts[line])).and_then(|()| maintenance.fmt(f))
            }
            None => write_counts(f, counts),
        }?;
        if let Some(Conflicts { losses, needless, missed, .. }) = self.conflicts {
            write_counts(
                f,
                [("lost conflicts", losses), ("  of these needless", needless), ("missed conflicts", missed)],
            )?;
        }
        self.extended_calls.map_or(Ok(()), |calls| calls.fmt(f))
    }
}
