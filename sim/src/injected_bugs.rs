//! The planted bugs, by name. The simulation has to find each of them.
//!
//! One pipeline is compiled for [`Planted`], which answers by the name that its thread has been told. Hooks of the pipeline
//! are in its [`BugHooks`]; some bugs are of the disk, the log or the store and are asked about where they live.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::{Begun, Snapshot, WritePointer};
use seriatim_net::{BatchBug, BugHooks, Slicing};
use seriatim_quorum::raft::RaftBug;

macro_rules! plants {
    ($($(#[$about:meta])* $table:ident { $($name:ident, $text:literal: $doc:literal,)* })*) => {
        /// A planted bug.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum PlantName {
            $($(#[doc = $doc] $name,)*)*
        }

        $($(#[$about])* pub const $table: &[(&str, PlantName, &str)] = &[$(($text, PlantName::$name, $doc),)*];)*
    };
}

plants! {
/// Those of a single server: what one says on the command line, and what it is.
PLANTS {
    LostUpdate, "lost-update": "commits are not checked for conflicts",
    ReadsUnchecked, "reads-unchecked": "what serializable transactions read is not checked",
    EarlyVisible, "early-visible": "commits become visible before they are durable",
    LateVisible, "late-visible": "replies leave before the snapshot that holds what they claim is the newest",
    AckBeforeSync, "ack-before-sync": "ends are answered before they are durable",
    UnloggedRefusal, "unlogged-refusal": "refusals are answered before they are durable",
    UnloggedCheckpoint, "checkpoint-unlogged": "checkpoints are answered before they are durable",
    AbortOnDisconnect, "abort-on-disconnect": "what a lost client had open is aborted, though it may have written",
    ReturnIgnored, "return-ignored": "a session that comes back is taken for another one",
    RefusalSeenEarly, "refusal-seen-early": "a look tells of refusals before they are durable",
    ResetSeenEarly, "reset-seen-early": "what a reset drops is said to be forgotten before it is durable",
    KeptBlock, "kept-block": "a pointer is kept for a later begin",
    StaleSnapshot, "stale-snapshot": "a begin is answered with a snapshot from before its bytes were read",
    BeginWaits, "begin-waits": "a begin waits for the disk",
    WrongBase, "wrong-base": "a snapshot is a difference from another one than its reader has",
    SameBoot, "same-boot": "two runs have the same boot token",
    SettleLooks, "settle-looks": "a doubt is settled by a look",
    ClockTimestamps, "clock-timestamps": "timestamps are read off the clock",
    RepeatDenied, "repeat-denied": "a commit that comes again is told that its transaction was aborted",
    ForgottenOutcome, "forgotten-outcome": "what is forgotten is guessed to have been aborted",
    ExpiryEarly, "expiry-early": "transactions expire before their time",
    ExpiryDuringCommit, "expiry-during-commit": "a deadline ends what is being committed",
    WindowLeftOver, "window-left-over": "a run asks for no window until the one of its predecessor is used up",
    WindowReused, "window-reused": "a run hands out pointers of its predecessor's window again",
    UnaccountedVisible, "unaccounted-visible": "what a crash left unaccounted is not excluded",
    HistoryForgotten, "history-forgotten": "commits before a restart are not checked against",
    ImageWithoutFloor, "image-without-floor": "nobody is too old for what only an image remembers",
    CutMiddle, "cut-middle": "recovery cuts at a damaged group though others follow it",
    CacheBelieved, "cache-believed": "a start builds on a last group that only the page cache has",
    FullDiskPoisons, "full-disk-poisons": "a write that finds a copy-on-write disk full ends the server",
    RetrySyncsOnly, "retry-syncs-only": "a write that found the disk full is synced again but not written again",
    CleanEarly, "clean-early": "stores may clean what has ended, though its client may still write",
    CleanedBeyond, "cleaned-beyond": "a store is taken to have cleaned more than it says",
    HalfBatch, "half-batch": "a recorded batch is seen before all of it is applied",
    ReplayOlder, "replay-older": "batches that others apply are put above what was written since",
    LateApplier, "late-applier": "what hides a batch is not kept for those who may still write it",
    GarbageByPointer, "gc-by-pointer-order": "the visibility bound is the smallest open pointer",
}
/// Those of a cluster's members alone. A run has to be very lucky to find some others, of votes and leases; `quorum/tests/cluster.rs`
/// stages what they need.
CLUSTER_PLANTS {
    AnswerBeforeSync, "answer-before-sync": "a member says that it has a group, or has voted, before that is on its disk",
    ServeWhenChosen, "serve-when-chosen": "a leader serves before it has published what was agreed before",
    LeaseTooLong, "lease-too-long": "a leader relies on promises for longer than they hold",
    LeaseKeptOnTransfer, "lease-kept-on-transfer": "a leader keeps its lease when it hands the lead over",
    StateNotSaved, "state-not-saved": "a member does not wait until a state that it was sent is on disk",
    LastEntryForgotten, "last-entry-forgotten": "a member that starts has forgotten its last entry",
    MarkNotAwaited, "mark-not-awaited": "a leader serves before its mark is agreed on",
    AnswersKept, "answers-kept": "what waited when a leader fell is answered by the tickets of its next run",
    OldLook, "old-look": "a leader goes by the clock as it was when its turn began",
    LeaseIgnored, "lease-ignored": "a leader answers whether it has a lease or not",
    FollowerAnswers, "follower-answers": "a member answers for itself whoever leads",
    FollowerPublishes, "follower-publishes": "a member that is taking over publishes its mark as if it served, and ticks",
    HungLeaderStays, "hung-leader-stays": "a leader whose disk hangs never hands over",
    SlowLeaderStays, "slow-leader-stays": "a leader hands over when its disk hangs, but not when each sync takes 2 s",
    WindowFixed, "window-fixed": "the pointer window stays at 2 s however long a sync takes",
}
}

/// Those of a single server that break a cluster as well.
const SHARED: [PlantName; 14] = [
    PlantName::WindowReused,
    PlantName::UnaccountedVisible,
    PlantName::HistoryForgotten,
    PlantName::LostUpdate,
    PlantName::EarlyVisible,
    PlantName::LateVisible,
    PlantName::AckBeforeSync,
    PlantName::UnloggedRefusal,
    PlantName::KeptBlock,
    PlantName::StaleSnapshot,
    PlantName::ClockTimestamps,
    PlantName::RepeatDenied,
    PlantName::SettleLooks,
    PlantName::WrongBase,
];

/// All that a cluster can have.
pub fn plants_of_cluster() -> impl Iterator<Item = &'static (&'static str, PlantName, &'static str)> {
    CLUSTER_PLANTS.iter().chain(PLANTS.iter().filter(|(_, name, _)| SHARED.contains(name)))
}

/// What of a planted bug is in the quorum.
pub(crate) fn raft_plant(name: PlantName) -> Option<RaftBug> {
    Some(match name {
        PlantName::AnswerBeforeSync => RaftBug::AnswerBeforeSync,
        PlantName::ServeWhenChosen => RaftBug::ServeWhenChosen,
        PlantName::LeaseTooLong => RaftBug::LeaseTooLong,
        PlantName::LeaseKeptOnTransfer => RaftBug::LeaseKeptOnTransfer,
        PlantName::StateNotSaved => RaftBug::StateNotSaved,
        PlantName::LastEntryForgotten => RaftBug::LastEntryForgotten,
        _ => return None,
    })
}

/// What of a planted bug is in what is done with batches.
pub(crate) fn batch_plant() -> Option<BatchBug> {
    Some(match PLANTED.get()? {
        PlantName::HalfBatch => BatchBug::HalfBatch,
        PlantName::ReplayOlder => BatchBug::ReplayOlder,
        PlantName::LateApplier => BatchBug::LateApplier,
        _ => return None,
    })
}

/// Begins that are answered with one old snapshot.
const STALE_BEGINS: u32 = 5;

#[derive(Default)]
struct Memory {
    slices_small_commits: bool,
    begins: u32,
    /// The run, and a pointer of it.
    kept: Option<(u64, WritePointer)>,
    snapshot: Option<Arc<Snapshot>>,
}

thread_local! {
    static PLANTED: Cell<Option<PlantName>> = const { Cell::new(None) };
    static MEMORY: RefCell<Memory> = RefCell::default();
}

/// From now on the pipelines of this thread have this bug, or none.
pub(crate) fn plant(name: Option<PlantName>) {
    PLANTED.set(name);
    MEMORY.with_borrow_mut(|memory| *memory = Memory::default());
}

/// Until the next [`plant`], ordinary commits are decided and logged like large ones, one id at a time.
pub(crate) fn slice_small_commits(slices: bool) {
    MEMORY.with_borrow_mut(|memory| memory.slices_small_commits = slices);
}

pub(crate) fn is_planted(name: PlantName) -> bool {
    PLANTED.get() == Some(name)
}

/// The pipeline's plant.
pub(crate) enum Planted {}

impl BugHooks for Planted {
    fn lost_update() -> bool {
        is_planted(PlantName::LostUpdate)
    }

    fn early_visible() -> bool {
        is_planted(PlantName::EarlyVisible)
    }

    fn abort_on_disconnect() -> bool {
        is_planted(PlantName::AbortOnDisconnect)
    }

    fn reads_unchecked() -> bool {
        is_planted(PlantName::ReadsUnchecked)
    }

    fn return_ignored() -> bool {
        is_planted(PlantName::ReturnIgnored)
    }

    fn refusal_seen_early() -> bool {
        is_planted(PlantName::RefusalSeenEarly)
    }

    fn reset_seen_early() -> bool {
        is_planted(PlantName::ResetSeenEarly)
    }

    fn bound_by_pointers() -> bool {
        is_planted(PlantName::GarbageByPointer)
    }

    fn clean_early() -> bool {
        is_planted(PlantName::CleanEarly)
    }

    fn cleaned_beyond() -> bool {
        is_planted(PlantName::CleanedBeyond)
    }

    fn extra_pointers() -> u32 {
        u32::from(is_planted(PlantName::KeptBlock))
    }

    fn begun(mut begun: Begun) -> Begun {
        if is_planted(PlantName::KeptBlock) {
            // Of the two that each begin takes one is kept, and the next begin is given it.
            begun.count -= 1;
            let (now, spare) = (begun.snapshot.id.boot, WritePointer(begun.first.0 + u64::from(begun.count)));
            let kept = MEMORY.with_borrow_mut(|memory| memory.kept.replace((now, spare)));
            if let Some((boot, kept)) = kept
                && (boot, begun.count) == (now, 1)
            {
                begun.first = kept;
            }
        }
        if is_planted(PlantName::StaleSnapshot) {
            MEMORY.with_borrow_mut(|memory| {
                memory.begins += 1;
                let is_kept = !memory.begins.is_multiple_of(STALE_BEGINS);
                match &memory.snapshot {
                    Some(old) if is_kept && old.id.boot == begun.snapshot.id.boot => begun.snapshot = old.clone(),
                    _ => memory.snapshot = Some(begun.snapshot.clone()),
                }
            });
        }
        begun
    }

    fn begin_waits() -> bool {
        is_planted(PlantName::BeginWaits)
    }

    fn wrong_base() -> bool {
        is_planted(PlantName::WrongBase)
    }

    fn unlogged_refusal() -> bool {
        is_planted(PlantName::UnloggedRefusal)
    }

    fn unlogged_checkpoint() -> bool {
        is_planted(PlantName::UnloggedCheckpoint)
    }

    fn ack_before_sync() -> bool {
        is_planted(PlantName::AckBeforeSync)
    }

    fn late_visible() -> bool {
        is_planted(PlantName::LateVisible)
    }

    fn settle_looks() -> bool {
        is_planted(PlantName::SettleLooks)
    }

    fn clock_timestamps() -> bool {
        is_planted(PlantName::ClockTimestamps)
    }

    fn repeat_denied() -> bool {
        is_planted(PlantName::RepeatDenied)
    }

    fn forgotten_outcome() -> bool {
        is_planted(PlantName::ForgottenOutcome)
    }

    fn window_left_over() -> bool {
        is_planted(PlantName::WindowLeftOver)
    }
    fn expiry_early() -> bool {
        is_planted(PlantName::ExpiryEarly)
    }

    fn expiry_during_commit() -> bool {
        is_planted(PlantName::ExpiryDuringCommit)
    }

    fn window_reused() -> bool {
        is_planted(PlantName::WindowReused)
    }

    fn unaccounted_visible() -> bool {
        is_planted(PlantName::UnaccountedVisible)
    }

    fn history_forgotten() -> bool {
        is_planted(PlantName::HistoryForgotten)
    }

    fn image_without_floor() -> bool {
        is_planted(PlantName::ImageWithoutFloor)
    }

    fn mark_not_awaited() -> bool {
        is_planted(PlantName::MarkNotAwaited)
    }

    fn answers_kept() -> bool {
        is_planted(PlantName::AnswersKept)
    }

    fn old_look() -> bool {
        is_planted(PlantName::OldLook)
    }

    fn lease_ignored() -> bool {
        is_planted(PlantName::LeaseIgnored)
    }

    fn shadow_replay() -> bool {
        true
    }

    fn slicing() -> Slicing {
        match MEMORY.with_borrow(|memory| memory.slices_small_commits) {
            true => Slicing { large_ids: 1, step_ids: 1, group_ids: 1 },
            false => Slicing::DEFAULT,
        }
    }

    fn follower_publishes() -> bool {
        is_planted(PlantName::FollowerPublishes)
    }

    fn stall_ignored(waited: Duration) -> bool {
        // Longer than any write of a slow disk, even by a fast clock.
        let hangs = waited > Duration::from_millis(2_700);
        is_planted(PlantName::HungLeaderStays) || (is_planted(PlantName::SlowLeaderStays) && !hangs)
    }

    fn window_fixed() -> bool {
        is_planted(PlantName::WindowFixed)
    }

    fn follower_answers() -> bool {
        is_planted(PlantName::FollowerAnswers)
    }
}
