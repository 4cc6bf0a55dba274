//! Parameters of a cluster run: every seed draws its own limits, delays, faults and workload.

use seriatim_core::Limits;
use seriatim_net::{ClusterOptions, ClusterStart, Options, ServerLimits};
use seriatim_wal::SequencerId;

use crate::disk::DiskBehavior;
use crate::injected_bugs::Bug;
use crate::knobs::weigh;
use crate::world::RunOptions;

/// The sequencer ID of all members.
pub(super) const SEQUENCER_ID: SequencerId = SequencerId(7);

/// The parameters of one run. Times are in µs unless the name says otherwise; pairs are inclusive ranges.
#[derive(Clone, Debug)]
pub(super) struct Knobs {
    pub options: Options,
    pub limits: ServerLimits,
    pub behavior: DiskBehavior,
    /// Probability, out of 256, that the writes of a turn complete within that turn.
    pub instant_writes: u8,
    /// Number of clients, not counting the operator.
    pub clients: usize,
    pub keys: u8,
    /// Delay between an arrival and the turn that handles it.
    pub turn_us: (u64, u64),
    pub net_us: (u64, u64),
    /// Probabilities, out of 256, that a message takes a hundred times as long, is lost, or is duplicated.
    pub slow: u8,
    pub lost: u8,
    pub duplicated: u8,
    pub think_us: (u64, u64),
    /// A client switches to a random node once in this many steps.
    pub switch_one_in: u32,
    /// Delay between two actions of the operator.
    pub manage_us: (u64, u64),
    pub fault_us: (u64, u64),
    pub faults: Vec<(Fault, u32)>,
    /// Duration of a partition.
    pub partition_us: (u64, u64),
    /// Duration of a process pause.
    pub pause_us: (u64, u64),
    pub timeout_ms: (u64, u64),
    /// Timeout of a call.
    pub call_us: u64,
    pub down_us: (u64, u64),
    /// Start and end of fault injection, from the start of the run.
    pub faults_from_us: u64,
    pub faults_to_us: u64,
}

/// A kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    /// A member's machine crashes.
    Crash,
    /// All machines crash, or all but one.
    CrashMany,
    /// A member's process is killed; its machine keeps running.
    Kill,
    /// A member shuts down gracefully.
    Stop,
    /// The network is partitioned.
    Partition,
    /// A member pauses between two turns.
    Pause,
    /// A member pauses in the middle of a turn.
    PauseInTurn,
    /// A disk delays its writes.
    Stall,
    /// A disk is full for a while.
    Fill,
    /// The next write of a disk fails.
    Fail,
    /// The wall clock of a member steps.
    StepClock,
    /// A member saves an image.
    Image,
    /// The connection of a client breaks.
    Cut,
    /// A data directory is lost permanently.
    LoseDirectory,
    /// The writes or the background jobs of a disk hang for seconds.
    Hang,
    /// Each write of a disk takes about 2 s, for a while.
    Slow,
}

impl Knobs {
    pub fn draw(rng: &mut fastrand::Rng, run: &RunOptions) -> Knobs {
        let limits = Limits {
            open_max: 256,
            conflict_index_bytes: 64 << rng.u32(..8),
            event_ring_slots: 256,
            winners: 4 << rng.u32(..6),
            short_timeout_ms: 10_000,
            short_timeout_ms_max: 60_000,
            change_ids_max: 1 << 10,
            change_ids_warn: 1 << 9,
            block_max: 1 << 10,
            ..Limits::default()
        };
        // More outcomes than a run produces, so that none is forgotten.
        let mut options = Options { limits, outcomes_max: 1 << 14, ..Options::default() };
        options.log.segment_bytes = (64 << 10) << rng.u32(..3);
        options.log.group_bytes_max = 4096 << rng.u32(..3);
        options.log.segments_ahead = rng.usize(1..=2);
        options.log.images_kept = rng.usize(1..=2);
        options.log.store = Some(SEQUENCER_ID);
        options.cluster = Some(ClusterOptions {
            birth: ClusterStart::Joiner,
            peers: String::new(),
            clients: String::new(),
            rack: String::new(),
            two_racks: false,
            plant: run.plant.and_then(Bug::in_raft),
            strict: rng.u8(..8) == 0,
        });
        let write_us = if rng.u8(..4) == 0 { (2_000, 60_000) } else { (50, 3_000) };
        let faults_from_us = if rng.u8(..4) == 0 { rng.u64(..3_000_000) } else { 4_000_000 };
        Knobs {
            options,
            limits: ServerLimits { grace_ms: rng.u64(100..5_000), ..ServerLimits::default() },
            behavior: DiskBehavior {
                write_us,
                job_us: (100, 20_000),
                stalled_to_us: 0,
                fails_next: false,
                capacity_bytes: u64::MAX,
                same_boot: false,
            },
            instant_writes: [4, 32, 128][rng.usize(..3)],
            clients: rng.usize(2..=7),
            keys: rng.u8(2..=8),
            turn_us: if rng.bool() { (1, 50) } else { (20, 2_000) },
            net_us: (20, 100 << rng.u32(..8)),
            slow: [0, 2, 10][rng.usize(..3)],
            lost: [0, 3, 25][rng.usize(..3)],
            duplicated: [0, 10][rng.usize(..2)],
            think_us: (100, 2_000 << rng.u32(..6)),
            switch_one_in: [8, 30, 1_000][rng.usize(..3)],
            manage_us: (50_000, 400_000 << rng.u32(..5)),
            fault_us: (50_000, 300_000 << rng.u32(..5)),
            faults: draw_faults(rng),
            partition_us: (100_000, 600_000 << rng.u32(..3)),
            pause_us: (50_000, 600_000 << rng.u32(..3)),
            timeout_ms: (100, 1_000 << rng.u32(..5)),
            call_us: rng.u64(200_000..4_000_000),
            down_us: (1_000, 100_000 << rng.u32(..6)),
            faults_from_us,
            faults_to_us: faults_from_us + run.events * rng.u64(2_000..10_000),
        }
    }
}

fn draw_faults(rng: &mut fastrand::Rng) -> Vec<(Fault, u32)> {
    let usual = [
        (Fault::Crash, 8),
        (Fault::CrashMany, 3),
        (Fault::Kill, 4),
        (Fault::Stop, 3),
        (Fault::Partition, 12),
        (Fault::Pause, 5),
        (Fault::PauseInTurn, 10),
        (Fault::Stall, 4),
        (Fault::Fill, 2),
        (Fault::Fail, 1),
        (Fault::StepClock, 2),
        (Fault::Image, 5),
        (Fault::Cut, 5),
        (Fault::LoseDirectory, 1),
        (Fault::Hang, 2),
        (Fault::Slow, 1),
    ];
    weigh(rng, usual)
}
