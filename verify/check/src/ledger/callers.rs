//! The load: callers that pay, and a reader that follows the appended entries.

use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use seriatim_client::tables::{Condition, PendingNumber, RunOptions, Selection, Tables, Tx};
use seriatim_client::{Error, tuple};
use seriatim_console::output::chain;
use seriatim_core::{CommitNumber, WritePointer};
use seriatim_kit::{TIMEOUT, poll};

use crate::clients::record;
use crate::error::CheckError;
use crate::harness::report::Violations;
use crate::harness::threads::lock;

pub const BALANCES: &str = "balances";
pub const IDS: &str = "ids";
pub const ENTRIES: &str = "entries";
pub const HOT: &str = "hot";
/// The account on the other side of every payment. It has no bound.
pub const OTHER: &str = "other";
/// The payments of one sync often cross either end together.
pub const BOUNDS: RangeInclusive<i64> = 0..=150;
const AMOUNT_MAX: i64 = 30;
const PAUSE: Duration = Duration::from_millis(5);

/// What one thread does.
pub enum Task {
    Pay(fastrand::Rng),
    Read,
}

/// What a caller asks for.
#[derive(Clone, Copy)]
pub struct Order {
    /// Tells this order from others with the same ID. It is the value of all that the order writes.
    pub serial: u64,
    pub id: u64,
    /// The change of the hot account.
    pub amount: i64,
    /// An add without a bound is not tested, but the bounds of others must count it.
    pub is_bounded: bool,
    pub appends: bool,
    /// Such a transaction has an older snapshot, and conflicts of its own.
    reads_first: bool,
}

/// How a payment has ended.
pub enum End {
    /// The numbers are `None` if the order has not asked for them, or its outcome had to be settled.
    Committed {
        tx: WritePointer,
        csn: CommitNumber,
        total: Option<i64>,
        number: Option<i64>,
    },
    OutOfBounds {
        found: i64,
    },
    UsedId,
    /// It has not committed, because of a fault or of conflicts.
    Failed,
}

pub struct Payment {
    pub order: Order,
    pub end: End,
    pub sent: u64,
    /// `None` if the outcome had to be settled.
    pub answered: Option<u64>,
}

/// An appended row: its number, and the serial of its order.
pub type Entry = (i64, u64);

/// What the threads share.
pub struct Work<'a> {
    violations: &'a Violations,
    last_serial: AtomicU64,
    committed: AtomicU64,
    payments: Mutex<Vec<Payment>>,
    followed: Mutex<Vec<Entry>>,
}

impl Order {
    fn write(self, tx: &Tx) -> Result<[Option<PendingNumber>; 2], Error> {
        let value = self.serial.to_string();
        if self.reads_first {
            tx.get(IDS, "no ID")?;
        }
        tx.insert(IDS, self.id.to_string(), &value)?;
        let total = match self.is_bounded {
            true => Some(tx.add_and_get(BALANCES, HOT, self.amount, BOUNDS)?),
            false => tx.add(BALANCES, HOT, self.amount).map(|()| None)?,
        };
        tx.add(BALANCES, OTHER, -self.amount)?;
        Ok([total, self.appends.then(|| tx.append(ENTRIES, (HOT,), &value)).transpose()?])
    }
}

impl<'a> Work<'a> {
    pub fn new(violations: &'a Violations) -> Work<'a> {
        let (last_serial, committed, payments, followed) = Default::default();
        Work { violations, last_serial, committed, payments, followed }
    }

    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }

    /// All payments, and the entries that the reader has met.
    pub fn into_parts(self) -> (Vec<Payment>, Vec<Entry>) {
        (std::mem::take(&mut *lock(&self.payments)), std::mem::take(&mut *lock(&self.followed)))
    }

    pub fn run(&self, db: &Tables, mut task: Task, is_over: &AtomicBool) -> Result<(), CheckError> {
        while !is_over.load(Ordering::SeqCst) {
            match &mut task {
                Task::Pay(random) => {
                    let payment = self.pay(db, self.draw(random))?;
                    self.committed.fetch_add(matches!(payment.end, End::Committed { .. }).into(), Ordering::Relaxed);
                    lock(&self.payments).push(payment);
                }
                Task::Read => {
                    // A read that a fault has stopped is simply made again.
                    drop(follow(db, &mut lock(&self.followed)));
                    thread::sleep(PAUSE);
                }
            }
        }
        Ok(())
    }

    fn draw(&self, random: &mut fastrand::Rng) -> Order {
        let serial = self.last_serial.fetch_add(1, Ordering::Relaxed) + 1;
        // The ID of one of the last orders is still under way, and an older one is in the store.
        let id = match random.u8(..16) {
            0 => serial.saturating_sub(random.u64(1..8)),
            1 => random.u64(..serial),
            _ => serial,
        };
        let is_bounded = random.u8(..8) > 0;
        // Adds without a bound are small, so that they never take the balance far from the bounds.
        let amount_max = if is_bounded { AMOUNT_MAX } else { 1 };
        let amount = random.i64(1..=amount_max) * if random.bool() { 1 } else { -1 };
        Order { serial, id, amount, is_bounded, appends: random.bool(), reads_first: random.u8(..8) == 0 }
    }

    fn pay(&self, db: &Tables, order: Order) -> Result<Payment, CheckError> {
        let sent = record::now();
        let result = db.run_with(RunOptions::default(), |tx| order.write(tx));
        let answered = Some(record::now());
        let end = match result {
            Ok(done) => {
                let [total, number] = done.value.map(|pending| pending.map(|it| it.get().expect("it has committed")));
                let (tx, csn) = done.tx.zip(done.csn).expect("it has written");
                End::Committed { tx, csn, total, number }
            }
            Err(Error::Unknown { tx, .. }) => {
                let settled = poll(TIMEOUT, PAUSE, || db.settle(tx).ok());
                let settled = settled.ok_or(CheckError::Inconclusive("the outcome of a payment cannot be settled"))?;
                let end = settled.map_or(End::Failed, |csn| End::Committed { tx, csn, total: None, number: None });
                return Ok(Payment { order, end, sent, answered: None });
            }
            Err(error) => match error.failed_condition() {
                Some(failed) if failed.condition == Condition::Insert => End::UsedId,
                Some(failed) if let Some(found) = failed.counter() => End::OutOfBounds { found },
                None if error.is_retryable() => End::Failed,
                _ => {
                    self.violations.add(format!("no fault explains the error of a payment: {}", chain(&error)));
                    End::Failed
                }
            },
        };
        Ok(Payment { order, end, sent, answered })
    }
}

/// Reads the entries after the last one in `entries`, and adds them.
pub fn follow(db: &Tables, entries: &mut Vec<Entry>) -> Result<(), Error> {
    let next = entries.last().map_or(0, |(number, _)| number + 1);
    for entry in db.scan(&Selection::table(ENTRIES).start(tuple::pack((HOT, next))))? {
        let (_, number): (String, i64) = entry.key_tuple()?;
        entries.push((number, entry.value_as()?));
    }
    Ok(())
}
