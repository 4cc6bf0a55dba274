//! Parameters of a run: every seed draws its own limits, delays, faults and workload.
//!
//! Times are in µs unless the name says otherwise; pairs are inclusive ranges.

use seriatim_core::Limits;
use seriatim_net::{ClusterOptions, ClusterStart, Options, ServerLimits};
use seriatim_wal::SequencerId;

use crate::disk::DiskBehavior;
use crate::hot_keys::HotKeyBug;
use crate::injected_bugs::Bug;
use crate::run_options::RunOptions;

/// Milliseconds that a member's monotonic clock advances in one true second.
pub(crate) const CLOCK_RATES: (u64, u64) = (900, 1_100);

/// The parameters of one run.
pub(crate) struct Knobs {
    pub options: Options,
    pub limits: ServerLimits,
    pub behavior: DiskBehavior,
    /// Probability, out of 256, that the writes of a turn complete within that turn.
    pub instant_writes: u8,
    /// Ordinary commits are decided and logged like large ones.
    pub slices_commits: bool,
    pub net: NetworkKnobs,
    pub work: Workload,
    pub faults: FaultPlan,
}

/// The behaviour of the networks.
pub(crate) struct NetworkKnobs {
    /// Delay between an arrival and the turn that handles it.
    pub turn_us: (u64, u64),
    pub delay_us: (u64, u64),
    /// Probability, out of 256, that a packet takes a hundred times as long.
    pub slow: u8,
    /// Probabilities, out of 256, that a message between members is lost or duplicated.
    pub lost: u8,
    pub duplicated: u8,
    /// Maximum bytes in flight to a client; the server's writes then block.
    pub window_bytes: usize,
}

/// What the clients do.
pub(crate) struct Workload {
    pub clients: usize,
    pub workers: usize,
    /// Delay between two steps of a worker.
    pub think_us: (u64, u64),
    /// Relative weights of the jobs.
    pub jobs: Vec<(JobKind, u32)>,
    /// Some begins wait in queues.
    pub has_queues: bool,
    /// Some of those have a priority, and may reserve their keys.
    pub has_priorities: bool,
    /// One commit in this many carries a chained begin.
    pub chain_one_in: Option<u32>,
    /// One change set in this many is padded with extra change IDs.
    pub wide_one_in: u8,
    /// A client moves to a random member before one job in this many.
    pub switch_one_in: u32,
    /// Timeouts that transactions request, in ms.
    pub timeout_ms: (u64, u64),
    /// Timeout of a call.
    pub call_us: u64,
    /// Probability, out of 256, that a write to the store is delayed.
    pub late_writes: u8,
    /// Delay between two garbage collections.
    pub collect_us: (u64, u64),
    /// Delay between two actions of a cluster's operator.
    pub manage_us: (u64, u64),
}

/// Which faults come when.
pub(crate) struct FaultPlan {
    pub weights: Vec<(Fault, u32)>,
    /// Delay between two faults.
    pub every_us: (u64, u64),
    /// Durations of a server's absence after a crash, of a pause and of a partition.
    pub down_us: (u64, u64),
    pub pause_us: (u64, u64),
    pub partition_us: (u64, u64),
    /// Start of the faults, from the start of the run.
    pub from_us: u64,
    /// Their duration in a cluster, where most events are heartbeats and so are no measure.
    pub lasts_us: u64,
}

/// A kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// A connection breaks at an arbitrary byte.
    Cut,
    /// A client dies and a new one replaces it.
    Die,
    /// The server's machine crashes.
    Crash,
    /// The server's process is killed; its machine keeps running.
    Kill,
    /// The server shuts down gracefully.
    Stop,
    /// The disk delays its writes.
    Stall,
    /// The next write fails.
    Fail,
    /// The disk is full for a while.
    Fill,
    /// The wall clock steps.
    StepClock,
    /// The server saves an image.
    Image,
    /// A bit of durable data flips while the server is down.
    Damage,
    /// The server's process pauses between two turns.
    Pause,
    /// Clients start no work for a while.
    Quiet,
    /// A connection sends garbage.
    Noise,
    /// All processes are suspended for more than a day while the clocks advance.
    Suspend,
    /// All machines crash, or all but one.
    CrashMany,
    /// The network is partitioned.
    Partition,
    /// A member pauses in the middle of a turn.
    PauseInTurn,
    /// A leader pauses together with its clocks.
    Freeze,
    /// A data directory is lost permanently.
    LoseDirectory,
    /// The writes or the background jobs of a disk hang for seconds.
    Hang,
    /// Each write of a disk takes about 2 s, for a while.
    Slow,
}

/// A kind of job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum JobKind {
    /// Moves money.
    Transfer,
    /// Increments a counter.
    Count,
    /// Writes some registers.
    Register,
    /// Zeroes one key of a pair if both are positive, in a serializable transaction.
    Pair,
    /// Writes after it has committed.
    Late,
    /// Writes without being checked for conflicts.
    Bulk,
    /// Reads all accounts through a snapshot, without a transaction.
    Read,
    /// Takes timestamps.
    Timestamps,
    /// Queries or settles a random transaction.
    Query,
    /// Waits until all open transactions have ended.
    Fence,
    /// Reads the server's counters, or lists open or invalid transactions.
    Inspect,
    /// Like `Pair`, but under snapshot isolation, which allows write skew.
    Skew,
    /// Writes a pair, usually as an atomic batch.
    Batch,
    /// Applies a batch of another worker.
    Apply,
    /// Cleans one store and acknowledges the clean bound.
    Clean,
    /// Cleans both stores and truncates their invalid transactions.
    Truncate,
    /// Registers the empty store, acknowledges for it, or removes it.
    Spare,
    /// Downloads an image.
    Dump,
    /// Drops all open and invalid transactions. Their versions are removed, and all workers start over.
    Reset,
    /// Adds to the counter with adds, usually without reading it.
    Add,
    /// Writes that counter.
    Set,
    /// Only reads that counter.
    Sum,
    /// Changes the members of a cluster.
    Manage,
    /// One call of a task.
    Task,
}

impl JobKind {
    /// The label for transactions of this kind.
    pub fn label(self) -> &'static str {
        match self {
            JobKind::Transfer => "transfer",
            JobKind::Count => "count",
            JobKind::Register => "register",
            JobKind::Pair => "pair",
            JobKind::Skew => "skew",
            JobKind::Late => "late",
            JobKind::Bulk => "bulk",
            JobKind::Batch => "batch",
            JobKind::Add | JobKind::Set | JobKind::Sum => "counter",
            _ => "maintenance",
        }
    }
}

impl Knobs {
    pub fn draw(rng: &mut fastrand::Rng, seed: u64, run: &RunOptions) -> Knobs {
        let mut knobs = Knobs::of_server(rng);
        // A third of the runs have none, as with clients that never chain.
        knobs.work.chain_one_in = [Some(2), None, Some(6)][(seed % 3) as usize];
        // Without an injected bug, four runs in eleven have a disk that takes several writes, and one has a slow disk that does not.
        knobs.behavior.writes_max = match run.plant {
            Some(Bug::AnyWriteCounts | Bug::OverlapUnmarked | Bug::OnlyLastCopied) => 4,
            Some(_) => 0,
            None => [0, 4, 0, 2, 0, 1, 0, 4, 0, 3, 0][(seed % 11) as usize],
        };
        knobs.behavior.same_boot = run.plant == Some(Bug::SameBoot);
        knobs.options.batch_plant = run.plant.and_then(Bug::in_batches);
        knobs.options.log.cuts_damage = run.plant == Some(Bug::CutMiddle);
        knobs.slices_commits = run.plant.is_none() && seed.is_multiple_of(if run.nodes > 0 { 3 } else { 7 });
        if run.nodes > 0 {
            knobs.add_peers(rng, run);
        }
        // Three runs in five have hot keys. Those with another injected bug have none: it would only take longer to find.
        if HotKeyBug::any_is_injected() || (run.plant.is_none() && matches!(seed % 5, 0 | 2 | 4)) {
            knobs.add_hot_keys(rng);
            // Priorities turn off the checks of a queue's order, so only one of the three has them.
            knobs.work.has_priorities = HotKeyBug::ReservationIgnored.is_injected()
                || (!HotKeyBug::any_is_injected() && seed.is_multiple_of(5));
        }
        knobs
    }

    pub fn is_cluster(&self) -> bool {
        self.options.cluster.is_some()
    }

    /// The true µs for which a client can rely on a period that a server measures, whose clock may be fast.
    pub fn reliable_us(&self, ms: u64) -> u64 {
        if self.is_cluster() { ms * 1_000_000 / CLOCK_RATES.1 } else { ms * 1_000 }
    }

    fn of_server(rng: &mut fastrand::Rng) -> Knobs {
        let crowded = rng.u8(..3) == 0;
        let clients = rng.usize(1..=5);
        let limits = Limits {
            open_max: if rng.u8(..6) == 0 { rng.u32(4..12) } else { 256 },
            conflict_index_bytes: 64 << rng.u32(..8),
            event_ring_slots: if rng.u8(..6) == 0 { 4 << rng.u32(..2) } else { 256 },
            winners: 4 << rng.u32(..6),
            short_timeout_ms: rng.u64(50..5_000),
            short_timeout_ms_max: 60_000,
            long_timeout_ms: rng.u64(500..10_000),
            change_ids_max: 1 << 10,
            change_ids_warn: 1 << 9,
            block_max: 1 << 10,
            ..Limits::default()
        };
        let snapshot_age_ms = rng.u32(100..4_000);
        let write_delay_ms = rng.u64(20..1_500);
        let outcomes_max = 16 << rng.u32(..6);
        let mut options = Options { limits, outcomes_max, snapshot_age_ms, write_delay_ms, ..Options::default() };
        options.trusts_all_writers = true;
        if rng.u8(..8) == 0 {
            options.invalid_max = rng.u64(1..20);
        }
        options.log.segment_bytes = (64 << 10) << rng.u32(..2);
        options.log.group_bytes_max = 4096 << rng.u32(..3);
        options.log.segments_ahead = rng.usize(1..=2);
        options.log.images_kept = rng.usize(1..=2);
        let slow_disk = rng.u8(..4) == 0;
        let write_us = if slow_disk { (2_000, 40_000) } else { (50, 3_000) };
        Knobs {
            options,
            limits: ServerLimits {
                grace_ms: if rng.bool() { rng.u64(5..200) } else { rng.u64(50..3_000) },
                connections_max: if rng.u8(..8) == 0 { clients + rng.usize(..3) } else { 1_000 },
                ..ServerLimits::default()
            },
            behavior: DiskBehavior { write_us, job_us: (100, 5_000), capacity_bytes: u64::MAX, ..Default::default() },
            instant_writes: [0, 0, 32][rng.usize(..3)],
            slices_commits: false,
            net: NetworkKnobs {
                turn_us: if rng.bool() { (1, 50) } else { (20, 2_000) },
                delay_us: (20, 20 << rng.u32(1..8)),
                slow: [0, 2, 10][rng.usize(..3)],
                lost: [0, 3, 25][rng.usize(..3)],
                duplicated: [0, 10][rng.usize(..2)],
                window_bytes: if rng.u8(..5) == 0 { rng.usize(16..400) } else { 1 << 20 },
            },
            work: Workload {
                clients,
                workers: if crowded { rng.usize(4..=8) } else { rng.usize(1..=3) },
                think_us: (10, 20 << rng.u32(..9)),
                jobs: draw_jobs(rng),
                has_queues: false,
                has_priorities: false,
                chain_one_in: None,
                wide_one_in: [3, 24, 200][rng.usize(..3)],
                switch_one_in: [8, 30, 1_000][rng.usize(..3)],
                timeout_ms: (20, 100 << rng.u32(..6)),
                call_us: rng.u64(50_000..5_000_000),
                late_writes: [0, 6, 40][rng.usize(..3)],
                collect_us: (5_000, 200_000),
                manage_us: (50_000, 400_000 << rng.u32(..5)),
            },
            faults: FaultPlan {
                weights: draw_faults(rng),
                every_us: (1_000, 16_000 << rng.u32(..6)),
                down_us: (1_000, 100_000),
                pause_us: (1_000, 2_000_000),
                partition_us: (100_000, 600_000 << rng.u32(..3)),
                from_us: 0,
                lasts_us: 0,
            },
        }
    }

    /// Makes the servers members of a cluster. An election takes a second, so clients and faults slow down to match.
    fn add_peers(&mut self, rng: &mut fastrand::Rng, run: &RunOptions) {
        let Knobs { options, limits, behavior, net, work, faults, .. } = self;
        options.log.store = Some(SequencerId(7));
        options.cluster = Some(ClusterOptions {
            birth: ClusterStart::Joiner,
            peers: String::new(),
            clients: String::new(),
            rack: String::new(),
            two_racks: false,
            plant: run.plant.and_then(Bug::in_raft),
            leader_lease: match run.plant {
                Some(Bug::LeaseTooLong | Bug::LeaseKeptOnTransfer | Bug::OldLook) => true,
                Some(Bug::EarlierRound) => false,
                _ => rng.u8(..4) == 0,
            },
        });
        // The reaction to a stalled disk is timed by a new client, for which there must be room.
        (options.limits.open_max, limits.connections_max) = (256, 1_000);
        if rng.bool() {
            // No outcome is forgotten, so every member must know every commit.
            options.outcomes_max = 1 << 14;
        }
        limits.grace_ms = rng.u64(100..5_000);
        behavior.job_us = (100, 20_000);
        self.instant_writes = [4, 32, 128][rng.usize(..3)];
        net.delay_us = (20, 100 << rng.u32(..8));
        (work.clients, work.workers) = (rng.usize(2..=5), rng.usize(1..=2));
        work.think_us = (100, 2_000 << rng.u32(..5));
        work.timeout_ms = (100, 1_000 << rng.u32(..4));
        work.call_us = rng.u64(200_000..4_000_000);
        faults.weights = draw_cluster_faults(rng);
        faults.every_us = (50_000, 300_000 << rng.u32(..5));
        faults.down_us = (1_000, 100_000 << rng.u32(..6));
        faults.pause_us = (50_000, 600_000 << rng.u32(..3));
        faults.from_us = if rng.u8(..4) == 0 { rng.u64(..3_000_000) } else { 4_000_000 };
        faults.lasts_us = run.events * rng.u64(2_000..10_000);
    }

    /// Adds queued begins, and the jobs of the counter with adds.
    fn add_hot_keys(&mut self, rng: &mut fastrand::Rng) {
        self.work.has_queues = true;
        self.work.jobs.push((JobKind::Add, 15 << rng.u32(..3)));
        self.work.jobs.extend(weigh(rng, [(JobKind::Set, 4), (JobKind::Sum, 6)]));
        // Folds wait for the visibility bound, which lags by this age.
        self.options.snapshot_age_ms = self.options.snapshot_age_ms.min(50 << rng.u32(..4));
    }
}

/// Randomizes the weights. Many become zero, so that runs differ in which things happen and not only how often.
pub(crate) fn weigh<T, const N: usize>(rng: &mut fastrand::Rng, usual: [(T, u32); N]) -> Vec<(T, u32)> {
    let mut weight = |usual: u32| match rng.u8(..4) {
        0 => 0,
        1 => usual * 4,
        _ => usual,
    };
    usual.into_iter().map(|(item, usual)| (item, weight(usual))).collect()
}

fn draw_faults(rng: &mut fastrand::Rng) -> Vec<(Fault, u32)> {
    let usual = [
        (Fault::Cut, 20),
        (Fault::Die, 5),
        (Fault::Crash, 6),
        (Fault::Kill, 4),
        (Fault::Stop, 2),
        (Fault::Stall, 4),
        (Fault::Fail, 2),
        (Fault::Fill, 3),
        (Fault::StepClock, 3),
        (Fault::Image, 5),
        (Fault::Damage, 2),
        (Fault::Pause, 2),
        (Fault::Quiet, 1),
        (Fault::Noise, 3),
        (Fault::Suspend, 1),
    ];
    weigh(rng, usual)
}

fn draw_cluster_faults(rng: &mut fastrand::Rng) -> Vec<(Fault, u32)> {
    let usual = [
        (Fault::Crash, 8),
        (Fault::CrashMany, 3),
        (Fault::Kill, 4),
        (Fault::Stop, 3),
        (Fault::Partition, 12),
        (Fault::Pause, 5),
        (Fault::PauseInTurn, 10),
        (Fault::Freeze, 6),
        (Fault::Stall, 4),
        (Fault::Fill, 2),
        (Fault::Fail, 1),
        (Fault::StepClock, 2),
        (Fault::Image, 5),
        (Fault::Cut, 5),
        (Fault::LoseDirectory, 1),
        (Fault::Hang, 2),
        (Fault::Slow, 1),
        (Fault::Die, 2),
        (Fault::Quiet, 1),
        (Fault::Noise, 1),
    ];
    weigh(rng, usual)
}

fn draw_jobs(rng: &mut fastrand::Rng) -> Vec<(JobKind, u32)> {
    let usual = [
        (JobKind::Transfer, 10),
        (JobKind::Count, 10),
        (JobKind::Register, 8),
        (JobKind::Pair, 8),
        (JobKind::Late, 6),
        (JobKind::Bulk, 2),
        (JobKind::Read, 6),
        (JobKind::Timestamps, 3),
        (JobKind::Query, 4),
        (JobKind::Fence, 1),
        (JobKind::Inspect, 2),
        (JobKind::Skew, 4),
        (JobKind::Batch, 6),
        (JobKind::Apply, 3),
        (JobKind::Clean, 4),
        (JobKind::Truncate, 1),
        (JobKind::Spare, 1),
        (JobKind::Dump, 1),
    ];
    let mut jobs = weigh(rng, usual);
    if rng.u8(..8) == 0 {
        jobs.push((JobKind::Reset, 1));
    }
    jobs
}

/// Picks one by weight; the first if all weights are zero.
pub(crate) fn pick<T: Copy>(rng: &mut fastrand::Rng, weights: &[(T, u32)]) -> T {
    let mut left = rng.u32(..weights.iter().map(|(_, weight)| weight).sum::<u32>().max(1));
    for (item, weight) in weights {
        match left.checked_sub(*weight) {
            Some(rest) => left = rest,
            None => return *item,
        }
    }
    weights[0].0
}
