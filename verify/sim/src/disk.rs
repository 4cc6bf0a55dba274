//! A simulated disk. Writes take virtual time, stall, tear and fail; disk space runs out; synced data survives a crash.
//!
//! `files` holds the bytes that a process reads. After a failed sync they differ from the medium: see [`cache`]. Some
//! disks are copy-on-write, so overwriting needs space too.
//!
//! A write in flight reaches its file when it completes; a crash persists any subset of its sectors. Some disks take
//! several writes at a time, and complete them in any order. The write of a killed process still completes, at its scheduled time or when the file is synced. Background jobs run in order and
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
    /// The writes that may be in flight together; 0 for a disk that does not tell its pace.
    pub writes_max: usize,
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
    /// The writes whose results the process has not taken, the oldest first.
    writing: VecDeque<PendingWrite>,
    jobs: VecDeque<(u64, Job)>,
    finished: VecDeque<Finished>,
    /// Writes that have completed, as have all before them, and that the checker has not taken yet.
    persisted: Vec<DiskWrite>,
    /// The writes after those, in order. Any part of each may be on the medium.
    in_doubt: VecDeque<DiskWrite>,
    /// The pending writes of a killed process, with their completion times.
    orphans: Vec<(u64, DiskWrite)>,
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
    /// The oldest write, if it found no space and is not being tried again.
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
    pub overtaken: u64,
}

struct PendingWrite {
    write: SegmentWrite,
    done_us: u64,
    fails: bool,
    /// It fails for lack of space.
    lacks_space: bool,
    /// The write has completed or failed.
    is_done: bool,
    /// The write has left `in_doubt`.
    is_persisted: bool,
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

/// The effect of a crash on the oldest write in flight.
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
            writing: VecDeque::new(),
            jobs: VecDeque::new(),
            finished: VecDeque::new(),
            persisted: Vec::new(),
            in_doubt: VecDeque::new(),
            orphans: Vec::new(),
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
        self.writing.iter().any(|writing| !writing.is_done)
    }

    /// True if a write has completed and the process has not collected the result.
    pub fn is_written(&self) -> bool {
        self.writing.front().is_some_and(|writing| writing.is_done)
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
        let writes = self.writing.iter().filter(|writing| !writing.is_done).map(|writing| writing.done_us);
        let job = self.jobs.front().map(|(done_us, _)| *done_us);
        writes.chain(job).min()
    }

    /// Completes the writes and jobs that are due.
    pub fn complete_due(&mut self) {
        let now = self.clock.now_us();
        self.complete_orphans(|done_us, _| done_us <= now);
        for place in 0..self.writing.len() {
            if !self.writing[place].is_done && self.writing[place].done_us <= now {
                self.finish_write(place);
            }
        }
        if !self.has_failed {
            let succeeded = self.writing.iter_mut().take_while(|writing| writing.is_done && !writing.fails);
            for writing in succeeded.filter(|writing| !writing.is_persisted) {
                writing.is_persisted = true;
                self.persisted.extend(self.in_doubt.pop_front());
            }
        }
        while self.jobs.front().is_some_and(|(done_us, _)| *done_us <= now) {
            let (_, job) = self.jobs.pop_front().expect("the queue is not empty");
            let finished = self.perform(job);
            self.finished.extend(finished);
        }
    }

    /// Completes or fails the write at this place among those in flight.
    fn finish_write(&mut self, place: usize) {
        self.seen.overtaken += u64::from(self.writing.range(..place).any(|earlier| !earlier.is_done));
        let writing = &mut self.writing[place];
        writing.is_done = true;
        if writing.fails {
            return self.fail_sync(place);
        }
        let (segment, offset) = (writing.write.segment, writing.write.offset);
        // A write at the start begins the segment anew. Any other write may have been overtaken by one that has failed.
        let end = if offset == 0 { u64::MAX } else { offset + 1 };
        if !is_injected(Bug::RetrySyncsOnly) {
            self.forget_stale(segment, offset..end);
        }
        self.complete_write(place, &mut || true);
    }

    /// Writes that reached the medium since the last call.
    pub fn take_persisted(&mut self) -> Vec<DiskWrite> {
        std::mem::take(&mut self.persisted)
    }

    /// Clears the failure after the process has exited. Returns the writes that are in doubt.
    pub fn forget_failure(&mut self) -> VecDeque<DiskWrite> {
        self.has_failed = false;
        self.behavior.fails_next = false;
        std::mem::take(&mut self.in_doubt)
    }

    /// Simulates a killed process. Returns true if a write is in flight; it will complete even after a restart.
    pub fn kill(&mut self) -> bool {
        self.complete_due();
        self.complete_orphans(|_, _| true);
        let pending = self.writing.drain(..).filter(|writing| !writing.is_done);
        self.orphans.extend(pending.map(|writing| (writing.done_us, writing.persisted())));
        self.drop_jobs();
        !self.orphans.is_empty()
    }

    /// Completes a killed process's writes to `segment`.
    fn complete_orphans_of(&mut self, segment: u64) {
        self.complete_orphans(|_, orphan| orphan.segment == segment);
    }

    /// Completes those of a killed process's writes for whose completion time and contents `is_meant` holds.
    fn complete_orphans(&mut self, is_meant: impl Fn(u64, &DiskWrite) -> bool) {
        let meant = self.orphans.extract_if(.., |(done_us, orphan)| is_meant(*done_us, orphan));
        for (done_us, DiskWrite { segment, offset, bytes }) in meant {
            self.clock.advance_to(done_us);
            let file = self.files.get_mut(&FileName::Segment(segment));
            if let Some(region) = file.and_then(|file| file.get_mut(offset as usize..)?.get_mut(..bytes.len())) {
                region.copy_from_slice(&bytes);
            }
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

    /// Simulates a power loss: any part of each write in flight and a prefix of the pending jobs survive.
    pub fn crash(&mut self) -> Torn {
        self.complete_due();
        // A prefix of each write of a killed process survives.
        for (_, orphan) in &mut self.orphans {
            let sectors = orphan.bytes.len() / SECTOR_BYTES;
            orphan.bytes.truncate(self.rng.usize(..=sectors) * SECTOR_BYTES);
        }
        self.complete_orphans(|_, _| true);
        self.lose_cache();
        let torn: Vec<Torn> = (0..self.writing.len()).filter_map(|place| self.tear(place)).collect();
        self.writing.clear();
        self.drop_jobs();
        self.history = self.history.take().map(|history| history.after_power_cut(|most| self.rng.usize(..=most)));
        torn.first().copied().unwrap_or(Torn::Idle)
    }

    /// Persists all, some or nothing of the write at this place among those in flight. `None` if it has ended already.
    fn tear(&mut self, place: usize) -> Option<Torn> {
        if self.writing[place].is_done {
            return None;
        }
        Some(match self.rng.u8(..4) {
            0 => Torn::Nothing,
            1 => {
                self.complete_write(place, &mut || true);
                Torn::Whole
            }
            _ => {
                self.persist_part(place);
                Torn::Part
            }
        })
    }

    /// Persists a prefix or a random subset of the sectors of a write in flight.
    fn persist_part(&mut self, place: usize) {
        let mut rng = self.rng.fork();
        if rng.bool() {
            let sectors = self.writing[place].write.range.len() / SECTOR_BYTES;
            let mut front = 0..rng.usize(..=sectors);
            self.complete_write(place, &mut || front.next().is_some());
        } else {
            let share = rng.u8(..);
            self.complete_write(place, &mut || rng.u8(..) <= share);
        }
    }

    /// Persists those sectors of a write in flight for which `keep` returns true.
    fn complete_write(&mut self, place: usize, keep: &mut dyn FnMut() -> bool) {
        let write = &self.writing[place].write;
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
                self.complete_orphans_of(segment);
                if let (Some(bytes), Some(file)) = (bytes, self.files.get_mut(&FileName::Segment(segment))) {
                    file.truncate(bytes as usize);
                    self.forget_stale(segment, bytes..u64::MAX);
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
                self.forget_stale(segment, 0..u64::MAX);
                self.put(target, vec![0; bytes])
            }
            Source::Recycle(old) => {
                self.complete_orphans_of(old);
                self.forget_stale(segment, 0..u64::MAX);
                self.seen.recycled += 1;
                let mut content = self.files.remove(&FileName::Segment(old)).ok_or(io::ErrorKind::NotFound)?;
                content.resize(bytes, 0);
                content[..BLOCK_BYTES].fill(0);
                self.put(target, content)
            }
            Source::Existing => {
                self.complete_orphans_of(segment);
                let found = self.files.get(&target).ok_or(io::ErrorKind::NotFound)?;
                let is_unused = found.len() == bytes && found[..BLOCK_BYTES].iter().all(|byte| *byte == 0);
                if is_unused { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
            }
        }
    }
}
