//! The memory and the volume that a process may use, and the share of them that each part gets by default.
//!
//! On a large machine every part has its usual default. On a smaller machine a part gets at most its share, so that all
//! parts together leave about a third of the memory to the program, the allocator and the cache of files.

use std::path::Path;
use std::sync::LazyLock;

use seriatim_core::feed::PIECE_BYTES_MAX;

use crate::options::Options;

/// A consumer of memory or disk space whose size is a setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    /// The conflict index of a sequencer that has its process to itself.
    IndexAlone,
    /// The conflict index of a sequencer beside tables.
    IndexBesideTables,
    /// The same, if all transactions belong to a database with a history. A transaction that outlasts the index is
    /// then validated against the feed, so a large index would only spare long transactions some time.
    IndexBesideHistory,
    /// The table of open transactions of a sequencer that has its process to itself.
    OpenAlone,
    /// The same beside tables.
    OpenBesideTables,
    /// Each of the event ring and the winners of conflicts.
    RecentEvents,
    /// The outcomes of recent transactions, which every image has too.
    Outcomes,
    /// The tail of a feed, of which an image makes further copies in memory and on disk.
    Tail,
    /// The history of feeds, which takes only disk space.
    History,
    /// The mirror of recent commits.
    Mirror,
    /// The cache of rows, and likewise the embedded store's cache of files.
    Cache,
    /// One of the embedded store's two memtables, which also sets the size of its files.
    Memtable,
    /// A table server's transactions and requests. A commit is in memory about ten times on its way to an embedded store.
    Buffers,
    /// Each of a port's buffers for large requests, for unread replies, and for commits that are not durable yet.
    PortBuffers,
}

impl Part {
    /// The memory and the volume are divided by these numbers, and the part gets at most the smaller result.
    fn divisors(self) -> (Option<u64>, Option<u64>) {
        match self {
            Part::IndexAlone => (Some(4), None),
            Part::IndexBesideTables | Part::OpenAlone | Part::PortBuffers => (Some(8), None),
            Part::Mirror | Part::Cache | Part::Buffers => (Some(16), None),
            Part::IndexBesideHistory | Part::OpenBesideTables => (Some(32), None),
            Part::RecentEvents => (Some(64), None),
            Part::Outcomes => (Some(64), Some(64)),
            Part::Tail => (Some(8), Some(32)),
            Part::Memtable => (Some(32), Some(128)),
            Part::History => (None, Some(8)),
        }
    }

    fn bytes_max(self) -> u64 {
        if self == Part::IndexBesideHistory { 32 << 20 } else { u64::MAX }
    }

    /// Below this size the part does not work well, whatever the machine.
    fn bytes_min(self) -> u64 {
        if self == Part::Tail { 4 * PIECE_BYTES_MAX as u64 } else { 1 << 20 }
    }
}

/// What a process may use. Not a stable API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Machine {
    /// The machine's memory, or the limit of the tightest cgroup above this process. Swap does not count.
    pub memory_bytes: u64,
    /// The size of the volume with the data directory. `None` without such a directory.
    pub volume_bytes: Option<u64>,
}

impl Machine {
    /// The machine of this process. `directory` need not exist yet.
    pub fn with_directory(directory: Option<&Path>) -> Machine {
        let volume_bytes = directory.and_then(seriatim_wal::disk_space).map(|space| space.total_bytes);
        Machine { memory_bytes: MemoryLimit::of_process().memory, volume_bytes }
    }

    /// The size of a part that has `usual_bytes` on a large machine.
    pub fn fit(self, part: Part, usual_bytes: u64) -> u64 {
        let (of_memory, of_volume) = part.divisors();
        let in_memory = of_memory.map_or(u64::MAX, |divisor| self.memory_bytes / divisor);
        let on_volume = of_volume.zip(self.volume_bytes).map_or(u64::MAX, |(divisor, bytes)| bytes / divisor);
        usual_bytes.min(in_memory.min(on_volume).clamp(part.bytes_min(), part.bytes_max()))
    }

    /// The number of items of `item_bytes` in a part that has `usual` items on a large machine. If the part has to
    /// shrink, the result is a power of two.
    pub fn fit_items(self, part: Part, usual: u32, item_bytes: u64) -> u32 {
        let fitting = self.fit(part, u64::from(usual) * item_bytes) / item_bytes;
        if fitting == u64::from(usual) { usual } else { 1 << fitting.ilog2() }
    }

    /// Shrinks the parts of a sequencer that have no flag.
    pub fn fit_recent_events(self, options: &mut Options) {
        let limits = &mut options.limits;
        limits.event_ring_slots = self.fit_items(Part::RecentEvents, limits.event_ring_slots, 128);
        limits.winners = self.fit_items(Part::RecentEvents, limits.winners, 12);
        options.outcomes_max = self.fit(Part::Outcomes, options.outcomes_max as u64 * 16) as usize / 16;
    }

    /// The options of a sequencer that runs in the process of its tables.
    pub fn options_beside_tables(self) -> Options {
        let mut options = Options::default();
        let limits = &mut options.limits;
        limits.conflict_index_bytes = self.fit(Part::IndexBesideTables, limits.conflict_index_bytes as u64) as usize;
        limits.open_max = self.fit_items(Part::OpenBesideTables, limits.open_max, OPEN_TRANSACTION_BYTES);
        self.fit_recent_events(&mut options);
        options
    }
}

/// The memory that a sequencer reserves for each transaction that may be open.
pub const OPEN_TRANSACTION_BYTES: u64 = 89;

/// The limits of the machine and of all cgroups above this process, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MemoryLimit {
    memory: u64,
    pub with_swap: u64,
}

impl MemoryLimit {
    /// The limits are read once, because every opening of a database asks for them.
    pub fn of_process() -> MemoryLimit {
        static LIMIT: LazyLock<MemoryLimit> = LazyLock::new(|| {
            // Not from /proc/meminfo, which systemd's `ProcSubset=pid` hides.
            let machine = rustix::system::sysinfo();
            let bytes_of = |units| units as usize * machine.mem_unit as usize;
            MemoryLimit::of_cgroups(
                Path::new("/"),
                bytes_of(machine.totalram) as u64,
                bytes_of(machine.totalswap) as u64,
            )
        });
        *LIMIT
    }

    /// Lowers a machine's `memory` and `swap` to the limits of the tightest cgroup above this process.
    fn of_cgroups(root: &Path, mut memory: u64, mut swap: u64) -> MemoryLimit {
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
        MemoryLimit { memory, with_swap: both.min(memory + swap) }
    }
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
            let limit = MemoryLimit::of_cgroups(root.path(), 1000 << 10, 1 << 10);
            (limit.memory, limit.with_swap)
        };
        let groups = "4:memory:/docker/a\n1:cpu:/\n0::/pod/server\n";
        assert_eq!(limit_with("proc/self/cgroup", groups), (1000 << 10, 1001 << 10));
        assert_eq!(limit_with("sys/fs/cgroup/pod/server/memory.max", "max\n"), (1000 << 10, 1001 << 10));
        assert_eq!(limit_with("sys/fs/cgroup/pod/memory.max", "8192\n"), (8 << 10, 9 << 10));
        assert_eq!(limit_with("sys/fs/cgroup/memory/memory.limit_in_bytes", "4096\n"), (4 << 10, 5 << 10));
        assert_eq!(limit_with("sys/fs/cgroup/memory/docker/memory.memsw.limit_in_bytes", "4608\n"), (4 << 10, 4608));
        assert_eq!(limit_with("sys/fs/cgroup/pod/memory.swap.max", "0\n"), (4 << 10, 4 << 10));
    }

    #[test]
    fn sequencer_fits_a_small_machine_and_keeps_a_large_one() {
        let options = |memory_bytes| Machine { memory_bytes, volume_bytes: None }.options_beside_tables();
        let (large, usual) = (options(4 << 30), Options::default());
        assert_eq!((large.limits.table_bytes(), large.outcomes_max), (usual.limits.table_bytes(), usual.outcomes_max));
        for memory_bytes in [1 << 20, 100_000_000, 256 << 20] {
            let limits = options(memory_bytes).limits;
            assert_eq!(limits.check(), Ok(()));
            assert!((limits.index_bytes() + limits.table_bytes()) as u64 <= (memory_bytes / 5).max(4 << 20));
        }
    }

    /// A million outcomes in each of three images would fill this volume, whatever the size of the database.
    #[test]
    fn outcomes_fit_a_small_volume() {
        let options = Machine { memory_bytes: 16 << 30, volume_bytes: Some(64 << 20) }.options_beside_tables();
        assert_eq!(options.outcomes_max, 65_536);
    }

    #[test]
    fn smaller_of_both_shares_counts() {
        let machine = Machine { memory_bytes: 1 << 30, volume_bytes: Some(512 << 20) };
        assert_eq!([Part::Tail, Part::History, Part::Cache].map(|part| machine.fit(part, 4 << 30) >> 20), [16, 64, 64]);
    }
}
