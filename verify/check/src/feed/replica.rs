//! What the consumers of `check feed` have received: the order of the transactions, and the tables that they give.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hasher};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use seriatim_core::CommitNumber;
use seriatim_core::feed::FeedPosition;
use seriatim_kv::Error;

use super::load::{Acknowledged, Load};
use crate::error::{CheckError, running};
use crate::harness::report::Violations;

/// A transaction as a consumer reports it.
#[derive(Serialize, Deserialize)]
pub struct Received {
    pub csn: u64,
    pub tx: u64,
    /// When the consumer got it, on the clock of [`Acknowledged::at`].
    pub at: u64,
    /// Each with its table and key.
    pub changes: Vec<(String, Vec<u8>, Effect)>,
    pub messages: usize,
}

/// A change, with a [`digest`] in place of its value.
#[derive(Serialize, Deserialize)]
pub enum Effect {
    Put(i64),
    Delete,
    Add(i64),
}

/// Stands for a value. Both processes run one program, so their hashes agree.
pub fn digest(value: &[u8]) -> i64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(value);
    hasher.finish().cast_signed()
}

/// Digests, or the values of counters, by table and key.
type Rows = BTreeMap<(String, Vec<u8>), i64>;

/// What is kept of a transaction.
struct Receipt {
    csn: u64,
    tx: u64,
    at: u64,
    parts: usize,
}

/// The state of a consumer, across its processes.
pub struct Replica {
    /// Up to here it has every transaction.
    pub position: FeedPosition,
    /// In the order of their arrival.
    receipts: Vec<Receipt>,
    rows: Rows,
}

impl Replica {
    pub fn after(position: FeedPosition) -> Replica {
        Replica { position, receipts: Vec::new(), rows: Rows::new() }
    }

    pub fn advance(&mut self, csn: u64) {
        self.position.csn = self.position.csn.max(CommitNumber(csn));
    }

    pub fn apply(&mut self, Received { csn, tx, at, changes, messages }: Received) {
        self.position.csn = CommitNumber(csn);
        self.receipts.push(Receipt { csn, tx, at, parts: changes.len() + messages });
        for (table, key, effect) in changes {
            match effect {
                Effect::Put(digest) => _ = self.rows.insert((table, key), digest),
                Effect::Delete => _ = self.rows.remove(&(table, key)),
                Effect::Add(amount) => *self.rows.entry((table, key)).or_default() += amount,
            }
        }
    }

    /// The lag of each of these commits that has arrived.
    pub fn lags(&self, commits: &[Acknowledged]) -> Vec<Duration> {
        let arrivals: HashMap<u64, u64> = self.receipts.iter().map(|receipt| (receipt.csn, receipt.at)).collect();
        let lag = |ack: &Acknowledged| Some(Duration::from_nanos(arrivals.get(&ack.csn)?.saturating_sub(ack.at)));
        commits.iter().filter_map(lag).collect()
    }

    /// Compares the transactions with all acknowledgements of the load, and the rows with its tables. Returns the number of rows.
    pub fn verify(&self, load: &Load<'_>, all: &[Acknowledged], violations: &Violations) -> Result<u64, CheckError> {
        self.verify_order(load.opening, all, violations);
        let stored = stored(load).map_err(running("read the tables"))?;
        for row in stored.keys().chain(self.rows.keys().filter(|row| !stored.contains_key(row))) {
            let (there, here) = (stored.get(row), self.rows.get(row));
            if there != here {
                violations.add(format!("row {row:?} is {there:?} in its table, and {here:?} by the feed"));
            }
        }
        Ok(stored.len() as u64)
    }

    fn verify_order(&self, opening: u64, all: &[Acknowledged], violations: &Violations) {
        for pair in self.receipts.windows(2).filter(|pair| pair[0].csn >= pair[1].csn) {
            violations.add(format!("commit {} arrived after commit {}", pair[1].csn, pair[0].csn));
        }
        let mut due: BTreeMap<u64, &Acknowledged> = all.iter().map(|ack| (ack.csn, ack)).collect();
        for Receipt { csn, tx, parts, .. } in self.receipts.iter().filter(|receipt| receipt.csn != opening) {
            match due.remove(csn) {
                Some(ack) if (ack.tx, ack.parts) == (*tx, *parts) => {}
                Some(ack) => violations.add(format!(
                    "commit {csn} is transaction {} with {} parts, and arrived as {tx} with {parts}",
                    ack.tx, ack.parts
                )),
                None => violations.add(format!("commit {csn} arrived twice, or was never acknowledged")),
            }
        }
        due.keys().for_each(|csn| violations.add(format!("commit {csn} was acknowledged, and never arrived")));
    }
}

fn stored(load: &Load<'_>) -> Result<Rows, Error> {
    let (mut rows, tables) = (Rows::new(), load.tables());
    for (index, table) in tables.iter().enumerate() {
        for entry in load.db.snapshot()?.scan(table, ..)? {
            let entry = entry?;
            let counter = entry.value.as_slice().try_into().ok().filter(|_| index + 1 == tables.len());
            rows.insert(
                (table.name().into(), entry.key),
                counter.map_or_else(|| digest(&entry.value), i64::from_be_bytes),
            );
        }
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use seriatim_core::feed::Timeline;

    use super::*;

    /// The violations if the commits 2, 4 and 5, of two parts each, arrive like this.
    fn violations(arrivals: &[(u64, usize)]) -> Vec<String> {
        let mut replica = Replica::after(FeedPosition { timeline: Timeline(1), csn: CommitNumber(0) });
        for &(csn, messages) in arrivals {
            replica.apply(Received { csn, tx: 10 * csn, at: 0, changes: Vec::new(), messages });
        }
        let all = [2, 4, 5].map(|csn| Acknowledged {
            csn,
            tx: 10 * csn,
            at: 0,
            took: Duration::ZERO,
            parts: 2,
            is_large: false,
        });
        let violations = Violations::default();
        replica.verify_order(1, &all, &violations);
        violations.examples()
    }

    #[test]
    fn gaps_duplicates_and_partial_transactions_are_found() {
        assert_eq!(violations(&[(1, 9), (2, 2), (4, 2), (5, 2)]), [""; 0]);
        assert_eq!(violations(&[(2, 2), (5, 2)]), ["commit 4 was acknowledged, and never arrived"]);
        assert_eq!(violations(&[(2, 2), (5, 2), (4, 2)]), ["commit 4 arrived after commit 5"]);
        assert_eq!(
            violations(&[(2, 2), (4, 2), (4, 2), (5, 2)])[1],
            "commit 4 arrived twice, or was never acknowledged"
        );
        assert_eq!(
            violations(&[(2, 2), (4, 1), (5, 2)]),
            ["commit 4 is transaction 40 with 2 parts, and arrived as 40 with 1"]
        );
    }
}
