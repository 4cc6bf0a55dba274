//! The planted bugs, by name. The simulation has to find each of them.
//!
//! One pipeline is compiled for [`SimHooks`], which answers by the name that its thread has been told. Hooks of the pipeline
//! are in its [`BugHooks`]; some bugs are of the disk, the log or the store and are asked about where they live.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::{Begun, Snapshot, WritePointer};
use seriatim_net::{BatchBug, BugHooks, Slicing};
use seriatim_quorum::raft::RaftBug;

macro_rules! bugs {
    ($($(#[$about:meta])* $table:ident { $($name:ident, $text:literal: $doc:literal,)* })*) => {
        /// A planted bug.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Bug {
            $($(#[doc = $doc] $name,)*)*
        }

        $($(#[$about])* pub const $table: &[(&str, Bug, &str)] = &[$(($text, Bug::$name, $doc),)*];)*
    };
}

bugs! {
/// Those of a single server: what one says on the command line, and what it is.
BUGS {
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
CLUSTER_BUGS {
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
const SHARED: [Bug; 14] = [
    Bug::WindowReused,
    Bug::UnaccountedVisible,
    Bug::HistoryForgotten,
    Bug::LostUpdate,
    Bug::EarlyVisible,
    Bug::LateVisible,
    Bug::AckBeforeSync,
    Bug::UnloggedRefusal,
    Bug::KeptBlock,
    Bug::StaleSnapshot,
    Bug::ClockTimestamps,
    Bug::RepeatDenied,
    Bug::SettleLooks,
    Bug::WrongBase,
];

/// All that a cluster can have.
pub fn bugs_of_cluster() -> impl Iterator<Item = &'static (&'static str, Bug, &'static str)> {
    CLUSTER_BUGS.iter().chain(BUGS.iter().filter(|(_, name, _)| SHARED.contains(name)))
}

/// What of a planted bug is in the quorum.
pub(crate) fn raft_bug(name: Bug) -> Option<RaftBug> {
    Some(match name {
        Bug::AnswerBeforeSync => RaftBug::AnswerBeforeSync,
        Bug::ServeWhenChosen => RaftBug::ServeWhenChosen,
        Bug::LeaseTooLong => RaftBug::LeaseTooLong,
        Bug::LeaseKeptOnTransfer => RaftBug::LeaseKeptOnTransfer,
        Bug::StateNotSaved => RaftBug::StateNotSaved,
        Bug::LastEntryForgotten => RaftBug::LastEntryForgotten,
        _ => return None,
    })
}

/// What of a planted bug is in what is done with batches.
pub(crate) fn batch_bug() -> Option<BatchBug> {
    Some(match INJECTED.get()? {
        Bug::HalfBatch => BatchBug::HalfBatch,
        Bug::ReplayOlder => BatchBug::ReplayOlder,
        Bug::LateApplier => BatchBug::LateApplier,
        _ => return None,
    })
}

/// Begins that are answered with one old snapshot.
const STALE_BEGINS: u32 = 5;

#[derive(Default)]
struct HookState {
    slices_small_commits: bool,
    begins: u32,
    /// The run, and a pointer of it.
    kept: Option<(u64, WritePointer)>,
    snapshot: Option<Arc<Snapshot>>,
}

thread_local! {
    static INJECTED: Cell<Option<Bug>> = const { Cell::new(None) };
    static HOOK_STATE: RefCell<HookState> = RefCell::default();
}

/// From now on the pipelines of this thread have this bug, or none.
pub(crate) fn inject(name: Option<Bug>) {
    INJECTED.set(name);
    HOOK_STATE.with_borrow_mut(|state| *state = HookState::default());
}

/// Until the next [`inject`], ordinary commits are decided and logged like large ones, one id at a time.
pub(crate) fn slice_small_commits(slices: bool) {
    HOOK_STATE.with_borrow_mut(|state| state.slices_small_commits = slices);
}

pub(crate) fn is_injected(name: Bug) -> bool {
    INJECTED.get() == Some(name)
}

/// The pipeline's plant.
pub(crate) enum SimHooks {}

impl BugHooks for SimHooks {
    fn lost_update() -> bool {
        is_injected(Bug::LostUpdate)
    }

    fn early_visible() -> bool {
        is_injected(Bug::EarlyVisible)
    }

    fn abort_on_disconnect() -> bool {
        is_injected(Bug::AbortOnDisconnect)
    }

    fn reads_unchecked() -> bool {
        is_injected(Bug::ReadsUnchecked)
    }

    fn return_ignored() -> bool {
        is_injected(Bug::ReturnIgnored)
    }

    fn refusal_seen_early() -> bool {
        is_injected(Bug::RefusalSeenEarly)
    }

    fn reset_seen_early() -> bool {
        is_injected(Bug::ResetSeenEarly)
    }

    fn bound_by_pointers() -> bool {
        is_injected(Bug::GarbageByPointer)
    }

    fn clean_early() -> bool {
        is_injected(Bug::CleanEarly)
    }

    fn cleaned_beyond() -> bool {
        is_injected(Bug::CleanedBeyond)
    }

    fn extra_pointers() -> u32 {
        u32::from(is_injected(Bug::KeptBlock))
    }

    fn begun(mut begun: Begun) -> Begun {
        if is_injected(Bug::KeptBlock) {
            // Of the two that each begin takes one is kept, and the next begin is given it.
            begun.count -= 1;
            let (now, spare) = (begun.snapshot.id.boot, WritePointer(begun.first.0 + u64::from(begun.count)));
            let kept = HOOK_STATE.with_borrow_mut(|state| state.kept.replace((now, spare)));
            if let Some((boot, kept)) = kept
                && (boot, begun.count) == (now, 1)
            {
                begun.first = kept;
            }
        }
        if is_injected(Bug::StaleSnapshot) {
            HOOK_STATE.with_borrow_mut(|state| {
                state.begins += 1;
                let is_kept = !state.begins.is_multiple_of(STALE_BEGINS);
                match &state.snapshot {
                    Some(old) if is_kept && old.id.boot == begun.snapshot.id.boot => begun.snapshot = old.clone(),
                    _ => state.snapshot = Some(begun.snapshot.clone()),
                }
            });
        }
        begun
    }

    fn begin_waits() -> bool {
        is_injected(Bug::BeginWaits)
    }

    fn wrong_base() -> bool {
        is_injected(Bug::WrongBase)
    }

    fn unlogged_refusal() -> bool {
        is_injected(Bug::UnloggedRefusal)
    }

    fn unlogged_checkpoint() -> bool {
        is_injected(Bug::UnloggedCheckpoint)
    }

    fn ack_before_sync() -> bool {
        is_injected(Bug::AckBeforeSync)
    }

    fn late_visible() -> bool {
        is_injected(Bug::LateVisible)
    }

    fn settle_looks() -> bool {
        is_injected(Bug::SettleLooks)
    }

    fn clock_timestamps() -> bool {
        is_injected(Bug::ClockTimestamps)
    }

    fn repeat_denied() -> bool {
        is_injected(Bug::RepeatDenied)
    }

    fn forgotten_outcome() -> bool {
        is_injected(Bug::ForgottenOutcome)
    }

    fn window_left_over() -> bool {
        is_injected(Bug::WindowLeftOver)
    }
    fn expiry_early() -> bool {
        is_injected(Bug::ExpiryEarly)
    }

    fn expiry_during_commit() -> bool {
        is_injected(Bug::ExpiryDuringCommit)
    }

    fn window_reused() -> bool {
        is_injected(Bug::WindowReused)
    }

    fn unaccounted_visible() -> bool {
        is_injected(Bug::UnaccountedVisible)
    }

    fn history_forgotten() -> bool {
        is_injected(Bug::HistoryForgotten)
    }

    fn image_without_floor() -> bool {
        is_injected(Bug::ImageWithoutFloor)
    }

    fn mark_not_awaited() -> bool {
        is_injected(Bug::MarkNotAwaited)
    }

    fn answers_kept() -> bool {
        is_injected(Bug::AnswersKept)
    }

    fn old_look() -> bool {
        is_injected(Bug::OldLook)
    }

    fn lease_ignored() -> bool {
        is_injected(Bug::LeaseIgnored)
    }

    fn shadow_replay() -> bool {
        true
    }

    fn slicing() -> Slicing {
        match HOOK_STATE.with_borrow(|state| state.slices_small_commits) {
            true => Slicing { large_ids: 1, step_ids: 1, group_ids: 1 },
            false => Slicing::DEFAULT,
        }
    }

    fn follower_publishes() -> bool {
        is_injected(Bug::FollowerPublishes)
    }

    fn stall_ignored(waited: Duration) -> bool {
        // Longer than any write of a slow disk, even by a fast clock.
        let hangs = waited > Duration::from_millis(2_700);
        is_injected(Bug::HungLeaderStays) || (is_injected(Bug::SlowLeaderStays) && !hangs)
    }

    fn window_fixed() -> bool {
        is_injected(Bug::WindowFixed)
    }

    fn follower_answers() -> bool {
        is_injected(Bug::FollowerAnswers)
    }
}
