//! The three tables of a queue under snapshot isolation, and their feed. No version is ever removed, as if a snapshot were
//! open for the whole run.

use std::collections::BTreeMap;
use std::ops::Bound;

use seriatim_kv::Error;
use seriatim_kv::jobs::{JobKey, Place, Queue, RowPage, Rows};

use super::QUEUE;
use super::bugs::JobBug;

type Value = Option<Vec<u8>>;
/// The values of one row in the order of their commit numbers. `None` is a delete.
type Versions = Vec<(u64, Value)>;

pub(super) struct Tables {
    /// By [`Place`].
    rows: [BTreeMap<Vec<u8>, Versions>; 3],
    /// The commit with the number `n` has the index `n - 1`.
    pub feed: Vec<FeedEntry>,
    /// The last commit that has emptied the queue's table.
    emptied_at: u64,
    /// The latest time in any key that a job has had.
    pub latest_due_ms: u64,
    page_rows: usize,
    pub bug: Option<JobBug>,
}

/// What a commit has done to the queue's table.
pub(super) struct FeedEntry {
    pub now_ms: u64,
    pub empties: bool,
    /// Each key, with the length of its value unless the key was deleted.
    pub changes: Vec<(Vec<u8>, Option<usize>)>,
}

#[derive(Default)]
pub(super) struct Transaction {
    pub snapshot: u64,
    pub now_ms: u64,
    pub writes: BTreeMap<(Place, Vec<u8>), Value>,
    pub empties: bool,
    uses_queue: bool,
    /// The number of keys and ranges that it has read.
    pub reads: u64,
    /// The deleted rows of the queue's table that it has asked for or scanned over, each with the commit of its delete.
    pub deleted_rows: Vec<(Vec<u8>, u64)>,
}

/// A transaction with its tables.
pub(super) struct View<'a> {
    tables: &'a Tables,
    tx: &'a mut Transaction,
}

impl Tables {
    pub fn new(page_rows: usize, bug: Option<JobBug>) -> Tables {
        Tables { rows: Default::default(), feed: Vec::new(), emptied_at: 0, latest_due_ms: 0, page_rows, bug }
    }

    pub fn csn(&self) -> u64 {
        self.feed.len() as u64
    }

    pub fn begin(&self, now_ms: u64) -> Transaction {
        Transaction { snapshot: self.csn(), now_ms, ..Transaction::default() }
    }

    pub fn view<'a>(&'a self, tx: &'a mut Transaction) -> View<'a> {
        View { tables: self, tx }
    }

    /// Runs production rules in a transaction.
    pub fn with_queue<T>(&self, tx: &mut Transaction, act: impl FnOnce(&mut Queue<'_>) -> Result<T, Error>) -> T {
        act(&mut Queue::new(QUEUE, &mut self.view(tx))).expect("every row is as the rules have written it")
    }

    /// The keys that a table has now.
    pub fn keys(&self, place: Place) -> impl Iterator<Item = &Vec<u8>> {
        let exists = |versions: &Versions| matches!(versions.last(), Some((_, Some(_))));
        self.rows[place as usize].iter().filter(move |(_, versions)| exists(versions)).map(|(key, _)| key)
    }

    /// The last commit that has written a row, or 0.
    pub fn written_at(&self, place: Place, key: &[u8]) -> u64 {
        self.rows[place as usize].get(key).and_then(|versions| versions.last()).map_or(0, |(csn, _)| *csn)
    }

    /// Returns false if the transaction loses a conflict. A transaction without writes gets no commit number.
    pub fn commit(&mut self, tx: &Transaction) -> bool {
        if tx.writes.is_empty() && !tx.empties {
            return true;
        }
        let has_conflict = tx.writes.keys().any(|(place, key)| self.written_at(*place, key) > tx.snapshot);
        if has_conflict || (tx.uses_queue && self.emptied_at > tx.snapshot) {
            return false;
        }
        let csn = self.csn() + 1;
        if tx.empties {
            self.emptied_at = csn;
            for versions in self.rows[Place::Queue as usize].values_mut() {
                versions.push((csn, None));
            }
        }
        let mut changes = Vec::new();
        for ((place, key), value) in &tx.writes {
            self.rows[*place as usize].entry(key.clone()).or_default().push((csn, value.clone()));
            if *place == Place::Queue {
                changes.push((key.clone(), value.as_ref().map(Vec::len)));
                self.latest_due_ms = self.latest_due_ms.max(JobKey::unpack(key).map_or(0, |key| key.due_ms));
            }
        }
        self.feed.push(FeedEntry { now_ms: tx.now_ms, empties: tx.empties, changes });
        true
    }
}

impl View<'_> {
    fn get(&mut self, place: Place, key: &[u8]) -> Value {
        if let Some(written) = self.tx.writes.get(&(place, key.to_vec())) {
            return written.clone();
        }
        let versions = self.tables.rows[place as usize].get(key)?;
        let (csn, value) = versions.iter().rfind(|(csn, _)| *csn <= self.tx.snapshot)?;
        if value.is_none() && place == Place::Queue {
            self.tx.deleted_rows.push((key.to_vec(), *csn));
        }
        value.clone()
    }
}

impl Rows for View<'_> {
    fn now_ms(&self) -> u64 {
        self.tx.now_ms
    }

    fn read(
        &mut self,
        (_, place): (&str, Place),
        keys: &[Vec<u8>],
        found: &mut dyn FnMut(usize, Vec<u8>),
    ) -> Result<(), Error> {
        for (index, key) in keys.iter().enumerate() {
            self.tx.reads += 1;
            self.tx.uses_queue |= place == Place::Queue;
            if let Some(value) = self.get(place, key) {
                found(index, value);
            }
        }
        Ok(())
    }

    fn scan(
        &mut self,
        (_, place): (&str, Place),
        range: (Bound<&[u8]>, Bound<&[u8]>),
        limit: usize,
        bytes_max: usize,
    ) -> Result<RowPage, Error> {
        assert!(self.tx.writes.is_empty(), "the model's scans do not see the writes of their own transaction");
        self.tx.reads += 1;
        self.tx.uses_queue |= place == Place::Queue;
        let mut page = RowPage::default();
        let mut bytes = 0;
        for (key, _) in self.tables.rows[place as usize].range::<[u8], _>(range) {
            let Some(value) = self.get(place, key) else { continue };
            bytes += value.len();
            page.rows.push((key.clone(), value));
            if page.rows.len() >= limit.min(self.tables.page_rows) || bytes >= bytes_max {
                page.has_more = true;
                break;
            }
        }
        Ok(page)
    }

    fn write(&mut self, (_, place): (&str, Place), key: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
        self.tx.uses_queue |= place == Place::Queue;
        self.tx.writes.insert((place, key.to_vec()), value.map(<[u8]>::to_vec));
        Ok(())
    }

    fn injected_bug(&self) -> Option<JobBug> {
        self.tables.bug
    }
}
