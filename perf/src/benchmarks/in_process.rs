//! The benchmarks without sockets or disks: P1, P2, P3, P7, P11, P12.
//!
//! The sequencer is the embedded one over memory storage: its records are encoded, grouped, digested, written and
//! published as on a disk, without the wait.

use std::collections::VecDeque;
use std::iter::zip;
use std::time::{Duration, Instant};

use seriatim_core::{BeginOptions, ChangeSet, CommitError, Scratch, WritePointer};
use seriatim_net::{Embedded, Options};
use seriatim_wal::{GROUP_HEADER_BYTES, Log, MemoryStorage};

use super::{Pair, Sizes};
use crate::baseline::table::Table;
use crate::error::{Error, refused};
use crate::keys::Keys;
use crate::preload::BEGIN;
use crate::rng::seed_of;

/// Size of the key space: large enough that conflicts are negligible.
const KEYS: u64 = 1 << 48;
/// Change IDs per transaction.
pub(super) const WRITES: u32 = 4;
/// Transactions of a turn.
const TURN: usize = 64;
/// Change IDs per transaction while the index is prefilled.
const FILL_WRITES: u32 = 64;

/// An embedded sequencer over memory storage.
struct Harness {
    sequencer: Embedded,
    options: Options,
}

/// Options that put the conflict index in huge pages, as `seriatim serve` does.
pub(crate) fn server_options() -> Options {
    let mut options = Options::default();
    options.limits.large_pages = true;
    options
}

impl Harness {
    /// Prefills the conflict index, which has 16 million slots by default, with `ids` change IDs.
    fn filled(storage: MemoryStorage, seed: u64, ids: u64) -> Result<Harness, Error> {
        let options = server_options();
        let (sequencer, _) = Embedded::over(Box::new(storage), &options)?;
        let harness = Harness { sequencer, options };
        let mut driver = Driver::new(&harness.sequencer, seed_of(seed, 1), FILL_WRITES);
        for _ in 0..ids / (TURN as u64 * u64::from(FILL_WRITES)) {
            driver.turn(TURN)?;
        }
        Ok(harness)
    }

    /// Prefills the index to more than half.
    fn usual(sizes: &Sizes) -> Result<Harness, Error> {
        Harness::filled(MemoryStorage::new(), sizes.seed, 12_000_000)
    }
}

/// One thread's turns: begin some transactions, draw their ids, commit them, wait once.
pub(crate) struct Driver<'s> {
    sequencer: &'s Embedded,
    keys: Keys,
    transactions: Vec<WritePointer>,
    changes: Vec<ChangeSet>,
    scratch: Scratch,
}

impl<'s> Driver<'s> {
    pub(crate) fn new(sequencer: &'s Embedded, seed: u64, writes: u32) -> Driver<'s> {
        let keys = Keys::new(seed, KEYS, writes);
        Driver { sequencer, keys, transactions: Vec::new(), changes: Vec::new(), scratch: Scratch::default() }
    }

    /// Begins `count` transactions in one block. Appends them to the list to commit next, and returns that list.
    pub(crate) fn begin(&mut self, count: usize) -> Result<&mut Vec<WritePointer>, Error> {
        let begun = self.sequencer.begin_many(&BEGIN, count as u32).map_err(refused)?;
        self.transactions.extend((0..count as u64).map(|index| WritePointer(begun.first.0 + index)));
        Ok(&mut self.transactions)
    }

    /// Commits the pending transactions and returns the errors of those refused.
    pub(crate) fn commit(&mut self) -> Result<Vec<CommitError>, Error> {
        while self.changes.len() < self.transactions.len() {
            self.changes.push(ChangeSet::default());
        }
        let changes = &mut self.changes[..self.transactions.len()];
        changes.iter_mut().for_each(|changes| self.keys.fill(changes));
        let (sequencer, changes) = (self.sequencer, &*changes);
        let commits = zip(&self.transactions, changes).map(|(tx, own)| (*tx, own));
        let outcomes = sequencer.commit_many(commits, &mut self.scratch)?;
        let mut errors = Vec::new();
        for (tx, outcome) in zip(self.transactions.drain(..), outcomes) {
            if let Err(error) = outcome {
                errors.push(error);
                sequencer.abort(tx).map_err(refused)?;
            }
        }
        Ok(errors)
    }

    /// A turn of `count` transactions, all of which are to commit.
    pub(crate) fn turn(&mut self, count: usize) -> Result<(), Error> {
        self.begin(count)?;
        self.commit().map(drop)
    }

    /// A turn whose transactions are begun one by one.
    fn turn_one_by_one(&mut self) -> Result<(), Error> {
        for _ in 0..TURN {
            self.begin(1)?;
        }
        self.commit().map(drop)
    }
}

/// Repeats `turn`, of `count` transactions, for about `side`. Returns transactions per second.
pub(crate) fn rate(side: Duration, count: usize, mut turn: impl FnMut() -> Result<(), Error>) -> Result<f64, Error> {
    let (started, mut turns) = (Instant::now(), 0u64);
    loop {
        turn()?;
        turns += 1;
        let elapsed = started.elapsed();
        if elapsed >= side {
            return Ok((turns * count as u64) as f64 / elapsed.as_secs_f64());
        }
    }
}

/// Calls `share` with each thread's index on `threads` threads, and sums the rates.
pub(crate) fn rate_on(threads: u64, share: impl Fn(u64) -> Result<f64, Error> + Sync) -> Result<f64, Error> {
    std::thread::scope(|scope| {
        let share = &share;
        let shares: Vec<_> = (0..threads).map(|thread| scope.spawn(move || share(thread))).collect();
        let joined = shares.into_iter().map(|share| share.join());
        joined.map(|share| share.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).sum()
    })
}

/// P1: against the same table without a sequencer.
struct AgainstTable {
    harness: Harness,
    table: Table,
    side: Duration,
    seed: u64,
    one_by_one: bool,
}

fn against_table(sizes: &Sizes, one_by_one: bool) -> Result<Box<dyn Pair>, Error> {
    let harness = Harness::usual(sizes)?;
    let table = Table::half_full(harness.options.limits.conflict_index_bytes, sizes.seed);
    Ok(Box::new(AgainstTable { harness, table, side: sizes.side, seed: sizes.seed, one_by_one }))
}

/// P1.
pub(super) fn turns(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    against_table(sizes, false)
}

/// P1, one by one.
pub(super) fn one_by_one(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    against_table(sizes, true)
}

impl Pair for AgainstTable {
    fn baseline(&mut self) -> Result<f64, Error> {
        self.seed += 1;
        let mut keys = Keys::new(seed_of(self.seed, 2), KEYS, WRITES);
        rate(self.side, TURN, || {
            for _ in 0..TURN {
                self.table.transaction(&keys.next().writes);
            }
            Ok(())
        })
    }

    fn product(&mut self) -> Result<f64, Error> {
        let mut driver = Driver::new(&self.harness.sequencer, seed_of(self.seed, 3), WRITES);
        let one_by_one = self.one_by_one;
        rate(self.side, TURN, || if one_by_one { driver.turn_one_by_one() } else { driver.turn(TURN) })
    }
}

/// P2 and P3: a sequencer with open or invalid transactions against one without.
struct AgainstUsual {
    usual: Harness,
    burdened: Harness,
    /// Transactions held open.
    open: Vec<WritePointer>,
    /// Whether open transactions commit in random order and are replaced by new ones.
    rolling: bool,
    side: Duration,
    rng: fastrand::Rng,
}

/// P2.
pub(super) fn many_open(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    const OPEN: usize = 10_000;
    const INVALID: usize = 1_000_000;
    let (usual, burdened) = (Harness::usual(sizes)?, Harness::usual(sizes)?);
    let mut driver = Driver::new(&burdened.sequencer, seed_of(sizes.seed, 4), WRITES);
    for _ in 0..INVALID / 1_000 {
        driver.begin(1_000)?;
        for tx in std::mem::take(&mut driver.transactions) {
            burdened.sequencer.invalidate(tx).map_err(refused)?;
        }
    }
    driver.begin(OPEN)?;
    let open = driver.transactions;
    let rng = fastrand::Rng::with_seed(sizes.seed);
    Ok(Box::new(AgainstUsual { usual, burdened, open, rolling: true, side: sizes.side, rng }))
}

/// P3.
pub(super) fn one_open(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    const COMMITS: usize = 1_000_000;
    let (usual, burdened) = (Harness::usual(sizes)?, Harness::usual(sizes)?);
    let options = BeginOptions { timeout_ms: Some(3_600_000), ..BEGIN };
    let open = vec![burdened.sequencer.begin(&options).map_err(refused)?.first];
    for harness in [&usual, &burdened] {
        let mut driver = Driver::new(&harness.sequencer, seed_of(sizes.seed, 5), WRITES);
        for _ in 0..COMMITS / TURN {
            driver.turn(TURN)?;
        }
    }
    let rng = fastrand::Rng::with_seed(sizes.seed);
    Ok(Box::new(AgainstUsual { usual, burdened, open, rolling: false, side: sizes.side, rng }))
}

impl Pair for AgainstUsual {
    fn baseline(&mut self) -> Result<f64, Error> {
        let mut driver = Driver::new(&self.usual.sequencer, self.rng.u64(..), WRITES);
        rate(self.side, TURN, || driver.turn(TURN))
    }

    fn product(&mut self) -> Result<f64, Error> {
        let mut driver = Driver::new(&self.burdened.sequencer, self.rng.u64(..), WRITES);
        let (open, rng, rolling) = (&mut self.open, &mut self.rng, self.rolling);
        rate(self.side, TURN, || {
            driver.begin(TURN)?;
            if rolling {
                for tx in &mut driver.transactions {
                    let place = rng.usize(..open.len());
                    std::mem::swap(tx, &mut open[place]);
                }
            }
            driver.commit().map(drop)
        })
    }
}

/// P12.
struct TwoThreads {
    harness: Harness,
    side: Duration,
    seed: u64,
    /// Transactions of a turn.
    turn: usize,
}

/// P12: two threads against one, on one sequencer.
pub(super) fn two_threads<const TURN: usize>(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    let harness = Harness::usual(sizes)?;
    // Until the log in memory reuses its segments, the log writer spends half of its time in page faults.
    let mut driver = Driver::new(&harness.sequencer, seed_of(sizes.seed, 9), WRITES);
    rate(8 * sizes.side, TURN, || driver.turn(TURN))?;
    Ok(Box::new(TwoThreads { harness, side: sizes.side, seed: sizes.seed, turn: TURN }))
}

impl TwoThreads {
    fn on(&mut self, threads: u64) -> Result<f64, Error> {
        self.seed += threads;
        let (sequencer, side, seed, turn) = (&self.harness.sequencer, self.side, self.seed, self.turn);
        rate_on(threads, |thread| {
            let mut driver = Driver::new(sequencer, seed_of(seed, 10 + thread), WRITES);
            rate(side, turn, || driver.turn(turn))
        })
    }
}

impl Pair for TwoThreads {
    fn baseline(&mut self) -> Result<f64, Error> {
        self.on(1)
    }

    fn product(&mut self) -> Result<f64, Error> {
        self.on(2)
    }
}

/// P7.
struct LogBytes {
    seed: u64,
    note: Option<String>,
}

/// P7: bytes of the log for each transaction, without the padding of its groups.
pub(super) fn log_bytes(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    Ok(Box::new(LogBytes { seed: sizes.seed, note: None }))
}

impl Pair for LogBytes {
    fn baseline(&mut self) -> Result<f64, Error> {
        Ok(f64::from(8 * WRITES + 16))
    }

    fn product(&mut self) -> Result<f64, Error> {
        const TURNS: u64 = 1_000;
        let storage = MemoryStorage::new();
        let options = Options::default();
        let (sequencer, _) = Embedded::over(Box::new(storage.clone()), &options)?;
        let mut driver = Driver::new(&sequencer, self.seed, WRITES);
        for _ in 0..TURNS {
            driver.turn(TURN)?;
        }
        drop(sequencer);
        let open = |error: seriatim_wal::OpenError| Error::Refused(error.to_string());
        let (_log, recovered) = Log::open(storage, options.log).map_err(open)?;
        let (mut bytes, mut padded) = (0, 0);
        for group in recovered.groups().filter(|group| group.header().records > 0) {
            bytes += GROUP_HEADER_BYTES + group.header().payload_bytes as usize;
            padded += group.header().padded_bytes();
        }
        let each = |bytes: usize| bytes as f64 / (TURNS * TURN as u64) as f64;
        self.note = Some(format!("with padding {:.1} bytes", each(padded)));
        Ok(each(bytes))
    }

    fn note(&self) -> Option<String> {
        self.note.clone()
    }
}

/// P11.
struct TooOld {
    harness: Harness,
    seed: u64,
    note: Option<String>,
}

/// IDs that fill the buckets of the default index: six for each, which holds four.
const FULL_INDEX_IDS: u64 = 24_000_000;
/// Commits of five seconds at 100 000 a second.
const AGE: u64 = 500_000;
/// The share that the design allows.
const TOO_OLD_MAX: f64 = 0.001;

/// P11: the share of transactions refused as too old after [`AGE`] commits. Age is counted in commits, so the load is
/// not paced.
pub(super) fn too_old(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    let harness = Harness::filled(MemoryStorage::new(), sizes.seed, FULL_INDEX_IDS)?;
    Ok(Box::new(TooOld { harness, seed: sizes.seed, note: None }))
}

impl Pair for TooOld {
    fn baseline(&mut self) -> Result<f64, Error> {
        Ok(TOO_OLD_MAX)
    }

    fn product(&mut self) -> Result<f64, Error> {
        /// Transactions per turn that are held until they reach the age.
        const WAITING: usize = 4;
        self.seed += 1;
        let mut driver = Driver::new(&self.harness.sequencer, seed_of(self.seed, 6), WRITES);
        let (mut old, mut commits, mut tried, mut too_old) = (VecDeque::new(), 0, 0u64, 0u64);
        while tried < 100_000 {
            driver.begin(TURN)?;
            old.extend(driver.transactions.drain(TURN - WAITING..).map(|tx| (tx, commits)));
            commits += driver.transactions.len() as u64 - driver.commit()?.len() as u64;
            while let Some((tx, _)) = old.pop_front_if(|(_, begun)| commits - *begun >= AGE) {
                driver.transactions.push(tx);
            }
            tried += driver.transactions.len() as u64;
            let refusals = driver.commit()?;
            too_old += refusals.iter().filter(|error| matches!(error, CommitError::TooOld { .. })).count() as u64;
        }
        for (tx, _) in old {
            self.harness.sequencer.abort(tx).map_err(refused)?;
        }
        self.note = Some(format!("{too_old} of {tried} in the last round"));
        Ok(too_old as f64 / tried as f64)
    }

    fn note(&self) -> Option<String> {
        self.note.clone()
    }
}
