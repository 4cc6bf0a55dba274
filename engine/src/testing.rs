//! Injected bugs, with which each checker shows that it fails when it should.
//!
//! The request handler, the group commit and recovery contain no hooks. The event loop has one turn, with or without
//! bugs. If it has an injector, it passes some of the turn's steps and each request to `pipeline/injected_bugs.rs`. That
//! file, and the `injected_bugs.rs` of each other component, tamper with a step's input, its output or the state around
//! it. While no bug is on they pass everything through.
//!
//! Bugs are data at run time, so a server needs only one compiled pipeline.

use std::any::TypeId;
use std::time::Duration;

use seriatim_core::event::Event;
use seriatim_core::{Begun, Ticket, WritePointer};

use crate::append_guard::SHADOW_REPLAY;
use crate::slicing::Slicing;

/// Declares each on/off bug once, as a method of `BugHooks` and a field of `BugFlags`.
macro_rules! bugs {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// The bugs of a pipeline. It reads the on/off hooks at its start and, except `clean_early`, before each turn.
        pub trait BugHooks: Send + 'static {
            $($(#[$doc])* fn $name() -> bool { false })*

            /// Number of pointers that a begin takes beyond those requested.
            fn extra_pointers() -> u32 { 0 }
            /// Replaces the result of a begin before the reply is written.
            fn begun(begun: Begun) -> Begun { begun }
            /// A leader does not hand over although its own write has been pending for this long.
            fn stall_ignored(_waited: Duration) -> bool { false }
            /// A setting, not a bug: apply each record to a second state before writing it. Default: in debug builds.
            fn shadow_replay() -> bool { SHADOW_REPLAY }
            /// A setting, not a bug: the sizes in which large requests are processed.
            fn slicing() -> Slicing { Slicing::DEFAULT }
        }

        /// The values of the on/off hooks.
        #[derive(Clone, Copy, PartialEq, Eq, Default)]
        pub struct BugFlags {
            $(pub $name: bool,)*
        }

        impl BugFlags {
            fn of<B: BugHooks>() -> BugFlags {
                BugFlags { $($name: B::$name(),)* }
            }
        }
    };
}

bugs! {
    /// Commits are not checked for conflicts, so updates are lost.
    lost_update,
    /// The reads of serializable transactions are not checked, which allows write skew.
    reads_unchecked,
    /// Commits become visible before they are durable, so a crash undoes data that was read.
    early_visible,
    /// Replies are sent before the snapshot that includes their commits is installed.
    late_visible,
    /// Every end of a transaction is acknowledged before it is durable.
    ack_before_sync,
    /// Refusals are sent before they are durable.
    unlogged_refusal,
    /// Checkpoints are acknowledged before they are durable.
    unlogged_checkpoint,
    /// A status request reports a refusal before it is durable.
    refusal_seen_early,
    /// Transactions that a reset dropped are reported as forgotten before the reset is durable.
    reset_seen_early,
    /// A disconnect aborts the session's open transactions, so their partial writes become visible.
    abort_on_disconnect,
    /// A session that reconnects is treated as a new one, so its open transactions end.
    return_ignored,
    /// The reply to a begin waits until its event is durable.
    begin_waits,
    /// A begin with a long timeout is answered before it is durable, so after a crash its client outlasts the clean bound.
    long_begin_unlogged,
    /// Snapshot deltas are computed against a base that the client did not name.
    wrong_base,
    /// A repeated commit is answered as aborted, whatever its outcome was.
    repeat_denied,
    /// Timestamps come from the clock instead of the write pointer counter.
    clock_timestamps,
    /// Settling an in-doubt commit only reads its status, so an open transaction stays open.
    settle_looks,
    /// A forgotten outcome is reported as aborted.
    forgotten_outcome,
    /// Transactions expire before their deadline.
    expiry_early,
    /// A deadline invalidates a transaction whose commit is decided.
    expiry_during_commit,
    /// The visibility bound is the smallest open pointer minus one.
    bound_by_pointers,
    /// Stores may clean an invalid transaction at once, although its client may still write.
    clean_early,
    /// A store's cleaning report counts for the highest clean bound issued to any store.
    cleaned_beyond,
    /// A run counts the rest of its predecessor's pointer window as its own, and renews it too late.
    window_left_over,
    /// A run issues pointers from its predecessor's window again.
    window_reused,
    /// The pointer window does not grow with the sync time.
    window_fixed,
    /// Pointers that a crash left unaccounted are not excluded, so partial writes become visible.
    unaccounted_visible,
    /// Conflict checks miss the commits from before a restart.
    history_forgotten,
    /// Conflict checks miss the commits that only an image covers, and refuse no transaction as too old.
    image_without_floor,
    /// Entries that the tail drops never reach the feed's history.
    history_block_lost,
    /// A feed's history goes on across entries that it lacks.
    history_gap_hidden,
    /// Damage to a feed's history passes its checksum.
    history_damage_served,
    /// A feed's history ages by a clock that runs ahead.
    history_expires_early,
    /// The queue of a hot key is never passed on, so each waiter begins only after its whole waiting time.
    lease_outlives_holder,
    /// A stop waits forever, as on a hung disk.
    stop_hangs,
    /// An elected member serves before its start mark is committed.
    mark_not_awaited,
    /// Replies held when a leader stepped down are released by the tickets of its next run.
    answers_kept,
    /// A leader checks its lease against the start of the turn, not the time at which it read the request.
    old_look,
    /// A leader answers without a lease.
    lease_ignored,
    /// A member answers requests although it is not the leader.
    follower_answers,
    /// An elected member publishes its start mark to its idle sequencer, and logs that sequencer's ticks.
    follower_publishes,
    /// An elected member continues the log at the time of its own wall clock.
    own_clock_believed,
}

impl BugFlags {
    /// Whether a bug affects requests that are answered item by item.
    pub fn affect_lists(&self) -> bool {
        self.lost_update
            || self.reads_unchecked
            || self.ack_before_sync
            || self.unlogged_checkpoint
            || self.falsify_answers()
    }

    pub fn falsify_answers(&self) -> bool {
        self.unlogged_refusal
            || self.repeat_denied
            || self.settle_looks
            || self.forgotten_outcome
            || self.refusal_seen_early
    }
}

/// The hooks of a production pipeline.
#[derive(Debug)]
pub enum NoBugs {}

impl BugHooks for NoBugs {}

/// The bugs that a server can be started with.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[repr(u8)]
pub enum InjectedBug {
    /// No bug.
    #[default]
    Nothing,
    /// [`BugHooks::lost_update`].
    LostUpdate,
    /// [`BugHooks::early_visible`].
    EarlyVisible,
    /// [`BugHooks::abort_on_disconnect`].
    AbortOnDisconnect,
    /// [`BugHooks::ack_before_sync`].
    AckBeforeSync,
    /// [`BugHooks::repeat_denied`].
    RepeatDenied,
    /// [`BugHooks::clock_timestamps`].
    ClockTimestamps,
    /// [`BugHooks::stop_hangs`].
    StopHangs,
}

/// An injected bug in the handling of atomic batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BatchBug {
    /// A batch becomes visible before all of it is applied.
    HalfBatch,
    /// An applier writes a batch at a version above later writes.
    ReplayOlder,
    /// Stores may clean the versions that hide a batch as soon as it commits, although an applier may still write it.
    LateApplier,
}

/// The bugs and settings in force for one turn.
#[derive(Clone, Copy)]
pub struct Bugs {
    pub on: BugFlags,
    pub batch: Option<BatchBug>,
    pub extra_pointers: fn() -> u32,
    pub begun: fn(Begun) -> Begun,
    #[cfg(feature = "cluster")]
    pub stall_ignored: fn(Duration) -> bool,
    pub shadow_replay: bool,
    pub slicing: Slicing,
}

impl Bugs {
    fn of<B: BugHooks>(batch: Option<BatchBug>) -> Bugs {
        Bugs {
            on: BugFlags::of::<B>(),
            batch,
            extra_pointers: B::extra_pointers,
            begun: B::begun,
            #[cfg(feature = "cluster")]
            stall_ignored: B::stall_ignored,
            shadow_replay: B::shadow_replay(),
            slicing: B::slicing(),
        }
    }
}

/// The bugs of one pipeline, and the state that they need.
pub struct Injector {
    pub bugs: Bugs,
    reread: fn(Bugs) -> Bugs,
    /// Copies of the events in the open group, for `early_visible`.
    pub open_group: Vec<Event>,
    /// The last reset, taken from the group commit for `reset_seen_early`.
    pub hidden_reset: Option<(Ticket, WritePointer)>,
}

impl Injector {
    fn new(bugs: Bugs, reread: fn(Bugs) -> Bugs) -> Box<Injector> {
        Box::new(Injector { bugs, reread, open_group: Vec::new(), hidden_reset: None })
    }

    /// `None` for [`NoBugs`] without a batch bug.
    pub fn of_hooks<B: BugHooks>(batch: Option<BatchBug>) -> Option<Box<Injector>> {
        let is_needed = TypeId::of::<B>() != TypeId::of::<NoBugs>() || batch.is_some();
        let reread = |bugs: Bugs| Bugs::of::<B>(bugs.batch);
        is_needed.then(|| Injector::new(Bugs::of::<B>(batch), reread))
    }

    /// `None` if neither argument names a bug.
    pub fn of_named(bug: InjectedBug, batch: Option<BatchBug>) -> Option<Box<Injector>> {
        let mut bugs = Bugs::of::<NoBugs>(batch);
        match bug {
            InjectedBug::Nothing => return Injector::of_hooks::<NoBugs>(batch),
            InjectedBug::LostUpdate => bugs.on.lost_update = true,
            InjectedBug::EarlyVisible => bugs.on.early_visible = true,
            InjectedBug::AbortOnDisconnect => bugs.on.abort_on_disconnect = true,
            InjectedBug::AckBeforeSync => bugs.on.ack_before_sync = true,
            InjectedBug::RepeatDenied => bugs.on.repeat_denied = true,
            InjectedBug::ClockTimestamps => bugs.on.clock_timestamps = true,
            InjectedBug::StopHangs => bugs.on.stop_hangs = true,
        }
        Some(Injector::new(bugs, |bugs| bugs))
    }

    /// An injector whose bugs are switched on later.
    pub fn without_bugs() -> Box<Injector> {
        Injector::new(Bugs::of::<NoBugs>(None), |bugs| bugs)
    }

    /// Reads the hooks again: a test may switch them while the pipeline runs.
    pub fn refresh(&mut self) -> Bugs {
        self.bugs = (self.reread)(self.bugs);
        self.bugs
    }
}
