//! What an open store is used for: a direct database, or a logged database at some stage of its upgrade.
//!
//! An empty store becomes direct or logged by one compare-and-swap of its [`DatabaseKind`], before the first write. So
//! the creation of a logged database and the first direct put cannot both succeed.

use std::sync::atomic::{AtomicU8, Ordering};

use fjall::Keyspace;

use super::keys::{manifest_key, upgrading_key};
use crate::StoreError;
use crate::partitions::{Layout, StoreIsLogged, UpgradeStage};

const UNWRITTEN: u8 = 0;
const DIRECT: u8 = 1;
const FIRST_LAYOUT: u8 = 2;
const FENCED: u8 = 3;
const SECOND_LAYOUT: u8 = 4;

/// Whether the store belongs to a direct or a logged database. A store that was opened without the manifest of a logged
/// database stays undecided until its first write. Relaxed ordering is enough, because the value guards no other
/// memory.
pub(super) struct DatabaseKind(AtomicU8);

impl DatabaseKind {
    pub fn of(rows: &Keyspace) -> fjall::Result<DatabaseKind> {
        let kind = if rows.contains_key(upgrading_key())? {
            FENCED
        } else if rows.contains_key(manifest_key(Layout::Two))? {
            SECOND_LAYOUT
        } else if rows.contains_key(manifest_key(Layout::One))? {
            FIRST_LAYOUT
        } else {
            UNWRITTEN
        };
        Ok(DatabaseKind(AtomicU8::new(kind)))
    }

    /// The stage of a logged store's upgrade, or `None` if the store is not logged.
    pub fn stage(&self) -> Option<UpgradeStage> {
        match self.0.load(Ordering::Relaxed) {
            FIRST_LAYOUT => Some(UpgradeStage::NotBegun),
            FENCED => Some(UpgradeStage::Fenced),
            SECOND_LAYOUT => Some(UpgradeStage::Done),
            _ => None,
        }
    }

    pub fn is_logged(&self) -> bool {
        self.stage().is_some()
    }

    /// The layout that a release must know to open the store, or `None` if the store is not logged.
    pub fn required_layout(&self) -> Option<Layout> {
        self.stage().map(|stage| if stage == UpgradeStage::NotBegun { Layout::One } else { Layout::Two })
    }

    /// Marks an undecided store as direct, and fails if the store is logged. Every direct put calls this first.
    pub fn claim_direct(&self, action: &'static str) -> Result<(), StoreError> {
        self.decide(DIRECT);
        if self.is_logged() { Err(StoreIsLogged::refusal(action)) } else { Ok(()) }
    }

    /// Marks a store that has no manifest as logged, unless it is direct. Returns whether it is logged afterwards.
    pub fn claim_logged(&self, stage: UpgradeStage) -> bool {
        self.decide(code_of(stage));
        let is_logged = self.is_logged();
        // An earlier creation may have claimed the store for another layout, and then have failed.
        if is_logged {
            self.set_logged(stage);
        }
        is_logged
    }

    /// Sets the stage of a logged store. When a conversion begins, this marks a direct store as logged. A direct write
    /// may still be under way then; the later phases of the conversion wait for such writes.
    pub fn set_logged(&self, stage: UpgradeStage) {
        self.0.store(code_of(stage), Ordering::Relaxed);
    }

    /// Marks a logged store as direct again, when a conversion is undone.
    pub fn set_direct(&self) {
        self.0.store(DIRECT, Ordering::Relaxed);
    }

    /// Gives the store this kind, if the store is undecided.
    fn decide(&self, kind: u8) {
        if self.0.load(Ordering::Relaxed) == UNWRITTEN {
            self.0.compare_exchange(UNWRITTEN, kind, Ordering::Relaxed, Ordering::Relaxed).ok();
        }
    }
}

fn code_of(stage: UpgradeStage) -> u8 {
    match stage {
        UpgradeStage::NotBegun => FIRST_LAYOUT,
        UpgradeStage::Fenced => FENCED,
        UpgradeStage::Done => SECOND_LAYOUT,
    }
}
