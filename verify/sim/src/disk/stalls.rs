//! Disks that hang or are slow.

use std::sync::{Arc, Mutex};

use seriatim_wal::{Stall, Stallable, Wait};

use super::Disk;
use super::storage::SimStorage;
use crate::clock::SimClock;
use crate::mutex::lock;

/// The storage of a simulated server.
pub(crate) type NodeStorage = Stallable<SimStorage>;

/// The stalls of one disk. Times are in µs.
#[derive(Default)]
pub(crate) struct Stalls {
    /// The part that hangs, and until when. Shared with the storage.
    hang: Arc<Mutex<Option<(Stall, u64)>>>,
    pub slow_to_us: u64,
}

impl Stalls {
    pub fn hang(&self, part: Stall, to_us: u64) {
        *lock(&self.hang) = Some((part, to_us));
    }

    pub fn end(&mut self) {
        self.hang(Stall::Writes, 0);
        self.slow_to_us = 0;
    }

    /// The storage for a new process. Its blocking calls pass: no other event could end the hang during one.
    pub fn storage(&self, disk: Arc<Mutex<Disk>>, clock: SimClock) -> NodeStorage {
        let hang = self.hang.clone();
        Stallable::new(SimStorage::new(disk), move |asked, wait| {
            let hang = *lock(&hang);
            wait == Wait::No && hang.is_some_and(|(part, to_us)| part == asked && clock.now_us() < to_us)
        })
    }
}
