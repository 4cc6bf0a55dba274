//! P8: recovery time from the log alone, against the time to read the log.

use std::path::{Path, PathBuf};
use std::time::Instant;

use seriatim_load::error::Error;
use seriatim_net::{Embedded, Options};
use seriatim_wal::{BLOCK_BYTES, DiskOptions, DiskStorage, Log};

use super::in_process::{Driver, WRITES};
use super::{Pass, Round};
use crate::baseline::cold_read::{files_of, make_cold, read};
use crate::local_server::scratch;

/// Commits between restarts.
const RUN_COMMITS: u64 = 2_000_000;
/// Transactions of a turn.
const TURN: usize = 1_000;

/// P8: a million commits, or ten million with [`Sizes::full`](super::Sizes::full).
pub(super) fn recovery(pass: &mut Pass<'_>) -> Result<(), Error> {
    let commits = if pass.sizes.full { 10_000_000 } else { 1_000_000 };
    let (directory, mut options) = (scratch()?, Options::default());
    let data = directory.path().join("data");
    // No segment is recycled while there are fewer images, so the log stays complete without them.
    options.log.images_kept = 64;
    let mut left = commits;
    while left > 0 {
        let run = left.min(RUN_COMMITS);
        let (sequencer, _) = Embedded::over(Box::new(as_server(&data)), &options)?;
        let mut driver = Driver::new(&sequencer, pass.sizes.seed + left, WRITES);
        for _ in 0..run / TURN as u64 {
            driver.turn(TURN)?;
        }
        left -= run;
    }
    evict(&data)?;
    let bytes = used_bytes(&data, &options)?;
    let each = bytes as f64 / commits as f64;
    pass.note(format!("{commits} commits, {} MiB, {each:.0} bytes each with padding", bytes >> 20));
    pass.rounds(|| {
        let read = read(&evict(&data)?, bytes).map_err(|source| Error::Io { what: "read the log", source })?;
        evict(&data)?;
        let started = Instant::now();
        let (_sequencer, report) = Embedded::over(Box::new(as_server(&data)), &options)?;
        let product = started.elapsed().as_secs_f64();
        if report.commits != commits {
            return Err(Error::Refused(format!("recovery replayed {} of {commits} commits", report.commits)));
        }
        Ok(Round { baseline: read.elapsed.as_secs_f64(), product })
    })
}

/// Storage with a server's full-size segments and disk probe.
fn as_server(data: &Path) -> DiskStorage {
    DiskStorage::new(data, DiskOptions::default())
}

/// Bytes of the log: its groups, padded, and a block at the start of each of its segments.
fn used_bytes(data: &Path, options: &Options) -> Result<u64, Error> {
    let opened = Log::open(as_server(data), options.log.clone());
    let (_log, recovered) = opened.map_err(|error| Error::Refused(error.to_string()))?;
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
fn evict(data: &Path) -> Result<Vec<PathBuf>, Error> {
    let io = |source| Error::Io { what: "evict the log from the page cache", source };
    let is_named =
        |file: &Path, prefix| file.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix));
    let mut files = files_of(data).map_err(io)?;
    files.iter().filter(|file| is_named(file, "image-")).try_for_each(std::fs::remove_file).map_err(io)?;
    files.retain(|file| is_named(file, "segment-"));
    make_cold(&files).map_err(io)?;
    Ok(files)
}
