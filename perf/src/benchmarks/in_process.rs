//! The benchmarks without sockets or disks: P1, P2, P3, P7, P11, P12.
//!
//! The sequencer is the embedded one over memory storage: its records are encoded, grouped, digested, written and
//! published as on a disk, without the wait.

use std::collections::VecDeque;
use std::iter::zip;
use std::time::{Duration, Instant};

use seriatim_core::{BeginOptions, ChangeSet, CommitError, Scratch, WritePointer};
use seriatim_load::error::{Error, refused};
use seriatim_load::keys::Keys;
use seriatim_load::preload::BEGIN;
use seriatim_load::rng::seed_of;
use seriatim_net::{Embedded, EmbeddedError, Options};
use seriatim_wal::{GROUP_HEADER_BYTES, Log, MemoryStorage};

use super::{Pass, Round, Sizes};
use crate::baseline::table::Table;

/// Size of the key space: large enough that conflicts are negligible.
pub(crate) const KEYS: u64 = 1 << 48;
/// Change IDs per transaction.
pub(super) const WRITES: u32 = 4;
/// Transactions of a turn.
const TURN: usize = 64;
/// Change IDs per transaction while the index is prefilled.
const FILL_WRITES: u32 = 64;

/// Options that put the conflict index in huge pages, as `seriatim serve` does.
pub(crate) fn server_options() -> Options {
    let mut options = Options::default();
    options.limits.large_pages = true;
    options
}

/// An embedded sequencer over memory storage. Its conflict index, which has 16 million slots, is prefilled with `ids`
/// change IDs.
fn filled(seed: u64, ids: u64) -> Result<Embedded, Error> {
    let (sequencer, _) = Embedded::over(Box::new(MemoryStorage::new()), &server_options())?;
    let mut driver = Driver::new(&sequencer, seed_of(seed, 1), FILL_WRITES);
    for _ in 0..ids / (TURN as u64 * u64::from(FILL_WRITES)) {
        driver.turn(TURN)?;
    }
    Ok(sequencer)
}

/// Prefills the index to more than half.
fn half_full(seed: u64) -> Result<Embedded, Error> {
    filled(seed, 12_000_000)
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
        if let ([tx], [own]) = (&self.transactions[..], changes) {
            let tx = *tx;
            self.transactions.clear();
            return match sequencer.commit(tx, own) {
                Ok(_) => Ok(Vec::new()),
                Err(EmbeddedError::Refused(error)) => {
                    sequencer.abort_after_rollback(tx).map(|_| vec![error]).map_err(refused)
                }
                Err(EmbeddedError::Failed(failure)) => Err(failure.into()),
            };
        }
        let commits = zip(&self.transactions, changes).map(|(tx, own)| (*tx, own));
        let outcomes = sequencer.commit_many(commits, &mut self.scratch)?;
        let mut errors = Vec::new();
        for (tx, outcome) in zip(self.transactions.drain(..), outcomes) {
            if let Err(error) = outcome {
                errors.push(error);
                sequencer.abort_after_rollback(tx).map_err(refused)?;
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

/// Calls `share` with each thread's index on `threads` threads, and sums the results.
pub(crate) fn sum_on(threads: u64, share: impl Fn(u64) -> Result<f64, Error> + Sync) -> Result<f64, Error> {
    std::thread::scope(|scope| {
        let share = &share;
        let shares: Vec<_> = (0..threads).map(|thread| scope.spawn(move || share(thread))).collect();
        let joined = shares.into_iter().map(|share| share.join());
        joined.map(|share| share.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).sum()
    })
}

/// P1: against the same table without a sequencer.
pub(super) fn turns(pass: &mut Pass<'_>) -> Result<(), Error> {
    against_table(pass, |driver| driver.turn(TURN))
}

/// P1, one by one.
pub(super) fn one_by_one(pass: &mut Pass<'_>) -> Result<(), Error> {
    against_table(pass, |driver| driver.turn_one_by_one())
}

fn against_table(pass: &mut Pass<'_>, turn: impl Fn(&mut Driver<'_>) -> Result<(), Error>) -> Result<(), Error> {
    let Sizes { side, mut seed, .. } = pass.sizes;
    let sequencer = half_full(seed)?;
    let mut table = Table::half_full(server_options().limits.conflict_index_bytes, seed);
    pass.rounds(|| {
        seed += 1;
        let mut keys = Keys::new(seed_of(seed, 2), KEYS, WRITES);
        let baseline = rate(side, TURN, || {
            for _ in 0..TURN {
                table.transaction(&keys.next_set().writes);
            }
            Ok(())
        })?;
        let mut driver = Driver::new(&sequencer, seed_of(seed, 3), WRITES);
        Ok(Round { baseline, product: rate(side, TURN, || turn(&mut driver))? })
    })
}

/// P2: the open transactions commit in random order, and are replaced by new ones.
pub(super) fn many_open(pass: &mut Pass<'_>) -> Result<(), Error> {
    const OPEN: usize = 10_000;
    const INVALID: usize = 1_000_000;
    let seed = pass.sizes.seed;
    let (usual, burdened) = (half_full(seed)?, half_full(seed)?);
    let mut driver = Driver::new(&burdened, seed_of(seed, 4), WRITES);
    for _ in 0..INVALID / 1_000 {
        for tx in driver.begin(1_000)?.drain(..) {
            burdened.invalidate(tx).map_err(refused)?;
        }
    }
    let mut open = std::mem::take(driver.begin(OPEN)?);
    against_usual(pass, &usual, &burdened, |begun, rng| {
        for tx in begun {
            let place = rng.usize(..open.len());
            std::mem::swap(tx, &mut open[place]);
        }
    })
}

/// P3.
pub(super) fn one_open(pass: &mut Pass<'_>) -> Result<(), Error> {
    const COMMITS: usize = 1_000_000;
    let seed = pass.sizes.seed;
    let (usual, burdened) = (half_full(seed)?, half_full(seed)?);
    burdened.begin(&BeginOptions { timeout_ms: Some(3_600_000), ..BEGIN }).map_err(refused)?;
    for sequencer in [&usual, &burdened] {
        let mut driver = Driver::new(sequencer, seed_of(seed, 5), WRITES);
        for _ in 0..COMMITS / TURN {
            driver.turn(TURN)?;
        }
    }
    against_usual(pass, &usual, &burdened, |_, _| {})
}

/// A sequencer with open or invalid transactions against one without. `exchange` may replace the transactions that a
/// turn has begun by others to commit.
fn against_usual(
    pass: &mut Pass<'_>,
    usual: &Embedded,
    burdened: &Embedded,
    mut exchange: impl FnMut(&mut [WritePointer], &mut fastrand::Rng),
) -> Result<(), Error> {
    let (side, mut rng) = (pass.sizes.side, fastrand::Rng::with_seed(pass.sizes.seed));
    pass.rounds(|| {
        let mut driver = Driver::new(usual, rng.u64(..), WRITES);
        let baseline = rate(side, TURN, || driver.turn(TURN))?;
        let mut driver = Driver::new(burdened, rng.u64(..), WRITES);
        let product = rate(side, TURN, || {
            exchange(driver.begin(TURN)?, &mut rng);
            driver.commit().map(drop)
        })?;
        Ok(Round { baseline, product })
    })
}

/// P12: two threads on one sequencer, against two with one each.
pub(super) fn shared(pass: &mut Pass<'_>) -> Result<(), Error> {
    against_separate(pass, 2, 16)
}

/// Two threads on one sequencer against one thread, with `TURN` transactions in a turn.
pub(super) fn two_threads<const TURN: usize>(pass: &mut Pass<'_>) -> Result<(), Error> {
    against_separate(pass, 1, TURN)
}

/// The baseline has `separate` threads, each with a sequencer of its own.
fn against_separate(pass: &mut Pass<'_>, separate: u64, turn: usize) -> Result<(), Error> {
    let Sizes { side, mut seed, .. } = pass.sizes;
    let sequencers = (0..separate).map(|_| half_full(seed)).collect::<Result<Vec<_>, _>>()?;
    let mut on = |threads, used, time| {
        seed += threads;
        sum_on(threads, |thread| {
            let mut driver = Driver::new(&sequencers[(thread % used) as usize], seed_of(seed, 10 + thread), WRITES);
            rate(time, turn, || driver.turn(turn))
        })
    };
    // Until the log in memory reuses its segments, the log writer spends half of its time in page faults.
    on(separate, separate, 8 * side)?;
    pass.rounds(|| Ok(Round { baseline: on(separate, separate, side)?, product: on(2, 1, side)? }))
}

/// P7: bytes of the log for each transaction, without the padding of its groups.
pub(super) fn log_bytes(pass: &mut Pass<'_>) -> Result<(), Error> {
    const TURNS: u64 = 1_000;
    let each = |bytes: usize| bytes as f64 / (TURNS * TURN as u64) as f64;
    let (seed, mut padded) = (pass.sizes.seed, 0);
    pass.rounds(|| {
        let (storage, options) = (MemoryStorage::new(), Options::default());
        let (sequencer, _) = Embedded::over(Box::new(storage.clone()), &options)?;
        let mut driver = Driver::new(&sequencer, seed, WRITES);
        for _ in 0..TURNS {
            driver.turn(TURN)?;
        }
        drop(sequencer);
        let (_log, recovered) = Log::open(storage, options.log).map_err(|error| Error::Refused(error.to_string()))?;
        let groups = || recovered.groups().filter(|group| group.header().records > 0);
        padded = groups().map(|group| group.header().padded_bytes()).sum();
        let bytes = groups().map(|group| GROUP_HEADER_BYTES + group.header().payload_bytes as usize).sum();
        Ok(Round { baseline: f64::from(8 * WRITES + 16), product: each(bytes) })
    })?;
    pass.note(format!("with padding {:.1} bytes", each(padded)));
    Ok(())
}

/// P11: the share of transactions refused as too old. Age is counted in commits, so the load is not paced.
pub(super) fn too_old(pass: &mut Pass<'_>) -> Result<(), Error> {
    /// IDs that fill the buckets of the default index: six for each, which holds four.
    const FULL_INDEX_IDS: u64 = 24_000_000;
    /// Commits of five seconds at 100 000 a second.
    const AGE: u64 = 500_000;
    /// The share that the design allows.
    const TOO_OLD_MAX: f64 = 0.001;
    /// Transactions per turn that are held until they reach the age.
    const WAITING: usize = 4;
    let (mut seed, mut tried, mut too_old) = (pass.sizes.seed, 0, 0);
    let sequencer = filled(seed, FULL_INDEX_IDS)?;
    pass.rounds(|| {
        (seed, tried, too_old) = (seed + 1, 0, 0);
        let mut driver = Driver::new(&sequencer, seed_of(seed, 6), WRITES);
        let (mut old, mut commits) = (VecDeque::new(), 0);
        while tried < 100_000 {
            old.extend(driver.begin(TURN)?.drain(TURN - WAITING..).map(|tx| (tx, commits)));
            commits += driver.transactions.len() as u64 - driver.commit()?.len() as u64;
            while let Some((tx, _)) = old.pop_front_if(|(_, begun)| commits - *begun >= AGE) {
                driver.transactions.push(tx);
            }
            tried += driver.transactions.len();
            too_old += driver.commit()?.iter().filter(|error| matches!(error, CommitError::TooOld { .. })).count();
        }
        for (tx, _) in old {
            sequencer.abort_after_rollback(tx).map_err(refused)?;
        }
        Ok(Round { baseline: TOO_OLD_MAX, product: too_old as f64 / tried as f64 })
    })?;
    pass.note(format!("{too_old} of {tried} in the last round"));
    Ok(())
}
