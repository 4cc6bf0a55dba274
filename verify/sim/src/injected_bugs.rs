//! The injected bugs, each of which the simulation must find.
//!
//! The pipeline is compiled once, with [`SimHooks`], and a thread-local variable selects the active bug.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::{Begun, Snapshot, WritePointer};
use seriatim_net::{BatchBug, BugHooks, Slicing};
use seriatim_quorum::raft::RaftBug;

use crate::hot_keys::HotKeyBug;
use crate::logged::bugs::LoggedBug;

/// Declares each bug as `Variant, "command-line-name", options: "description"`. The options, in this order:
///
/// - `hook`: the method of [`BugHooks`] that returns true while the bug is injected.
/// - `raft`, `batch`: the variant of [`RaftBug`] or [`BatchBug`] to put into the server's options.
/// - `also_cluster`: cluster runs must find this bug of a standalone server too.
///
/// A bug without `hook`, `raft` or `batch` is implemented in this crate, by code that calls [`is_injected`].
macro_rules! bugs {
    ($($(#[$about:meta])* $table:ident {$(
        $bug:ident, $name:literal
        $(, hook = $hook:ident)? $(, raft = $raft:ident)? $(, batch = $batch:ident)? $(, also_cluster = $also:literal)?
        : $description:literal,
    )*})*) => {
        /// A bug that the simulation can inject.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Bug {
            $($(#[doc = $description] $bug,)*)*
        }

        $($(#[$about])* pub const $table: &[(&str, Bug, &str)] = &[$(($name, Bug::$bug, $description),)*];)*

        impl Bug {
            pub(crate) fn in_raft(self) -> Option<RaftBug> {
                match self {
                    $($($(Bug::$bug => Some(RaftBug::$raft),)?)*)*
                    _ => None,
                }
            }

            pub(crate) fn in_batches(self) -> Option<BatchBug> {
                match self {
                    $($($(Bug::$bug => Some(BatchBug::$batch),)?)*)*
                    _ => None,
                }
            }

            fn also_breaks_cluster(self) -> bool {
                [$($($((Bug::$bug, $also),)?)*)*].contains(&(self, true))
            }
        }

        /// Expands to the methods of [`BugHooks`] that the `hook` options name.
        macro_rules! declared_hooks {
            () => {
                $($($(fn $hook() -> bool { is_injected(Bug::$bug) })?)*)*
            };
        }
    };
}

bugs! {
    /// The bugs of a standalone server, each with its command-line name and description.
    BUGS {
        LostUpdate, "lost-update", hook = lost_update, also_cluster = true:
            "commits are not checked for conflicts",
        ReadsUnchecked, "reads-unchecked", hook = reads_unchecked, also_cluster = true:
            "the reads of serializable transactions are not checked",
        EarlyVisible, "early-visible", hook = early_visible, also_cluster = true:
            "commits become visible before they are durable",
        LateVisible, "late-visible", hook = late_visible, also_cluster = true:
            "a commit is acknowledged before new snapshots contain it",
        AckBeforeSync, "ack-before-sync", hook = ack_before_sync, also_cluster = true:
            "commits and aborts are acknowledged before they are durable",
        UnloggedRefusal, "unlogged-refusal", hook = unlogged_refusal, also_cluster = true:
            "refusals are answered before they are durable",
        UnloggedCheckpoint, "checkpoint-unlogged", hook = unlogged_checkpoint, also_cluster = true:
            "checkpoints are answered before they are durable",
        AbortOnDisconnect, "abort-on-disconnect", hook = abort_on_disconnect:
            "a disconnect aborts transactions that may have written",
        ReturnIgnored, "return-ignored", hook = return_ignored, also_cluster = true:
            "a session that reconnects is treated as a new one",
        RefusalSeenEarly, "refusal-seen-early", hook = refusal_seen_early:
            "a status query reports refusals before they are durable",
        ResetSeenEarly, "reset-seen-early", hook = reset_seen_early:
            "transactions are reported as forgotten before the reset that drops them is durable",
        KeptBlock, "kept-block", also_cluster = true:
            "a pointer is kept for a later begin",
        StaleSnapshot, "stale-snapshot", also_cluster = true:
            "a begin gets a snapshot from before its request was read",
        BeginWaits, "begin-waits", hook = begin_waits:
            "a begin waits for the disk",
        WrongBase, "wrong-base", hook = wrong_base, also_cluster = true:
            "a snapshot delta uses a different base than the client has",
        SameBoot, "same-boot":
            "two server runs have the same boot token",
        SettleLooks, "settle-looks", hook = settle_looks, also_cluster = true:
            "settling only reads the status and leaves the transaction open",
        ClockTimestamps, "clock-timestamps", hook = clock_timestamps, also_cluster = true:
            "timestamps come directly from the wall clock",
        RepeatDenied, "repeat-denied", hook = repeat_denied, also_cluster = true:
            "a repeated commit is reported as aborted",
        ForgottenOutcome, "forgotten-outcome", hook = forgotten_outcome:
            "a forgotten outcome is reported as aborted",
        ExpiryEarly, "expiry-early", hook = expiry_early:
            "transactions expire before their deadline",
        ExpiryDuringCommit, "expiry-during-commit", hook = expiry_during_commit:
            "a transaction expires while it is committing",
        WindowLeftOver, "window-left-over", hook = window_left_over:
            "a restarted server reserves no pointer window until the previous one is used up",
        WindowReused, "window-reused", hook = window_reused, also_cluster = true:
            "a restarted server reissues pointers of the previous window",
        UnaccountedVisible, "unaccounted-visible", hook = unaccounted_visible, also_cluster = true:
            "snapshots do not exclude pointers that a crash left unaccounted",
        HistoryForgotten, "history-forgotten", hook = history_forgotten, also_cluster = true:
            "conflicts with commits from before a restart are missed",
        ImageWithoutFloor, "image-without-floor", hook = image_without_floor:
            "conflicts with commits that only an image covers are missed",
        CutMiddle, "cut-middle":
            "recovery truncates the log at a damaged group although valid groups follow",
        CacheBelieved, "cache-believed":
            "recovery trusts a last group that is only in the page cache",
        AnyWriteCounts, "any-write-counts":
            "a group counts as durable as soon as a later group is",
        OverlapUnmarked, "overlap-unmarked":
            "a group's header does not say that earlier groups were in flight",
        OnlyLastCopied, "only-last-copied":
            "recovery trusts the groups that were in flight beside the last group",
        FullDiskPoisons, "full-disk-poisons":
            "a write that finds a copy-on-write disk full ends the server",
        RetrySyncsOnly, "retry-syncs-only":
            "a write that found the disk full is synced again but not written again",
        CleanEarly, "clean-early", hook = clean_early, also_cluster = true:
            "the clean bound passes an ended transaction whose client may still write",
        LongBeginUnlogged, "long-begin-unlogged", hook = long_begin_unlogged, also_cluster = true:
            "a begin with a long timeout is answered before it is durable",
        CleanedBeyond, "cleaned-beyond", hook = cleaned_beyond, also_cluster = true:
            "the server records a higher clean bound than the store acknowledged",
        HalfBatch, "half-batch", batch = HalfBatch, also_cluster = true:
            "an atomic batch is visible before it is fully applied",
        ReplayOlder, "replay-older", batch = ReplayOlder, also_cluster = true:
            "a batch that another applier takes over supersedes newer writes",
        LateApplier, "late-applier", batch = LateApplier, also_cluster = true:
            "versions that supersede a batch are collected while an applier may still write it",
        GarbageByPointer, "gc-by-pointer-order", hook = bound_by_pointers, also_cluster = true:
            "the visibility bound is the smallest open pointer",
    }
    /// The bugs that only cluster members can have. Random runs rarely find some other vote and lease bugs, so
    /// `engine/quorum/tests/cluster.rs` has directed tests for those.
    CLUSTER_BUGS {
        AnswerBeforeSync, "answer-before-sync", raft = AnswerBeforeSync:
            "a member acknowledges a group or grants a vote before syncing it",
        ServeWhenChosen, "serve-when-chosen", raft = ServeWhenChosen:
            "a new leader serves before it has published the entries of earlier terms",
        LeaseTooLong, "lease-too-long", raft = LeaseTooLong:
            "a leader's lease outlasts its followers' promises",
        LeaseKeptOnTransfer, "lease-kept-on-transfer", raft = LeaseKeptOnTransfer:
            "a leader keeps its lease during a leadership transfer",
        EarlierRound, "earlier-round", raft = EarlierRound:
            "a leader relies on a confirmation that was started before the request arrived",
        StateNotSaved, "state-not-saved", raft = StateNotSaved:
            "a member does not wait until a transferred state is on disk",
        LastEntryForgotten, "last-entry-forgotten", raft = LastEntryForgotten:
            "a member loses its last log entry on restart",
        MarkNotAwaited, "mark-not-awaited", hook = mark_not_awaited:
            "a leader serves before its mark is committed",
        AnswersKept, "answers-kept", hook = answers_kept:
            "a deposed leader keeps pending replies and releases them by the tickets of its next term",
        OldLook, "old-look", hook = old_look:
            "a leader checks its lease against the time at which its turn began",
        LeaseIgnored, "lease-ignored", hook = lease_ignored:
            "a leader replies without a confirmation or a lease",
        FollowerAnswers, "follower-answers", hook = follower_answers:
            "a follower serves requests instead of redirecting them",
        FollowerPublishes, "follower-publishes", hook = follower_publishes:
            "a member that is taking over publishes its mark as if it served, and ticks",
        OwnClockBelieved, "own-clock-believed", hook = own_clock_believed:
            "a new leader continues the log at the time of its own wall clock",
        HungLeaderStays, "hung-leader-stays":
            "a leader whose disk hangs never hands over",
        SlowLeaderStays, "slow-leader-stays":
            "a leader hands over when its disk hangs, but not when each sync takes 2 s",
        WindowFixed, "window-fixed", hook = window_fixed:
            "the pointer window stays at 2 s however long a sync takes",
    }
}

/// All bugs that cluster runs must find.
pub fn bugs_of_cluster() -> impl Iterator<Item = &'static (&'static str, Bug, &'static str)> {
    CLUSTER_BUGS.iter().chain(BUGS.iter().filter(|(_, bug, _)| bug.also_breaks_cluster()))
}

/// Number of begins that share one snapshot under [`Bug::StaleSnapshot`].
const STALE_BEGINS: u32 = 5;

#[derive(Default)]
struct HookState {
    slices_small_commits: bool,
    begins: u32,
    /// The boot token and the spare pointer of [`Bug::KeptBlock`].
    kept: Option<(u64, WritePointer)>,
    snapshot: Option<Arc<Snapshot>>,
}

thread_local! {
    static INJECTED: Cell<Option<Bug>> = const { Cell::new(None) };
    static HOOK_STATE: RefCell<HookState> = RefCell::default();
}

/// Selects the bug for all pipelines on this thread, and resets the state of the hooks.
pub(crate) fn inject(bug: Option<Bug>) {
    INJECTED.set(bug);
    HOOK_STATE.with_borrow_mut(|state| *state = HookState::default());
}

/// Until the next [`inject`], ordinary commits are decided and logged like large ones, one id at a time.
pub(crate) fn slice_small_commits(slices: bool) {
    HOOK_STATE.with_borrow_mut(|state| state.slices_small_commits = slices);
}

pub(crate) fn is_injected(bug: Bug) -> bool {
    INJECTED.get() == Some(bug)
}

/// The hooks that inject the selected bug into a pipeline.
pub(crate) enum SimHooks {}

impl BugHooks for SimHooks {
    declared_hooks!();

    fn lease_outlives_holder() -> bool {
        HotKeyBug::LeaseOutlivesHolder.is_injected()
    }

    fn history_block_lost() -> bool {
        LoggedBug::HistoryBlockLost.is_injected()
    }

    fn history_gap_hidden() -> bool {
        LoggedBug::HistoryGapHidden.is_injected()
    }

    fn history_damage_served() -> bool {
        LoggedBug::HistoryDamageServed.is_injected()
    }

    fn history_expires_early() -> bool {
        LoggedBug::HistoryExpiresEarly.is_injected()
    }

    fn extra_pointers() -> u32 {
        u32::from(is_injected(Bug::KeptBlock))
    }

    fn begun(mut begun: Begun) -> Begun {
        if is_injected(Bug::KeptBlock) {
            // Each begin takes one extra pointer, which the next begin receives.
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

    fn shadow_replay() -> bool {
        true
    }

    fn slicing() -> Slicing {
        match HOOK_STATE.with_borrow(|state| state.slices_small_commits) {
            true => Slicing { large_ids: 1, step_ids: 1, group_ids: 1 },
            false => Slicing::DEFAULT,
        }
    }

    fn stall_ignored(waited: Duration) -> bool {
        // Longer than any write of a slow disk, even by a fast clock.
        let hangs = waited > Duration::from_millis(2_700);
        is_injected(Bug::HungLeaderStays) || (is_injected(Bug::SlowLeaderStays) && !hangs)
    }
}
