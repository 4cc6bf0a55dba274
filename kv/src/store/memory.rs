//! A store in memory, for tests and temporary data. Nothing survives the process.

use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use seriatim_core::WritePointer;

use super::partitions::convertible::{Convertible, Room, Size};
use super::partitions::{
    Answer, Confirmation, Header, MemoryPartition, Partition, Partitions, Read, Step, StoreIsDirect, StoreIsLogged,
    Wait, check_steps,
};
use super::tree::Tree;
use super::{Budget, Location, Page, PageLimits, Store, StoreError, Versions, Write};

/// A store that keeps its rows in memory, in sorted maps behind one lock.
#[derive(Debug, Default)]
pub struct MemoryStore {
    content: RwLock<Content>,
}

/// The data of a [`MemoryStore`]. A direct database uses `rows`, and a logged database uses `manifest` and
/// `partitions`. While a direct database is converted into a logged database, all three are in use.
#[derive(Debug, Default)]
struct Content {
    rows: Tree,
    manifest: Option<Vec<u8>>,
    partitions: BTreeMap<Partition, MemoryPartition>,
}

impl Content {
    /// Returns the rows of the direct database, or refuses `action` if the store belongs to a logged database.
    fn direct(&self, action: &'static str) -> Result<&Tree, StoreError> {
        if self.manifest.is_some() { Err(StoreIsLogged::refusal(action)) } else { Ok(&self.rows) }
    }
}

// Poisoning is ignored: only a failed allocation can panic under the lock, and it leaves the trees consistent.
impl MemoryStore {
    /// An empty store.
    pub fn new() -> MemoryStore {
        MemoryStore::default()
    }

    /// Number of versions in the store's tables, tombstones counted.
    pub fn version_count(&self) -> usize {
        let content = self.shared();
        content.rows.version_count() + content.partitions.values().map(MemoryPartition::version_count).sum::<usize>()
    }

    fn shared(&self) -> RwLockReadGuard<'_, Content> {
        self.content.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn exclusive(&self) -> RwLockWriteGuard<'_, Content> {
        self.content.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Store for MemoryStore {
    const VERSIONED: bool = true;

    fn put(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        let value = value.map(<[u8]>::to_vec);
        let mut content = self.exclusive();
        content.direct("put a version")?;
        content.rows.put(row, version, value);
        Ok(())
    }

    fn remove(&self, row: &[u8], version: WritePointer) -> Result<(), StoreError> {
        let mut content = self.exclusive();
        content.direct("remove a version")?;
        content.rows.remove(row, version..=version);
        Ok(())
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        Ok(self.shared().direct("read a row")?.versions(row, at_most, limit, Budget::unlimited()))
    }

    fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        Ok(self.shared().direct("read a row")?.versions(row, at_most, limit, Budget::page()))
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        Ok(self.shared().direct("scan rows")?.scan(start, end, at_most, limits, Budget::page()))
    }

    fn flush(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn store_location(&self) -> Location {
        Location::Memory { is_shared: false }
    }

    fn require_version(&self, _: &[u8], _: WritePointer) -> bool {
        true
    }

    fn partitions(&self) -> Option<&dyn Partitions> {
        Some(self)
    }
}

impl Partitions for MemoryStore {
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.shared().manifest.clone())
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        Ok(format!("{self:p}"))
    }

    fn create(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<Vec<u8>, StoreError> {
        let mut content = self.exclusive();
        if !content.rows.is_empty() {
            return Err(StoreIsDirect::refusal());
        }
        if content.manifest.is_none() {
            content.partitions = partitions.iter().map(|number| (*number, MemoryPartition::new(header))).collect();
        }
        Ok(content.manifest.get_or_insert_with(|| manifest.to_vec()).clone())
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
        check_steps(steps, Self::ROW_BYTES_MAX)?;
        Ok(steps.iter().map(|step| Some(self.exclusive().partitions.get_mut(&step.partition)?.apply(step))).collect())
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        Ok(self.exclusive().partitions.get_mut(&partition).map(|found| found.replace_header(old, new)))
    }

    fn confirm(&self, partitions: &[Partition], _: u32, _: Wait<'_>) -> Result<Confirmation, StoreError> {
        let content = self.shared();
        let headers = partitions.iter().map(|number| Some(content.partitions.get(number)?.header)).collect();
        Ok(Confirmation { headers, replicas: 0, confirmed: 0 })
    }

    fn convertible(&self) -> Option<&dyn Convertible> {
        Some(self)
    }
}

impl Convertible for MemoryStore {
    fn inspect(&self, copy: Size) -> Result<Room, StoreError> {
        Ok(Room { needed_bytes: copy.key_bytes + copy.value_bytes, free_bytes: None })
    }

    fn set_aside(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        let mut content = self.exclusive();
        if content.manifest.is_none() {
            content.partitions = partitions.iter().map(|number| (*number, MemoryPartition::new(header))).collect();
            content.manifest = Some(manifest.to_vec());
        }
        Ok(())
    }

    fn put_back(&self, partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        let mut content = self.exclusive();
        if content.partitions.get(&partitions[0]).is_some_and(|first| first.header == header) {
            content.manifest = None;
            content.partitions.clear();
        }
        Ok(())
    }

    fn scan_aside(
        &self,
        start: &[u8],
        end: &[u8],
        at_most: WritePointer,
        limits: PageLimits,
    ) -> Result<Page, StoreError> {
        Ok(self.shared().rows.scan(start, end, at_most, limits, Budget::page()))
    }

    fn put_aside(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        let mut content = self.exclusive();
        if !content.rows.is_empty() {
            for (row, value) in writes {
                content.rows.put(row, version, value.map(<[u8]>::to_vec));
            }
        }
        Ok(())
    }

    fn drop_aside(&self, progress: &mut dyn FnMut(u64)) -> Result<(), StoreError> {
        let mut content = self.exclusive();
        if content.manifest.is_none() {
            return Ok(());
        }
        let dropped = std::mem::take(&mut content.rows);
        drop(content);
        progress(dropped.version_count() as u64);
        Ok(())
    }
}
