//! Decides when a process applies, releases and collects for each store.
//!
//! A database has three recurring *duties* for each store: to *apply* new entries of the feed to the store, to
//! *release* the entries that the store has durably so that the sequencer can drop them (both in `applier/`), and to
//! *collect* old versions (`garbage/`). This file has only their schedule: periods, pauses after failures, and the
//! backlog at which a committing thread helps. `maintenance/turn.rs` follows that schedule, and the threads themselves
//! are in `driver/`.
//!
//! A background thread does the duties by the clock. A committing thread does them when the bytes that its process has
//! committed show that no background thread keeps up, but collects only in a process without such threads. Each store
//! has its own schedule, so a store that is down delays the others little.
//!
//! A release waits for the store's replicas: for seconds in a background thread, and only briefly in a committing
//! thread. If the feed needs all replicas and one is absent, the background thread goes on asking, and committing
//! threads leave that store to the background thread.
//!
//! **Holding back.** Routine work leaves the newest entries out, until they can be
//! applied as overwrites (`feed/holdback.rs`). A committing thread neither applies these entries nor waits for them. A
//! request of the program, a full tail and the end of the process hold nothing back.
//!
//! **Idle stores.** Some providers bill each command, so a turn asks only the sequencer, unless a store has work. The
//! sequencer shows the commits of all processes, including those that have died since. It cannot show that a store has
//! lost data, so the store's positions are still read now and then, with growing pauses ([`IdleCheck`]).
//!
//! **Stores that hang.** A committing thread does not apply entries to a store on which another thread is working.
//! It waits for that thread instead, which slows a fast writer just as well (`maintenance/pace.rs`), and stops waiting
//! once the store is silent (`maintenance/attendance.rs`). From then on the store is left to the background threads
//! until it works again. While an embedded store is slow, commits pause in step with that store instead of waiting for its
//! backlog (`driver/throttle.rs`), unless that backlog nearly fills the mirror. These rules do not hold in a process that has no background threads, or has not started
//! them yet.

mod attendance;
mod pace;
mod turn;

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use seriatim_core::feed::{FeedError, FeedInfo, FeedPosition, HolderKind, PIECE_OVERHEAD_BYTES, Timeline};
use seriatim_core::{CommitNumber, WritePointer};

use self::attendance::Attendance;
use self::pace::{Pace, Wait};
pub(crate) use self::turn::Turn;
use super::Settings;
use super::applier::release::ReleaseTerms;
use crate::error::Error;
use crate::lock;

/// A committing thread applies entries to the stores at a backlog of `Settings::backlog_bytes`. At this multiple of
/// that backlog it also syncs the stores and releases the entries at the sequencer.
const RELEASE_FACTOR: u64 = 16;
/// How often short-lived processes retry a release (syncing a store, so that the sequencer can drop entries) that keeps
/// failing: this many times while the kept entries grow by the backlog at which a committing thread releases. See
/// [`Maintenance::inherit_backlog`].
const RELEASE_RETRIES: u64 = 4;
/// After a maintenance task (a `Duty`) has failed for a store, the task pauses for this multiple of the time that the
/// failed attempt took.
const REST_FACTOR: u32 = 4;
/// The shortest pause of a maintenance task after it has failed for a store.
const REST_MIN: Duration = Duration::from_millis(500);
/// The longest pause of a maintenance task after it has failed for a store.
const REST_MAX: Duration = Duration::from_secs(30);
/// A failed attempt that took at least this long has probably run into a driver's timeout.
const HANG_MIN: Duration = Duration::from_secs(2);
/// Once a background thread has begun a maintenance task for a store, other background threads skip that task until the
/// first thread is done, but at most for this time.
const CLAIM: Duration = Duration::from_secs(30);
/// How often the replicas of a store are counted while the sequencer keeps no entries for the store. This happens only
/// if the feed does not rely on a history. The pause never grows, because the promotion of a replica that has not been
/// counted can then lose commits.
const IDLE_COUNT_EVERY: Duration = Duration::from_secs(5);

/// A recurring maintenance task that is done for each store.
#[derive(Clone, Copy)]
enum Duty {
    /// Write entries of the feed to the store.
    Apply(Goal),
    /// Sync the store, and tell the sequencer which entries the store no longer needs.
    Release,
    /// Remove old versions from the store.
    Collect,
}

/// How far one turn brings the stores.
#[derive(Clone, Copy)]
struct Goal {
    /// The end of the feed.
    end: FeedPosition,
    /// The last entry that is not held back from a store that takes overwrites.
    due: CommitNumber,
    /// The write pointer up to which entries may be applied as overwrites. `None` just after a restore.
    short_bound: Option<WritePointer>,
}

impl Goal {
    /// The position that a store has to reach.
    fn target(self) -> FeedPosition {
        FeedPosition { csn: self.due, ..self.end }
    }
}

/// The reason for doing a maintenance task (a `Duty`) now. The reason decides which stores are skipped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The program has explicitly asked for the duty. No store is skipped.
    Request,
    /// The sequencer has no room for further entries, or the process is ending. A store is skipped only while it pauses
    /// after a failure that took long.
    Urgency,
    /// A committing thread has found that the background threads do not keep up. A store is skipped while it pauses
    /// after any failure, and while it seems to hang.
    Backlog,
    /// A background thread takes its regular turn. A store is skipped until its period or its pause has passed.
    Clock,
}

impl Cause {
    /// Whether a commit or the end of the process waits for the maintenance task.
    fn is_awaited(self) -> bool {
        matches!(self, Cause::Urgency | Cause::Backlog)
    }

    /// Whether the newest entries may wait until they can be applied as overwrites.
    fn may_hold_back(self) -> bool {
        matches!(self, Cause::Backlog | Cause::Clock)
    }
}

/// The times at which one maintenance task (a `Duty`) may next be done for one store.
#[derive(Clone, Copy, Default)]
struct Times {
    /// When a background thread next does the duty.
    due: Duration,
    /// The end of the pause after a failed attempt. Until then, a thread that commits does not help with the duty.
    rests_until: Duration,
    /// Whether the last attempt failed and took long to do so, as with a store that does not answer.
    was_slow: bool,
    /// Whether the last attempt failed only after [`HANG_MIN`].
    has_hung: bool,
}

impl Times {
    /// When a maintenance task may next be done, after an attempt that lasted from `began` to `now`. `period` is the
    /// task's regular pause.
    fn after(result: &Result<(), Error>, period: Duration, began: Duration, now: Duration) -> Times {
        let took = now.saturating_sub(began);
        let rest = match result {
            Ok(()) => Duration::ZERO,
            Err(_) => (REST_FACTOR * took).clamp(REST_MIN, REST_MAX),
        };
        // While a replica is absent, the background thread soon asks again. Committing threads keep the full pause.
        let lacks_replica = matches!(result, Err(Error::Feed(FeedError::ReplicasAbsent { .. })));
        let background_rest = if lacks_replica { REST_MIN } else { rest };
        Times {
            due: now + period.max(background_rest),
            rests_until: now + rest,
            was_slow: rest > REST_MIN,
            has_hung: result.is_err() && took >= HANG_MIN,
        }
    }
}

/// The schedule of a call that a store gets even though it has no work. Each pause is as long as the store had been
/// idle at the previous call, so the pauses double, from `Settings::release_every` up to `Settings::idle_pause_max`.
#[derive(Clone, Copy, Default)]
struct IdleCheck {
    /// The time of the previous call. `None` if the next call is due at once.
    last: Option<Duration>,
}

impl IdleCheck {
    /// Whether the call is due for a store that last had work at `active_at`. If so, the call counts as made.
    fn claim(&mut self, active_at: Duration, now: Duration, settings: &Settings) -> bool {
        let is_due = self.last.is_none_or(|last| {
            let pause = last.saturating_sub(active_at).min(settings.idle_pause_max).max(settings.release_every);
            now >= last + pause
        });
        if is_due {
            self.last = Some(now);
        }
        is_due
    }
}

#[derive(Clone, Default)]
struct StoreSchedule {
    apply: Times,
    release: Times,
    collect: Times,
    /// Whether releasing pauses only because applying was slow to fail, until a collection finds the store awake.
    release_awaits_collection: bool,
    /// The lowest position of the store's partitions when this process last applied entries to the store, or tried to
    /// and found nothing to do.
    last_seen: Option<CommitNumber>,
    /// When the feed last grew, or the store last seemed to lack entries.
    active_at: Duration,
    /// When a background thread reads the store's positions even if the store seems to have every entry.
    recheck: IdleCheck,
    /// When a background thread asks again for replicas that have not confirmed the last release.
    replica_retry: IdleCheck,
    attendance: Attendance,
    pace: Pace,
    /// The end of the feed when a background thread last let the sequencer drop entries for this store. The next time,
    /// such a thread lets it drop no entry beyond this one.
    releasable: CommitNumber,
    /// When the store's replicas are next counted even if the sequencer keeps no entries for the store.
    idle_count_due: Option<Duration>,
}

impl StoreSchedule {
    fn times_of(&mut self, duty: Duty) -> &mut Times {
        match duty {
            Duty::Apply(_) => &mut self.apply,
            Duty::Release => &mut self.release,
            Duty::Collect => &mut self.collect,
        }
    }

    /// Whether a thread should leave a maintenance task undone, because the store seems to hang and the background
    /// threads will find out when it works again.
    fn keeps_away(&mut self, duty: Duty, cause: Cause, now: Duration) -> bool {
        let is_silent = self.attendance.is_silent(now);
        match (cause, duty) {
            (Cause::Request | Cause::Urgency, _) => false,
            (Cause::Backlog, _) => is_silent || self.apply.was_slow || self.times_of(duty).was_slow,
            // The other thread may only be waiting for a replica, which must not hold up the applying of entries.
            (Cause::Clock, Duty::Apply(_)) => false,
            // If both background threads waited for this store, no thread would be left for the other stores.
            (Cause::Clock, _) => is_silent || (self.apply.has_hung && self.attendance.is_attended()),
        }
    }
}

#[derive(Default)]
struct Schedule {
    /// Indexed by the number of the store. The vector grows when a store is first maintained.
    stores: Vec<StoreSchedule>,
    /// The end of the feed when this process last began to apply entries.
    end: Option<FeedPosition>,
    /// When a background thread next considers reporting its progress in cleaning to the sequencer.
    report_due: Duration,
}

impl Schedule {
    fn of(&mut self, store: usize) -> &mut StoreSchedule {
        if self.stores.len() <= store {
            self.stores.resize_with(store + 1, StoreSchedule::default);
        }
        &mut self.stores[store]
    }

    /// Records the end of the feed, and returns whether it has changed.
    fn note_end(&mut self, end: FeedPosition, now: Duration) -> bool {
        let has_changed = self.end.replace(end) != Some(end);
        if has_changed {
            self.stores.iter_mut().for_each(|store| store.active_at = now);
        }
        has_changed
    }
}

/// What a committing thread does next about a store that may be behind.
enum Advice<'a> {
    /// The store has taken enough, or seems to hang.
    GoOn,
    /// Another thread is working on the store.
    Wait,
    /// No thread is working on the store, so this thread applies entries.
    Apply(Visit<'a>),
}

/// Is part of a count of threads or turns, until its owner drops this value at its end or in a panic.
pub(crate) struct Counted<'a>(&'a AtomicUsize);

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts a thread as working on a store, until the thread drops this value.
struct Visit<'a> {
    maintenance: &'a Maintenance,
    store: usize,
}

impl Drop for Visit<'_> {
    fn drop(&mut self) {
        lock(&self.maintenance.schedule).of(self.store).attendance.leave();
    }
}

/// The schedule and the backlog of one process, which all its threads share.
pub(crate) struct Maintenance {
    schedule: Mutex<Schedule>,
    /// The bytes that this process has committed since it last began to apply entries to the stores.
    unapplied: AtomicU64,
    /// The bytes that this process has committed since it last began to sync a store so that the sequencer can drop
    /// (release) entries.
    unreleased: AtomicU64,
    /// The most bytes of unreleased entries that the sequencer keeps. Beyond that, the sequencer refuses commits.
    tail_bytes_max: AtomicU64,
    /// The number of background threads that are running.
    background_threads: AtomicUsize,
    /// The number of turns that are applying entries, or waiting for another turn to do so.
    applying_turns: AtomicUsize,
}

impl Maintenance {
    pub fn new() -> Maintenance {
        Maintenance {
            schedule: Mutex::default(),
            unapplied: AtomicU64::new(0),
            unreleased: AtomicU64::new(0),
            tail_bytes_max: AtomicU64::new(u64::MAX),
            background_threads: AtomicUsize::new(0),
            applying_turns: AtomicUsize::new(0),
        }
    }

    /// Must be called by each background thread at its start.
    pub fn enter_background(&self) -> Counted<'_> {
        self.background_threads.fetch_add(1, Ordering::Relaxed);
        Counted(&self.background_threads)
    }

    fn has_background_threads(&self) -> bool {
        self.background_threads.load(Ordering::Relaxed) > 0
    }

    fn visit(&self, store: usize, now: Duration) -> Visit<'_> {
        lock(&self.schedule).of(store).attendance.arrive(now);
        Visit { maintenance: self, store }
    }

    /// Decides what a committing thread does next about a store, for which it has begun `wait`.
    fn advise(&self, store: usize, goal: Goal, wait: &Wait, now: Duration) -> Advice<'_> {
        let mut schedule = lock(&self.schedule);
        let StoreSchedule { last_seen, attendance, pace, .. } = schedule.of(store);
        let is_behind = *last_seen < Some(goal.target().csn);
        if !is_behind || pace.has_reached(wait) || attendance.is_silent(now) {
            Advice::GoOn
        } else if attendance.is_attended() {
            Advice::Wait
        } else {
            attendance.arrive(now);
            Advice::Apply(Visit { maintenance: self, store })
        }
    }

    /// See [`Pace::note_applied`].
    pub fn note_progress(
        &self,
        store: usize,
        timeline: Timeline,
        newest_first: impl Iterator<Item = (CommitNumber, usize)>,
    ) -> u64 {
        lock(&self.schedule).of(store).pace.note_applied(timeline, newest_first)
    }

    /// Counts a turn as applying entries, until the turn drops the result. Resets the count of unapplied bytes only if no
    /// other turn is applying. A second turn skips the store on which the first turn works, so a reset would hide that
    /// store's backlog from the committing threads.
    fn begin_applying(&self) -> Counted<'_> {
        if self.applying_turns.fetch_add(1, Ordering::Relaxed) == 0 {
            self.unapplied.store(0, Ordering::Relaxed);
        }
        Counted(&self.applying_turns)
    }

    /// Notes that a store has answered a write of entries that was sent at `sent`.
    pub fn note_write(&self, store: usize, sent: Duration, now: Duration) {
        lock(&self.schedule).of(store).attendance.note_write(sent, now);
    }

    /// Makes the next turn of a background thread read a store's positions, because the store may have lost data.
    pub fn suspect(&self, store: usize, now: Duration) {
        let mut schedule = lock(&self.schedule);
        let schedule = schedule.of(store);
        schedule.active_at = now;
        schedule.recheck = IdleCheck::default();
    }

    /// Counts commits of this process, whose entries have these sizes, as neither written to the stores nor synced there.
    pub fn add_backlog(&self, sizes: impl IntoIterator<Item = usize>) {
        let bytes = sizes.into_iter().map(|bytes| (bytes + PIECE_OVERHEAD_BYTES) as u64).sum();
        self.unapplied.fetch_add(bytes, Ordering::Relaxed);
        self.unreleased.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn unapplied_bytes(&self) -> u64 {
        self.unapplied.load(Ordering::Relaxed)
    }

    /// Counts the entries that earlier processes have left in the sequencer's memory as this process's own backlog.
    /// Otherwise processes that each commit once and end would never reach the backlog at which they *release*: sync
    /// the stores, and let the sequencer drop the entries.
    ///
    /// If the inherited backlog is already over that limit, an earlier process has tried to release and failed. So that
    /// not every new process waits for the same failure, the excess is cut off in multiples of a quarter of the limit.
    /// Only the commit that takes the unreleased entries past the next such multiple tries again.
    pub fn inherit_backlog(&self, info: &FeedInfo, settings: &Settings) {
        self.tail_bytes_max.store(info.bytes_max, Ordering::Relaxed);
        let stores = info.holders.iter().filter(|holder| matches!(holder.kind, HolderKind::Store { .. }));
        let inherited = stores.map(|holder| holder.bytes).max().unwrap_or(0);
        let limit = self.unreleased_max(settings);
        let retry_every = (limit / RELEASE_RETRIES).max(1);
        let excess = inherited.saturating_sub(limit).next_multiple_of(retry_every);
        self.unapplied.store(inherited, Ordering::Relaxed);
        self.unreleased.store(inherited.saturating_sub(excess), Ordering::Relaxed);
    }

    /// The backlog in bytes above which a committing thread itself syncs the stores and lets the sequencer drop
    /// entries. It is at most a quarter of the size at which the sequencer refuses commits.
    fn unreleased_max(&self, settings: &Settings) -> u64 {
        settings.backlog_bytes.saturating_mul(RELEASE_FACTOR).min(self.tail_share())
    }

    /// A quarter of the size at which the sequencer refuses commits. The entries that are held back may take as much,
    /// and so may those that wait for a release.
    pub fn tail_share(&self) -> u64 {
        self.tail_bytes_max.load(Ordering::Relaxed) / 4
    }

    /// Chooses up to which entry a store may let the sequencer drop entries (a release), and how long that may take.
    ///
    /// A background thread releases only the entries that the feed already had at its previous release. So each entry
    /// stays in the sequencer's memory for at least one period, and a consumer of the feed that has not asked the
    /// sequencer to keep entries still finds them there.
    fn release_terms(&self, store: usize, cause: Cause, now: Duration, settings: &Settings) -> ReleaseTerms {
        let Schedule { stores, end, .. } = &mut *lock(&self.schedule);
        let schedule = &mut stores[store];
        let limit = match end {
            Some(end) if cause == Cause::Clock => std::mem::replace(&mut schedule.releasable, end.csn),
            _ => CommitNumber(u64::MAX),
        };
        let count_due = schedule.idle_count_due.get_or_insert(now + IDLE_COUNT_EVERY);
        let counts_when_idle = cause == Cause::Clock && *count_due <= now;
        if counts_when_idle {
            *count_due = now + IDLE_COUNT_EVERY;
        }
        let retries_when_idle =
            cause != Cause::Clock || schedule.replica_retry.claim(schedule.active_at, now, settings);
        ReleaseTerms { limit, is_awaited: cause.is_awaited(), counts_when_idle, retries_when_idle }
    }

    /// Whether the caller should do the maintenance task `duty` for a store now. If a background thread gets true,
    /// other background threads get false until the first has called [`Maintenance::reschedule`], or [`CLAIM`] has
    /// passed.
    fn claim(&self, store: usize, duty: Duty, cause: Cause, now: Duration) -> bool {
        let mut schedule = lock(&self.schedule);
        let schedule = schedule.of(store);
        if self.has_background_threads() && schedule.keeps_away(duty, cause, now) {
            return false;
        }
        let times = schedule.times_of(duty);
        let is_due = match cause {
            Cause::Request => true,
            Cause::Urgency => !times.was_slow || times.rests_until <= now,
            Cause::Backlog => times.rests_until <= now,
            Cause::Clock => times.due <= now,
        };
        if is_due && cause == Cause::Clock {
            times.due = now + CLAIM;
        }
        is_due
    }

    /// Sets the times at which a maintenance task that was just attempted may be done again for a store.
    fn reschedule(&self, store: usize, duty: Duty, times: Times) {
        let schedule = &mut lock(&self.schedule).stores[store];
        *schedule.times_of(duty) = times;
        match duty {
            // A store that took long to fail at writing entries may hang, so its other duties pause too. But it may
            // also be full, and then only collection gives it room. So a background thread still collects when that is
            // due, which is while the applying pauses.
            Duty::Apply(_) if times.was_slow => {
                schedule.release = times;
                schedule.collect = Times { due: schedule.collect.due, ..times };
                schedule.release_awaits_collection = true;
            }
            Duty::Collect if !times.was_slow && schedule.release_awaits_collection => {
                schedule.release.due = Duration::ZERO;
                schedule.release_awaits_collection = false;
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const END: FeedPosition = FeedPosition { timeline: Timeline(1), csn: CommitNumber(9) };
    const GOAL: Goal = Goal { end: END, due: CommitNumber(5), short_bound: Some(WritePointer(1)) };

    fn is_waiting(maintenance: &Maintenance, wait: &Wait, now: Duration) -> bool {
        matches!(maintenance.advise(0, GOAL, wait, now), Advice::Wait)
    }

    fn begin_wait(maintenance: &Maintenance, bytes: u64) -> Wait {
        lock(&maintenance.schedule).of(0).pace.begin_wait(bytes)
    }

    #[test]
    fn committer_does_not_wait_for_entries_that_are_held_back() {
        let maintenance = Maintenance::new();
        let _visit = maintenance.visit(0, Duration::ZERO);
        let wait = begin_wait(&maintenance, 100);
        assert!(is_waiting(&maintenance, &wait, Duration::ZERO));
        lock(&maintenance.schedule).of(0).last_seen = Some(GOAL.due);
        assert!(!is_waiting(&maintenance, &wait, Duration::ZERO));
    }

    #[test]
    fn committers_wait_for_their_own_bytes_of_a_long_backlog() {
        let maintenance = Maintenance::new();
        let _visit = maintenance.visit(0, Duration::ZERO);
        let entries = [7_000, 99, 1, 50].into_iter().zip(1..5).map(|(bytes, csn)| (CommitNumber(csn), bytes));
        let entries = Vec::from_iter(entries);
        let apply_first =
            |count: usize| maintenance.note_progress(0, Timeline(1), entries[..count].iter().rev().copied());
        apply_first(1);
        let waits = [100, 50].map(|bytes| begin_wait(&maintenance, bytes));
        for (count, expected) in [(2, [true, true]), (2, [true, true]), (3, [false, true]), (4, [false, false])] {
            apply_first(count);
            assert_eq!(waits.each_ref().map(|wait| is_waiting(&maintenance, wait, Duration::ZERO)), expected);
        }
    }

    #[test]
    fn entries_after_a_restore_count_as_progress() {
        let maintenance = Maintenance::new();
        let _visit = maintenance.visit(0, Duration::ZERO);
        maintenance.note_progress(0, Timeline(1), [(CommitNumber(900), 10)].into_iter());
        let wait = begin_wait(&maintenance, 100);
        assert!(is_waiting(&maintenance, &wait, Duration::ZERO));
        maintenance.note_progress(0, Timeline(2), [(CommitNumber(2), 100)].into_iter());
        assert!(!is_waiting(&maintenance, &wait, Duration::ZERO));
    }

    #[test]
    fn only_one_committer_applies_to_an_unattended_store() {
        let maintenance = Maintenance::new();
        let [first, second] = [100, 100].map(|bytes| begin_wait(&maintenance, bytes));
        let advice = maintenance.advise(0, GOAL, &first, Duration::ZERO);
        assert!(matches!(advice, Advice::Apply(_)) && is_waiting(&maintenance, &second, Duration::ZERO));
        drop(advice);
        assert!(matches!(maintenance.advise(0, GOAL, &second, Duration::ZERO), Advice::Apply(_)));
    }

    #[test]
    fn turn_beside_a_long_turn_keeps_the_backlog() {
        let maintenance = Maintenance::new();
        let long_turn = maintenance.begin_applying();
        maintenance.add_backlog([1_000]);
        drop(maintenance.begin_applying());
        assert!(maintenance.unapplied_bytes() >= 1_000);
        drop(long_turn);
        drop(maintenance.begin_applying());
        assert_eq!(maintenance.unapplied_bytes(), 0);
    }

    #[test]
    fn threads_wait_for_a_busy_store_and_avoid_a_silent_one() {
        let ms = Duration::from_millis;
        let maintenance = Maintenance::new();
        let running = maintenance.enter_background();
        let _visit = maintenance.visit(0, ms(0));
        let wait = begin_wait(&maintenance, 100);
        for answered in (1..=10).map(|write| ms(100 * write)) {
            assert!(is_waiting(&maintenance, &wait, answered));
            maintenance.note_write(0, answered - ms(100), answered);
        }

        let later = ms(1_500);
        let may = |store, duty, cause| maintenance.claim(store, duty, cause, later);
        assert!(!is_waiting(&maintenance, &wait, later));
        assert!(!may(0, Duty::Apply(GOAL), Cause::Backlog) && !may(0, Duty::Release, Cause::Clock));
        assert!(may(1, Duty::Apply(GOAL), Cause::Backlog) && may(1, Duty::Release, Cause::Clock));
        assert!(may(0, Duty::Apply(GOAL), Cause::Urgency));
        drop(running);
        assert!(may(0, Duty::Apply(GOAL), Cause::Backlog));
    }

    #[test]
    fn store_that_is_slow_to_refuse_is_still_collected() {
        let ms = Duration::from_millis;
        for took in [200, 2_000, 10_000].map(ms) {
            let maintenance = Maintenance::new();
            let _running = maintenance.enter_background();
            let may = |duty, now| maintenance.claim(0, duty, Cause::Clock, now);
            assert!(may(Duty::Apply(GOAL), ms(0)));
            let refused = Times::after(&Err(Error::NoCheckpoint), ms(0), ms(0), took);
            maintenance.reschedule(0, Duty::Apply(GOAL), refused);
            assert!(!may(Duty::Release, took), "the store may hang");
            assert!(may(Duty::Collect, took));
            maintenance.reschedule(0, Duty::Collect, Times::after(&Ok(()), ms(100), took, took));
            assert!(may(Duty::Release, took));

            // Only one thread waits for a store that may hang.
            let _visit = maintenance.visit(0, refused.due);
            assert_eq!(may(Duty::Collect, refused.due), took < HANG_MIN);
        }
    }
}
