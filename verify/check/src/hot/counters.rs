//! The first phase: transfers, reads and folds of a few counters, under kills.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;
use seriatim_client::Client;
use seriatim_core::Status;
use seriatim_kv::store::partitions::Store;
use seriatim_kv::{Db, Entry, Error, Outcome, RetryPolicy, RunOptions, StoreError, StoreName, Table, View};

use super::commits::Commits;
use super::folds::Folds;
use super::ledger::{ACCOUNTS, COMMITS, Debit, Ledger, Reading, Transfer};
use super::{HotArgs, Restart, history};
use crate::error::CheckError;
use crate::harness::Harness;
use crate::harness::args::InjectedBug;
use crate::harness::calls::went_back;
use crate::harness::report::write_counts;
use crate::harness::threads::{SetOnDrop, lock};

/// Transaction timeout. It is short because a transaction whose begin was lost in a kill holds back all folds.
const TIMEOUT_MS: u64 = 1_500;
/// How long an account stays the hottest. A plain write wins only on a cool account, so the accounts take turns.
const HOTTEST_MS: u128 = 400;
/// One caller in this many stays open for up to [`LINGER_MS_MAX`], so that its adds commit far out of pointer order.
const LINGERS_ONE_IN: u16 = 8;
const LINGER_MS_MAX: u64 = 200;
/// The other callers add in bursts of this length, with equal lulls. At a store that is always saturated, snapshots would
/// expire before they are read, and no plain write would win.
const BURST_MS: u128 = 700;
/// How long each reader keeps a snapshot. The longer time exceeds the snapshot age, so that reads go on until one is refused.
const HOLDS: [Duration; 2] = [Duration::ZERO, Duration::from_secs(2)];
const CLEANERS: usize = 2;
/// A pass folds all counters in one commit. There have to be several, so that readers run beside folds, and folds build on each other.
const FOLDS_MIN: u64 = 5;
const CLEAN_PAUSE: Duration = Duration::from_millis(200);
const PAUSE: Duration = Duration::from_millis(10);

/// Field names are stable JSON keys.
#[derive(Default, Serialize)]
pub struct Results {
    /// Committed transfers: by adds alone, by an add after a read, and by a plain write.
    adds: u64,
    adds_after_read: u64,
    writes: u64,
    /// Commits whose outcome the check had to settle at the end.
    in_doubt: u64,
    /// Values read outside transactions.
    readings: u64,
    /// Commits with folds.
    folds: u64,
    servers_killed: u64,
    stores_killed: u64,
}

/// A way to read all counters.
type Read = fn(&Run, &View) -> Result<(), Error>;
const READS: [Read; 2] = [Run::get_all, Run::scan_all];

/// What the threads share.
struct Run {
    db: Db,
    table: Table,
    started: Instant,
    ledger: Mutex<Ledger>,
    /// Errors that no kill explains.
    errors: Mutex<Vec<Error>>,
    is_over: AtomicBool,
}

pub fn check<S: Store>(
    args: &HotArgs,
    harness: &Harness,
    store: &Arc<S>,
    restart_store: Option<Restart<'_>>,
) -> Result<Results, CheckError> {
    let violations = &harness.violations;
    let overlooks_writes = harness.bug == Some(InjectedBug::AddOverlooksWrite);
    let commits = Commits { overlooks_writes };
    let folds = Mutex::new(Folds::new(harness.connect()?)?);
    let cleaner = Db::new(store.clone(), commits.around(harness.connect()?));
    // The readers take every other snapshot here, because cached sums would hide a wrong fold.
    cleaner.set_cache_bytes(0);
    let name = StoreName::new("hot").expect("a short name");
    let run = &Run {
        db: Db::new(store.clone(), commits.around(harness.connect()?)),
        table: Table::new("counters").with_adds(),
        started: Instant::now(),
        ledger: Mutex::default(),
        errors: Mutex::default(),
        is_over: false.into(),
    };
    let mut results = Results::default();
    thread::scope(|scope| {
        let _over = SetOnDrop(&run.is_over);
        let mut seeds = harness.random();
        let adders = (1..=args.callers).map(|caller| (Debit::Add, caller % LINGERS_ONE_IN == 0));
        for (debit, lingers) in adders.chain([(Debit::ReadAndAdd, false), (Debit::ReadAndWrite, false)]) {
            let mut random = seeds.fork();
            scope.spawn(move || run.repeat(Duration::ZERO, || run.transfer(debit, lingers, &mut random)));
        }
        for (hold, read) in HOLDS.into_iter().flat_map(|hold| READS.map(|read| (hold, read))) {
            let mut turns = [&run.db, &cleaner].into_iter().cycle();
            scope.spawn(move || run.repeat(PAUSE, || run.read_for(turns.next().expect("a cycle"), hold, read)));
        }
        for _ in 0..CLEANERS {
            scope.spawn(|| run.repeat(CLEAN_PAUSE, || cleaner.clean(&name).map(drop)));
        }
        kill_repeatedly(args, harness, restart_store, &mut results)?;
        harness.wait_until("too few folds or no plain write have happened", || {
            lock(&folds).count() >= FOLDS_MIN && lock(&run.ledger).count(Debit::ReadAndWrite) > 0
        })
    })?;
    // Running totals could hide a wrong fold, but they hold only until a restart.
    harness.kill_and_restart()?;
    results.servers_killed += 1;
    results.in_doubt = settle(&harness.connect()?, &mut lock(&run.ledger))?;
    harness.wait_until("the counters cannot be read at the end", || {
        READS
            .into_iter()
            .flat_map(|read| [(&run.db, read), (&cleaner, read)])
            .try_for_each(|(db, read)| run.read_for(db, Duration::ZERO, read))
            .map_err(|error| run.note(error))
            .is_ok()
    })?;
    let ledger = std::mem::take(&mut *lock(&run.ledger));
    let [adds, adds_after_read, writes] =
        [Debit::Add, Debit::ReadAndAdd, Debit::ReadAndWrite].map(|debit| ledger.count(debit));
    let (readings, folds) = (ledger.readings.len() as u64, lock(&folds).count());
    lock(&run.errors).iter().for_each(|error| violations.add(error));
    history::check(&ledger, violations);
    ledger.verify(violations);
    Ok(Results { adds, adds_after_read, writes, readings, folds, ..results })
}

/// Kills the server at each interval, and the store with it every other time.
fn kill_repeatedly(
    args: &HotArgs,
    harness: &Harness,
    mut restart_store: Option<Restart<'_>>,
    results: &mut Results,
) -> Result<(), CheckError> {
    let (end, every) = (Instant::now() + Duration::from_secs(args.secs), Duration::from_secs(args.kill_every));
    let mut due = Instant::now() + every;
    while Instant::now() < end {
        harness.check_interrupted()?;
        if Instant::now() >= due {
            harness.kill_and_restart()?;
            results.servers_killed += 1;
            if let Some(restart) = restart_store.as_mut().filter(|_| results.servers_killed % 2 == 1) {
                restart()?;
                results.stores_killed += 1;
            }
            due = Instant::now() + every;
        }
        thread::sleep(PAUSE);
    }
    Ok(())
}

/// Resolves the commits in doubt, and returns their number.
fn settle(client: &Client, ledger: &mut Ledger) -> Result<u64, CheckError> {
    for transfer in &ledger.in_doubt {
        match client.settle(transfer.tx)? {
            Status::Committed(csn) => ledger.committed.push((csn, *transfer)),
            Status::Forgotten => return Err(CheckError::Inconclusive("the outcome of a commit is forgotten")),
            _ => {}
        }
    }
    Ok(ledger.in_doubt.len() as u64)
}

fn key(counter: usize) -> [u8; 1] {
    [counter as u8]
}

impl Run {
    fn repeat(&self, pause: Duration, mut step: impl FnMut() -> Result<(), Error>) {
        while !self.is_over.load(Ordering::Relaxed) {
            thread::sleep(step().map_err(|error| self.note(error)).map_or(PAUSE, |()| pause));
        }
    }

    fn note(&self, error: Error) {
        if matches!(error, Error::NotACounter { .. } | Error::Store(StoreError::Corrupt { .. })) || went_back(&error) {
            lock(&self.errors).push(error);
        }
    }

    /// The account of a rank, from 0 for the hottest.
    fn account(&self, rank: u32) -> usize {
        ((self.started.elapsed().as_millis() / HOTTEST_MS) as usize + rank as usize) % ACCOUNTS
    }

    fn transfer(&self, debit: Debit, lingers: bool, random: &mut fastrand::Rng) -> Result<(), Error> {
        let is_skewed = debit == Debit::Add && !lingers;
        if is_skewed && self.started.elapsed().as_millis() / BURST_MS % 2 == 1 {
            thread::sleep(PAUSE);
            return Ok(());
        }
        // A burst chooses each rank half as often as the one before it.
        let mut rank = || if is_skewed { random.u32(..).trailing_zeros() } else { random.u32(..ACCOUNTS as u32) };
        let (from, to, amount) = (self.account(rank()), self.account(rank()), random.i64(1..=100));
        let retry = RetryPolicy { attempts_max: 2, ..RetryPolicy::default() };
        let (options, mut last) = (RunOptions { timeout_ms: Some(TIMEOUT_MS), retry, ..RunOptions::default() }, None);
        let result = self.db.run_with(options, |tx| {
            let read = (debit != Debit::Add).then(|| tx.counter(&self.table, &key(from))).transpose()?;
            match read.filter(|_| debit == Debit::ReadAndWrite) {
                Some(value) => tx.put(&self.table, &key(from), &(value - amount).to_be_bytes())?,
                None => tx.add(&self.table, &key(from), -amount)?,
            }
            tx.add(&self.table, &key(to), amount)?;
            tx.add(&self.table, &key(COMMITS), 1)?;
            if lingers {
                thread::sleep(Duration::from_millis(random.u64(..LINGER_MS_MAX)));
            }
            last =
                Some(Transfer { tx: tx.write_pointer(), snapshot: tx.snapshot().csn, debit, from, to, amount, read });
            Ok(())
        });
        match result {
            Ok(done) => lock(&self.ledger).committed.extend(done.csn.zip(last)),
            Err(error) if error.outcome() == Outcome::Unknown => lock(&self.ledger).in_doubt.extend(last),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Reads one snapshot, at least once, until `hold` has passed.
    fn read_for(&self, db: &Db, hold: Duration, read: Read) -> Result<(), Error> {
        let (until, view) = (Instant::now() + hold, db.snapshot()?);
        loop {
            read(self, &view)?;
            if Instant::now() >= until || self.is_over.load(Ordering::Relaxed) {
                return Ok(());
            }
            thread::sleep(PAUSE);
        }
    }

    /// Records a value at once, since the snapshot may expire before the next one is read.
    fn saw(&self, view: &View, method: &'static str, counter: usize, value: i64) {
        lock(&self.ledger).readings.push(Reading { csn: view.snapshot().csn, method, counter, value });
    }

    /// Goes in the opposite order to a scan.
    fn get_all(&self, view: &View) -> Result<(), Error> {
        for counter in (0..=COMMITS).rev() {
            self.saw(view, "a get", counter, view.counter(&self.table, &key(counter))?);
        }
        Ok(())
    }

    fn scan_all(&self, view: &View) -> Result<(), Error> {
        let mut absent: BTreeSet<_> = (0..=COMMITS).collect();
        for entry in view.scan(&self.table, ..)? {
            let Entry { key, value, .. } = entry?;
            let counter = usize::from(key[0]);
            absent.remove(&counter);
            self.saw(view, "a scan", counter, i64::from_be_bytes(value.try_into().expect("a counter has 8 bytes")));
        }
        absent.into_iter().for_each(|counter| self.saw(view, "a scan", counter, 0));
        Ok(())
    }
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_counts(
            f,
            [
                ("transfers by adds", self.adds),
                ("transfers by an add after a read", self.adds_after_read),
                ("transfers by a plain write", self.writes),
                ("commits settled at the end", self.in_doubt),
                ("values read in snapshots", self.readings),
                ("folds", self.folds),
                ("servers killed", self.servers_killed),
                ("stores killed", self.stores_killed),
            ],
        )
    }
}
