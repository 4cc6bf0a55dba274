//! A directory in memory, for tests and simulation.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::field::BLOCK_BYTES;
use crate::file_name::FileName;
use crate::history::{HistoryFiles, MemoryHistory};
use crate::storage::sparse::SparseFile;
use crate::storage::{
    Buffer, FileBytes, Files, Finished, Job, Listing, LockError, Pace, SegmentWrite, Source, Storage, Wait,
};

/// Files in memory, shared by all clones. To simulate a restart after a crash, drop the log and open a clone.
///
/// A write changes the file only when its result is collected, so dropping a log between `submit` and `poll` loses the
/// group, as a power cut would. The storage is deterministic: it uses no clock or thread, and its seeded random
/// sequence continues across reopenings.
///
/// With a capacity, preparing a segment or saving an image beyond it fails as on a full disk.
pub struct MemoryStorage {
    directory: Arc<Mutex<Directory>>,
    holds_lock: bool,
    writing: VecDeque<SegmentWrite>,
    finished: VecDeque<Finished>,
}

#[derive(Default)]
struct Directory {
    files: BTreeMap<FileName, SparseFile>,
    capacity_bytes: u64,
    locked: bool,
    prepare_error: Option<i32>,
    has_page_cache: bool,
    pace: Pace,
    initial_segment_bytes: Option<u64>,
    random: u64,
    history: Option<MemoryHistory>,
}

impl Default for MemoryStorage {
    fn default() -> MemoryStorage {
        MemoryStorage::with_seed(1)
    }
}

impl Clone for MemoryStorage {
    fn clone(&self) -> MemoryStorage {
        MemoryStorage::of(Arc::clone(&self.directory))
    }
}

impl MemoryStorage {
    /// An empty directory without limit.
    pub fn new() -> MemoryStorage {
        MemoryStorage::default()
    }

    /// An empty directory whose random numbers come from `seed`.
    pub fn with_seed(seed: u64) -> MemoryStorage {
        let directory = Directory { capacity_bytes: u64::MAX, random: seed, ..Directory::default() };
        MemoryStorage::of(Arc::new(Mutex::new(directory)))
    }

    fn of(directory: Arc<Mutex<Directory>>) -> MemoryStorage {
        MemoryStorage { directory, holds_lock: false, writing: VecDeque::new(), finished: VecDeque::new() }
    }

    /// Limits the total size of all files from now on.
    pub fn set_capacity_bytes(&self, bytes: u64) {
        self.shared().capacity_bytes = bytes;
    }

    /// From now on a log that is opened here writes its last group again, as on a disk: see [`Storage::has_page_cache`].
    pub fn assume_page_cache(&self) {
        self.shared().has_page_cache = true;
    }

    /// From now on this is the storage's [`Storage::pace`]. Its writes still take no time.
    pub fn set_pace(&self, pace: Pace) {
        self.shared().pace = pace;
    }

    /// From now on a log that is opened here grows: see [`Storage::initial_segment_bytes`].
    pub fn set_initial_segment_bytes(&self, bytes: u64) {
        self.shared().initial_segment_bytes = Some(bytes);
    }

    /// From now on preparing a segment fails with this error number of the system, or with `None` works again.
    pub fn set_prepare_error(&self, code: Option<i32>) {
        self.shared().prepare_error = code;
    }

    /// From now on a sequencer that is opened here keeps the history of its feeds in these files. They do not count against the
    /// capacity.
    pub fn set_history(&self, history: MemoryHistory) {
        self.shared().history = Some(history);
    }

    /// The files that [`MemoryStorage::set_history`] has given it.
    pub fn memory_history(&self) -> Option<MemoryHistory> {
        self.shared().history.clone()
    }

    /// Bytes of all files.
    pub fn used_bytes(&self) -> u64 {
        self.shared().used_bytes()
    }

    /// A copy of a file's content.
    pub fn file(&self, file: FileName) -> Option<Vec<u8>> {
        self.shared().files.get(&file).map(|file| file.head(usize::MAX))
    }

    /// Replaces a file, or removes it with `None`. Tests use this to inject damage.
    pub fn set_file(&self, file: FileName, content: Option<Vec<u8>>) {
        let mut directory = self.shared();
        match content {
            Some(content) => directory.files.insert(file, SparseFile::from(&content[..])),
            None => directory.files.remove(&file),
        };
    }

    /// An independent copy of the directory, as a crash would leave it now.
    pub fn fork(&self) -> MemoryStorage {
        let now = self.shared();
        let random = now.random ^ 0x5851_f42d_4c95_7f2d;
        let history = now.history.as_ref().map(|history| history.after_power_cut(|_| 0));
        let copy = Directory { files: now.files.clone(), locked: false, prepare_error: None, random, history, ..*now };
        MemoryStorage::of(Arc::new(Mutex::new(copy)))
    }

    fn shared(&self) -> MutexGuard<'_, Directory> {
        self.directory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Directory {
    fn used_bytes(&self) -> u64 {
        self.files.values().map(|file| file.len() as u64).sum()
    }

    /// Checks that a file of `bytes` fits the capacity when it replaces the file `old`.
    fn check_capacity(&self, bytes: u64, old: FileName) -> io::Result<()> {
        let before = self.files.get(&old).map_or(0, |file| file.len() as u64);
        let fits = self.used_bytes() - before + bytes <= self.capacity_bytes;
        if fits { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
    }

    fn put(&mut self, file: FileName, content: &[u8]) -> io::Result<()> {
        self.check_capacity(content.len() as u64, file)?;
        self.files.insert(file, content.into());
        Ok(())
    }

    fn prepare(&mut self, segment: u64, bytes: u64, source: Source) -> io::Result<()> {
        if let Some(code) = self.prepare_error {
            return Err(io::Error::from_raw_os_error(code));
        }
        let target = FileName::Segment(segment);
        let from = match source {
            Source::Recycle(old) => FileName::Segment(old),
            Source::New | Source::Existing => target,
        };
        self.check_capacity(bytes, from)?;
        let file = match source {
            Source::New => SparseFile::of_zeros(bytes as usize),
            // As on a disk, a reused file keeps its old content.
            Source::Recycle(_) | Source::Existing => {
                let mut file = self.files.remove(&from).ok_or(io::ErrorKind::NotFound)?;
                file.resize(bytes as usize);
                file.write(0, &[0; BLOCK_BYTES])?;
                file
            }
        };
        self.files.insert(target, file);
        Ok(())
    }

    fn write(&mut self, write: &SegmentWrite) -> io::Result<()> {
        let file = self.files.get_mut(&FileName::Segment(write.segment)).ok_or(io::ErrorKind::NotFound)?;
        let zeros_from = write.buffer.zeros_from.saturating_sub(write.range.start);
        file.write_padded(write.offset as usize, &write.buffer[write.range.clone()], zeros_from)
    }
}

impl Files for MemoryStorage {
    fn display(&self, file: FileName) -> String {
        format!("memory/{file}")
    }

    fn directory(&self) -> String {
        "memory".into()
    }

    fn list(&mut self) -> io::Result<Listing> {
        let files = self.shared().files.iter().map(|(file, content)| (*file, content.len() as u64)).collect();
        Ok(Listing { files, others: Vec::new() })
    }

    fn load(&mut self, file: FileName, bytes_max: u64) -> io::Result<FileBytes> {
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        self.head(file, bytes_max).map(FileBytes::from)
    }

    fn head(&mut self, file: FileName, bytes: usize) -> io::Result<Vec<u8>> {
        let directory = self.shared();
        let content = directory.files.get(&file).ok_or(io::ErrorKind::NotFound)?;
        Ok(content.head(bytes))
    }

    fn sync(&mut self, _file: FileName) -> io::Result<()> {
        Ok(())
    }
}

impl Storage for MemoryStorage {
    fn lock(&mut self) -> Result<(), LockError> {
        let mut directory = self.shared();
        if directory.locked {
            return Err(LockError::Held { directory: "memory".into() });
        }
        directory.locked = true;
        drop(directory);
        self.holds_lock = true;
        Ok(())
    }

    fn create(&mut self, file: FileName, content: &[u8]) -> io::Result<()> {
        self.shared().put(file, content)
    }

    fn history(&self) -> Option<Arc<dyn HistoryFiles>> {
        Some(Arc::new(self.memory_history()?))
    }

    fn random(&mut self) -> u64 {
        let mut directory = self.shared();
        directory.random = directory.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        xxhash_rust::xxh3::xxh3_64(&directory.random.to_le_bytes())
    }

    fn open_writer(&mut self, count: usize, bytes: usize) -> io::Result<Vec<Buffer>> {
        (0..count).map(|index| Buffer::new(index, bytes)).collect()
    }

    fn is_durable(&self) -> bool {
        false
    }

    fn initial_segment_bytes(&self) -> Option<u64> {
        self.shared().initial_segment_bytes
    }

    fn has_page_cache(&self) -> bool {
        self.shared().has_page_cache
    }

    fn write_path(&self) -> String {
        "memory".into()
    }

    fn pace(&self) -> Pace {
        self.shared().pace
    }

    fn write(&mut self, write: SegmentWrite) {
        let has_room = self.writing.is_empty() || self.writing.len() < self.pace().writes_max;
        assert!(has_room, "one write too many, to segment {} at {}", write.segment, write.offset);
        self.writing.push_back(write);
    }

    fn written(&mut self, _wait: Wait) -> Option<io::Result<Buffer>> {
        let write = self.writing.pop_front()?;
        let result = self.shared().write(&write);
        Some(result.map(|()| write.buffer))
    }

    fn start(&mut self, job: Job) {
        let finished = match job {
            Job::Prepare { segment, bytes, source, is_urgent: _, again: _ } => {
                let result = self.shared().prepare(segment, bytes, source);
                Some(Finished::Prepared { segment, result })
            }
            Job::Seal { segment, bytes } => {
                if let (Some(bytes), Some(file)) = (bytes, self.shared().files.get_mut(&FileName::Segment(segment))) {
                    file.resize(file.len().min(bytes as usize));
                }
                None
            }
            Job::Remove(file) => {
                self.shared().files.remove(&file);
                None
            }
            Job::Save { file, content } => {
                let mut bytes = Vec::new();
                let result = content(&mut bytes).and_then(|()| {
                    let length = bytes.len() as u64;
                    self.shared().put(file, &bytes).map(|()| length)
                });
                Some(Finished::Saved { file, result })
            }
        };
        self.finished.extend(finished);
    }

    fn finished(&mut self, _wait: Wait) -> Option<Finished> {
        self.finished.pop_front()
    }

    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }

    fn clear_wake(&mut self) {}
}

impl Drop for MemoryStorage {
    fn drop(&mut self) {
        if self.holds_lock {
            self.shared().locked = false;
        }
    }
}
