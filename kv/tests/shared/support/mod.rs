//! Test support: a sequencer that can lose messages, a store with a hook before every write, and a database over both.

#[cfg(all(feature = "client", feature = "embedded"))]
pub mod accounts;
pub mod open;
pub mod sequencer;
#[cfg(all(feature = "client", feature = "embedded"))]
pub mod serving;
pub mod store;

use std::cell::Cell;
use std::sync::Arc;

use seriatim_kv::core::WritePointer;
use seriatim_kv::store::partitions::Store;
use seriatim_kv::store::partitions::{Query, Read};
use seriatim_kv::{Db, Error, PageLimits, RetryPolicy, RunOptions, StoreName, Table};

pub use sequencer::{CommitFault, Sequencer};
pub use store::{HookedStore, Op, hooked};

/// A database, with handles to its store and sequencer. It is independent, so that a test can make one transaction overlap
/// another by running it inside the closure of the other.
pub struct Harness<S: Store> {
    pub db: Db,
    pub store: Arc<HookedStore<S>>,
    pub sequencer: Arc<Sequencer>,
}

impl<S: Store> Harness<S> {
    pub fn new(store: S) -> Harness<S> {
        let store = Arc::new(hooked(store));
        let sequencer = Arc::new(Sequencer::default());
        let db = Db::new(store.clone(), sequencer.clone()).independent();
        db.init_logged().unwrap();
        store.take_ops();
        Harness { db, store, sequencer }
    }

    /// Commits one value, without any hook.
    pub fn set(&self, table: &Table, key: &[u8], value: &[u8]) {
        self.db.run(|tx| tx.put(table, key, value)).unwrap();
    }

    /// The value that a new snapshot holds.
    pub fn now(&self, table: &Table, key: &[u8]) -> Option<Vec<u8>> {
        let read = |db: &Db| db.snapshot().unwrap().get(table, key).unwrap();
        let value = read(&self.db);
        self.db.catch_up().unwrap();
        let other_process = Db::new(self.store.clone(), self.sequencer.clone()).independent();
        assert_eq!(read(&other_process), value, "from the store alone");
        value
    }

    /// The number of versions in the store, visible or not.
    pub fn versions(&self) -> usize {
        versions_after_catch_up(&self.db, &self.store)
    }
}

/// The number of versions in a store, without those of reserved rows.
pub fn version_count(store: &impl Store) -> usize {
    let index = expiry_index();
    version_count_where(store, |row| index.key_of(row).is_none())
}

/// The table in which a database keeps its reminders of expiries. [`version_count`] leaves it out.
pub fn expiry_index() -> Table {
    Table::new("seriatim.expiry")
}

/// The number of versions in those rows of tables for which `is_counted` is true.
pub fn version_count_where(store: &impl Store, is_counted: impl Fn(&[u8]) -> bool) -> usize {
    let (limits, at_most) = (PageLimits { rows: 1 << 30, versions: 1 << 30 }, WritePointer::MAX);
    let from = |partition, start| Read {
        partition,
        query: Query::Range { start, end: vec![0xff], at_most, limits, share: None },
    };
    let mut reads: Vec<_> = (0..16).map(|partition| from(partition, Vec::new())).collect();
    let mut pages = Vec::new();
    while !reads.is_empty() {
        let answers = store.read(&reads).unwrap();
        let unfinished = reads
            .iter()
            .zip(&answers)
            .filter_map(|(read, answer)| Some(from(read.partition, answer.page.next.clone()?)));
        reads = unfinished.collect();
        pages.extend(answers.into_iter().map(|answer| answer.page));
    }
    let rows = pages.iter().flat_map(|page| &page.rows);
    rows.filter(|found| is_counted(&found.row)).map(|row| row.versions.newest.len()).sum()
}

/// The same, once a store has all commits.
pub fn versions_after_catch_up(db: &Db, store: &impl Store) -> usize {
    db.catch_up().unwrap();
    version_count(store)
}

/// Whether this is the background thread of a database, which scripted faults leave alone.
pub fn is_applier() -> bool {
    std::thread::current().name() == Some("seriatim-apply")
}

pub fn name(name: &str) -> StoreName {
    StoreName::new(name).unwrap()
}

/// A value as a number; 0 if there is none.
pub fn number(bytes: Option<Vec<u8>>) -> u64 {
    bytes.map_or(0, |bytes| u64::from_le_bytes(bytes.try_into().unwrap()))
}

/// The error of the last attempt of a run that gave up.
#[track_caller]
pub fn last_error<T>(result: Result<T, Error>) -> Error {
    match result.map(drop) {
        Err(Error::RetriesExhausted { last, .. }) => *last,
        other => panic!("the run did not give up: {other:?}"),
    }
}

pub fn once() -> RunOptions {
    RunOptions { retry: RetryPolicy::once(), ..RunOptions::default() }
}

/// The warnings and errors that `work` logs on this thread.
pub fn warnings_of<T>(work: impl FnOnce() -> T) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    let logger = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(file.reopen().unwrap());
    tracing::subscriber::with_default(logger.finish(), work);
    std::fs::read_to_string(file).unwrap()
}

thread_local! {
    /// Divides the length of the long cases on this thread.
    pub static SHORTEN_BY: Cell<u64> = const { Cell::new(1) };
}

/// The number of steps of a long case.
pub fn steps(full: u64) -> u64 {
    full / SHORTEN_BY.get()
}

/// The code spans in the sentence that begins with `start`, on the handbook's page about stores.
#[cfg(any(feature = "postgres", feature = "redis"))]
pub fn documented(start: &str) -> impl Iterator<Item = &'static str> {
    let page = include_str!("../../../../docs/stores.md");
    let rest = &page[page.find(start).expect(start)..];
    let sentence = rest.split(". ").next().and_then(|text| text.split(".\n").next());
    sentence.unwrap_or_default().split('`').skip(1).step_by(2)
}

/// A conformance case and its name.
pub type Case<S> = (&'static str, fn(S));

/// Declares cases that run on every store.
///
/// The root of each test target defines `tests_of_cases!`, which chooses the stores of that target.
#[macro_export]
macro_rules! on_every_store {
    ($($case:ident),* $(,)?) => {
        pub fn cases<S: seriatim_kv::store::partitions::Store>() -> Vec<$crate::support::Case<S>> {
            vec![$((stringify!($case), $case)),*]
        }
        $crate::tests_of_cases!($($case)*);
    };
}
