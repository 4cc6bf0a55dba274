//! Helpers for tests and checks: wrappers that observe, delay or fail the calls to a store or to a sequencer, and an
//! injected bug. Not a stable API.

mod coordinator;
#[cfg(feature = "client")]
pub mod relay;

use std::ops::Deref;

use seriatim_core::WritePointer;

pub use self::coordinator::{CoordinatorInterceptor, HiddenFeatures, InterceptedCoordinator};
pub use crate::identity::mismatch::OVERLOOKED;
pub use crate::logged::INJECTED_BUG;
pub use crate::logged::applier::ON_APPLIED;
use crate::store::partitions::convertible::{Convertible, Markers, Room, Size};
use crate::store::partitions::{
    AddressSource, Answer, Confirmation, Header, Layout, LocalFiles, Partition, Partitions, Read, Scanned, Step,
    StoreScan, Upgradable, UpgradeStage, Wait,
};
use crate::store::{Location, Page, PageLimits, Store, StoreError, Versions, Write, is_reserved};

/// A call to a [`Store`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreCall {
    /// A call to `put`, or to `put_all` if the interceptor does not split that into single puts. The field is the
    /// version being written.
    Put(WritePointer),
    /// A call to `remove`. A `remove_all` appears as one such call for each version.
    Remove,
    /// A call to `versions` or `versions_page`, which read the versions of one row.
    Versions,
    /// A call to `scan`, which reads a range of rows.
    Scan,
    /// A call to `flush`, which makes earlier writes durable.
    Flush,
}

/// A call to the store of a logged database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionCall<'a> {
    /// A call to `read`, with the requested reads.
    Read(&'a [Read]),
    /// A call to `scan_partitions`.
    Scan(&'a StoreScan<'a>),
    /// A call to `apply`, with the steps: each is one atomic change to a partition.
    Apply(&'a [Step<'a>]),
    /// A call to `replace_header`, with the partition whose header is replaced.
    ReplaceHeader(Partition),
    /// A call to `confirm` or `confirm_routinely`, which wait until these partitions are durable.
    Confirm(&'a [Partition]),
    /// Any call that changes the store while a direct database is converted to a logged one.
    Convert,
    /// A call to `fence`, `drop_old` or `finish`, which upgrade the store's layout. A call to a side of the store
    /// appears like the same call to the store.
    Upgrade,
}

/// Test code that runs around the calls to a store.
pub trait Interceptor: Send + Sync + 'static {
    /// Whether `put_all` becomes one `put` for each row, so that a fault can fall between two rows.
    const SPLITS_PUT_ALL: bool = true;

    /// Handles one call to the store. Calling `forward` passes the call on to the store, and returns the store's
    /// answer.
    ///
    /// # Errors
    /// The store's error, or an injected one.
    fn intercept<T>(&self, call: StoreCall, forward: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError>;

    /// As [`Interceptor::intercept`], for the calls that a logged database makes. The default passes the call on.
    ///
    /// # Errors
    /// The store's error, or an injected one.
    fn intercept_partitions<T>(
        &self,
        call: PartitionCall<'_>,
        forward: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let _ = call;
        forward()
    }

    /// As [`Interceptor::intercept`], for the calls that create or open a database. These calls concern the manifest,
    /// the layout, and the reserved rows with the store's identity and the table kinds. The default passes the call on.
    ///
    /// # Errors
    /// The store's error, or an injected one.
    fn intercept_metadata<T>(&self, forward: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        forward()
    }
}

/// A store whose calls pass through an interceptor. It dereferences to the interceptor, so that tests can control it.
pub struct Intercepted<S, I> {
    store: S,
    interceptor: I,
}

impl<S, I> Intercepted<S, I> {
    /// Wraps `store`.
    pub fn new(store: S, interceptor: impl Into<I>) -> Self {
        Intercepted { store, interceptor: interceptor.into() }
    }
}

impl<S, I> Deref for Intercepted<S, I> {
    type Target = I;

    fn deref(&self) -> &I {
        &self.interceptor
    }
}

impl<S, I: Interceptor> Intercepted<S, I> {
    fn call<T>(
        &self,
        row: &[u8],
        call: StoreCall,
        forward: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        if is_reserved(row) { self.intercept_metadata(forward) } else { self.intercept(call, forward) }
    }
}

impl<S: Store, I: Interceptor> Store for Intercepted<S, I> {
    const VERSIONED: bool = S::VERSIONED;
    const ROW_BYTES_MAX: usize = S::ROW_BYTES_MAX;

    fn put(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        self.intercept(StoreCall::Put(version), || self.store.put(row, version, value))
    }

    fn put_all(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        if I::SPLITS_PUT_ALL {
            for (row, value) in writes {
                self.put(row, version, *value)?;
            }
            return Ok(());
        }
        self.intercept(StoreCall::Put(version), || self.store.put_all(version, writes))
    }

    fn remove(&self, row: &[u8], version: WritePointer) -> Result<(), StoreError> {
        self.call(row, StoreCall::Remove, || self.store.remove(row, version))
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.call(row, StoreCall::Versions, || self.store.versions(row, at_most, limit))
    }

    fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.call(row, StoreCall::Versions, || self.store.versions_page(row, at_most, limit))
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        self.call(start, StoreCall::Scan, || self.store.scan(start, end, at_most, limits))
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.intercept(StoreCall::Flush, || self.store.flush())
    }

    fn put_and_flush(&self, row: &[u8], version: WritePointer, value: &[u8]) -> Result<(), StoreError> {
        self.intercept_metadata(|| self.store.put_and_flush(row, version, value))
    }

    fn store_location(&self) -> Location {
        self.store.store_location()
    }

    fn require_version(&self, row: &[u8], at_least: WritePointer) -> bool {
        self.store.require_version(row, at_least)
    }

    fn partitions(&self) -> Option<&dyn Partitions> {
        self.store.partitions().map(|_| self as _)
    }
}

fn partitions_of(store: &impl Store) -> Result<&dyn Partitions, StoreError> {
    store.partitions().ok_or_else(|| StoreError::Refused { action: "use partitions", source: "it has none".into() })
}

impl<S: Store, I: Interceptor> Partitions for Intercepted<S, I> {
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.intercept_metadata(|| partitions_of(&self.store)?.manifest())
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        self.intercept_metadata(|| partitions_of(&self.store)?.check_creation())
    }

    fn create(
        &self,
        layout: Layout,
        manifest: &[u8],
        partitions: &[Partition],
        header: Header,
    ) -> Result<Vec<u8>, StoreError> {
        self.intercept_metadata(|| partitions_of(&self.store)?.create(layout, manifest, partitions, header))
    }

    fn layout(&self) -> Result<Option<Layout>, StoreError> {
        self.intercept_metadata(|| partitions_of(&self.store)?.layout())
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.intercept_metadata(|| partitions_of(&self.store)?.add(partition, header))
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        self.intercept_partitions(PartitionCall::Read(reads), || partitions_of(&self.store)?.read(reads))
    }

    fn scan_partitions(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        self.intercept_partitions(PartitionCall::Scan(scan), || partitions_of(&self.store)?.scan_partitions(scan))
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        self.intercept_partitions(PartitionCall::Apply(steps), || partitions_of(&self.store)?.apply(steps))
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        let forward = || partitions_of(&self.store)?.replace_header(partition, old, new);
        self.intercept_partitions(PartitionCall::ReplaceHeader(partition), forward)
    }

    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError> {
        let forward = || partitions_of(&self.store)?.confirm(partitions, replicas, wait);
        self.intercept_partitions(PartitionCall::Confirm(partitions), forward)
    }

    fn confirm_routinely(
        &self,
        partitions: &[Partition],
        replicas: u32,
        wait: Wait<'_>,
        is_closing: &dyn Fn() -> bool,
    ) -> Result<Confirmation, StoreError> {
        let forward = || partitions_of(&self.store)?.confirm_routinely(partitions, replicas, wait, is_closing);
        self.intercept_partitions(PartitionCall::Confirm(partitions), forward)
    }

    fn why_unconfirmed(&self) -> Option<String> {
        self.store.partitions()?.why_unconfirmed()
    }

    fn risk(&self) -> Option<String> {
        self.store.partitions()?.risk()
    }

    fn follow_login(&self, source: AddressSource) {
        if let Some(partitions) = self.store.partitions() {
            partitions.follow_login(source);
        }
    }

    fn reconnect(&self) {
        if let Some(partitions) = self.store.partitions() {
            partitions.reconnect();
        }
    }

    fn syncs_slowly(&self) -> bool {
        self.store.partitions().is_some_and(Partitions::syncs_slowly)
    }

    fn reclaim_space(&self, is_stopping: &mut dyn FnMut() -> bool) {
        if let Some(partitions) = self.store.partitions() {
            partitions.reclaim_space(is_stopping);
        }
    }

    fn local_files(&self) -> Option<&dyn LocalFiles> {
        self.store.partitions()?.local_files()
    }

    fn convertible(&self) -> Option<&dyn Convertible> {
        self.store.partitions()?.convertible().map(|_| self as _)
    }

    fn upgradable(&self) -> Option<&dyn Upgradable> {
        self.store.partitions()?.upgradable().map(|_| self as _)
    }
}

fn upgradable(store: &impl Store) -> &dyn Upgradable {
    store.partitions().and_then(Partitions::upgradable).expect("the wrapper has these calls only if the store has")
}

impl<S: Store, I: Interceptor> Upgradable for Intercepted<S, I> {
    fn stage(&self) -> Result<UpgradeStage, StoreError> {
        self.intercept_metadata(|| upgradable(&self.store).stage())
    }

    fn room(&self, at_once: Size, all: Size) -> Result<Room, StoreError> {
        upgradable(&self.store).room(at_once, all)
    }

    fn check_rights(&self, partitions: &[Partition]) -> Result<(), StoreError> {
        upgradable(&self.store).check_rights(partitions)
    }

    fn fence(&self, partitions: &[Partition]) -> Result<(), StoreError> {
        self.intercept_partitions(PartitionCall::Upgrade, || upgradable(&self.store).fence(partitions))
    }

    fn side(&self, layout: Layout) -> Box<dyn Partitions + '_> {
        Box::new(InterceptedSide { side: upgradable(&self.store).side(layout), interceptor: &self.interceptor })
    }

    fn drop_old(&self, partition: Partition) -> Result<(), StoreError> {
        self.intercept_partitions(PartitionCall::Upgrade, || upgradable(&self.store).drop_old(partition))
    }

    fn finish(&self) -> Result<(), StoreError> {
        self.intercept_partitions(PartitionCall::Upgrade, || upgradable(&self.store).finish())
    }
}

/// One side of an [`Intercepted`] store during its upgrade.
struct InterceptedSide<'a, I> {
    side: Box<dyn Partitions + 'a>,
    interceptor: &'a I,
}

impl<I: Interceptor> Partitions for InterceptedSide<'_, I> {
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.interceptor.intercept_metadata(|| self.side.manifest())
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        self.interceptor.intercept_metadata(|| self.side.check_creation())
    }

    fn create(
        &self,
        layout: Layout,
        manifest: &[u8],
        partitions: &[Partition],
        header: Header,
    ) -> Result<Vec<u8>, StoreError> {
        self.interceptor.intercept_metadata(|| self.side.create(layout, manifest, partitions, header))
    }

    fn layout(&self) -> Result<Option<Layout>, StoreError> {
        self.interceptor.intercept_metadata(|| self.side.layout())
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.interceptor.intercept_metadata(|| self.side.add(partition, header))
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        self.interceptor.intercept_partitions(PartitionCall::Read(reads), || self.side.read(reads))
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        self.interceptor.intercept_partitions(PartitionCall::Apply(steps), || self.side.apply(steps))
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        let forward = || self.side.replace_header(partition, old, new);
        self.interceptor.intercept_partitions(PartitionCall::ReplaceHeader(partition), forward)
    }

    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError> {
        let forward = || self.side.confirm(partitions, replicas, wait);
        self.interceptor.intercept_partitions(PartitionCall::Confirm(partitions), forward)
    }
}

fn convertible(store: &impl Store) -> &dyn Convertible {
    store.partitions().and_then(Partitions::convertible).expect("the wrapper has these calls only if the store has")
}

impl<S: Store, I: Interceptor> Convertible for Intercepted<S, I> {
    fn inspect(&self, copy: Size) -> Result<Room, StoreError> {
        convertible(&self.store).inspect(copy)
    }

    fn set_aside(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        self.intercept_partitions(PartitionCall::Convert, || {
            convertible(&self.store).set_aside(manifest, partitions, header)
        })
    }

    fn put_back(&self, partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        self.intercept_partitions(PartitionCall::Convert, || convertible(&self.store).put_back(partitions, header))
    }

    fn scan_aside(
        &self,
        start: &[u8],
        end: &[u8],
        at_most: WritePointer,
        limits: PageLimits,
    ) -> Result<Page, StoreError> {
        self.call(start, StoreCall::Scan, || convertible(&self.store).scan_aside(start, end, at_most, limits))
    }

    fn put_aside(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        self.intercept_partitions(PartitionCall::Convert, || convertible(&self.store).put_aside(version, writes))
    }

    fn drop_aside(&self, progress: &mut dyn FnMut(u64)) -> Result<(), StoreError> {
        self.intercept_partitions(PartitionCall::Convert, || convertible(&self.store).drop_aside(progress))
    }

    fn markers(&self) -> Option<&dyn Markers> {
        convertible(&self.store).markers()
    }
}
