//! How far the upgrade of an open logged store has come.

use std::sync::atomic::{AtomicU8, Ordering};

use super::keys::{manifest_key, upgrading_key};
use super::rows::Rows;
use crate::partitions::{Layout, UpgradeStage};

const STAGES: [Option<UpgradeStage>; 4] =
    [None, Some(UpgradeStage::NotBegun), Some(UpgradeStage::Fenced), Some(UpgradeStage::Done)];

/// An index into [`STAGES`]. Relaxed ordering is enough, because the value guards no other memory.
pub(super) struct Stage(AtomicU8);

/// The stage that a store's records show, or `None` if the store has no manifest of a logged database.
pub(super) fn stored_stage(rows: &dyn Rows) -> lsm_tree::Result<Option<UpgradeStage>> {
    let signs = [
        (upgrading_key(), UpgradeStage::Fenced),
        (manifest_key(Layout::Two), UpgradeStage::Done),
        (manifest_key(Layout::One), UpgradeStage::NotBegun),
    ];
    for (key, stage) in signs {
        if rows.get(&key)?.is_some() {
            return Ok(Some(stage));
        }
    }
    Ok(None)
}

/// The layout that a release must know to open a store at this stage.
pub(super) fn required_layout(stage: UpgradeStage) -> Layout {
    if stage == UpgradeStage::NotBegun { Layout::One } else { Layout::Two }
}

impl Stage {
    pub fn new(stage: Option<UpgradeStage>) -> Stage {
        let new = Stage(AtomicU8::new(0));
        new.set(stage);
        new
    }

    /// `None` only before the store has got its manifest, and after a conversion was undone.
    pub fn get(&self) -> Option<UpgradeStage> {
        STAGES[usize::from(self.0.load(Ordering::Relaxed))]
    }

    pub fn set(&self, stage: Option<UpgradeStage>) {
        let index = STAGES.iter().position(|known| *known == stage).expect("all stages are listed");
        self.0.store(index as u8, Ordering::Relaxed);
    }
}
