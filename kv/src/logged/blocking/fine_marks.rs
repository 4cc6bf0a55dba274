//! Decides whether serializable writers may use the fine prefixes of `tx/predicate.rs`.
//!
//! A serializable scan of release `d59a2388` checks only a coarse prefix, and would miss the insert of a writer that
//! marks only fine ones. That release cannot read stores of layout 2. But a transaction that has scanned before an upgrade
//! may commit after it. So writers mark fine prefixes only once this process has seen that all stores have layout 2, and
//! every transaction that began before that moment has ended.
//!
//! **Concurrency.** Coarse marks are always safe. Each field is a conclusion that stays true once it is drawn, and guards
//! no other memory, so all accesses are relaxed. A thread that sees a field late only marks coarsely for longer.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use seriatim_core::{Snapshot, WritePointer};

use crate::tx::predicate::Rule;

const UNKNOWN: u64 = u64::MAX;

pub(crate) struct FineMarks {
    /// A time at which all stores had layout 2.
    second_layout_at: OnceLock<Instant>,
    /// No transaction above this pointer belongs to a program that knows only coarse prefixes.
    last_coarse_reader: AtomicU64,
}

impl FineMarks {
    pub fn new() -> FineMarks {
        FineMarks { second_layout_at: OnceLock::new(), last_coarse_reader: AtomicU64::new(UNKNOWN) }
    }

    /// Notes that no program of an earlier release can have an open transaction, now or later.
    pub fn note_no_coarse_readers(&self) {
        self.last_coarse_reader.store(0, Ordering::Relaxed);
    }

    /// Notes that all stores have layout 2.
    pub fn note_second_layout(&self) {
        self.second_layout_at.get_or_init(Instant::now);
    }

    pub fn has_seen_second_layout(&self) -> bool {
        self.second_layout_at.get().is_some()
    }

    /// Whether only a new transaction is missing, whose pointer tells the earlier transactions apart.
    pub fn awaits_begin(&self) -> bool {
        self.last_coarse_reader.load(Ordering::Relaxed) == UNKNOWN && self.has_seen_second_layout()
    }

    /// Notes a transaction whose begin was sent after `sent_at`.
    #[inline]
    pub fn note_begin(&self, tx: WritePointer, sent_at: Instant) {
        if self.last_coarse_reader.load(Ordering::Relaxed) == UNKNOWN
            && self.second_layout_at.get().is_some_and(|seen_at| *seen_at <= sent_at)
        {
            self.last_coarse_reader.fetch_min(tx.0 - 1, Ordering::Relaxed);
        }
    }

    /// The finest rule by which a writer with this snapshot may mark prefixes.
    pub fn rule_at(&self, snapshot: &Snapshot) -> Rule {
        let have_coarse_readers_ended = snapshot.settled().0 >= self.last_coarse_reader.load(Ordering::Relaxed);
        if have_coarse_readers_ended { Rule::Fine } else { Rule::Coarse }
    }
}
