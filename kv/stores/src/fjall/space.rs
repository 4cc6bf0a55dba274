//! Watches the free space of a store's volume, and sets some of it aside for deletes.
//!
//! The database refuses new rows early enough to leave a [reserve](Volume::reserve_bytes). But another program may fill
//! the volume to its last byte. So the store keeps a part of the reserve as *ballast*, a file without content, and
//! drops that file when the volume is full. The file has no name, so its space is free after any end of the process.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, Mode, OFlags};

use crate::lock;
use crate::partitions::{Crowding, Volume};

/// For how long a measurement serves writers.
const MEASUREMENT_LASTS: Duration = Duration::from_millis(20);
/// The ballast grows in steps of this size, so a store that is smaller has none.
const BALLAST_STEP_BYTES: u64 = 4 << 20;

/// During a purge, commits get the rate at which they would need this time to use up the room for new rows.
const SECONDS_TO_FILL: u64 = 60;
/// That rate is at least one in this many bytes of the reserve a second, which is 128 KiB on a volume of 512 MiB.
const LEAST_RATE_ONE_IN: u64 = 512;

pub(super) struct Space {
    directory: PathBuf,
    /// Hints that guard no other memory, so their accesses are relaxed.
    was_full: AtomicBool,
    crowding: AtomicU8,
    is_purging: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last: Option<(Instant, Option<Volume>)>,
    ballast: Option<Ballast>,
    /// What the running compaction has written so far. Its inputs are at least as large, and are deleted at its end.
    scratch_bytes: u64,
    /// See [`Volume::compaction_bytes`].
    compaction_bytes: u64,
    /// About the size of the older versions that this process has left in the store.
    older_version_bytes: u64,
}

struct Ballast {
    _file: File,
    bytes: u64,
}

impl Space {
    pub fn new(directory: PathBuf) -> Space {
        Space {
            directory,
            was_full: AtomicBool::new(false),
            crowding: AtomicU8::new(Crowding::None as u8),
            is_purging: AtomicBool::new(false),
            state: Mutex::default(),
        }
    }

    /// The volume as the operating system reports it.
    fn read_volume(&self) -> Option<Volume> {
        let disk = rustix::fs::statvfs(&self.directory).ok().filter(|disk| disk.f_blocks > 0)?;
        let (total_bytes, free_bytes) = (disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize);
        Some(Volume { total_bytes, free_bytes, compaction_bytes: 0 })
    }

    /// Measures the volume, and drops the ballast if its space is needed.
    pub fn measure(&self) -> Option<Volume> {
        let mut state = lock(&self.state);
        let volume = self.read_volume().map(|read| {
            let ballast_bytes = state.ballast.as_ref().map_or(0, |ballast| ballast.bytes);
            if read.free_bytes + ballast_bytes < read.reserve_bytes() {
                state.ballast = None;
            }
            let free_bytes = read.free_bytes + ballast_bytes + state.scratch_bytes;
            Volume { free_bytes, compaction_bytes: state.compaction_bytes, ..read }
        });
        state.last = Some((Instant::now(), volume));
        self.was_full.store(volume.is_some_and(Volume::is_full), Ordering::Relaxed);
        let crowding = volume.map_or(Crowding::None, |volume| volume.crowding_by(state.older_version_bytes));
        self.crowding.store(crowding as u8, Ordering::Relaxed);
        volume
    }

    /// The last measurement, or a new one if that is too old.
    pub fn recent(&self) -> Option<Volume> {
        let last = lock(&self.state).last;
        match last {
            Some((at, volume)) if at.elapsed() < MEASUREMENT_LASTS => volume,
            _ => self.measure(),
        }
    }

    pub fn is_nearly_full(&self) -> bool {
        self.recent().is_some_and(Volume::is_nearly_full)
    }

    #[inline]
    pub fn full_volume(&self) -> Option<Volume> {
        if !self.was_full.load(Ordering::Relaxed) {
            return None;
        }
        self.recent().filter(|volume| volume.is_full())
    }

    #[inline]
    pub fn crowding(&self) -> Crowding {
        [Crowding::None, Crowding::Some, Crowding::Severe][usize::from(self.crowding.load(Ordering::Relaxed))]
    }

    /// Whether the store is freeing space one table at a time (`tree/purge.rs`).
    #[inline]
    pub fn is_purging(&self) -> bool {
        self.is_purging.load(Ordering::Relaxed)
    }

    pub fn set_purging(&self, is_purging: bool) {
        self.is_purging.store(is_purging, Ordering::Relaxed);
    }

    /// The time that each committed byte should take, so that a purge frees space faster than commits take it.
    /// Otherwise level 0 would outgrow the room for its compaction, for good. 0 without a purge.
    #[inline]
    pub fn seconds_per_byte(&self) -> f64 {
        if self.is_purging() { self.recent().map_or(0.0, seconds_per_byte_during_purge) } else { 0.0 }
    }

    pub fn note_older_versions(&self, growth_bytes: i64) {
        if growth_bytes != 0 {
            let mut state = lock(&self.state);
            state.older_version_bytes = state.older_version_bytes.saturating_add_signed(growth_bytes);
        }
    }

    /// The bytes that a flush, or the copy of a table that frees space, may take now.
    pub fn room(&self) -> u64 {
        self.measure();
        self.read_volume().map_or(u64::MAX, |volume| volume.free_bytes)
    }

    /// The bytes that a compaction may take now. It leaves half of the reserve to the log and to flushes.
    pub fn room_for_compaction(&self) -> u64 {
        self.measure();
        self.read_volume().map_or(u64::MAX, |volume| volume.free_bytes.saturating_sub(volume.reserve_bytes() / 2))
    }

    pub fn set_scratch_bytes(&self, bytes: u64) {
        lock(&self.state).scratch_bytes = bytes;
    }

    pub fn set_compaction_bytes(&self, bytes: u64) {
        let has_changed = std::mem::replace(&mut lock(&self.state).compaction_bytes, bytes) != bytes;
        if has_changed {
            self.measure();
        }
    }

    /// Lets the ballast grow with the store, up to half of the reserve. A failure leaves the ballast as it is.
    pub fn grow_ballast(&self, store_bytes: u64) {
        let Some(volume) = self.read_volume() else { return };
        let bytes = store_bytes.min(volume.reserve_bytes() / 2) / BALLAST_STEP_BYTES * BALLAST_STEP_BYTES;
        let held_bytes = lock(&self.state).ballast.as_ref().map_or(0, |ballast| ballast.bytes);
        if bytes <= held_bytes || volume.free_bytes < volume.reserve_bytes() + bytes {
            return;
        }
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        if let Ok(file) = rustix::fs::open(&self.directory, flags, Mode::WUSR)
            && rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes).is_ok()
        {
            // The earlier file is closed after the lock is free again.
            let _earlier = lock(&self.state).ballast.replace(Ballast { _file: file.into(), bytes });
        }
    }
}

fn seconds_per_byte_during_purge(volume: Volume) -> f64 {
    // A full volume takes only deletes, which the purge needs.
    let Some(room_bytes) = volume.free_bytes.checked_sub(volume.reserve_bytes()) else { return 0.0 };
    let bytes_per_second = (room_bytes / SECONDS_TO_FILL).max(volume.reserve_bytes() / LEAST_RATE_ONE_IN);
    1.0 / bytes_per_second.max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_slow_down_as_the_room_shrinks_during_a_purge() {
        let with_free_mib = |mib: u64| Volume { total_bytes: 512 << 20, free_bytes: mib << 20, compaction_bytes: 0 };
        let seconds_per_mib = |mib| (seconds_per_byte_during_purge(with_free_mib(mib)) * f64::from(1 << 20)).round();
        assert_eq!([124, 94, 79, 64, 63].map(seconds_per_mib), [1.0, 2.0, 4.0, 8.0, 0.0]);
    }
}
