//! Test support: a sequencer that can lose messages, and a store with a hook before every write.

pub mod counters;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "redis")]
pub mod redis;
pub mod sequencer;
#[cfg(all(feature = "client", feature = "embedded"))]
pub mod serving;
pub mod store;

use std::cell::Cell;
use std::sync::Arc;

use seriatim_kv::core::WritePointer;
use seriatim_kv::{Db, Error, PageLimits, RetryPolicy, RunOptions, Store, StoreName, Table};

pub use sequencer::{CommitFault, Sequencer};
pub use store::{HookedStore, Op, Own, hooked};

/// A database, with handles to its store and sequencer.
pub struct Harness<S: Store> {
    pub db: Db,
    pub store: Arc<HookedStore<S>>,
    pub sequencer: Arc<Sequencer>,
}

impl<S: Store> Harness<S> {
    pub fn new(store: S) -> Harness<S> {
        let store = Arc::new(hooked(store));
        let sequencer = Arc::new(Sequencer::default());
        Harness { db: Db::new(store.clone(), sequencer.clone()), store, sequencer }
    }

    /// Commits one value, without any hook.
    pub fn set(&self, table: &Table, key: &[u8], value: &[u8]) {
        self.db.run(|tx| tx.put(table, key, value)).unwrap();
    }

    /// The value that a new snapshot holds.
    pub fn now(&self, table: &Table, key: &[u8]) -> Option<Vec<u8>> {
        self.db.snapshot().unwrap().get(table, key).unwrap()
    }

    /// The number of versions in the store, visible or not.
    pub fn versions(&self) -> usize {
        version_count(&self.store)
    }
}

/// The number of versions in a store, without those of its identity.
pub fn version_count(store: &impl Store) -> usize {
    let all = PageLimits { rows: usize::MAX, versions: usize::MAX };
    let page = store.scan(b"", &[0xff; 8], WritePointer::MAX, all).unwrap();
    page.rows.iter().map(|row| row.versions.newest.len()).sum()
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

/// The code spans in the sentence of the handbook's page on stores that begins with `start`.
#[cfg(any(feature = "postgres", feature = "redis"))]
pub fn documented(start: &str) -> impl Iterator<Item = &'static str> {
    let page = include_str!("../../../../docs/stores.md");
    let rest = &page[page.find(start).expect(start)..];
    let sentence = rest.split(". ").next().and_then(|text| text.split(".\n").next());
    sentence.unwrap_or_default().split('`').skip(1).step_by(2)
}

/// A conformance case and its name.
pub type Case<S> = (&'static str, fn(S));

/// Runs every case over every store, as `memory::case`, `fjall::case` and so on.
#[macro_export]
macro_rules! on_every_store {
    ($($case:ident),* $(,)?) => {
        #[cfg(all(feature = "postgres", feature = "redis"))]
        #[allow(dead_code, reason = "some cases need a real sequencer, and meet no faults")]
        pub fn cases<S: seriatim_kv::Store>() -> Vec<$crate::support::Case<S>> {
            vec![$((stringify!($case), $case)),*]
        }
        mod memory {
            $(#[test] fn $case() { super::$case(seriatim_kv::MemoryStore::new()); })*
        }
        #[cfg(feature = "fjall")]
        mod fjall {
            $(#[test] fn $case() {
                let directory = tempfile::tempdir().unwrap();
                super::$case(seriatim_kv::FjallStore::open(&directory, seriatim_kv::Durability::Process).unwrap());
            })*
        }
        #[cfg(feature = "postgres")]
        mod postgres {
            $(#[test] fn $case() {
                if let Some(store) = $crate::support::postgres::store() {
                    super::$case(store);
                }
            })*
        }
        #[cfg(feature = "redis")]
        mod redis {
            $(#[test] fn $case() {
                if let Some(server) = $crate::support::redis::RedisServer::start() {
                    super::$case(server.store());
                }
            })*
        }
    };
}
