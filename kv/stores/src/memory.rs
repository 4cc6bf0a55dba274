//! A store in memory, for tests and temporary data. Nothing survives the process.

use std::collections::BTreeMap;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use seriatim_core::WritePointer;

use super::partitions::convertible::{Convertible, Room, Size};
use super::partitions::sides::{Access, Side, Sided, UPGRADING, require_begun, require_logged};
use super::partitions::{
    ADD, APPLY, Answer, CONFIRM, CREATE, Confirmation, Header, Layout, MemoryPartition, Order, Partition, Partitions,
    READ, REPLACE, Read, Step, StoreIsDirect, StoreIsLogged, Upgradable, UpgradeStage, Wait, check_overwrites,
    check_steps,
};
use super::tree::Tree;
use super::{Budget, Location, Page, PageLimits, Store, StoreError, Versions, Write};

/// A store that keeps its rows in memory, in sorted maps behind one lock.
#[derive(Debug, Default)]
pub struct MemoryStore {
    content: RwLock<Content>,
}

type PartitionMap = BTreeMap<Partition, MemoryPartition>;

/// The data of a [`MemoryStore`]. A direct database uses `rows`, and a logged database uses the other fields. While a
/// direct database is converted into a logged database, all are in use.
#[derive(Debug, Default)]
struct Content {
    rows: Tree,
    manifest: Option<Vec<u8>>,
    /// `None` exactly if the store has no manifest.
    stage: Option<UpgradeStage>,
    /// The partitions of layout 1. The layouts differ only in that the second takes overwrites.
    first_layout: PartitionMap,
    second_layout: PartitionMap,
}

impl Content {
    /// Makes the store logged, unless it is logged already.
    fn make_logged(&mut self, layout: Layout, manifest: &[u8], partitions: &[Partition], header: Header) {
        if self.manifest.is_none() {
            self.manifest = Some(manifest.to_vec());
            self.stage = Some(UpgradeStage::of_new_store(layout));
            *self.in_layout(layout) = partitions.iter().map(|number| (*number, MemoryPartition::new(header))).collect();
        }
    }

    fn in_layout(&mut self, layout: Layout) -> &mut PartitionMap {
        match layout {
            Layout::One => &mut self.first_layout,
            Layout::Two => &mut self.second_layout,
        }
    }

    /// Returns the partitions that a call reads, or refuses `action` if the upgrade rules the call out.
    fn for_read(&self, access: Access, action: &'static str) -> Result<&PartitionMap, StoreError> {
        Ok(match access.layout(self.stage, action)? {
            Layout::One => &self.first_layout,
            Layout::Two => &self.second_layout,
        })
    }

    /// Like [`Content::for_read`], for a call that changes a partition.
    fn for_change(&mut self, access: Access, action: &'static str) -> Result<&mut PartitionMap, StoreError> {
        let layout = access.layout(self.stage, action)?;
        Ok(self.in_layout(layout))
    }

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
        let partitions = content.first_layout.values().chain(content.second_layout.values());
        content.rows.version_count() + partitions.map(MemoryPartition::version_count).sum::<usize>()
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
        Ok(self.shared().direct("scan rows")?.scan(start, end, Order::Ascending, at_most, limits, Budget::page()))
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

    fn create(
        &self,
        layout: Layout,
        manifest: &[u8],
        partitions: &[Partition],
        header: Header,
    ) -> Result<Vec<u8>, StoreError> {
        let mut content = self.exclusive();
        Access::InService.layout(content.stage, CREATE)?;
        if !content.rows.is_empty() {
            return Err(StoreIsDirect::refusal());
        }
        content.make_logged(layout, manifest, partitions, header);
        Ok(content.manifest.clone().unwrap_or_default())
    }

    fn layout(&self) -> Result<Option<Layout>, StoreError> {
        let stage = self.shared().stage;
        stage.map(|stage| Access::InService.layout(Some(stage), READ)).transpose()
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.add_by(Access::InService, partition, header)
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        self.read_by(Access::InService, reads)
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

    fn convertible(&self) -> Option<&dyn Convertible> {
        Some(self)
    }

    fn upgradable(&self) -> Option<&dyn Upgradable> {
        Some(self)
    }
}

impl Sided for MemoryStore {
    fn add_by(&self, access: Access, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        let mut content = self.exclusive();
        let partitions = content.for_change(access, ADD)?;
        Ok(Some(partitions.entry(partition).or_insert(MemoryPartition::new(header)).header))
    }

    fn read_by(&self, access: Access, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        let content = self.shared();
        let partitions = content.for_read(access, READ)?;
        let answer = |read: &Read| partitions.get(&read.partition).map(|partition| partition.read(&read.query));
        Ok(reads.iter().map(|read| answer(read).unwrap_or_default()).collect())
    }

    fn apply_by(&self, access: Access, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        check_steps(steps, Self::ROW_BYTES_MAX)?;
        let stage = self.shared().stage;
        if stage.is_some() {
            check_overwrites(steps, access.layout(stage, APPLY)?)?;
        }
        let mut headers = Vec::with_capacity(steps.len());
        for step in steps {
            let mut content = self.exclusive();
            let partition = content.for_change(access, APPLY)?.get_mut(&step.partition);
            headers.push(partition.map(|partition| partition.apply(step)));
        }
        Ok(headers)
    }

    fn replace_header_by(
        &self,
        access: Access,
        partition: Partition,
        old: Header,
        new: Header,
    ) -> Result<Option<Header>, StoreError> {
        let mut content = self.exclusive();
        Ok(content.for_change(access, REPLACE)?.get_mut(&partition).map(|found| found.replace_header(old, new)))
    }

    fn confirm_by(&self, access: Access, partitions: &[Partition]) -> Result<Confirmation, StoreError> {
        let content = self.shared();
        let present = content.for_read(access, CONFIRM)?;
        let headers = partitions.iter().map(|number| Some(present.get(number)?.header)).collect();
        Ok(Confirmation { headers, replicas: 0, confirmed: 0 })
    }
}

impl Upgradable for MemoryStore {
    fn stage(&self) -> Result<UpgradeStage, StoreError> {
        require_logged(self.shared().stage)
    }

    fn room(&self, at_once: Size, _: Size) -> Result<Room, StoreError> {
        self.inspect(at_once)
    }

    fn fence(&self, _: &[Partition]) -> Result<(), StoreError> {
        let mut content = self.exclusive();
        if require_logged(content.stage)? == UpgradeStage::NotBegun {
            content.stage = Some(UpgradeStage::Fenced);
        }
        Ok(())
    }

    fn side(&self, layout: Layout) -> Box<dyn Partitions + '_> {
        Box::new(Side { store: self, layout })
    }

    fn drop_old(&self, partition: Partition) -> Result<(), StoreError> {
        let mut content = self.exclusive();
        require_begun(content.stage, UPGRADING)?;
        content.first_layout.remove(&partition);
        Ok(())
    }

    fn finish(&self) -> Result<(), StoreError> {
        let mut content = self.exclusive();
        require_begun(content.stage, UPGRADING)?;
        content.stage = Some(UpgradeStage::Done);
        Ok(())
    }
}

impl Convertible for MemoryStore {
    fn inspect(&self, copy: Size) -> Result<Room, StoreError> {
        Ok(Room { needed_bytes: copy.key_bytes + copy.value_bytes, free_bytes: None })
    }

    fn set_aside(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        self.exclusive().make_logged(Layout::One, manifest, partitions, header);
        Ok(())
    }

    fn put_back(&self, partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        let mut content = self.exclusive();
        let is_unchanged = content.first_layout.get(&partitions[0]).is_some_and(|first| first.header == header);
        if is_unchanged && content.stage == Some(UpgradeStage::NotBegun) {
            content.manifest = None;
            content.stage = None;
            content.first_layout.clear();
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
        Ok(self.shared().rows.scan(start, end, Order::Ascending, at_most, limits, Budget::page()))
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
