//! A store in memory, for tests and temporary data. Nothing survives the process.

use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::partitions::{
    Answer, Confirmation, Header, MemoryPartition, Partition, Read, Step, Store, Wait, check_steps,
};
use super::{Location, StoreError};

/// A store that keeps its rows in memory, in sorted maps behind one lock.
#[derive(Debug, Default)]
pub struct MemoryStore {
    content: RwLock<Content>,
}

#[derive(Debug, Default)]
struct Content {
    manifest: Option<Vec<u8>>,
    partitions: BTreeMap<Partition, MemoryPartition>,
}

// Poisoning is ignored: only a failed allocation can panic under the lock, and it leaves the trees consistent.
impl MemoryStore {
    /// An empty store.
    pub fn new() -> MemoryStore {
        MemoryStore::default()
    }

    /// Number of versions in the store's tables, tombstones counted.
    pub fn version_count(&self) -> usize {
        self.shared().partitions.values().map(MemoryPartition::version_count).sum()
    }

    fn shared(&self) -> RwLockReadGuard<'_, Content> {
        self.content.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn exclusive(&self) -> RwLockWriteGuard<'_, Content> {
        self.content.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store for MemoryStore {
    fn location(&self) -> Location {
        Location::Memory { is_shared: false }
    }

    fn row_bytes_max(&self) -> usize {
        usize::MAX
    }

    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.shared().manifest.clone())
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        Ok(format!("{self:p}"))
    }

    fn create(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<Vec<u8>, StoreError> {
        let mut content = self.exclusive();
        if let Some(earlier) = &content.manifest {
            return Ok(earlier.clone());
        }
        content.manifest = Some(manifest.to_vec());
        content.partitions = partitions.iter().map(|number| (*number, MemoryPartition::new(header))).collect();
        Ok(manifest.to_vec())
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        Ok(Some(self.exclusive().partitions.entry(partition).or_insert(MemoryPartition::new(header)).header))
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        let content = self.shared();
        let answer = |read: &Read| content.partitions.get(&read.partition).map(|partition| partition.read(&read.query));
        Ok(reads.iter().map(|read| answer(read).unwrap_or_default()).collect())
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        check_steps(steps, self.row_bytes_max())?;
        let apply =
            |step: &Step<'_>| self.exclusive().partitions.get_mut(&step.partition).map(|found| found.apply(step));
        Ok(steps.iter().map(apply).collect())
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        Ok(self.exclusive().partitions.get_mut(&partition).map(|found| found.replace_header(old, new)))
    }

    fn confirm(&self, partitions: &[Partition], _: u32, _: Wait<'_>) -> Result<Confirmation, StoreError> {
        let content = self.shared();
        let headers = partitions.iter().map(|number| Some(content.partitions.get(number)?.header)).collect();
        Ok(Confirmation { headers, replicas: 0, confirmed: 0 })
    }
}
