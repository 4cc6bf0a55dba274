//! Bookmarks that follow a counter of the program, at no sync of their own.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use seriatim_core::event::Event;
use seriatim_core::{Full, StoreName, WritePointer};
use seriatim_wal::Storage;

use crate::clock::Now;
use crate::group_commit::GroupCommit;

/// A bookmark and its counter. Any thread raises the counter, and the log writer reads it.
pub(super) struct Tracked {
    name: StoreName,
    counter: Arc<AtomicU64>,
    /// The value of the last event; `None` until the bookmark is created.
    queued: Option<u64>,
}

impl Tracked {
    pub(super) fn new<S: Storage>(name: StoreName, counter: Arc<AtomicU64>, group_commit: &GroupCommit<S>) -> Tracked {
        let queued = group_commit.published().stores().get(name.as_str()).map(|bookmark| bookmark.bound.0);
        Tracked { name, counter, queued }
    }

    /// Queues an event if the counter has risen, and returns whether it did.
    pub(super) fn catch_up<S: Storage>(&mut self, group_commit: &mut GroupCommit<S>, now: Now) -> Result<bool, Full> {
        // Relaxed: draining a decision from the ring acquires what its thread stored before.
        let (value, at_ms) = (self.counter.load(Ordering::Relaxed), now.wall_ms);
        match self.queued {
            Some(queued) if value <= queued => return Ok(false),
            Some(_) => {
                let bound = WritePointer(value).min(WritePointer::MAX);
                group_commit.push(Event::StoreCleaned { name: self.name.clone(), bound, at_ms })?;
                self.queued = Some(value);
            }
            None => {
                group_commit.push(Event::StoreRegistered { name: self.name.clone(), at_ms })?;
                self.queued = Some(0);
            }
        }
        Ok(true)
    }
}
