//! Checks at the start that the fixed tables fit into the memory that the process may have.
//!
//! A limit on address space (`ulimit -v`, strict overcommit) makes a mapping fail, so it is found by trying one. A cgroup lets the
//! mapping succeed and kills the process without a message when it touches the pages, so its limit is read.

use std::io;
use std::path::Path;

use memmap2::MmapOptions;
use seriatim_core::Limits;
use seriatim_wal::{Options as LogOptions, Storage};

use crate::failure::StartError;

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
        warn!(limit_mib, "with full tails of all feeds, the server may grow to {full_mib} MiB: lower feed-tail-mb");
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
    // Not from /proc/meminfo, which systemd's `ProcSubset=pid` hides.
    let machine = rustix::system::sysinfo();
    let [memory, swap] = [machine.totalram, machine.totalswap].map(|units| units as usize * machine.mem_unit as usize);
    limit_of_cgroups(Path::new("/"), memory as u64, swap as u64)
}

/// The sum of a machine's `memory` and `swap`, each lowered to the limit of the tightest cgroup above this process.
fn limit_of_cgroups(root: &Path, mut memory: u64, mut swap: u64) -> u64 {
    let read = |path: &Path| std::fs::read_to_string(root.join(path)).unwrap_or_default();
    let mut both = u64::MAX;
    for line in read("proc/self/cgroup".as_ref()).lines() {
        let (mount, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("sys/fs/cgroup", group),
            [_, "memory", group] => ("sys/fs/cgroup/memory", group),
            _ => continue,
        };
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let limit = |file| read(&Path::new(mount).join(group).join(file)).trim().parse().unwrap_or(u64::MAX);
            memory = memory.min(limit("memory.max")).min(limit("memory.limit_in_bytes"));
            swap = swap.min(limit("memory.swap.max"));
            both = both.min(limit("memory.memsw.limit_in_bytes"));
        }
    }
    both.min(memory + swap)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_that_of_the_tightest_cgroup_plus_swap() {
        let root = tempfile::tempdir().unwrap();
        let limit_with = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
            limit_of_cgroups(root.path(), 1000 << 10, 1 << 10)
        };
        assert_eq!(limit_with("proc/self/cgroup", "4:memory:/docker/a\n1:cpu:/\n0::/pod/server\n"), 1001 << 10);
        assert_eq!(limit_with("sys/fs/cgroup/pod/server/memory.max", "max\n"), 1001 << 10);
        assert_eq!(limit_with("sys/fs/cgroup/pod/memory.max", "8192\n"), 9 << 10);
        assert_eq!(limit_with("sys/fs/cgroup/memory/memory.limit_in_bytes", "4096\n"), 5 << 10);
        assert_eq!(limit_with("sys/fs/cgroup/memory/docker/memory.memsw.limit_in_bytes", "4608\n"), 4608);
        assert_eq!(limit_with("sys/fs/cgroup/pod/memory.swap.max", "0\n"), 4 << 10);
    }
}
