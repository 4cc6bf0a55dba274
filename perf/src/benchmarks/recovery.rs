//! P8: recovery time from the log alone, against the time to read the log.

use std::path::{Path, PathBuf};
use std::time::Instant;

use seriatim_net::{Embedded, Options, RecoveryReport};
use seriatim_wal::{BLOCK_BYTES, DiskOptions, DiskStorage, Log};
use tempfile::TempDir;

use super::in_process::{Driver, WRITES};
use super::{Pair, Sizes};
use crate::baseline::cold_read::{files_of, make_cold, read};
use crate::error::Error;
use crate::local_server::scratch;

/// Commits between restarts.
const RUN_COMMITS: u64 = 2_000_000;
/// Transactions of a turn.
const TURN: usize = 1_000;

struct Recovery {
    directory: TempDir,
    options: Options,
    commits: u64,
    bytes: u64,
}

/// P8: a million commits, or ten million with [`Sizes::full`].
pub(super) fn recovery(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    let commits = if sizes.full { 10_000_000 } else { 1_000_000 };
    let (directory, mut options) = (scratch()?, Options::default());
    // No segment is recycled while there are fewer images, so the log stays complete without them.
    options.log.images_kept = 64;
    let mut left = commits;
    while left > 0 {
        let run = left.min(RUN_COMMITS);
        let (sequencer, _) = open_as_server(directory.path().join("data"), &options)?;
        let mut driver = Driver::new(&sequencer, sizes.seed + left, WRITES);
        for _ in 0..run / TURN as u64 {
            driver.turn(TURN)?;
        }
        left -= run;
    }
    let mut recovery = Recovery { directory, options, commits, bytes: 0 };
    recovery.evict()?;
    recovery.bytes = recovery.used_bytes()?;
    Ok(Box::new(recovery))
}

/// Opens a log with a server's full-size segments and disk probe.
fn open_as_server(directory: PathBuf, options: &Options) -> Result<(Embedded, RecoveryReport), Error> {
    Ok(Embedded::over(Box::new(DiskStorage::new(directory, DiskOptions::default())), options)?)
}

impl Recovery {
    fn data(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// Bytes of the log: its groups, padded, and a block at the start of each of its segments.
    fn used_bytes(&self) -> Result<u64, Error> {
        let open = |error: seriatim_wal::OpenError| Error::Refused(error.to_string());
        let storage = DiskStorage::new(self.data(), DiskOptions::default());
        let (_log, recovered) = Log::open(storage, self.options.log.clone()).map_err(open)?;
        let (mut bytes, mut segment) = (0, None);
        for group in recovered.groups() {
            let header = group.header();
            if segment.replace(header.segment) != Some(header.segment) {
                bytes += BLOCK_BYTES as u64;
            }
            bytes += header.padded_bytes() as u64;
        }
        Ok(bytes)
    }

    /// Removes the images, which would spare recovery most of the log, and returns the segments, cold.
    fn evict(&self) -> Result<Vec<PathBuf>, Error> {
        let io = |source| Error::Io { what: "evict the log from the page cache", source };
        let is_named =
            |file: &Path, prefix| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix));
        let mut files = files_of(&self.data()).map_err(io)?;
        files.iter().filter(|file| is_named(file, "image-")).try_for_each(std::fs::remove_file).map_err(io)?;
        files.retain(|file| is_named(file, "segment-"));
        make_cold(&files).map_err(io)?;
        Ok(files)
    }
}

impl Pair for Recovery {
    fn baseline(&mut self) -> Result<f64, Error> {
        let files = self.evict()?;
        let done = read(&files, self.bytes).map_err(|source| Error::Io { what: "read the log", source })?;
        Ok(done.elapsed.as_secs_f64())
    }

    fn product(&mut self) -> Result<f64, Error> {
        self.evict()?;
        let started = Instant::now();
        let (sequencer, report) = open_as_server(self.data(), &self.options)?;
        let elapsed = started.elapsed().as_secs_f64();
        drop(sequencer);
        if report.commits != self.commits {
            return Err(Error::Refused(format!("recovery replayed {} of {} commits", report.commits, self.commits)));
        }
        Ok(elapsed)
    }

    fn note(&self) -> Option<String> {
        let each = self.bytes as f64 / self.commits as f64;
        Some(format!("{} commits, {} MiB, {each:.0} bytes each with padding", self.commits, self.bytes >> 20))
    }
}
