//! The current snapshot, which the publisher replaces while begins read it (epoch-based reclamation).
//!
//! A begin pins an epoch, reserves its slot in the event ring, loads the snapshot, takes its pointer, enters the table,
//! and unpins. So by the time a replaced snapshot is reclaimed, every begin that used it has a slot in the ring. Until
//! those events are published too, the snapshot holds back the visibility bound ([`Replacer::settled_floor`]).
//!
//! Replaced snapshots can go to the collector in batches, since a flush costs more than a commit. Until then the publisher keeps
//! them: in the collector's bag of a thread that goes idle they would hold the bound for ever.
//!
//! | field | written by | read by | pair |
//! |---|---|---|---|
//! | `cell` | the publisher only | every begin | A: Release/Acquire; the reader sees all that preceded the snapshot |
//! | `reclaimed` | a batch's destructor | the publisher | B: Release/Acquire; its begins are in the ring |

use std::collections::VecDeque;
use std::sync::Arc;

use crossbeam_epoch::{Atomic, Guard, Owned, pin};

use crate::pointer::{CommitNumber, WritePointer};
use crate::ring::Ticket;
use crate::snapshot::Snapshot;
use crate::sync::{AtomicBool, Ordering};

/// Maximum number of batches that are tracked separately. Beyond it, the oldest are merged.
const REPLACED_MAX: usize = 1024;
/// A batch is full at so many snapshots, or commits: large groups replace many pages, which are best reused at once.
const BATCH_MAX: usize = 16;

/// A published snapshot.
pub(crate) struct Entry {
    pub(crate) snapshot: Arc<Snapshot>,
    /// The greatest version settled for it.
    pub(crate) settled: WritePointer,
}

/// The readers' side.
pub(crate) struct Current {
    cell: Atomic<Entry>,
}

/// The publisher's side. Only [`current`] creates it, so there is exactly one.
pub(crate) struct Replacer {
    settled: WritePointer,
    /// Whether a batch may have more than one entry.
    pub(crate) is_batching: bool,
    /// Replaced entries, which begins may still be reading. Only the collector may drop them.
    batch: Vec<Atomic<Entry>>,
    /// The settled version and the last commit of the first of them.
    batch_from: (WritePointer, CommitNumber),
    /// Earlier batches that an unpublished begin may still use, oldest first.
    replaced: VecDeque<Replaced>,
}

struct Replaced {
    settled: WritePointer,
    reclaimed: Arc<AtomicBool>,
    /// Set after reclamation: begins that used its snapshots have tickets below this one.
    begins_below: Option<Ticket>,
}

pub(crate) fn current(snapshot: Arc<Snapshot>) -> (Current, Replacer) {
    let entry = Entry::new(snapshot);
    let (settled, batch_from) = (entry.settled, (entry.settled, entry.snapshot.csn));
    let replacer = Replacer {
        settled,
        is_batching: false,
        batch: Vec::with_capacity(BATCH_MAX),
        batch_from,
        replaced: VecDeque::new(),
    };
    (Current { cell: Atomic::new(entry) }, replacer)
}

impl Entry {
    fn new(snapshot: Arc<Snapshot>) -> Entry {
        Entry { settled: snapshot.settled(), snapshot }
    }
}

impl Current {
    /// The current snapshot, valid while the guard is held.
    pub(crate) fn load<'g>(&self, guard: &'g Guard) -> &'g Entry {
        // Acquire, pair A.
        let shared = self.cell.load(Ordering::Acquire, guard);
        // SAFETY: the cell always holds an entry that was made by `Owned`; it is reclaimed only when every guard that
        // was held when it was replaced is gone, and the reference lives no longer than this guard.
        unsafe { shared.deref() }
    }

    /// Replaces the snapshot.
    pub(crate) fn replace(&self, replacer: &mut Replacer, snapshot: Arc<Snapshot>) {
        let entry = Entry::new(snapshot);
        assert!(entry.settled >= replacer.settled, "settled versions went back");
        replacer.settled = entry.settled;
        let (csn, invalid, guard) = (entry.snapshot.csn, Arc::as_ptr(&entry.snapshot.invalid), pin());
        // AcqRel, pair A: a thread that sees this snapshot also sees the allocation of its finished pointers.
        let replaced = self.cell.swap(Owned::new(entry), Ordering::AcqRel, &guard);
        // SAFETY: the cell always holds an entry, and this one is not retired yet.
        let old = unsafe { replaced.deref() };
        if replacer.batch.is_empty() {
            replacer.batch_from = (old.settled, old.snapshot.csn);
        }
        replacer.batch.push(replaced.into());
        // An invalid set can be large, and should not be kept in many versions.
        let is_large = csn.0.saturating_sub(replacer.batch_from.1.0) >= BATCH_MAX as u64
            || invalid != Arc::as_ptr(&old.snapshot.invalid);
        if !replacer.is_batching || is_large || replacer.batch.len() == BATCH_MAX {
            replacer.retire();
        }
    }
}

impl Replacer {
    /// Hands the batch to the collector.
    pub(crate) fn retire(&mut self) {
        if self.batch.is_empty() {
            return;
        }
        let (batch, reclaimed) = (self.batch.split_off(0), Arc::new(AtomicBool::new(false)));
        self.remember(Replaced { settled: self.batch_from.0, reclaimed: reclaimed.clone(), begins_below: None });
        let guard = pin();
        guard.defer(move || {
            // SAFETY: each was swapped out of the cell once, before this was deferred, so no thread can still read it.
            batch.into_iter().for_each(|entry| drop(unsafe { entry.into_owned() }));
            // Release, pair B: every thread that could load these entries has unpinned, and its work happened before.
            reclaimed.store(true, Ordering::Release);
        });
        guard.flush();
    }

    fn remember(&mut self, replaced: Replaced) {
        self.replaced.push_back(replaced);
        if self.replaced.len() > REPLACED_MAX {
            // Merge the two oldest. The merged entry lasts as long as the later one, which is reclaimed last.
            let oldest = self.replaced.pop_front().expect("the queue is over its limit");
            self.replaced.front_mut().expect("the queue is over its limit").settled = oldest.settled;
        }
    }

    /// The greatest version that is settled for every unpublished begin. `published` is the last published event;
    /// `next_ticket` reads the ring's next ticket.
    pub(crate) fn settled_floor(
        &mut self,
        published: Option<Ticket>,
        next_ticket: impl FnOnce() -> Ticket,
    ) -> WritePointer {
        self.retire();
        // Reclamation advances only when threads pin, and this may be the only active thread.
        pin().flush();
        // Read the flags before the ring, so that the ticket is above every begin on a reclaimed snapshot.
        let reclaimed = self.replaced.iter().take_while(|old| {
            // Acquire, pair B.
            old.begins_below.is_some() || old.reclaimed.load(Ordering::Acquire)
        });
        let reclaimed = reclaimed.count();
        if reclaimed > 0 {
            let next = next_ticket();
            for old in self.replaced.iter_mut().take(reclaimed) {
                old.begins_below.get_or_insert(next);
            }
        }
        let published_below = published.map_or(0, |ticket| ticket.0 + 1);
        while self.replaced.front().is_some_and(|old| old.begins_below.is_some_and(|end| end.0 <= published_below)) {
            self.replaced.pop_front();
        }
        // Settled versions only grow from snapshot to snapshot, so the oldest has the smallest.
        self.replaced.front().map_or(self.settled, |oldest| oldest.settled)
    }
}

impl Drop for Replacer {
    fn drop(&mut self) {
        self.retire();
    }
}

impl Drop for Current {
    fn drop(&mut self) {
        // SAFETY: the cell is being dropped, so no thread can load from it, and it always holds an entry.
        drop(unsafe { std::mem::take(&mut self.cell).into_owned() });
    }
}
