//! Gives the space of deleted tables back to the volume in small steps.
//!
//! A file system that is mounted with `discard` tells the disk of all freed blocks at once. After a compaction, that kept
//! every sync on the volume waiting for 200 ms. So the worker keeps the deleted tables open, and shortens them gradually.
//! These files have no names, so their space is free after any end of the process.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

const STEP_EVERY: Duration = Duration::from_millis(25);
/// A step frees this many bytes, or one in [`FREED_ONE_IN`] of the waiting bytes. So the steps keep up with any load.
const STEP_BYTES_MIN: u64 = 1 << 20;
const FREED_ONE_IN: u64 = 256;
/// With less free space than this, all space is given back at once. Nothing else on the volume must lack room meanwhile.
const FREE_BYTES_MIN: u64 = 4 << 30;
/// The most files that wait, since each takes a descriptor.
const FILES_MAX: usize = 64;

pub(super) struct Disposal {
    /// Each file with its remaining length, oldest first.
    files: VecDeque<(File, u64)>,
    step_at: Instant,
}

impl Disposal {
    pub fn new() -> Disposal {
        Disposal { files: VecDeque::new(), step_at: Instant::now() }
    }

    /// Takes over the files that have lost their last name. Any other file is only closed. A reader who still has a
    /// nameless file open fails, and makes its call again.
    pub fn adopt(&mut self, files: Vec<File>) {
        for file in files {
            if let Some(metadata) = file.metadata().ok().filter(|metadata| metadata.nlink() == 0) {
                self.files.push_back((file, metadata.len()));
            }
        }
    }

    /// How many more files may be opened for [`Disposal::adopt`], on a volume with so much free space.
    pub fn vacancies(&self, free_bytes: u64) -> usize {
        if free_bytes < FREE_BYTES_MIN { 0 } else { FILES_MAX - self.files.len() }
    }

    /// The time until the next step. `None` if no file is waiting.
    pub fn time_until_step(&self) -> Option<Duration> {
        self.files.front().map(|_| self.step_at.saturating_duration_since(Instant::now()))
    }

    /// Frees some space, or all space if the volume needs that or the step fails.
    pub fn step(&mut self, free_bytes: u64) {
        if free_bytes < FREE_BYTES_MIN || self.shorten_oldest().is_err() {
            self.files.clear();
        }
        self.step_at = Instant::now() + STEP_EVERY;
    }

    fn shorten_oldest(&mut self) -> io::Result<()> {
        let waiting_bytes: u64 = self.files.iter().map(|(_, bytes)| bytes).sum();
        let Some((file, bytes)) = self.files.front_mut() else { return Ok(()) };
        *bytes = bytes.saturating_sub(STEP_BYTES_MIN.max(waiting_bytes / FREED_ONE_IN));
        file.set_len(*bytes)?;
        // Without a sync, the file system would collect the blocks of many steps, and discard them together.
        file.sync_all()?;
        self.files.pop_front_if(|(_, bytes)| *bytes == 0);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file_of(mebibytes: u64) -> File {
        let file = tempfile::tempfile().unwrap();
        file.set_len(mebibytes << 20).unwrap();
        file
    }

    #[test]
    fn only_a_file_without_a_name_is_shortened() {
        let (named, deleted) = (tempfile::NamedTempFile::new().unwrap(), file_of(3));
        named.as_file().set_len(100).unwrap();
        let mut disposal = Disposal::new();
        disposal.adopt(vec![named.reopen().unwrap(), deleted.try_clone().unwrap()]);
        for mebibytes in [2, 1, 0] {
            disposal.step(u64::MAX);
            assert_eq!(deleted.metadata().unwrap().len(), mebibytes << 20);
        }
        assert_eq!(disposal.time_until_step(), None);
        assert_eq!(named.as_file().metadata().unwrap().len(), 100);
    }

    #[test]
    fn volume_that_is_short_of_space_gets_all_at_once() {
        let mut disposal = Disposal::new();
        disposal.adopt(vec![file_of(32), file_of(32)]);
        assert_eq!([disposal.vacancies(u64::MAX), disposal.vacancies(1 << 30)], [FILES_MAX - 2, 0]);
        disposal.step(1 << 30);
        assert_eq!(disposal.time_until_step(), None);
    }
}
