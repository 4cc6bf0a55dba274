//! Checks at the start that the fixed tables fit into the memory that the process may have.
//!
//! A limit on address space (`ulimit -v`, strict overcommit) makes a mapping fail, so it is found by trying one. A cgroup lets the
//! mapping succeed and kills the process without a message when it touches the pages, so its limit is read.

use std::io;

use memmap2::MmapOptions;
use seriatim_core::{Limits, Published};
use seriatim_wal::{Options as LogOptions, Storage};

use crate::failure::StartError;
use crate::machine::MemoryLimit;

/// Memory that a sequencer needs beside its tables in order to start: stacks, buffers of the log, code.
const OTHER_BYTES: usize = 24 << 20;

/// The check before the tables are allocated. `log_bytes` is the memory that an in-memory log will still take.
pub(crate) fn check_all(limits: &Limits, log_bytes: usize) -> Result<(), StartError> {
    try_mapping(limits, &[limits.index_bytes(), log_bytes.saturating_add(limits.table_bytes() + OTHER_BYTES)])?;
    // Only an index in large pages is touched at the start.
    match limits.large_pages.then(resident_limit) {
        Some(limit) if limit < (limits.index_bytes() + OTHER_BYTES) as u64 => {
            Err(too_little(limits, io::Error::other(format!("the machine or cgroup has {} MiB", limit >> 20))))
        }
        _ => Ok(()),
    }
}

/// The check after the index is allocated and the log's threads have started, before the other tables are allocated.
pub fn check_tables(limits: &Limits) -> Result<(), StartError> {
    try_mapping(limits, &[limits.table_bytes() + OTHER_BYTES / 2])
}

/// Warns if the tables and a log in memory, which are touched as they are used, can outgrow the limit.
pub fn warn_of_growth(limits: &Limits, log_bytes: usize) {
    let full_mib = (log_bytes.saturating_add(limits.index_bytes() + limits.table_bytes() + OTHER_BYTES) >> 20) as u64;
    let limit_mib = resident_limit() >> 20;
    if limit_mib < full_mib {
        warn!(
            limit_mib,
            "the conflict index, tables and log may grow to {full_mib} MiB: lower conflict-index-mb or open-max"
        );
    }
}

/// The same once there are feeds, whose tails may take `tail_bytes`. An image that is saved or sent makes up to three copies.
pub fn warn_of_tails(fixed_bytes: usize, tail_bytes: u64) {
    let full_mib = tail_bytes.saturating_mul(4).saturating_add((fixed_bytes + OTHER_BYTES) as u64) >> 20;
    let limit_mib = resident_limit() >> 20;
    if limit_mib < full_mib {
        let setting = if fixed_bytes as u64 / 4 > tail_bytes { "conflict-index-mb" } else { "feed-tail-mb" };
        warn!(limit_mib, "with full tails of all feeds, the server may grow to {full_mib} MiB: lower {setting}");
    }
}

/// Warns once during recovery, if the feeds' tails come from a larger machine and may not fit into this one.
///
/// The start is not refused, because the later part of the log may release those entries.
pub(crate) struct RecoveredTails {
    /// `None` once the warning is given.
    limit_bytes: Option<u64>,
}

impl RecoveredTails {
    pub fn new() -> RecoveredTails {
        RecoveredTails { limit_bytes: Some(resident_limit()) }
    }

    /// Call it before the tails grow much beyond `tail_bytes`. Returns whether it has warned.
    pub fn check(&mut self, tail_bytes: u64) -> bool {
        // The mirror of a table server makes a second copy of the entries, and their way into a store a third.
        let needed_bytes = 3 * tail_bytes + OTHER_BYTES as u64;
        let Some(limit_bytes) = self.limit_bytes.take_if(|limit| *limit < needed_bytes) else { return false };
        warn!(
            "the commits in this log may take {} MiB of memory or more, and the machine or cgroup has {} MiB: if this process is \
             killed, raise the limit. A server needs the higher limit only until its stores have these commits: let it run \
             without a load for a minute, and stop it",
            needed_bytes >> 20,
            limit_bytes >> 20
        );
        true
    }
}

/// Keeps the entries that a replay records for the history within an eighth of the memory, or about that.
///
/// A history that has given way to a full disk has no files, so the replay would copy the whole log since the image.
pub(crate) struct RecordingLimit {
    bytes_max: u64,
    unchecked_bytes: u64,
}

impl RecordingLimit {
    pub fn new() -> RecordingLimit {
        RecordingLimit { bytes_max: resident_limit() / 8, unchecked_bytes: 0 }
    }

    /// Call it after each group.
    pub fn check(&mut self, published: &mut Published, group_bytes: u64) {
        self.unchecked_bytes += group_bytes;
        // A check visits every recorded block.
        if self.unchecked_bytes > self.bytes_max / 8 {
            self.unchecked_bytes = 0;
            published.limit_recorded(self.bytes_max);
        }
    }
}

/// Bytes of the segments that a log in memory starts with.
pub fn log_bytes(storage: &impl Storage, options: &LogOptions) -> usize {
    let segments = if storage.is_durable() { 0 } else { options.segments_ahead.saturating_add(1) };
    segments.saturating_mul(options.segment_bytes as usize)
}

fn try_mapping(limits: &Limits, sizes: &[usize]) -> Result<(), StartError> {
    let mapped: io::Result<Vec<_>> = sizes.iter().map(|bytes| MmapOptions::new().len(*bytes).map_anon()).collect();
    mapped.map(drop).map_err(|source| too_little(limits, source))
}

fn too_little(limits: &Limits, source: io::Error) -> StartError {
    StartError::Memory { index_mib: limits.index_bytes() >> 20, tables_mib: limits.table_bytes() >> 20, source }
}

/// The memory and swap that this process may use, in bytes.
fn resident_limit() -> u64 {
    MemoryLimit::of_process().with_swap
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_tail_that_may_not_fit_is_warned_of() {
        let mut tails = RecoveredTails { limit_bytes: Some(128 << 20) };
        // The default tail of such a machine has 16 MiB.
        assert_eq!([16, 50, 60].map(|mib| tails.check(mib << 20)), [false, true, false]);
    }
}
