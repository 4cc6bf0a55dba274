//! The log's [`Storage`] trait, implemented on the simulated disk.

use std::io;
use std::os::fd::BorrowedFd;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use seriatim_wal::{
    BLOCK_BYTES, Buffer, FileBytes, FileName, Files, Finished, HistoryFiles, Job, Listing, LockError, OverlapBug, Pace,
    SegmentWrite, Storage, Wait,
};

use super::history::NeverSynced;
use super::{Disk, DiskBehavior, PendingWrite};
use crate::injected_bugs::{Bug, is_injected};
use crate::logged::bugs::LoggedBug;
use crate::mutex::lock;

/// Pause before a write or a job is tried again.
const RETRY_US: u64 = 100_000;

/// One process's handle to the disk.
pub(crate) struct SimStorage {
    disk: Arc<Mutex<Disk>>,
    holds_lock: bool,
}

impl SimStorage {
    pub fn new(disk: Arc<Mutex<Disk>>) -> SimStorage {
        let storage = SimStorage { disk, holds_lock: false };
        storage.disk().drawn = 0;
        storage
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        lock(&self.disk)
    }
}

impl Disk {
    /// Decides when a write that starts now ends, and how.
    fn schedule(&mut self, write: SegmentWrite) -> PendingWrite {
        let DiskBehavior { write_us, stalled_to_us, .. } = self.behavior;
        let done_us = (self.clock.now_us() + self.rng.u64(write_us.0..=write_us.1)).max(stalled_to_us);
        let fails = std::mem::take(&mut self.behavior.fails_next);
        let lacks_space = !fails && !self.take_space(write.range.len());
        PendingWrite { write, done_us, fails: fails || lacks_space, lacks_space, is_done: false, is_persisted: false }
    }
}

impl Files for SimStorage {
    fn display(&self, file: FileName) -> String {
        format!("disk/{file}")
    }

    fn directory(&self) -> String {
        "disk".into()
    }

    fn list(&mut self) -> io::Result<Listing> {
        let files = self.disk().files.iter().map(|(file, content)| (*file, content.len() as u64)).collect();
        Ok(Listing { files, others: Vec::new() })
    }

    fn load(&mut self, file: FileName, bytes_max: u64) -> io::Result<FileBytes> {
        self.head(file, usize::try_from(bytes_max).unwrap_or(usize::MAX)).map(FileBytes::from)
    }

    fn head(&mut self, file: FileName, bytes: usize) -> io::Result<Vec<u8>> {
        let disk = self.disk();
        let content = disk.files.get(&file).ok_or(io::ErrorKind::NotFound)?;
        Ok(content[..bytes.min(content.len())].to_vec())
    }

    fn sync(&mut self, file: FileName) -> io::Result<()> {
        if let FileName::Segment(segment) = file {
            self.disk().complete_orphans_of(segment);
        }
        Ok(())
    }
}

impl Storage for SimStorage {
    fn lock(&mut self) -> Result<(), LockError> {
        let mut disk = self.disk();
        if std::mem::replace(&mut disk.is_locked, true) {
            return Err(LockError::Held { directory: "disk".into() });
        }
        if !disk.stale.is_empty() && disk.rng.u8(..4) == 0 {
            disk.lose_cache();
        }
        drop(disk);
        self.holds_lock = true;
        Ok(())
    }

    fn create(&mut self, file: FileName, content: &[u8]) -> io::Result<()> {
        self.disk().put(file, content.to_vec())
    }

    fn random(&mut self) -> u64 {
        let mut disk = self.disk();
        disk.drawn += 1;
        let drawn = disk.rng.u64(..);
        if disk.drawn == 1 && disk.behavior.same_boot { 1 } else { drawn }
    }

    fn open_writer(&mut self, count: usize, bytes: usize) -> io::Result<Vec<Buffer>> {
        (0..count).map(|index| Buffer::new(index, bytes)).collect()
    }

    fn is_durable(&self) -> bool {
        true
    }

    fn has_page_cache(&self) -> bool {
        !is_injected(Bug::CacheBelieved)
    }

    /// One run in four has segments that grow from two blocks.
    fn initial_segment_bytes(&self) -> Option<u64> {
        let disk = self.disk();
        (disk.may_grow && disk.rng.get_seed().is_multiple_of(4)).then_some(8 << 10)
    }

    fn history(&self) -> Option<Arc<dyn HistoryFiles>> {
        let files = self.disk().history.clone()?;
        Some(if LoggedBug::HistoryUnsynced.is_injected() { Arc::new(NeverSynced(files)) } else { Arc::new(files) })
    }

    fn write_path(&self) -> String {
        "simulated".into()
    }

    fn pace(&self) -> Pace {
        let DiskBehavior { write_us, writes_max, .. } = self.disk().behavior;
        if writes_max == 0 {
            return Pace::default();
        }
        let mut pace = Pace::of_slow_volume(Duration::from_micros(write_us.0.midpoint(write_us.1)), writes_max);
        let bugs = [(Bug::OverlapUnmarked, OverlapBug::Unmarked), (Bug::OnlyLastCopied, OverlapBug::OnlyLastCopied)];
        pace.bug = bugs.into_iter().find_map(|(bug, in_log)| is_injected(bug).then_some(in_log));
        pace
    }

    fn write(&mut self, write: SegmentWrite) {
        let mut disk = self.disk();
        let has_room = disk.writing.len() < disk.behavior.writes_max.max(1);
        assert!(has_room, "one write too many, to segment {} at {}", write.segment, write.offset);
        let writing = disk.schedule(write);
        disk.in_doubt.push_back(writing.persisted());
        disk.writing.push_back(writing);
    }

    fn retry_write(&mut self) -> bool {
        let mut disk = self.disk();
        let Some(write) = disk.refused.take_if(|_| !is_injected(Bug::FullDiskPoisons)) else { return false };
        disk.has_failed = false;
        // Other programs may be quicker to take the space.
        let reserve = [0, 2, 16][disk.rng.usize(..3)] * BLOCK_BYTES;
        disk.released_bytes.get_or_insert(reserve);
        let mut writing = disk.schedule(write);
        writing.done_us = writing.done_us.saturating_add(RETRY_US);
        disk.writing.push_front(writing);
        true
    }

    fn lacks_reserve(&self) -> bool {
        let disk = self.disk();
        disk.released_bytes.is_some() && disk.is_full_for(BLOCK_BYTES)
    }

    fn written(&mut self, wait: Wait) -> Option<io::Result<Buffer>> {
        let mut disk = self.disk();
        let done_us = disk.writing.front()?.done_us;
        if wait == Wait::Yes {
            disk.clock.advance_to(done_us);
        }
        disk.complete_due();
        let is_overtaken = is_injected(Bug::AnyWriteCounts) && disk.writing.iter().any(|writing| writing.is_done);
        let writing = disk.writing.pop_front_if(|writing| writing.is_done || is_overtaken)?;
        if writing.fails {
            disk.has_failed = true;
            if writing.lacks_space {
                disk.refused = Some(writing.write);
                return Some(Err(io::ErrorKind::StorageFull.into()));
            }
            return Some(Err(io::Error::other("the medium failed")));
        }
        Some(Ok(writing.write.buffer))
    }

    fn start(&mut self, job: Job) {
        let mut disk = self.disk();
        let (from, to) = disk.behavior.job_us;
        let pause = if matches!(job, Job::Prepare { again: true, .. }) { RETRY_US } else { 0 };
        let after = disk.jobs.back().map_or(disk.clock.now_us(), |(done_us, _)| *done_us);
        let done_us = after + pause + disk.rng.u64(from..=to);
        disk.jobs.push_back((done_us, job));
    }

    fn finished(&mut self, wait: Wait) -> Option<Finished> {
        let mut disk = self.disk();
        disk.complete_due();
        while wait == Wait::Yes && disk.finished.is_empty() {
            let done_us = disk.jobs.front()?.0;
            disk.clock.advance_to(done_us);
            disk.complete_due();
        }
        disk.finished.pop_front()
    }

    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    fn clear_wake(&mut self) {}
}

impl Drop for SimStorage {
    fn drop(&mut self) {
        if self.holds_lock {
            let mut disk = self.disk();
            disk.is_locked = false;
            disk.writing.clear();
            (disk.refused, disk.released_bytes) = (None, None);
            disk.jobs.clear();
            disk.finished.clear();
        }
    }
}
