//! The calls that upgrade a logged store from layout 1 to layout 2.
//!
//! The [fence in the store's files](super::fence), which keeps earlier releases from opening the store, is durable
//! before any key of layout 2 is written. Each change of the stage is one batch. A crash keeps the
//! writes up to some batch, so the removal of an old partition never outlives the copy that was written before it.
//!
//! The stage changes only under the mutexes of all writers, and a writer checks the stage under its mutex. So no step
//! changes the old side after the fence.
//!
//! A store with a [loss](super::damage) is not fenced. A fenced store cannot be repaired, so damage after the fence
//! does not stop the upgrade. The upgrade copies what is left, and the loss then fails the reads of the same rows in
//! layout 2.

use std::sync::PoisonError;

use super::engine::Engine;
use super::hints::{Hints, lock_index};
use super::keys::{first_layout_keys, header_key, upgrading_key};
use super::logged::LoggedStore;
use super::tree::KeyChange;
use super::turns::Turns;
use super::{ANCHOR, FjallStore, encode};
use crate::StoreError;
use crate::partitions::convertible::{Convertible, Room, Size};
use crate::partitions::sides::{Side, UPGRADING, require_begun, require_logged};
use crate::partitions::{Layout, Partition, Partitions, Upgradable, UpgradeStage};

impl Upgradable for FjallStore {
    fn stage(&self) -> Result<UpgradeStage, StoreError> {
        self.with_engine(UPGRADING, |_| require_logged(None), |logged| require_logged(logged.stage.get()))
    }

    /// Dropped partitions may keep their space until the store rewrites its files, at the end of the upgrade.
    fn room(&self, _: Size, all: Size) -> Result<Room, StoreError> {
        self.inspect(all)
    }

    fn fence(&self, _: &[Partition]) -> Result<(), StoreError> {
        self.with_engine(UPGRADING, |_| require_logged(None).map(drop), LoggedStore::fence)?;
        // The exclusive lock waits for the reads from before the fence, which must not ignore a loss.
        if let Engine::Logged(logged) = &*self.lock_engine(UPGRADING)?
            && logged.stage.get() == Some(UpgradeStage::Fenced)
        {
            logged.tree.ignore_losses();
        }
        Ok(())
    }

    fn side(&self, layout: Layout) -> Box<dyn Partitions + '_> {
        Box::new(Side { store: self, layout })
    }

    fn drop_old(&self, partition: Partition) -> Result<(), StoreError> {
        self.with_engine(UPGRADING, |_| require_begun(None, UPGRADING), |logged| logged.drop_old(partition))
    }

    fn finish(&self) -> Result<(), StoreError> {
        self.with_engine(UPGRADING, |_| require_begun(None, UPGRADING), LoggedStore::finish_upgrade)
    }
}

impl LoggedStore {
    fn fence(&self) -> Result<(), StoreError> {
        if self.stage.get() == Some(UpgradeStage::NotBegun) {
            self.require_intact(UPGRADING, |losses| losses.describe().pop())?;
        }
        let _writers = self.writers.each_ref().map(Turns::take);
        if require_logged(self.stage.get())? == UpgradeStage::NotBegun
            && let Some(manifest) = self.manifest()?
        {
            let mut batch = self.manifest_batch(UPGRADING, Layout::Two, &manifest)?;
            batch.push(KeyChange::insert(upgrading_key(), encode(None)));
            self.write_unlocked(UPGRADING, batch)?;
            self.stage.set(Some(UpgradeStage::Fenced));
        }
        self.flush()
    }

    fn drop_old(&self, partition: Partition) -> Result<(), StoreError> {
        require_begun(self.stage.get(), UPGRADING)?;
        let batch = [KeyChange::remove(header_key(Layout::One, partition)), KeyChange::insert(ANCHOR, encode(None))];
        self.admit(UPGRADING, &batch)?;
        let writer = self.writers[lock_index(partition)].take();
        let mut hints = self.locks[lock_index(partition)].write().unwrap_or_else(PoisonError::into_inner);
        *hints = Hints::default();
        self.tree.write(batch);
        drop(hints);
        drop(writer);
        // No reader looks at the rows of a partition that has no header.
        self.remove_range(UPGRADING, first_layout_keys(partition), &mut drop)
    }

    /// Also gives the space of the old side back. The count of the store's waste would not see to that, because the
    /// upgrade has written as much as it has removed.
    fn finish_upgrade(&self) -> Result<(), StoreError> {
        let writers = self.writers.each_ref().map(Turns::take);
        require_begun(self.stage.get(), UPGRADING)?;
        if self.stage.get() == Some(UpgradeStage::Done) {
            return self.flush();
        }
        self.flush()?;
        self.tree.upgrade_losses().map_err(|error| StoreError::Refused { action: UPGRADING, source: error.into() })?;
        self.write_unlocked(UPGRADING, vec![KeyChange::remove(upgrading_key())])?;
        self.stage.set(Some(UpgradeStage::Done));
        drop(writers);
        self.flush()?;
        self.reclaimer.clean(&self.tree, &mut || false);
        Ok(())
    }
}
