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

use crossbeam_epoch::{Guard, pin};

use crate::pointer::WritePointer;
use crate::ring::Ticket;
use crate::snapshot::Snapshot;
use crate::sync::{AtomicBool, AtomicPtr, Ordering};

/// Maximum number of batches that are tracked separately. Beyond it, the oldest are merged.
const REPLACED_MAX: usize = 1024;
/// The snapshots, or commits, that fill a batch. Large groups replace many pages, which are best reused at once.
const BATCH_MAX: usize = 32;

/// The readers' side.
pub(crate) struct Current {
    /// Owns one reference, from [`Arc::into_raw`].
    cell: AtomicPtr<Snapshot>,
}

/// The publisher's side. Only [`current`] creates it, so there is exactly one.
pub(crate) struct Replacer {
    settled: WritePointer,
    /// Whether a batch may have more than one snapshot.
    pub(crate) is_batching: bool,
    /// Replaced snapshots, which begins may still be loading. Only the collector may drop them.
    batch: Vec<Arc<Snapshot>>,
    /// Earlier batches that are not known to be reclaimed, oldest first.
    replaced: VecDeque<Replaced>,
    /// The batches before those, as long as an unpublished begin may have used them, oldest first. They have a queue of
    /// their own so that no later batch is merged with them. Under a steady load, that would hold the floor for ever.
    reclaimed: VecDeque<Reclaimed>,
}

struct Replaced {
    settled: WritePointer,
    reclaimed: Arc<AtomicBool>,
}

/// The batches that one call of [`Replacer::settled_floor`] has found reclaimed.
struct Reclaimed {
    settled: WritePointer,
    /// The begins that used their snapshots have tickets below this one.
    begins_below: Ticket,
}

pub(crate) fn current(snapshot: Arc<Snapshot>) -> (Current, Replacer) {
    let replacer = Replacer {
        settled: snapshot.settled(),
        is_batching: false,
        batch: Vec::new(),
        replaced: VecDeque::new(),
        reclaimed: VecDeque::new(),
    };
    (Current { cell: AtomicPtr::new(Arc::into_raw(snapshot).cast_mut()) }, replacer)
}

impl Current {
    /// The current snapshot.
    #[inline]
    pub(crate) fn load(&self, _pinned: &Guard) -> Arc<Snapshot> {
        // Acquire, pair A.
        let snapshot = self.cell.load(Ordering::Acquire);
        // SAFETY: the cell's reference is dropped only when every guard that was held at its replacement is gone.
        unsafe {
            Arc::increment_strong_count(snapshot);
            Arc::from_raw(snapshot)
        }
    }

    /// Replaces the snapshot.
    pub(crate) fn replace(&self, replacer: &mut Replacer, snapshot: Arc<Snapshot>) {
        let (settled, csn, invalid) = (snapshot.settled(), snapshot.csn, Arc::as_ptr(&snapshot.invalid));
        assert!(settled >= replacer.settled, "settled versions went back");
        replacer.settled = settled;
        // AcqRel, pair A: a thread that sees this snapshot also sees the allocation of its finished pointers.
        let replaced = self.cell.swap(Arc::into_raw(snapshot).cast_mut(), Ordering::AcqRel);
        // SAFETY: the swap took over the cell's reference.
        replacer.batch.push(unsafe { Arc::from_raw(replaced) });
        let first = &replacer.batch[0];
        // An invalid set can be large, and should not be kept in many versions.
        let is_large = csn.0.saturating_sub(first.csn.0) >= BATCH_MAX as u64 || invalid != Arc::as_ptr(&first.invalid);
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
        self.remember(Replaced { settled: batch[0].settled(), reclaimed: reclaimed.clone() });
        let guard = pin();
        guard.defer(move || {
            drop(batch);
            // Release, pair B: every thread that could load these snapshots has unpinned, and its work happened before.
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
        // Acquire, pair B.
        let reclaimed = self.replaced.iter().take_while(|old| old.reclaimed.load(Ordering::Acquire)).count();
        if reclaimed > 0 {
            self.reclaimed.push_back(Reclaimed { settled: self.replaced[0].settled, begins_below: next_ticket() });
            self.replaced.drain(..reclaimed);
        }
        let published_below = published.map_or(0, |ticket| ticket.0 + 1);
        while self.reclaimed.front().is_some_and(|old| old.begins_below.0 <= published_below) {
            self.reclaimed.pop_front();
        }
        // Settled versions only grow from snapshot to snapshot, so the oldest has the smallest.
        let oldest_reclaimed = self.reclaimed.front().map(|oldest| oldest.settled);
        let oldest_replaced = self.replaced.front().map(|oldest| oldest.settled);
        oldest_reclaimed.or(oldest_replaced).unwrap_or(self.settled)
    }
}

impl Drop for Replacer {
    fn drop(&mut self) {
        self.retire();
    }
}

impl Drop for Current {
    fn drop(&mut self) {
        // SAFETY: the cell is being dropped, so no thread can load from it, and it owns a reference.
        drop(unsafe { Arc::from_raw(self.cell.load(Ordering::Acquire)) });
    }
}
