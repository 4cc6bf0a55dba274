//! Chooses the engine that has a store open, changes that engine, and passes the calls of a logged database to it.
//!
//! The [`fence`] says which engine opens a directory. It is raised before a store gets the manifest of a logged
//! database, and lowered after the removal of that manifest is durable. So a crash may leave a fence without a manifest,
//! which the next opening lowers.

use std::cell::RefCell;
use std::sync::atomic::Ordering;
use std::sync::{PoisonError, RwLockWriteGuard};

use super::damage::loss::forget_for_direct_store;
use super::direct::DirectStore;
use super::keyspace::keyspace_of_rows;
use super::logged::LoggedStore;
use super::opening::Opening;
use super::recovery::Verified;
use super::stage::{required_layout, stored_stage};
use super::{FjallStore, doubtful, fence};
use crate::fork::process_id;
use crate::partitions::convertible::Convertible;
use crate::partitions::sides::{Access, Sided};
use crate::partitions::{
    ADD, APPLY, Answer, CONFIRM, CREATE, Confirmation, Header, Layout, LocalFiles, Partition, Partitions, READ,
    REPLACE, Read, Scanned, Step, StoreIsDirect, StoreScan, Upgradable, Wait, check_steps, scan_each_partition,
};
use crate::{BoxError, StoreError};

pub(super) enum Engine {
    Direct(Box<DirectStore>),
    Logged(Box<LoggedStore>),
    /// One engine has closed, and the other has failed to open.
    Closed,
}

impl Engine {
    pub fn open(opening: &Opening, verified: Verified) -> Result<Engine, BoxError> {
        let verified = verified.locked()?;
        if verified.is_fenced()? {
            let logged = LoggedStore::open(opening, verified)?;
            let has_manifest = logged.stage.get().is_some();
            let mut engine = Engine::Logged(Box::new(logged));
            if !has_manifest {
                engine.become_direct(opening)?;
            }
            return Ok(engine);
        }
        let direct = DirectStore::open(opening, verified)?;
        let stage = stored_stage(&direct)?;
        let mut engine = Engine::Direct(Box::new(direct));
        // The fence of a logged store is down only if its file was changed by hand.
        if let Some(stage) = stage {
            engine.become_logged(opening, required_layout(stage))?;
        }
        Ok(engine)
    }

    /// Fences a direct store for this layout, and opens it as a logged store. A logged store stays as it is.
    pub fn become_logged(&mut self, opening: &Opening, layout: Layout) -> Result<&LoggedStore, BoxError> {
        if let Engine::Direct(direct) = self {
            direct.sync()?;
            fence::raise(&opening.directory, layout)?;
            *self = Engine::Closed;
            *self = Engine::Logged(Box::new(LoggedStore::open(opening, opening.verify()?)?));
        }
        match self {
            Engine::Logged(logged) => Ok(logged),
            _ => Err(CLOSED.into()),
        }
    }

    /// Lowers the fence of a store whose lack of a manifest is durable, and lets fjall open the store. Fails if
    /// damage has cost direct rows.
    pub fn become_direct(&mut self, opening: &Opening) -> Result<(), BoxError> {
        // The worker may record a loss until the tree has closed, and so may the verification.
        *self = Engine::Closed;
        let locked = opening.verify()?;
        if let Some(keyspace) = keyspace_of_rows(&opening.directory)? {
            forget_for_direct_store(&keyspace)?;
        }
        fence::lower(&opening.directory)?;
        drop(locked);
        *self = Engine::Direct(Box::new(DirectStore::open(opening, opening.verify()?)?));
        Ok(())
    }
}

const CLOSED: &str = "it could not be opened again after its kind of database had changed: restart the process";

impl FjallStore {
    /// Refuses a call from a process that was forked after the store was opened. Such a child would read a stale copy
    /// of the memtable and write into its parent's files.
    fn check_process(&self, action: &'static str) -> Result<(), StoreError> {
        if self.pid == process_id() {
            return Ok(());
        }
        let why = "the store was opened before fork(): open it in the one process that uses it";
        Err(StoreError::Refused { action, source: why.into() })
    }

    /// Makes the call for the engine that has the store open. The call for a logged store may be made several times.
    pub(super) fn with_engine<T>(
        &self,
        action: &'static str,
        if_direct: impl FnOnce(&DirectStore) -> Result<T, StoreError>,
        if_logged: impl Fn(&LoggedStore) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.check_process(action)?;
        match &*self.engine.read().unwrap_or_else(PoisonError::into_inner) {
            Engine::Direct(direct) => if_direct(direct),
            Engine::Logged(logged) => logged.mending(if_logged),
            Engine::Closed => Err(StoreError::Refused { action, source: CLOSED.into() }),
        }
    }

    /// Waits until no other call runs, and keeps all other calls out.
    pub(super) fn lock_engine(&self, action: &'static str) -> Result<RwLockWriteGuard<'_, Engine>, StoreError> {
        self.check_process(action)?;
        self.engine_waiters.fetch_add(1, Ordering::Relaxed);
        let engine = self.engine.write().unwrap_or_else(PoisonError::into_inner);
        self.engine_waiters.fetch_sub(1, Ordering::Relaxed);
        Ok(engine)
    }

    /// Makes a call about partitions. A store that is not logged has none, and answers with `absent`.
    fn with_partitions<T>(
        &self,
        (access, action): (Access, &'static str),
        absent: impl FnOnce() -> T,
        call: impl Fn(&LoggedStore) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.with_engine(action, |_| access.layout(None, action).map(|_| absent()), call)
    }
}

fn without_headers(partitions: &[Partition]) -> Confirmation {
    Confirmation { headers: vec![None; partitions.len()], replicas: 0, confirmed: 0 }
}

impl Sided for FjallStore {
    fn add_by(&self, access: Access, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.with_partitions((access, ADD), || None, |logged| logged.add(access, partition, header))
    }

    fn read_by(&self, access: Access, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        let absent = || vec![Answer::default(); reads.len()];
        self.with_partitions((access, READ), absent, |logged| logged.read(access, reads))
    }

    fn apply_by(&self, access: Access, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        check_steps(steps, super::keys::ROW_BYTES_MAX)?;
        self.with_partitions((access, APPLY), || vec![None; steps.len()], |logged| logged.apply(access, steps))
    }

    fn replace_header_by(
        &self,
        access: Access,
        partition: Partition,
        old: Header,
        new: Header,
    ) -> Result<Option<Header>, StoreError> {
        self.with_partitions((access, REPLACE), || None, |logged| logged.replace_header(access, partition, old, new))
    }

    fn confirm_by(&self, access: Access, partitions: &[Partition]) -> Result<Confirmation, StoreError> {
        let absent = || without_headers(partitions);
        self.with_partitions((access, CONFIRM), absent, |logged| logged.confirm(access, partitions))
    }
}

impl Partitions for FjallStore {
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.with_engine(READ, |_| Ok(None), LoggedStore::manifest)
    }

    /// Returns the store's memory address as its unique name. A directory can be open only once, so no two values of
    /// this type are the same store.
    fn check_creation(&self) -> Result<String, StoreError> {
        Ok(format!("{self:p}"))
    }

    fn create(
        &self,
        layout: Layout,
        manifest: &[u8],
        partitions: &[Partition],
        header: Header,
    ) -> Result<Vec<u8>, StoreError> {
        let mut engine = self.lock_engine(CREATE)?;
        if matches!(&*engine, Engine::Direct(direct) if !direct.is_unused()) {
            return Err(StoreIsDirect::refusal());
        }
        let logged = engine.become_logged(&self.opening, layout).map_err(doubtful(CREATE))?;
        Access::InService.layout(logged.stage.get(), CREATE)?;
        logged.create(CREATE, layout, manifest, partitions, header)
    }

    fn layout(&self) -> Result<Option<Layout>, StoreError> {
        self.with_engine(READ, |_| Ok(None), |logged| logged.layout_for(Access::InService, READ).map(Some))
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.add_by(Access::InService, partition, header)
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        self.read_by(Access::InService, reads)
    }

    fn scan_partitions(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        let absent = |_: &_| scan_each_partition(scan, |reads| Ok(vec![Answer::default(); reads.len()]));
        self.with_engine(READ, absent, |logged| logged.scan_partitions(scan))
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        self.apply_by(Access::InService, steps)
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        self.replace_header_by(Access::InService, partition, old, new)
    }

    fn confirm(&self, partitions: &[Partition], _: u32, _: Wait<'_>) -> Result<Confirmation, StoreError> {
        self.confirm_by(Access::InService, partitions)
    }

    fn confirm_routinely(
        &self,
        partitions: &[Partition],
        _: u32,
        _: Wait<'_>,
        _: &dyn Fn() -> bool,
    ) -> Result<Confirmation, StoreError> {
        self.with_engine(CONFIRM, |_| Ok(without_headers(partitions)), |logged| logged.confirm_flushed(partitions))
    }

    fn reclaim_space(&self, is_stopping: &mut dyn FnMut() -> bool) {
        let is_stopping = RefCell::new(is_stopping);
        let clean = |logged: &LoggedStore| {
            let mut must_end = || self.engine_waiters.load(Ordering::Relaxed) > 0 || is_stopping.borrow_mut()();
            logged.reclaimer.clean(&logged.tree, &mut must_end);
            Ok(())
        };
        self.with_engine("give space back", |_| Ok(()), clean).ok();
    }

    fn local_files(&self) -> Option<&dyn LocalFiles> {
        Some(self)
    }

    fn convertible(&self) -> Option<&dyn Convertible> {
        Some(self)
    }

    fn upgradable(&self) -> Option<&dyn Upgradable> {
        Some(self)
    }
}
