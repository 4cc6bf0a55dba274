//! The recent snapshots of a run, which serve as bases for deltas.

use std::collections::VecDeque;
use std::sync::Arc;

use seriatim_core::{Published, Publisher, Snapshot, SnapshotId};

/// Between 1 and `max` snapshots with consecutive numbers.
pub(super) struct Snapshots {
    /// Oldest first.
    recent: VecDeque<Arc<Snapshot>>,
    max: usize,
}

impl Snapshots {
    pub fn new(first: Arc<Snapshot>, max: usize) -> Snapshots {
        Snapshots { recent: VecDeque::from([first]), max }
    }

    #[inline]
    pub fn newest(&self) -> &Arc<Snapshot> {
        self.recent.back().expect("there is always a newest snapshot")
    }

    #[inline]
    pub fn get(&self, id: SnapshotId) -> Option<&Arc<Snapshot>> {
        let oldest = self.recent.front()?.id;
        let place = id.number.checked_sub(oldest.number).filter(|_| id.boot == oldest.boot)?;
        self.recent.get(usize::try_from(place).ok()?)
    }

    pub fn newest_first(&self) -> impl Iterator<Item = &Arc<Snapshot>> {
        self.recent.iter().rev()
    }

    /// Gives later begins a new snapshot, if the published state has changed.
    #[inline]
    pub fn advance(&mut self, published: &mut Published, publisher: &mut Publisher) {
        if !published.differs_from(self.newest()) {
            return;
        }
        let snapshot = published.next_snapshot();
        publisher.publish(snapshot.clone());
        if self.recent.len() == self.max {
            self.recent.pop_front();
        }
        self.recent.push_back(snapshot);
    }
}
