//! The mixes of the Yahoo! Cloud Serving Benchmark (Cooper and others, 2010), each operation a transaction.

use std::collections::HashMap;
use std::ops::AddAssign;
use std::sync::atomic::{AtomicU32, Ordering};

use clap::{Args, ValueEnum};
use seriatim_core::WritePointer;
use seriatim_kv::{Db, Error, RunOptions, Table, Tx};

use super::rows::{key, read, value};
use super::{RunArgs, Step, Workload};

/// Records inserted per transaction.
const AT_ONCE: u32 = 1_000;
/// The most records that one scan reads.
const SCAN_MAX: usize = 100;
/// YCSB's Zipfian constant.
const THETA: f64 = 0.99;

/// Arguments of the workload.
#[derive(Clone, Debug, Args)]
pub struct YcsbArgs {
    /// The mix of operations
    #[arg(value_enum, default_value_t)]
    pub(super) mix: Mix,
    /// Initial number of records
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(2..=100_000_000))]
    pub(super) records: u32,
    /// Bytes of a record
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(8..=1_000_000))]
    pub(super) bytes: u32,
    #[command(flatten)]
    pub run: RunArgs,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
pub enum Mix {
    /// 50 % reads, 50 % updates
    #[default]
    A,
    /// 95 % reads, 5 % updates
    B,
    /// Reads only
    C,
    /// 95 % reads of the newest records, 5 % new ones
    D,
    /// 95 % short scans, 5 % new records
    E,
    /// 50 % reads, 50 % read-modify-writes
    F,
}

pub struct Ycsb {
    mix: Mix,
    records: u32,
    bytes: usize,
    /// The key of the next insert.
    next: AtomicU32,
    table: Table,
    zipf: Zipf,
}

/// The summed effect of transactions.
#[derive(Default)]
pub struct Change {
    /// Inserts and read-modify-writes, each of which raises the sum of all records by 1.
    counted: i64,
    /// The last update of each record. Writers of one key do not overlap, so it has the highest write pointer.
    updates: HashMap<u32, (WritePointer, i64)>,
}

impl AddAssign for Change {
    fn add_assign(&mut self, other: Change) {
        self.counted += other.counted;
        for (record, update) in other.updates {
            self.updates.entry(record).and_modify(|last| *last = update.max(*last)).or_insert(update);
        }
    }
}

impl Ycsb {
    pub fn new(mix: Mix, records: u32, bytes: u32) -> Ycsb {
        Ycsb {
            mix,
            records,
            bytes: bytes as usize,
            next: AtomicU32::new(records),
            table: Table::new("usertable"),
            zipf: Zipf::new(records),
        }
    }

    /// Builds a record, which starts with a number.
    fn record(&self, number: i64) -> Vec<u8> {
        let mut record = value([number]);
        record.resize(self.bytes, b'.');
        record
    }
}

impl Workload for Ycsb {
    type Change = Change;

    fn tables(&self) -> Vec<&Table> {
        vec![&self.table]
    }

    fn fill(&self, db: &Db) -> Result<(), Error> {
        for first in (0..self.records).step_by(AT_ONCE as usize) {
            let records = first..self.records.min(first.saturating_add(AT_ONCE));
            db.run(|tx| records.clone().try_for_each(|record| tx.put(&self.table, &key([record]), &self.record(1))))?;
        }
        Ok(())
    }

    fn step(&self, db: &Db, options: RunOptions, random: &mut fastrand::Rng) -> Result<Step<Change>, Error> {
        let (writes_of_100, newest, scans) = match self.mix {
            Mix::A | Mix::F => (50, false, false),
            Mix::B => (5, false, false),
            Mix::C => (0, false, false),
            Mix::D => (5, true, false),
            Mix::E => (5, false, true),
        };
        let (writes, drawn) = (random.u32(..100) < writes_of_100, self.zipf.draw(random));
        let record = match newest {
            true => self.next.load(Ordering::Relaxed) - 1 - drawn,
            // Hashed, so that hot records are not adjacent.
            false => (u64::from(drawn).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20) as u32 % self.records,
        };
        let done = match (writes, newest || scans) {
            (true, true) => {
                let record = key([self.next.fetch_add(1, Ordering::Relaxed)]);
                db.run_with(options, |tx| tx.put(&self.table, &record, &self.record(1)).map(|()| 1))?
            }
            (true, false) if !matches!(self.mix, Mix::F) => {
                let number = random.i64(2..1 << 32);
                let done = db.run_with(options, |tx| tx.put(&self.table, &key([record]), &self.record(number)))?;
                let updates = HashMap::from([(record, (done.tx, number))]);
                return Ok(Step::of(done).with(|()| Change { counted: 0, updates }));
            }
            (true, false) => db.run_with(options, |tx| {
                let [written] = super::rows::get(tx, &self.table, &key([record]))?;
                tx.put(&self.table, &key([record]), &self.record(written + 1)).map(|()| 1)
            })?,
            (false, _) if scans => {
                let length = random.usize(1..=SCAN_MAX);
                db.run_with(options, |tx| {
                    tx.scan(&self.table, key([record])..)?.take(length).try_for_each(|entry| entry.map(drop))?;
                    Ok(0)
                })?
            }
            (false, _) => db.run_with(options, |tx| tx.get(&self.table, &key([record])).map(|_| 0))?,
        };
        Ok(Step::of(done).with(|counted| Change { counted, ..Change::default() }))
    }

    fn differences(&self, tx: &Tx<'_>, change: &Change) -> Result<Vec<String>, Error> {
        let mut sum = 0;
        for entry in tx.scan(&self.table, ..)? {
            sum += read::<1>(&entry?.value)[0];
        }
        let updated: i64 = change.updates.values().map(|(_, number)| number - 1).sum();
        let due = i64::from(self.records) + change.counted + updated;
        let lost = || format!("the records add up to {sum}, but the committed transactions imply {due}");
        Ok((sum != due).then(lost).into_iter().collect())
    }
}

/// A Zipfian distribution, by the method of Gray and others (1994) that YCSB uses.
struct Zipf {
    count: f64,
    zeta: f64,
    eta: f64,
}

impl Zipf {
    fn new(count: u32) -> Zipf {
        let zeta = |count: u32| (1..=count).map(|number| f64::from(number).powf(-THETA)).sum::<f64>();
        let (count, all) = (f64::from(count), zeta(count));
        Zipf { count, zeta: all, eta: (1.0 - (2.0 / count).powf(1.0 - THETA)) / (1.0 - zeta(2) / all) }
    }

    fn draw(&self, random: &mut fastrand::Rng) -> u32 {
        let drawn = random.f64();
        let weight = drawn * self.zeta;
        if weight < 1.0 {
            return 0;
        }
        if weight < 1.0 + 0.5f64.powf(THETA) {
            return 1;
        }
        let number = self.count * (self.eta * drawn - self.eta + 1.0).powf(1.0 / (1.0 - THETA));
        (number as u32).min(self.count as u32 - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zipf_frequencies_match_the_distribution() {
        let (zipf, mut random) = (Zipf::new(1_000), fastrand::Rng::with_seed(1));
        let mut drawn = vec![0u32; 1_000];
        (0..100_000).for_each(|_| drawn[zipf.draw(&mut random) as usize] += 1);
        // 1 / zeta(1000) = 0.129 of all, and half as often the next one.
        assert!((12_000..14_000).contains(&drawn[0]) && (6_000..7_500).contains(&drawn[1]), "{:?}", &drawn[..3]);
        assert!(drawn[999] < 60);
    }
}
