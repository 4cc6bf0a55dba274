//! A participant of a few lines: versioned rows in memory, behind a buffer.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use seriatim_client::{BoxError, KeyedChanges, Participant, Rollback};
use seriatim_kv::core::{CommitNumber, Snapshot, TransactionView, WritePointer};

type Hook = Box<dyn FnOnce() + Send>;

/// The values by key and version.
#[derive(Default)]
pub struct Rows(Mutex<BTreeMap<(String, WritePointer), u64>>);

impl Rows {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(String, WritePointer), u64>> {
        self.0.lock().unwrap()
    }

    pub fn version_count(&self) -> usize {
        self.lock().len()
    }
}

pub struct TestTable {
    name: &'static str,
    pub store: Arc<Rows>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    view: Option<TransactionView>,
    /// Key, the pointer that was current when it was written, and value.
    buffer: Vec<(String, WritePointer, u64)>,
    written: BTreeSet<String>,
    read: BTreeSet<String>,
    /// A rollback leaves everything where it is, and says so.
    dirty_rollbacks: bool,
    before_flush: Option<Hook>,
    committed: Vec<CommitNumber>,
    rollbacks: usize,
}

impl TestTable {
    pub fn new(name: &'static str) -> Arc<TestTable> {
        Arc::new(TestTable { name, store: Arc::default(), state: Mutex::default() })
    }

    /// Another client's participant for the same rows.
    pub fn over_the_same_store(&self) -> Arc<TestTable> {
        Arc::new(TestTable { name: self.name, store: Arc::clone(&self.store), state: Mutex::default() })
    }

    pub fn put(&self, key: &str, value: u64) {
        let mut state = self.state();
        let pointer = state.view.as_ref().expect("a transaction is active").write_pointer();
        state.buffer.push((key.to_owned(), pointer, value));
        state.written.insert(key.to_owned());
    }

    /// The newest value that the active transaction may read.
    pub fn get(&self, key: &str) -> Option<u64> {
        self.all(key).first().copied()
    }

    /// The newest value that a snapshot holds.
    pub fn at(&self, snapshot: &Snapshot, key: &str) -> Option<u64> {
        let versions = self.stored(key, snapshot.read_pointer);
        versions.into_iter().find(|(version, _)| snapshot.is_visible(*version)).map(|(_, value)| value)
    }

    /// A rollback is dirty from now on, or clean again.
    pub fn dirty_rollbacks(&self, dirty_rollbacks: bool) {
        self.state().dirty_rollbacks = dirty_rollbacks;
    }

    /// Calls this once, before the next flush.
    pub fn before_flush(&self, hook: impl FnOnce() + Send + 'static) {
        self.state().before_flush = Some(Box::new(hook));
    }

    /// The commit numbers passed to `after_commit`.
    pub fn committed(&self) -> Vec<CommitNumber> {
        self.state().committed.clone()
    }

    pub fn rollbacks(&self) -> usize {
        self.state().rollbacks
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Every value that the active transaction may read of its own, newest first, and then the newest committed one.
    pub fn all(&self, key: &str) -> Vec<u64> {
        let mut state = self.state();
        state.read.insert(key.to_owned());
        let view = state.view.clone().expect("a transaction is active");
        let mut found = self.stored(key, view.version_max());
        // The last write under a pointer wins, so it comes first.
        let buffered = state.buffer.iter().rev().filter(|(own, ..)| own == key);
        found.extend(buffered.map(|(_, pointer, value)| (*pointer, *value)));
        found.sort_by_key(|(pointer, _)| std::cmp::Reverse(*pointer));
        found.retain(|(pointer, _)| view.is_visible(*pointer));
        let committed = found.iter().position(|(pointer, _)| !view.is_own(*pointer));
        found.truncate(committed.map_or(found.len(), |at| at + 1));
        found.into_iter().map(|(_, value)| value).collect()
    }

    fn stored(&self, key: &str, at_most: WritePointer) -> Vec<(WritePointer, u64)> {
        let versions = (key.to_owned(), WritePointer(0))..=(key.to_owned(), at_most);
        self.store.lock().range(versions).rev().map(|((_, pointer), value)| (*pointer, *value)).collect()
    }
}

impl Participant for TestTable {
    fn name(&self) -> Cow<'_, str> {
        self.name.into()
    }

    fn start(&self, view: &TransactionView) -> Result<(), BoxError> {
        let mut state = self.state();
        state.buffer.clear();
        state.written.clear();
        state.read.clear();
        state.view = Some(view.clone());
        Ok(())
    }

    fn update(&self, view: &TransactionView) -> Result<(), BoxError> {
        self.state().view = Some(view.clone());
        Ok(())
    }

    fn changes(&self, changes: &mut KeyedChanges) -> Result<(), BoxError> {
        let state = self.state();
        let key = |key: &String| format!("{}/{key}", self.name).into_bytes();
        state.written.iter().for_each(|written| changes.write(&key(written)));
        state.read.iter().for_each(|read| changes.read(&key(read)));
        Ok(())
    }

    fn flush(&self) -> Result<(), BoxError> {
        let hook = self.state().before_flush.take();
        if let Some(hook) = hook {
            hook();
        }
        for (key, pointer, value) in self.state().buffer.drain(..) {
            self.store.lock().insert((key, pointer), value);
        }
        Ok(())
    }

    fn rollback(&self) -> Result<Rollback, BoxError> {
        let mut state = self.state();
        state.rollbacks += 1;
        if state.dirty_rollbacks {
            return Ok(Rollback::Dirty);
        }
        let view = state.view.take().expect("a transaction is active");
        for key in &state.written {
            view.pointers().for_each(|pointer| _ = self.store.lock().remove(&(key.clone(), pointer)));
        }
        Ok(Rollback::Clean)
    }

    fn after_commit(&self, csn: CommitNumber) -> Result<(), BoxError> {
        self.state().committed.push(csn);
        Ok(())
    }
}
