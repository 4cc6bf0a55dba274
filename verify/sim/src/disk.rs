//! A simulated disk. Writes take virtual time, stall, tear and fail; disk space runs out; synced data survives a crash.
//!
//! `files` holds the bytes that a process reads. After a failed sync they differ from the medium: see [`cache`]. Some
//! disks are copy-on-write, so overwriting needs space too.
//!
//! A write in flight reaches its file when it completes; a crash persists any subset of its sectors. The write of a
//! killed process still completes, at its scheduled time or when the file is synced. Background jobs run in order and
//! are atomic, with one exception: the start of a recycled segment is zeroed before the rename.

mod cache;
mod history;
mod stalls;
mod storage;

use std::collections::{BTreeMap, VecDeque};
use std::io;

use seriatim_wal::{BLOCK_BYTES, FileName, Finished, Job, MemoryHistory, SegmentWrite, Source};

pub(crate) use stalls::{NodeStorage, Stalls};

use crate::clock::SimClock;
use crate::injected_bugs::{Bug, is_injected};

/// The unit of atomic writes.
const SECTOR_BYTES: usize = 512;

/// Latencies and faults of a disk. The simulation changes them during a run.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct DiskBehavior {
    /// Range of the duration of a write, in µs.
    pub write_us: (u64, u64),
    /// Range of the duration of a background job, in µs.
    pub job_us: (u64, u64),
    /// New writes do not complete before this time.
    pub stalled_to_us: u64,
    /// The next write fails.
    pub fails_next: bool,
    /// Limit for the total size of all files.
    pub capacity_bytes: u64,
    /// Injected bug: every server run draws the same boot token.
    pub same_boot: bool,
}

/// A machine's disk, which outlives its server processes.
pub(crate) struct Disk {
    clock: SimClock,
    rng: fastrand::Rng,
    pub behavior: DiskBehavior,
    /// Some runs use growing segments, as an embedded sequencer does. Cluster members never do.
    pub may_grow: bool,
    files: BTreeMap<FileName, Vec<u8>>,
    /// The folder of the feed's history, in the runs that have one. It has its own space and failures.
    pub history: Option<MemoryHistory>,
    is_locked: bool,
    writing: Option<PendingWrite>,
    jobs: VecDeque<(u64, Job)>,
    finished: VecDeque<Finished>,
    /// Completed writes that the checker has not taken yet, in order.
    persisted: Vec<DiskWrite>,
    /// The last write, if it was not acknowledged. Any part of it may be on the medium.
    in_doubt: Option<DiskWrite>,
    /// The pending write of a killed process, with its completion time.
    orphan: Option<(u64, DiskWrite)>,
    /// A write error was returned to the process.
    pub has_failed: bool,
    /// Count of random numbers that the current process has drawn. The first is its boot token.
    drawn: u64,
    /// The contents of the medium where they differ from the page cache.
    stale: Vec<DiskWrite>,
    /// Overwriting needs free space.
    copies_on_write: bool,
    /// The remainder of the process's space reserve, once released.
    released_bytes: Option<usize>,
    /// The last write, if it found no space and is not being tried again.
    refused: Option<SegmentWrite>,
    pub seen: DiskCounts,
}

/// Counts of the disk's rare states, for probes.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct DiskCounts {
    pub cached_only: u64,
    pub cache_lost: u64,
    pub writes_refused: u64,
    pub reserve_used: u64,
    pub recycled: u64,
}

struct PendingWrite {
    write: SegmentWrite,
    done_us: u64,
    fails: bool,
    /// It fails for lack of space.
    lacks_space: bool,
    is_retry: bool,
    /// The write has completed or failed.
    is_done: bool,
}

impl PendingWrite {
    fn persisted(&self) -> DiskWrite {
        let SegmentWrite { segment, offset, buffer, range } = &self.write;
        DiskWrite { segment: *segment, offset: *offset, bytes: buffer[range.clone()].to_vec() }
    }
}

/// The location and contents of a write.
#[derive(Clone, Debug)]
pub(crate) struct DiskWrite {
    pub segment: u64,
    pub offset: u64,
    pub bytes: Vec<u8>,
}

/// The effect of a crash on the write in flight.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Torn {
    /// No write was in flight.
    Idle,
    /// The write was lost.
    Nothing,
    /// Some sectors were persisted.
    Part,
    /// The write was persisted but not acknowledged.
    Whole,
}

impl Disk {
    pub fn new(clock: SimClock, mut rng: fastrand::Rng, behavior: DiskBehavior) -> Disk {
        Disk {
            copies_on_write: rng.u8(..3) == 0,
            clock,
            rng,
            behavior,
            may_grow: false,
            files: BTreeMap::new(),
            history: None,
            is_locked: false,
            writing: None,
            jobs: VecDeque::new(),
            finished: VecDeque::new(),
            persisted: Vec::new(),
            in_doubt: None,
            orphan: None,
            has_failed: false,
            drawn: 0,
            stale: Vec::new(),
            released_bytes: None,
            refused: None,
            seen: DiskCounts::default(),
        }
    }

    pub fn with_files_of(self, other: &Disk) -> Disk {
        Disk { files: other.files.clone(), ..self }
    }

    /// Bytes of all files.
    pub fn used_bytes(&self) -> u64 {
        self.files.values().map(|file| file.len() as u64).sum()
    }

    /// True if a write is in flight.
    pub fn is_writing(&self) -> bool {
        self.writing.as_ref().is_some_and(|writing| !writing.is_done)
    }

    /// True if a write has completed and the process has not collected the result.
    pub fn is_written(&self) -> bool {
        self.writing.as_ref().is_some_and(|writing| writing.is_done)
    }

    /// The last write found no space, and its process gave up.
    pub fn gave_up_for_space(&self) -> bool {
        self.refused.is_some()
    }

    fn is_full_for(&self, bytes: usize) -> bool {
        self.copies_on_write && self.used_bytes() + bytes as u64 > self.behavior.capacity_bytes
    }

    /// Whether there is space to overwrite `bytes`, if need be from a released reserve.
    fn take_space(&mut self, bytes: usize) -> bool {
        if !self.is_full_for(bytes) {
            self.released_bytes = None;
        } else if let Some(left) = self.released_bytes.and_then(|released| released.checked_sub(bytes)) {
            self.released_bytes = Some(left);
            self.seen.reserve_used += 1;
        } else {
            self.seen.writes_refused += 1;
            return false;
        }
        true
    }

    /// Completion time of the next write or job, if any.
    pub fn next_us(&self) -> Option<u64> {
        let write = self.writing.as_ref().filter(|writing| !writing.is_done).map(|writing| writing.done_us);
        let job = self.jobs.front().map(|(done_us, _)| *done_us);
        write.into_iter().chain(job).min()
    }

    /// Completes the writes and jobs that are due.
    pub fn complete_due(&mut self) {
        let now = self.clock.now_us();
        if self.orphan.as_ref().is_some_and(|(done_us, _)| *done_us <= now) {
            self.complete_orphan(None);
        }
        if let Some(writing) = self.writing.as_mut().filter(|writing| !writing.is_done && writing.done_us <= now) {
            writing.is_done = true;
            let persisted = writing.persisted();
            if writing.fails {
                self.fail_sync(&persisted);
                self.in_doubt = Some(persisted);
            } else {
                if writing.is_retry {
                    self.in_doubt = None;
                }
                if !is_injected(Bug::RetrySyncsOnly) {
                    self.forget_stale(persisted.segment, persisted.offset);
                }
                self.complete_write(&mut || true);
                self.persisted.push(persisted);
            }
        }
        while self.jobs.front().is_some_and(|(done_us, _)| *done_us <= now) {
            let (_, job) = self.jobs.pop_front().expect("the queue is not empty");
            let finished = self.perform(job);
            self.finished.extend(finished);
        }
    }

    /// Writes that reached the medium since the last call.
    pub fn take_persisted(&mut self) -> Vec<DiskWrite> {
        std::mem::take(&mut self.persisted)
    }

    /// Clears the failure after the process has exited. Returns the last write if it is in doubt.
    pub fn forget_failure(&mut self) -> Option<DiskWrite> {
        self.has_failed = false;
        self.behavior.fails_next = false;
        self.in_doubt.take()
    }

    /// Simulates a killed process. Returns true if a write is in flight; it will complete even after a restart.
    pub fn kill(&mut self) -> bool {
        self.complete_due();
        self.complete_orphan(None);
        if let Some(writing) = self.writing.take_if(|writing| !writing.is_done) {
            self.orphan = Some((writing.done_us, writing.persisted()));
            self.in_doubt = Some(writing.persisted());
        }
        self.drop_jobs();
        self.orphan.is_some()
    }

    /// Completes a killed process's write, if it targets `segment` or `segment` is `None`.
    fn complete_orphan(&mut self, segment: Option<u64>) {
        let is_meant = |(_, orphan): &mut (u64, DiskWrite)| segment.is_none_or(|segment| segment == orphan.segment);
        let Some((done_us, DiskWrite { segment, offset, bytes })) = self.orphan.take_if(is_meant) else { return };
        self.clock.advance_to(done_us);
        let file = self.files.get_mut(&FileName::Segment(segment));
        if let Some(region) = file.and_then(|file| file.get_mut(offset as usize..)?.get_mut(..bytes.len())) {
            region.copy_from_slice(&bytes);
        }
    }

    /// Completes a random prefix of the pending jobs and drops the rest.
    fn drop_jobs(&mut self) {
        let done = self.rng.usize(..=self.jobs.len());
        for (_, job) in std::mem::take(&mut self.jobs).into_iter().take(done) {
            self.perform(job);
        }
        self.finished.clear();
        self.has_failed = false;
    }

    /// Simulates a power loss: any part of the write in flight and a prefix of the pending jobs survive.
    pub fn crash(&mut self) -> Torn {
        self.complete_due();
        // A prefix of a killed process's write survives.
        if let Some((_, orphan)) = &mut self.orphan {
            let sectors = orphan.bytes.len() / SECTOR_BYTES;
            orphan.bytes.truncate(self.rng.usize(..=sectors) * SECTOR_BYTES);
            self.complete_orphan(None);
        }
        self.lose_cache();
        let torn = self.tear();
        self.drop_jobs();
        self.history = self.history.take().map(|history| history.after_power_cut(|most| self.rng.usize(..=most)));
        torn
    }

    fn tear(&mut self) -> Torn {
        if self.writing.as_ref().is_none_or(|writing| writing.is_done) {
            self.writing = None;
            return Torn::Idle;
        }
        self.in_doubt = self.writing.as_ref().map(PendingWrite::persisted);
        let torn = match self.rng.u8(..4) {
            0 => Torn::Nothing,
            1 => {
                self.complete_write(&mut || true);
                Torn::Whole
            }
            _ => {
                self.persist_part();
                Torn::Part
            }
        };
        self.writing = None;
        torn
    }

    /// Persists a prefix or a random subset of the sectors of the write in flight.
    fn persist_part(&mut self) {
        let mut rng = self.rng.fork();
        if rng.bool() {
            let sectors = self.writing.as_ref().map_or(1, |writing| writing.write.range.len() / SECTOR_BYTES);
            let mut front = 0..rng.usize(..=sectors);
            self.complete_write(&mut || front.next().is_some());
        } else {
            let share = rng.u8(..);
            self.complete_write(&mut || rng.u8(..) <= share);
        }
    }

    /// Persists those sectors of the write in flight for which `keep` returns true.
    fn complete_write(&mut self, keep: &mut dyn FnMut() -> bool) {
        let Some(PendingWrite { write, .. }) = &self.writing else { return };
        let bytes = &write.buffer[write.range.clone()];
        let Some(file) = self.files.get_mut(&FileName::Segment(write.segment)) else { return };
        let region = &mut file[write.offset as usize..][..bytes.len()];
        for (target, sector) in region.chunks_mut(SECTOR_BYTES).zip(bytes.chunks(SECTOR_BYTES)) {
            if keep() {
                target.copy_from_slice(sector);
            }
        }
    }

    /// Flips one bit of a file.
    pub fn flip(&mut self, file: FileName, offset: u64, bit: u8) -> bool {
        let Some(file) = self.files.get_mut(&file) else { return false };
        let Some(byte) = file.get_mut(offset as usize) else { return false };
        *byte ^= 1 << (bit % 8);
        true
    }

    /// True if the written bytes are still on the disk, unchanged.
    pub fn holds(&self, persisted: &DiskWrite) -> bool {
        let file = self.files.get(&FileName::Segment(persisted.segment));
        let region = file.and_then(|file| file.get(persisted.offset as usize..)?.get(..persisted.bytes.len()));
        region.is_some_and(|region| region == persisted.bytes)
    }

    /// The images, oldest first, with their lengths.
    pub fn images(&self) -> impl DoubleEndedIterator<Item = (FileName, usize)> {
        let images = self.files.iter().filter(|(file, _)| matches!(file, FileName::Image(_)));
        images.map(|(file, content)| (*file, content.len()))
    }

    fn put(&mut self, file: FileName, content: Vec<u8>) -> io::Result<()> {
        let before = self.files.get(&file).map_or(0, |file| file.len() as u64);
        if self.used_bytes() - before + content.len() as u64 > self.behavior.capacity_bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.files.insert(file, content);
        Ok(())
    }

    fn perform(&mut self, job: Job) -> Option<Finished> {
        match job {
            Job::Prepare { segment, bytes, source, is_urgent: _, again: _ } => {
                let result = self.prepare(segment, bytes as usize, source);
                Some(Finished::Prepared { segment, result })
            }
            Job::Seal { segment, bytes } => {
                // A file system waits for direct writes before it shortens a file.
                self.complete_orphan(Some(segment));
                if let (Some(bytes), Some(file)) = (bytes, self.files.get_mut(&FileName::Segment(segment))) {
                    file.truncate(bytes as usize);
                    self.forget_stale(segment, bytes);
                }
                None
            }
            Job::Remove(file) => {
                self.files.remove(&file);
                None
            }
            Job::Save { file, content } => {
                let mut bytes = Vec::new();
                let result = content(&mut bytes).and_then(|()| {
                    let length = bytes.len() as u64;
                    self.put(file, bytes).map(|()| length)
                });
                Some(Finished::Saved { file, result })
            }
        }
    }

    fn prepare(&mut self, segment: u64, bytes: usize, source: Source) -> io::Result<()> {
        let target = FileName::Segment(segment);
        match source {
            Source::New => {
                self.forget_stale(segment, 0);
                self.put(target, vec![0; bytes])
            }
            Source::Recycle(old) => {
                self.complete_orphan(Some(old));
                self.forget_stale(segment, 0);
                self.seen.recycled += 1;
                let mut content = self.files.remove(&FileName::Segment(old)).ok_or(io::ErrorKind::NotFound)?;
                content.resize(bytes, 0);
                content[..BLOCK_BYTES].fill(0);
                self.put(target, content)
            }
            Source::Existing => {
                self.complete_orphan(Some(segment));
                let found = self.files.get(&target).ok_or(io::ErrorKind::NotFound)?;
                let is_unused = found.len() == bytes && found[..BLOCK_BYTES].iter().all(|byte| *byte == 0);
                if is_unused { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
            }
        }
    }
}
