//! A store that calls a hook before each write, to observe, fail or panic, and a store as a program would write one.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use seriatim_kv::core::WritePointer;
use seriatim_kv::testing::{Intercepted, Interceptor, PartitionCall, StoreCall};
use seriatim_kv::{MemoryStore, Page, PageLimits, Store, StoreError, Versions};

/// A call that changes the store or makes it durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    Put,
    Remove,
    Flush,
}

type Hook = Box<dyn FnMut(Op) -> Result<(), StoreError> + Send>;

pub type HookedStore<S> = Intercepted<S, Hooks>;

pub fn hooked<S>(store: S) -> HookedStore<S> {
    Intercepted::new(store, Hooks::default())
}

#[derive(Default)]
pub struct Hooks {
    hook: Mutex<Option<Hook>>,
    ops: Mutex<Vec<Op>>,
    fails_reads: AtomicBool,
}

impl Hooks {
    /// Calls `hook` before each write from now on. Writes that the hook itself causes are not hooked.
    pub fn before(&self, hook: impl FnMut(Op) -> Result<(), StoreError> + Send + 'static) {
        *self.hook.lock().unwrap() = Some(Box::new(hook));
    }

    /// Fails the `nth` (from 1) call of one kind, and all calls of that kind behind it.
    pub fn fail_from(&self, op: Op, nth: usize, definite: bool) {
        let mut calls = 0;
        self.before(move |called| {
            calls += usize::from(called == op);
            match (called == op && calls >= nth, definite) {
                (false, _) => Ok(()),
                (true, true) => Err(StoreError::Refused { action: "write", source: "injected".into() }),
                (true, false) => Err(StoreError::Doubtful { action: "write", source: "injected".into() }),
            }
        });
    }

    /// Makes a transaction leave versions behind: removals fail, and puts are doubtful from the `nth` (counted from 1).
    pub fn leave_versions_from(&self, nth: usize) {
        let mut puts = 0;
        self.before(move |called| {
            puts += usize::from(called == Op::Put);
            match called {
                Op::Put if puts >= nth => Err(StoreError::Doubtful { action: "write", source: "injected".into() }),
                Op::Remove => Err(StoreError::Refused { action: "write", source: "injected".into() }),
                _ => Ok(()),
            }
        });
    }

    /// Makes point reads fail, or work again.
    pub fn fail_reads(&self, fails: bool) {
        self.fails_reads.store(fails, Ordering::SeqCst);
    }

    pub fn unhook(&self) {
        *self.hook.lock().unwrap() = None;
    }

    /// Returns and clears the recorded operations.
    pub fn take_ops(&self) -> Vec<Op> {
        std::mem::take(&mut self.ops.lock().unwrap())
    }

    fn run(&self, op: Op) -> Result<(), StoreError> {
        self.ops.lock().unwrap().push(op);
        let Some(mut hook) = self.hook.lock().unwrap().take() else { return Ok(()) };
        let result = hook(op);
        *self.hook.lock().unwrap() = Some(hook);
        result
    }
}

impl Interceptor for Hooks {
    fn intercept<T>(&self, call: StoreCall, forward: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        match call {
            StoreCall::Put(_) => self.run(Op::Put)?,
            StoreCall::Remove => self.run(Op::Remove)?,
            StoreCall::Flush => self.run(Op::Flush)?,
            StoreCall::Versions if self.fails_reads.load(Ordering::SeqCst) => {
                return Err(StoreError::Refused { action: "read", source: "injected".into() });
            }
            StoreCall::Versions | StoreCall::Scan => {}
        }
        forward()
    }

    fn intercept_partitions<T>(
        &self,
        call: PartitionCall<'_>,
        forward: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        match call {
            _ if super::is_applier() => forward(),
            PartitionCall::Read(_) | PartitionCall::Scan(_) => self.intercept(StoreCall::Versions, forward),
            PartitionCall::Confirm(_) => self.intercept(StoreCall::Flush, forward),
            _ => self.intercept(StoreCall::Put(WritePointer(0)), forward),
        }
    }
}

/// The puts and reads of tables that a store has served.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    pub calls: usize,
    pub rows: usize,
    pub bytes: usize,
}

/// A store of one's own, with only the required methods. Clones share its rows.
#[derive(Clone, Default)]
pub struct Own {
    rows: Arc<MemoryStore>,
    cost: Arc<Mutex<Cost>>,
    has_empty_first_page: bool,
}

impl Own {
    /// A store whose scan of all rows starts with an empty page.
    pub fn with_empty_first_page() -> Own {
        Own { has_empty_first_page: true, ..Own::default() }
    }

    /// The cost since the last call.
    pub fn take_cost(&self) -> Cost {
        std::mem::take(&mut self.cost.lock().unwrap())
    }

    fn note<'v>(&self, row: &[u8], rows: impl IntoIterator<Item = &'v Versions>) {
        if !row.starts_with(&[0xff]) {
            let mut cost = self.cost.lock().unwrap();
            cost.calls += 1;
            for version in rows.into_iter().flat_map(|versions| &versions.newest) {
                cost.rows += 1;
                cost.bytes += version.value.as_ref().map_or(0, Vec::len);
            }
        }
    }
}

impl Store for Own {
    const VERSIONED: bool = true;

    fn put(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        self.note(row, None);
        self.rows.put(row, version, value)
    }

    fn remove(&self, row: &[u8], version: WritePointer) -> Result<(), StoreError> {
        self.rows.remove(row, version)
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.rows.versions(row, at_most, limit).inspect(|versions| self.note(row, [versions]))
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        if self.has_empty_first_page && start.is_empty() {
            return Ok(Page { rows: Vec::new(), next: Some(vec![0]) });
        }
        let page = self.rows.scan(start, end, at_most, limits)?;
        self.note(start, page.rows.iter().map(|row| &row.versions));
        Ok(page)
    }

    fn flush(&self) -> Result<(), StoreError> {
        Ok(())
    }
}
