//! What a process does about stores and partitions that have lost their data.
//!
//! A program refuses to open such a database, and stops committing once it notices the loss. A table server instead
//! *outlasts* the loss: it treats the lost partitions like a store that is down, until a rebuild has brought them back
//! (`admin/rebuild.rs`).
//!
//! **Concurrency.** The flags are hints that guard no other memory, so all accesses are relaxed.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::error::Error;
use crate::error::Mismatch;

/// The state that all handles of one database share.
#[derive(Default)]
pub(crate) struct Losses {
    are_outlasted: AtomicBool,
    /// Whether a call has met a loss since [`Losses::take_suspicion`].
    is_suspected: AtomicBool,
    /// Whether this process rebuilds missing partitions by itself, and has not found that it cannot.
    may_heal: AtomicBool,
    /// Whether the sequencer is meant for this database alone, although the stores are external.
    has_own_sequencer: AtomicBool,
}

impl Losses {
    /// From now on, a loss fails only the reads that need the lost rows.
    pub fn outlast(&self) {
        self.are_outlasted.store(true, Ordering::Relaxed);
    }

    pub fn are_outlasted(&self) -> bool {
        self.are_outlasted.load(Ordering::Relaxed)
    }

    /// From now on, empty stores at any address count as the wiped stores of the sequencer's database, if it has one.
    pub fn claim_sequencer(&self) {
        self.has_own_sequencer.store(true, Ordering::Relaxed);
    }

    pub fn has_own_sequencer(&self) -> bool {
        self.has_own_sequencer.load(Ordering::Relaxed)
    }

    /// Whether `error` reports a loss that is no reason for this process to refuse the whole database.
    pub fn excuse(&self, error: &Error) -> bool {
        self.are_outlasted() && error.mismatch().is_some_and(Mismatch::is_loss)
    }

    /// Remembers if `error` reports a loss.
    pub fn note(&self, error: &Error) {
        if self.excuse(error) {
            self.is_suspected.store(true, Ordering::Relaxed);
        }
    }

    /// Whether a call has met a loss since the last call of this function.
    pub fn take_suspicion(&self) -> bool {
        self.is_suspected.swap(false, Ordering::Relaxed)
    }

    pub fn expect_healing(&self, may_heal: bool) {
        self.may_heal.store(may_heal, Ordering::Relaxed);
    }

    /// Whether this process rebuilds what is lost by itself, and has not given up.
    pub fn is_healing_expected(&self) -> bool {
        self.may_heal.load(Ordering::Relaxed)
    }

    /// Whether `error` reports a missing partition or damaged rows that this process is about to rebuild.
    pub fn may_heal(&self, error: &Error) -> bool {
        let is_missing = matches!(error.mismatch(), Some(Mismatch::PartitionMissing { .. }));
        self.is_healing_expected() && (is_missing || matches!(error, Error::Damaged(_)))
    }
}
