//! Passes the calls of a store to its engine, under the engine's lock.

use std::cell::RefCell;
use std::sync::atomic::Ordering;
use std::sync::{PoisonError, RwLockWriteGuard};

use super::FjallStore;
use super::engine::Engine;
use super::keys::ROW_BYTES_MAX;
use crate::fork::process_id;
use crate::partitions::{
    ADD, APPLY, Answer, CONFIRM, CREATE, Confirmation, Header, LocalFiles, Partition, READ, REPLACE, Read, Scanned,
    Step, Store, StoreScan, Wait, check_steps,
};
use crate::{Location, StoreError};

impl FjallStore {
    /// Refuses a call from a process that was forked after the store was opened. Such a child would read a stale copy
    /// of the memtable and write into its parent's files.
    fn check_process(&self, action: &'static str) -> Result<(), StoreError> {
        if self.pid == process_id() {
            return Ok(());
        }
        let why = "the store was opened before fork(): open it in the one process that uses it";
        Err(StoreError::refused(action, why))
    }

    /// Makes a call beside other calls. It is [made again](Engine::mending) if it meets a damaged table.
    pub(super) fn with_engine<T>(
        &self,
        action: &'static str,
        call: impl Fn(&Engine) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.check_process(action)?;
        self.engine().read().unwrap_or_else(PoisonError::into_inner).mending(call)
    }

    /// Waits until no other call runs, and keeps all other calls out.
    pub(super) fn lock_engine(&self, action: &'static str) -> Result<RwLockWriteGuard<'_, Engine>, StoreError> {
        self.check_process(action)?;
        self.engine_waiters.fetch_add(1, Ordering::Relaxed);
        let engine = self.engine().write().unwrap_or_else(PoisonError::into_inner);
        self.engine_waiters.fetch_sub(1, Ordering::Relaxed);
        Ok(engine)
    }
}

impl Store for FjallStore {
    fn location(&self) -> Location {
        self.location.clone()
    }

    fn row_bytes_max(&self) -> usize {
        ROW_BYTES_MAX
    }

    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.with_engine(READ, Engine::manifest)
    }

    /// Returns the store's memory address as its unique name. A directory can be open only once, so no two values of
    /// this type are the same store.
    fn check_creation(&self) -> Result<String, StoreError> {
        Ok(format!("{self:p}"))
    }

    fn create(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<Vec<u8>, StoreError> {
        self.lock_engine(CREATE)?.mending(|engine| engine.create(manifest, partitions, header))
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.with_engine(ADD, |engine| engine.add(partition, header))
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        self.with_engine(READ, |engine| engine.read(reads))
    }

    fn scan_partitions(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        self.with_engine(READ, |engine| engine.scan_partitions(scan))
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        check_steps(steps, ROW_BYTES_MAX)?;
        self.with_engine(APPLY, |engine| engine.apply(steps))
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        self.with_engine(REPLACE, |engine| engine.replace_header(partition, old, new))
    }

    fn confirm(&self, partitions: &[Partition], _: u32, _: Wait<'_>) -> Result<Confirmation, StoreError> {
        self.with_engine(CONFIRM, |engine| engine.confirm(partitions))
    }

    fn confirm_routinely(
        &self,
        partitions: &[Partition],
        _: u32,
        _: Wait<'_>,
        _: &dyn Fn() -> bool,
    ) -> Result<Confirmation, StoreError> {
        self.with_engine(CONFIRM, |engine| engine.confirm_flushed(partitions))
    }

    fn reclaim_space(&self, is_stopping: &mut dyn FnMut() -> bool) {
        let is_stopping = RefCell::new(is_stopping);
        let clean = |engine: &Engine| {
            let mut must_end = || self.engine_waiters.load(Ordering::Relaxed) > 0 || is_stopping.borrow_mut()();
            engine.reclaimer.clean(&engine.tree, &mut must_end);
            Ok(())
        };
        self.with_engine("give space back", clean).ok();
    }

    fn local_files(&self) -> Option<&dyn LocalFiles> {
        Some(self)
    }
}
