//! The calls that upgrade a logged store from layout 1 to layout 2.
//!
//! The [fence in the store's files](super::fence), which keeps earlier releases from opening the store, is durable
//! before any key of layout 2 is written. Each change of the stage is one record of the journal. A crash keeps the
//! journal up to some record, so the removal of an old partition never outlives the copy that was written before it.
//!
//! The stage changes only under the mutexes of all writers, and a writer checks the stage under its mutex. So no step
//! changes the old side after the fence.

use std::sync::PoisonError;

use super::hints::{Hints, lock_index};
use super::keys::{first_layout_keys, header_key, upgrading_key};
use super::{ANCHOR, FjallStore, encode};
use crate::lock;
use crate::partitions::convertible::{Convertible, Room, Size};
use crate::partitions::sides::{Side, UPGRADING, require_begun, require_logged};
use crate::partitions::{Layout, Partition, Partitions, Upgradable, UpgradeStage};
use crate::{Store, StoreError};

impl Upgradable for FjallStore {
    fn stage(&self) -> Result<UpgradeStage, StoreError> {
        self.check_process(UPGRADING)?;
        require_logged(self.kind.stage())
    }

    /// Dropped partitions may keep their space until the store rewrites its files, at the end of the upgrade.
    fn room(&self, _: Size, all: Size) -> Result<Room, StoreError> {
        self.inspect(all)
    }

    fn fence(&self, _: &[Partition]) -> Result<(), StoreError> {
        self.check_process(UPGRADING)?;
        let _writers = self.writers.each_ref().map(lock);
        if self.stage()? == UpgradeStage::NotBegun
            && let Some(manifest) = self.manifest()?
        {
            let mut batch = self.manifest_batch(UPGRADING, Layout::Two, &manifest)?;
            batch.insert(&self.rows, upgrading_key(), encode(None));
            self.write_batch(UPGRADING, batch)?;
            self.kind.set_logged(UpgradeStage::Fenced);
        }
        self.flush()
    }

    fn side(&self, layout: Layout) -> Box<dyn Partitions + '_> {
        Box::new(Side { store: self, layout })
    }

    fn drop_old(&self, partition: Partition) -> Result<(), StoreError> {
        self.check_process(UPGRADING)?;
        require_begun(self.kind.stage(), UPGRADING)?;
        let writer = lock(&self.writers[lock_index(partition)]);
        let mut hints = self.locks[lock_index(partition)].write().unwrap_or_else(PoisonError::into_inner);
        *hints = Hints::default();
        self.remove_record(header_key(Layout::One, partition))?;
        drop(hints);
        drop(writer);
        // No reader looks at the rows of a partition that has no header.
        self.remove_range(UPGRADING, first_layout_keys(partition), &mut drop)
    }

    /// Also gives the space of the old side back. The count of the store's waste would not see to that, because the
    /// upgrade has written as much as it has removed.
    fn finish(&self) -> Result<(), StoreError> {
        self.check_process(UPGRADING)?;
        let writers = self.writers.each_ref().map(lock);
        require_begun(self.kind.stage(), UPGRADING)?;
        if self.stage()? == UpgradeStage::Done {
            return self.flush();
        }
        self.remove_record(upgrading_key())?;
        self.kind.set_logged(UpgradeStage::Done);
        drop(writers);
        self.flush()?;
        self.reclaimer.clean(&mut || false);
        Ok(())
    }
}

impl FjallStore {
    fn remove_record(&self, key: Vec<u8>) -> Result<(), StoreError> {
        let mut batch = self.database.batch();
        batch.remove(&self.rows, key);
        batch.insert(&self.rows, ANCHOR, encode(None));
        self.write_batch(UPGRADING, batch)
    }
}
