//! Parameters of a cluster run: every seed draws its own limits, delays, faults and workload.

use seriatim_core::Limits;
use seriatim_net::{ClusterOptions, ClusterStart, Options, ServerLimits};
use seriatim_wal::SequencerId;

use crate::disk::Manners;
use crate::injected_bugs::raft_plant;
use crate::knobs::weigh;
use crate::world::RunOptions;

/// The sequencer ID of all members.
pub(super) const STORE: SequencerId = SequencerId(7);

/// The parameters of one run. Times are in µs unless the name says otherwise; pairs are inclusive ranges.
#[derive(Clone, Debug)]
pub(super) struct Knobs {
    pub options: Options,
    pub limits: ServerLimits,
    pub manners: Manners,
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
    pub doubled: u8,
    pub think_us: (u64, u64),
    /// A client switches to a random node once in this many steps.
    pub wanders_in: u32,
    /// Delay between two actions of the operator.
    pub manage_us: (u64, u64),
    pub mishap_us: (u64, u64),
    pub mishaps: Vec<(Mishap, u32)>,
    /// Duration of a partition.
    pub parted_us: (u64, u64),
    /// Duration of a process pause.
    pub still_us: (u64, u64),
    pub timeout_ms: (u64, u64),
    /// Timeout of a call.
    pub call_us: u64,
    pub down_us: (u64, u64),
    /// Start and end of fault injection, from the start of the run.
    pub founded_us: u64,
    pub faults_us: u64,
}

/// A kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mishap {
    /// A member's machine crashes.
    Crash,
    /// All machines crash, or all but one.
    CrashMany,
    /// A member's process is killed; its machine keeps running.
    Kill,
    /// A member shuts down gracefully.
    Stop,
    /// The network is partitioned.
    Part,
    /// A member pauses between two turns.
    Freeze,
    /// A member pauses in the middle of a turn.
    Sleep,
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
    Lose,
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
        options.log.store = Some(STORE);
        options.cluster = Some(ClusterOptions {
            birth: ClusterStart::Joiner,
            peers: String::new(),
            clients: String::new(),
            rack: String::new(),
            two_racks: false,
            plant: run.plant.and_then(raft_plant),
            strict: rng.u8(..8) == 0,
        });
        let write_us = if rng.u8(..4) == 0 { (2_000, 60_000) } else { (50, 3_000) };
        let founded_us = if rng.u8(..4) == 0 { rng.u64(..3_000_000) } else { 4_000_000 };
        Knobs {
            options,
            limits: ServerLimits { grace_ms: rng.u64(100..5_000), ..ServerLimits::default() },
            manners: Manners {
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
            doubled: [0, 10][rng.usize(..2)],
            think_us: (100, 2_000 << rng.u32(..6)),
            wanders_in: [8, 30, 1_000][rng.usize(..3)],
            manage_us: (50_000, 400_000 << rng.u32(..5)),
            mishap_us: (50_000, 300_000 << rng.u32(..5)),
            mishaps: draw_mishaps(rng),
            parted_us: (100_000, 600_000 << rng.u32(..3)),
            still_us: (50_000, 600_000 << rng.u32(..3)),
            timeout_ms: (100, 1_000 << rng.u32(..5)),
            call_us: rng.u64(200_000..4_000_000),
            down_us: (1_000, 100_000 << rng.u32(..6)),
            founded_us,
            faults_us: founded_us + run.events * rng.u64(2_000..10_000),
        }
    }
}

fn draw_mishaps(rng: &mut fastrand::Rng) -> Vec<(Mishap, u32)> {
    let usual = [
        (Mishap::Crash, 8),
        (Mishap::CrashMany, 3),
        (Mishap::Kill, 4),
        (Mishap::Stop, 3),
        (Mishap::Part, 12),
        (Mishap::Freeze, 5),
        (Mishap::Sleep, 10),
        (Mishap::Stall, 4),
        (Mishap::Fill, 2),
        (Mishap::Fail, 1),
        (Mishap::StepClock, 2),
        (Mishap::Image, 5),
        (Mishap::Cut, 5),
        (Mishap::Lose, 1),
        (Mishap::Hang, 2),
        (Mishap::Slow, 1),
    ];
    weigh(rng, usual)
}
