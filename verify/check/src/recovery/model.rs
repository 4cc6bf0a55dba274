//! The rows that the database must have as of any commit, from what the writers were told. The model never reads the
//! database's feed, on which the backup relies.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{SystemTime, UNIX_EPOCH};

/// A table and a key.
pub type Key = (String, String);
/// Values, and counters in decimal digits.
pub type Rows = BTreeMap<Key, String>;

/// What a transaction does to a key.
#[derive(Clone, Debug)]
pub enum Effect {
    Put(String),
    Delete,
    Add(i64),
    Set(i64),
}

/// A transaction. The first write is a put of a key that no earlier transaction has written.
pub struct Transaction {
    pub writes: Vec<(Key, Effect)>,
    pub began_ms: u64,
    pub ended_ms: u64,
}

#[derive(Default)]
pub struct Model {
    acknowledged: BTreeMap<u64, Transaction>,
    /// The commits that were under way when the server was lost. Each is the last of its writer, and writers share
    /// only adds, so their order does not matter.
    in_doubt: Vec<Transaction>,
}

pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

impl Model {
    /// Records a transaction with its commit number, or as in doubt.
    pub fn record(&mut self, commit: Option<u64>, transaction: Transaction) {
        match commit {
            Some(commit) => assert!(self.acknowledged.insert(commit, transaction).is_none(), "commit {commit} twice"),
            None => self.in_doubt.push(transaction),
        }
    }

    /// Counts further writes as those of a recorded commit.
    pub fn amend(&mut self, commit: u64, writes: Vec<(Key, Effect)>) {
        self.acknowledged.get_mut(&commit).expect("a recorded commit").writes.extend(writes);
    }

    pub fn len(&self) -> usize {
        self.acknowledged.len()
    }

    pub fn count_after(&self, commit: u64) -> u64 {
        self.acknowledged.range(commit + 1..).count() as u64
    }

    /// The time at which the last transaction up to this commit began.
    pub fn time_of(&self, commit: u64) -> Option<u64> {
        self.acknowledged.range(..=commit).next_back().map(|(_, transaction)| transaction.began_ms)
    }

    /// The commits that can be the last one as of a time: it includes every transaction that had ended, and none that
    /// had not begun.
    pub fn commits_at(&self, time_ms: u64, error_ms: u64) -> Range<u64> {
        let all = || self.acknowledged.iter();
        let ended = all().rfind(|(_, transaction)| transaction.ended_ms + error_ms < time_ms);
        let not_begun = all().find(|(_, transaction)| transaction.began_ms > time_ms + error_ms);
        let past_all = all().next_back().map_or(0, |(commit, _)| commit + 1);
        ended.map_or(0, |(commit, _)| *commit)..not_begun.map_or(past_all, |(commit, _)| *commit)
    }

    /// The rows as of a commit. A transaction in doubt counts, whole, if `found` has its first write.
    pub fn rows_at(&self, commit: u64, found: &Rows) -> Rows {
        let acknowledged = self.acknowledged.range(..=commit).map(|(_, transaction)| transaction);
        let committed = self.in_doubt.iter().filter(|transaction| found.contains_key(&transaction.writes[0].0));
        let mut rows = Rows::new();
        for (key, effect) in acknowledged.chain(committed).flat_map(|transaction| &transaction.writes) {
            let before = || rows.get(key).map_or(0, |digits| digits.parse::<i64>().expect("a counter"));
            let after = match effect {
                Effect::Put(value) => Some(value.clone()),
                Effect::Delete => None,
                Effect::Add(amount) => Some((before() + amount).to_string()),
                Effect::Set(number) => Some(number.to_string()),
            };
            match after {
                Some(value) => rows.insert(key.clone(), value),
                None => rows.remove(key),
            };
        }
        rows
    }
}

/// Describes each key that `found` has otherwise than all of the allowed `states`.
pub fn differences(found: &Rows, states: &[Rows]) -> Vec<String> {
    let keys = BTreeSet::from_iter(states.iter().chain([found]).flat_map(Rows::keys));
    let wrong = keys.into_iter().filter(|key| states.iter().all(|state| state.get(*key) != found.get(*key)));
    let describe = |key: &Key| {
        let allowed = Vec::from_iter(states.iter().map(|state| state.get(key)));
        format!("{key:?} is {:?}, and not in {allowed:?}", found.get(key))
    };
    wrong.map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_adds_stray_rows_and_half_commits_are_found() {
        let key = |name: &str| ("t".to_owned(), name.to_owned());
        let order = |name, began_ms| {
            let writes = vec![(key(name), Effect::Put("x".into())), (key("sum"), Effect::Add(2))];
            Transaction { writes, began_ms, ended_ms: began_ms + 5 }
        };
        let mut model = Model::default();
        model.record(Some(1), order("a", 100));
        model.record(Some(3), order("b", 200));
        model.record(None, order("c", 300));
        let count = |commit, rows: &[(&str, &str)]| {
            let found = Rows::from_iter(rows.iter().map(|(name, value)| (key(name), value.to_string())));
            differences(&found, &[model.rows_at(commit, &found)]).len()
        };
        assert_eq!(count(2, &[("a", "x"), ("sum", "2")]), 0);
        assert_eq!(count(2, &[("a", "x"), ("b", "x"), ("sum", "2")]), 1);
        assert_eq!(count(3, &[("a", "x"), ("b", "x"), ("sum", "2")]), 1);
        assert_eq!(count(4, &[("a", "x"), ("b", "x"), ("c", "x"), ("sum", "6")]), 0);
        assert_eq!(count(4, &[("a", "x"), ("b", "x"), ("c", "x"), ("sum", "4")]), 1);
        assert_eq!([model.commits_at(150, 10), model.commits_at(195, 10)], [1..3, 1..4]);
    }
}
