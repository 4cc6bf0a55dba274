//! The load of `check feed`: transfers with a counter, a deletion and a message, from threads that share a `Db`.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::feed::PIECE_BYTES_MAX;
use seriatim_kv::{Db, Error, RetryPolicy, RunOptions, Table, Tx};

use crate::bank::accounts::{AMOUNT_MAX, Bank, Transfer, TransferId};
use crate::clients::record;
use crate::error::{CheckError, running};
use crate::harness::threads::alongside;

/// Enough that conflicts are rare.
const ACCOUNTS: Range<u32> = 0..5_000;
/// A transfer deletes the ledger row of the one this many before it, so that the tables do not grow.
const LEDGER_ROWS: u64 = 20;
/// The interval between the transactions that take several pieces.
const LARGE_EVERY: Duration = Duration::from_millis(500);

/// How fast the callers commit, and what.
#[derive(Clone, Copy)]
pub struct Pace {
    /// Of all callers together; `None` for as many as they can.
    pub per_s: Option<u64>,
    /// The size of each transaction's message.
    pub message_bytes: usize,
    /// The first caller sometimes writes more than a piece.
    pub has_large: bool,
}

impl Pace {
    pub const FULL: Pace = Pace { per_s: None, message_bytes: 16, has_large: false };
}

/// A commit as its caller saw it.
#[derive(Clone, Copy)]
pub struct Acknowledged {
    pub csn: u64,
    pub tx: u64,
    /// The time by [`record::now`].
    pub at: u64,
    /// The time of its whole transaction.
    pub took: Duration,
    /// The number of its changes and messages.
    pub parts: usize,
    pub is_large: bool,
}

/// The highest commit number.
pub fn newest(all: &[Acknowledged]) -> u64 {
    all.iter().map(|ack| ack.csn).max().unwrap_or(0)
}

/// The database and its tables.
pub struct Load<'a> {
    pub db: &'a Db,
    /// The commit number of the transaction that opened the accounts.
    pub opening: u64,
    bank: Bank,
    totals: Table,
    blobs: Table,
    callers: u32,
    /// Callers that were ever started.
    started: AtomicU32,
    seed: u64,
}

impl<'a> Load<'a> {
    /// Opens the accounts.
    pub fn open(db: &'a Db, callers: u32, seed: u64) -> Result<Load<'a>, CheckError> {
        let (bank, totals, blobs) = (Bank::new(ACCOUNTS.end), Table::new("totals").with_adds(), Table::new("blobs"));
        let opening = bank.open(db).map_err(running("open the accounts"))?[0].csn.expect("it writes").0;
        Ok(Load { db, opening, bank, totals, blobs, callers, started: AtomicU32::new(0), seed })
    }

    /// All tables; the last has counters.
    pub fn tables(&self) -> [&Table; 4] {
        [&self.bank.accounts, &self.bank.ledger, &self.blobs, &self.totals]
    }

    /// Commits until `control` returns. Nothing that the check does to a consumer may make a commit fail.
    pub fn run(
        &self,
        pace: Pace,
        control: impl FnOnce() -> Result<(), CheckError>,
    ) -> Result<Vec<Acknowledged>, CheckError> {
        let call = |caller, is_over: &AtomicBool| {
            self.call(Pace { has_large: pace.has_large && caller == 0, ..pace }, is_over)
        };
        let (called, ()) = alongside(0..self.callers, call, control)?;
        let called = called.into_iter().zip(0..).map(|(acknowledged, number)| {
            acknowledged.map_err(|error| CheckError::Client { number, why: error.to_string() })
        });
        Ok(called.collect::<Result<Vec<_>, _>>()?.concat())
    }

    fn call(&self, pace: Pace, is_over: &AtomicBool) -> Result<Vec<Acknowledged>, Error> {
        let client = self.started.fetch_add(1, Ordering::Relaxed);
        let (mut random, mut all) = (fastrand::Rng::with_seed(self.seed.wrapping_add(client.into())), Vec::new());
        let pause =
            pace.per_s.map_or(Duration::ZERO, |per_s| Duration::from_secs_f64(f64::from(self.callers) / per_s as f64));
        let (mut due, mut large_due) = (Instant::now() + pause.mul_f64(random.f64()), Instant::now());
        let options = RunOptions {
            retry: RetryPolicy { attempts_max: 1_000, ..RetryPolicy::default() },
            ..RunOptions::default()
        };
        let message = vec![client as u8; pace.message_bytes];
        // At least one, since a pause of the host can cover a short phase.
        for sequence in (0..).take_while(|sequence| *sequence == 0 || !is_over.load(Ordering::Relaxed)) {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            due += pause;
            let is_large = pace.has_large && Instant::now() >= large_due;
            let from = random.u32(ACCOUNTS);
            let plan = Transfer {
                from,
                to: (from + random.u32(1..ACCOUNTS.end)) % ACCOUNTS.end,
                amount: random.u64(1..=AMOUNT_MAX),
            };
            let began = Instant::now();
            let done = self.db.run_with(options, |tx| {
                tx.emit("transfers", &message)?;
                Ok(1 + self.write(tx, TransferId { client, sequence }, plan, is_large)?)
            })?;
            let (csn, at) = (done.csn.expect("a transfer writes").0, record::now());
            all.push(Acknowledged { csn, tx: done.tx.0, at, took: began.elapsed(), parts: done.value, is_large });
            if is_large {
                large_due = Instant::now() + LARGE_EVERY;
            }
        }
        Ok(all)
    }

    /// Returns the number of its changes.
    fn write(&self, tx: &mut Tx<'_>, id: TransferId, plan: Transfer, is_large: bool) -> Result<usize, Error> {
        let moved = self.bank.transfer(tx, id, plan)?.transfer.amount;
        tx.add(&self.totals, &id.client.to_be_bytes(), 1 + moved.cast_signed())?;
        let old = id.sequence.checked_sub(LEDGER_ROWS).map(|sequence| TransferId { sequence, ..id });
        old.iter().try_for_each(|old| tx.delete(&self.bank.ledger, &old.key()))?;
        let blobs = if is_large { 0..3 } else { 0..0 };
        blobs.clone().try_for_each(|key| tx.put(&self.blobs, &[key], &vec![id.sequence as u8; PIECE_BYTES_MAX / 2]))?;
        Ok(4 + usize::from(old.is_some()) + blobs.len())
    }
}
