//! Helpers for tests and checks: wrappers that observe, delay or fail the calls to a store or to a sequencer, and an
//! injected bug. Not a stable API.

mod coordinator;
#[cfg(feature = "client")]
pub mod relay;

use std::ops::Deref;

pub use self::coordinator::{CoordinatorInterceptor, InterceptedCoordinator};
pub use crate::error::mismatch::OVERLOOKED;
pub use crate::replication::INJECTED_BUG;
pub use crate::replication::applier::ON_APPLIED;
use crate::store::partitions::{
    AddressSource, Answer, Confirmation, Header, LocalFiles, Partition, Read, Scanned, Step, Store, StoreScan, Wait,
};
use crate::store::{Location, StoreError};

/// A call to a store.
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
}

/// Test code that runs around the calls to a store.
pub trait Interceptor: Send + Sync + 'static {
    /// Handles one call to a partition. Calling `forward` passes the call on to the store, as the default does.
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

    /// As [`Interceptor::intercept_partitions`], for the calls that create or open a database, or add a partition.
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

impl<S: Store, I: Interceptor> Store for Intercepted<S, I> {
    fn location(&self) -> Location {
        self.store.location()
    }

    fn row_bytes_max(&self) -> usize {
        self.store.row_bytes_max()
    }

    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.intercept_metadata(|| self.store.manifest())
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        self.intercept_metadata(|| self.store.check_creation())
    }

    fn create(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<Vec<u8>, StoreError> {
        self.intercept_metadata(|| self.store.create(manifest, partitions, header))
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.intercept_metadata(|| self.store.add(partition, header))
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        self.intercept_partitions(PartitionCall::Read(reads), || self.store.read(reads))
    }

    fn scan_partitions(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        self.intercept_partitions(PartitionCall::Scan(scan), || self.store.scan_partitions(scan))
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        self.intercept_partitions(PartitionCall::Apply(steps), || self.store.apply(steps))
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        let forward = || self.store.replace_header(partition, old, new);
        self.intercept_partitions(PartitionCall::ReplaceHeader(partition), forward)
    }

    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError> {
        let forward = || self.store.confirm(partitions, replicas, wait);
        self.intercept_partitions(PartitionCall::Confirm(partitions), forward)
    }

    fn confirm_routinely(
        &self,
        partitions: &[Partition],
        replicas: u32,
        wait: Wait<'_>,
        is_closing: &dyn Fn() -> bool,
    ) -> Result<Confirmation, StoreError> {
        let forward = || self.store.confirm_routinely(partitions, replicas, wait, is_closing);
        self.intercept_partitions(PartitionCall::Confirm(partitions), forward)
    }

    fn why_unconfirmed(&self) -> Option<String> {
        self.store.why_unconfirmed()
    }

    fn risk(&self) -> Option<String> {
        self.store.risk()
    }

    fn follow_login(&self, source: AddressSource) {
        self.store.follow_login(source);
    }

    fn reconnect(&self) {
        self.store.reconnect();
    }

    fn syncs_slowly(&self) -> bool {
        self.store.syncs_slowly()
    }

    fn reclaim_space(&self, is_stopping: &mut dyn FnMut() -> bool) {
        self.store.reclaim_space(is_stopping);
    }

    fn local_files(&self) -> Option<&dyn LocalFiles> {
        self.store.local_files()
    }
}
