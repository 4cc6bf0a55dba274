//! Planted bugs, so that a check can show that it fails when it should.
//!
//! A pipeline is compiled for a plant, and [`NoBugs`] answers every question with a constant: the shipped pipeline
//! holds no trace of the others. [`Named`] and a simulation have one that answers by name.

use std::sync::atomic::{AtomicU8, Ordering};

use seriatim_core::Begun;

use crate::slicing::Slicing;

/// What a pipeline does wrong on purpose.
pub trait BugHooks: Send + 'static {
    /// Commits are not checked for conflicts: updates get lost.
    fn lost_update() -> bool {
        false
    }
    /// Commits become visible before they are durable: a crash takes back what was read.
    fn early_visible() -> bool {
        false
    }
    /// A connection's open transactions are aborted when it ends: half-written ones become visible.
    fn abort_on_disconnect() -> bool {
        false
    }
    /// What serializable transactions read is not checked: two that read what the other writes both commit.
    fn reads_unchecked() -> bool {
        false
    }
    /// The visibility bound is the smallest open pointer, less one.
    fn bound_by_pointers() -> bool {
        false
    }
    /// Stores may clean what has ended at once, though its client may still write.
    fn clean_early() -> bool {
        false
    }
    /// A store that has cleaned up to a bound is taken to have cleaned up to the greatest that anybody was given.
    fn cleaned_beyond() -> bool {
        false
    }
    /// A begin takes so many pointers more than it was asked for.
    fn extra_pointers() -> u32 {
        0
    }
    /// What a begin is answered with, in place of what began.
    fn begun(begun: Begun) -> Begun {
        begun
    }
    /// A begin is answered when its event is durable, and so waits for the disk.
    fn begin_waits() -> bool {
        false
    }
    /// Snapshots are differences from another one than the reader has.
    fn wrong_base() -> bool {
        false
    }
    /// A session that comes back is taken for another one, and what it had open ends.
    fn return_ignored() -> bool {
        false
    }
    /// A look tells of refusals before they are durable.
    fn refusal_seen_early() -> bool {
        false
    }
    /// What a reset dropped is said to be forgotten before the reset is durable.
    fn reset_seen_early() -> bool {
        false
    }
    /// Refusals are answered before they are durable.
    fn unlogged_refusal() -> bool {
        false
    }
    /// Checkpoints are answered before they are durable.
    fn unlogged_checkpoint() -> bool {
        false
    }
    /// Whatever ends a transaction is answered before it is durable.
    fn ack_before_sync() -> bool {
        false
    }
    /// A commit that comes again is told that its transaction was aborted, however it ended.
    fn repeat_denied() -> bool {
        false
    }
    /// Timestamps are read off the clock, and not taken from the counter of write pointers.
    fn clock_timestamps() -> bool {
        false
    }
    /// Replies leave before the snapshot that holds what they claim is the newest one.
    fn late_visible() -> bool {
        false
    }
    /// A doubt is settled by a look, which leaves an open transaction open.
    fn settle_looks() -> bool {
        false
    }
    /// What is forgotten is guessed to have been aborted.
    fn forgotten_outcome() -> bool {
        false
    }
    /// Transactions expire before their time.
    fn expiry_early() -> bool {
        false
    }
    /// A deadline ends transactions whose commit is decided.
    fn expiry_during_commit() -> bool {
        false
    }
    /// A run takes what its predecessor left of a window for its own, and asks for none until the clock is there.
    fn window_left_over() -> bool {
        false
    }
    /// A run hands out pointers of its predecessor's window again.
    fn window_reused() -> bool {
        false
    }
    /// What a crash left unaccounted is not excluded: half-written transactions become visible.
    fn unaccounted_visible() -> bool {
        false
    }
    /// A stop waits for ever, as for a disk that does not answer.
    fn stop_hangs() -> bool {
        false
    }
    /// Commits before a restart are not checked against.
    fn history_forgotten() -> bool {
        false
    }
    /// Commits that only an image remembers are not checked against, and nobody is too old for it.
    fn image_without_floor() -> bool {
        false
    }
    /// A member that is chosen serves before its mark is agreed on.
    fn mark_not_awaited() -> bool {
        false
    }
    /// What waited to be answered when a leader fell is answered by the tickets of its next run.
    fn answers_kept() -> bool {
        false
    }
    /// A leader goes by the clock as it was when its turn began, and not when a request was read.
    fn old_look() -> bool {
        false
    }
    /// A leader does not hand over although its own write has been under way for this long.
    fn stall_ignored(_waited: std::time::Duration) -> bool {
        false
    }
    /// The pointer window does not grow with the time that a group takes to become durable.
    fn window_fixed() -> bool {
        false
    }
    /// A leader answers whether it has a lease or not.
    fn lease_ignored() -> bool {
        false
    }
    /// A member answers for itself whoever leads.
    fn follower_answers() -> bool {
        false
    }
    /// A member that is taking over publishes its mark to its idle sequencer, and logs that sequencer's ticks.
    fn follower_publishes() -> bool {
        false
    }
    /// Not a bug: each record is applied to a second published state before it is written. Default: in debug builds.
    fn shadow_replay() -> bool {
        cfg!(debug_assertions)
    }
    /// Not a bug: the sizes in which large requests are processed.
    fn slicing() -> Slicing {
        Slicing::DEFAULT
    }
}

/// Nothing wrong.
#[derive(Debug)]
pub enum NoBugs {}
impl BugHooks for NoBugs {}

/// The bug of this name, or none.
///
/// A pipeline takes long to compile, so one that answers by name stands for all of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[repr(u8)]
pub enum InjectedBug {
    /// None: the server that ships.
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

/// What all servers of this process have that have a bug.
static NAMED: AtomicU8 = AtomicU8::new(InjectedBug::Nothing as u8);

impl InjectedBug {
    /// From now on [`Named`] has this bug.
    pub(crate) fn plant(self) {
        NAMED.store(self as u8, Ordering::Relaxed);
    }

    fn is_planted(self) -> bool {
        NAMED.load(Ordering::Relaxed) == self as u8
    }
}

/// Whatever was named last.
#[derive(Debug)]
pub(crate) enum Named {}
impl BugHooks for Named {
    fn lost_update() -> bool {
        InjectedBug::LostUpdate.is_planted()
    }
    fn early_visible() -> bool {
        InjectedBug::EarlyVisible.is_planted()
    }
    fn abort_on_disconnect() -> bool {
        InjectedBug::AbortOnDisconnect.is_planted()
    }
    fn ack_before_sync() -> bool {
        InjectedBug::AckBeforeSync.is_planted()
    }
    fn repeat_denied() -> bool {
        InjectedBug::RepeatDenied.is_planted()
    }
    fn clock_timestamps() -> bool {
        InjectedBug::ClockTimestamps.is_planted()
    }
    fn stop_hangs() -> bool {
        InjectedBug::StopHangs.is_planted()
    }
}

/// What is done wrong with batches on purpose, so that a check can show that it would find it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BatchBug {
    /// A batch is seen before all of it is applied.
    HalfBatch,
    /// What is applied for others is put above what was written since.
    ReplayOlder,
    /// Stores may clean away what hides a batch as soon as it is committed, though somebody may still be applying it.
    LateApplier,
}
