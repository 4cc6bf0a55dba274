//! A store behind an [`Arc`], which several databases can use in turn.

use std::sync::Arc;

use super::{
    AddressSource, Answer, Confirmation, Header, LocalFiles, Partition, Read, Scanned, Step, Store, StoreScan, Wait,
};
use crate::{Location, StoreError};

#[deny(clippy::missing_trait_methods, reason = "a default method would bypass the store's own")]
impl<S: Store> Store for Arc<S> {
    fn location(&self) -> Location {
        match (**self).location() {
            Location::Memory { is_shared } => Location::Memory { is_shared: is_shared || Arc::strong_count(self) > 1 },
            location => location,
        }
    }

    fn row_bytes_max(&self) -> usize {
        (**self).row_bytes_max()
    }

    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        (**self).manifest()
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        (**self).check_creation()
    }

    fn create(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<Vec<u8>, StoreError> {
        (**self).create(manifest, partitions, header)
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        (**self).add(partition, header)
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        (**self).read(reads)
    }

    fn scan_partitions(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        (**self).scan_partitions(scan)
    }

    fn shares_scans(&self) -> bool {
        (**self).shares_scans()
    }

    fn scan_together(&self, scans: &[StoreScan<'_>]) -> Result<Vec<Option<Scanned>>, StoreError> {
        (**self).scan_together(scans)
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        (**self).apply(steps)
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        (**self).replace_header(partition, old, new)
    }

    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError> {
        (**self).confirm(partitions, replicas, wait)
    }

    fn confirm_routinely(
        &self,
        partitions: &[Partition],
        replicas: u32,
        wait: Wait<'_>,
        is_closing: &dyn Fn() -> bool,
    ) -> Result<Confirmation, StoreError> {
        (**self).confirm_routinely(partitions, replicas, wait, is_closing)
    }

    fn why_unconfirmed(&self) -> Option<String> {
        (**self).why_unconfirmed()
    }

    fn risk(&self) -> Option<String> {
        (**self).risk()
    }

    fn is_remote(&self) -> bool {
        (**self).is_remote()
    }

    fn follow_login(&self, source: AddressSource) {
        (**self).follow_login(source)
    }

    fn reconnect(&self) {
        (**self).reconnect()
    }

    fn syncs_slowly(&self) -> bool {
        (**self).syncs_slowly()
    }

    fn reclaim_space(&self, is_stopping: &mut dyn FnMut() -> bool) {
        (**self).reclaim_space(is_stopping)
    }

    fn local_files(&self) -> Option<&dyn LocalFiles> {
        (**self).local_files()
    }
}
