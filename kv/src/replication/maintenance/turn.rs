//! One thread's pass over the stores, in which the thread does the duties that the shared schedule allows.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use seriatim_core::WritePointer;

use super::{Advice, Cause, Duty, Goal, IdleCheck, Maintenance, Times};
use crate::error::Error;
use crate::lock;
use crate::replication::Replicator;
use crate::replication::applier::Applier;
use crate::replication::applier::release::Releaser;
use crate::replication::feed::holdback::Limits;
use crate::replication::garbage::cleaned::Cleaned;
use crate::replication::garbage::collect::Extent;
use crate::replication::garbage::prompt_fold;
use crate::replication::io::Io;

/// A background thread reports its progress in cleaning to the sequencer once in this many periods of garbage
/// collection.
const COLLECTIONS_PER_REPORT: u32 = 5;
/// How often a committing thread that waits for another thread looks whether it may go on.
const AWAIT_POLL: Duration = Duration::from_millis(1);

/// Resets a count of bytes to zero if it is over `limit`, and then returns the count. Of several threads that find the
/// count over its limit only one gets it, so only that thread does the work.
fn take_if_over(backlog: &AtomicU64, limit: u64) -> Option<u64> {
    backlog.try_update(Ordering::Relaxed, Ordering::Relaxed, |bytes| (bytes > limit).then_some(0)).ok()
}

/// One thread's turn at maintenance: goes through the stores, and writes entries, syncs and collects garbage as far as
/// the shared schedule allows.
///
/// A failure of one store does not stop the turn. Each method returns the first error, and passes all errors of stores
/// to [`Io::note_failure`].
pub(crate) struct Turn<'a, I> {
    db: &'a Replicator,
    io: &'a I,
    maintenance: &'a Maintenance,
    cause: Cause,
    /// The unapplied bytes that a committing thread has found. It waits for a store to take as many.
    found_bytes: u64,
}

impl<'a, I: Io> Turn<'a, I> {
    pub fn new(db: &'a Replicator, io: &'a I, cause: Cause) -> Turn<'a, I> {
        Turn { db, io, maintenance: &db.maintenance, cause, found_bytes: 0 }
    }

    /// Syncs the stores if this process has committed too many bytes since it last did so, or only
    /// writes entries to the stores if it has committed too many since it last did that. Usually neither is the case,
    /// and the call does nothing.
    pub async fn reduce_backlog(mut self) -> Result<(), Error> {
        let settings = &self.db.settings;
        if take_if_over(&self.maintenance.unreleased, self.maintenance.unreleased_max(settings)).is_some() {
            self.found_bytes = self.maintenance.unapplied_bytes().max(settings.backlog_bytes);
            // The backlog may be inherited. If its entries waited, one short-lived process after the other would sync
            // the stores and free next to nothing.
            self.db.mirror().make_older_due();
            if self.maintenance.has_background_threads() {
                // The release may be late because a background thread is collecting the garbage of a long transaction.
                // A second collection would repeat that work, and keep its commit waiting.
                self.apply_and_release().await?;
            } else {
                self.do_all().await?;
            }
        } else if let Some(bytes) = take_if_over(&self.maintenance.unapplied, settings.backlog_bytes) {
            self.found_bytes = bytes;
            self.apply().await?;
        }
        Ok(())
    }

    /// Writes new entries to the stores, lets the sequencer drop the durable ones, and collects garbage. Returns
    /// what [`Turn::apply`] returns. If the sequencer does not answer in the first part, the rest is skipped.
    pub async fn do_all(&self) -> Result<bool, Error> {
        let applied = self.fold_and_apply(false).await;
        if matches!(applied, Err(Error::Transport(_))) {
            return applied;
        }
        let released = self.release().await;
        let collected = self.collect().await;
        self.collect_early().await;
        let is_busy = applied?;
        released?;
        collected?;
        Ok(is_busy)
    }

    /// Writes new entries to the stores, and then lets the sequencer drop the durable ones. If the sequencer does not
    /// answer in the first part, the second is skipped.
    pub async fn apply_and_release(&self) -> Result<(), Error> {
        let applied = self.apply().await;
        if let Err(unanswered @ Error::Transport(_)) = applied {
            return Err(unanswered);
        }
        let released = self.release().await;
        applied?;
        released
    }

    /// Writes the entries that are not held back to the stores. Returns whether the next turn should follow soon,
    /// because the end of the feed has changed since this process last applied, or because entries are held back.
    pub async fn apply(&self) -> Result<bool, Error> {
        self.fold_and_apply(true).await
    }

    /// [`prompt_fold::take_turn`] explains `is_hurried`.
    async fn fold_and_apply(&self, is_hurried: bool) -> Result<bool, Error> {
        let _applying = self.maintenance.begin_applying();
        let goal = self.choose_goal().await?;
        let has_new_entries = lock(&self.maintenance.schedule).note_end(goal.end, self.io.now());
        if let Some(bound) =
            goal.short_bound.filter(|_| self.cause == Cause::Clock && self.db.mirror().has_waiting_adds())
        {
            // The box keeps this large future out of the futures of all callers.
            Box::pin(prompt_fold::take_turn(self.db, self.io, goal.end.timeline, bound, is_hurried)).await;
        }
        let applied = self.for_each_store(Duty::Apply(goal)).await;
        self.trim();
        applied?;
        Ok(has_new_entries || goal.due < goal.end.csn)
    }

    /// Frees the memory of the entries and the folds that the stores have.
    fn trim(&self) {
        let mut mirror = self.db.mirror();
        mirror.trim(self.io.now(), self.db.settings.trim_after);
        let start = mirror.start;
        drop(mirror);
        lock(&self.db.fold_rounds).forget_up_to(start);
    }

    /// Brings the mirror up to the end of the feed, and decides which of its entries the stores are to get now.
    async fn choose_goal(&self) -> Result<Goal, Error> {
        let Turn { db, io, maintenance, cause, .. } = *self;
        let known_timeline = db.mirror().timeline;
        let earlier_timeline = match known_timeline {
            Some(timeline) => timeline,
            None => db.end(io).await?.timeline,
        };
        let offered = io.short_bound().await?;
        let end = db.refresh(io).await?;
        // If a restore has begun a new timeline, the bound may belong to the old one.
        let is_restored = earlier_timeline != end.timeline;
        let short_bound = (!is_restored).then(|| db.hooks().short_bound(offered));
        let Some(bound) = short_bound else { return Ok(Goal { end, due: end.csn, short_bound }) };
        let room = if cause.may_hold_back() { maintenance.tail_share() } else { 0 };
        let bytes_max = room.try_into().unwrap_or(usize::MAX);
        let time_max = db.settings.hold_back_max;
        let recently = io.now().saturating_sub(time_max);
        let folded_to = lock(&db.fold_rounds).folded_to(end.timeline, db.hooks().bound_of_folds(bound), recently);
        let mut mirror = db.mirror();
        let folded_to = if mirror.has_waiting_adds() { folded_to } else { WritePointer::MAX };
        let due = mirror.due(Limits { bound, folded_to, time_max, bytes_max }, io.now());
        let holds_back = cause.may_hold_back() && mirror.timeline == Some(end.timeline);
        Ok(Goal { end, due: if holds_back { due.min(end.csn) } else { end.csn }, short_bound })
    }

    /// Syncs the stores, and tells the sequencer which entries they no longer need.
    pub async fn release(&self) -> Result<(), Error> {
        self.for_each_store(Duty::Release).await?;
        Ok(())
    }

    /// Removes a limited amount of garbage from each store, and reports the progress to the sequencer if that is due.
    pub async fn collect(&self) -> Result<Cleaned, Error> {
        let collected = self.for_each_store(Duty::Collect).await;
        let mut reported = Ok(());
        if self.claim_report() {
            reported = self.db.collector.report_clean_bound(self.db, self.io, self.cause == Cause::Request).await;
        }
        let cleaned = collected?;
        reported?;
        Ok(cleaned)
    }

    /// A failure is only noted, because the usual collection removes the same versions later.
    async fn collect_early(&self) {
        let Turn { db, io, .. } = *self;
        for store in db.members() {
            if let Err(error) = db.collector.collect_early(db, io, store).await {
                io.note_failure(store, &error);
            }
        }
    }

    /// Whether this turn should report the progress of cleaning to the sequencer. If so, background threads make no
    /// such report for a while.
    fn claim_report(&self) -> bool {
        let mut schedule = lock(&self.maintenance.schedule);
        let now = self.io.now();
        if self.cause == Cause::Clock && now < schedule.report_due {
            return false;
        }
        schedule.report_due = now + COLLECTIONS_PER_REPORT * self.db.settings.collect_every;
        true
    }

    /// Does the maintenance task `duty` for each store whose schedule allows it. Returns what was removed, which is
    /// nothing unless the duty is [`Duty::Collect`].
    async fn for_each_store(&self, duty: Duty) -> Result<Cleaned, Error> {
        let Turn { db, io, maintenance, cause, .. } = *self;
        let mut cleaned = Cleaned::default();
        let mut first_failure = None;
        if cause == Cause::Request {
            db.learn_map(io).await?;
        }
        for store in db.members() {
            // The repair of a store that has lost data can take minutes, and a commit must not wait for it.
            if cause.is_awaited() && db.repairs.is_under_way(store) {
                continue;
            }
            let mut began = io.now();
            if !maintenance.claim(store, duty, cause, began) {
                continue;
            }
            let _visit = (cause == Cause::Clock).then(|| maintenance.visit(store, began));
            let result = match duty {
                Duty::Apply(goal) if cause == Cause::Backlog && maintenance.has_background_threads() => {
                    let Some((since, applied)) = self.keep_pace(store, goal).await else { continue };
                    began = since;
                    applied
                }
                Duty::Apply(goal) => self.apply_store(store, goal, None).await,
                Duty::Release => self.release_store(store, began).await,
                Duty::Collect => self.collect_store(store, &mut cleaned).await,
            };
            let times = Times::after(&result, self.period_of(duty), began, io.now());
            if matches!(duty, Duty::Apply(_)) && result.is_err() {
                // The in-memory mirror of the feed stops keeping entries for a store that does not take them.
                db.mirror().forget(&db.partitions_in(store));
            }
            maintenance.reschedule(store, duty, times);
            if let Err(error) = result {
                io.note_failure(store, &error);
                first_failure.get_or_insert(error);
            }
        }
        match first_failure {
            Some(error) => Err(error),
            None => Ok(cleaned),
        }
    }

    /// Holds a committing thread up until a store has reached its goal, or has taken the bytes that the thread has found.
    /// The thread also goes on if the store is silent, has failed, or is being repaired. If no other thread is working on
    /// the store, this thread applies entries itself, and returns when it began to do so, and the result.
    async fn keep_pace(&self, store: usize, goal: Goal) -> Option<(Duration, Result<(), Error>)> {
        let Turn { db, io, maintenance, cause, found_bytes } = *self;
        // This thread has reset the backlog, although it may apply nothing. The applying thread must not take the load for
        // light, or it would make a long pause.
        maintenance.unapplied.fetch_max(db.settings.backlog_bytes / 2, Ordering::Relaxed);
        // The throttle works by an estimate. If the backlog outgrew the mirror, each read of the store would wait for all of it.
        if io.throttles_commits(store) && !db.mirror().is_nearly_full() {
            return None;
        }
        let wait = lock(&maintenance.schedule).of(store).pace.begin_wait(found_bytes);
        let mut applied = None;
        while !db.repairs.is_under_way(store) && maintenance.claim(store, Duty::Apply(goal), cause, io.now()) {
            match maintenance.advise(store, goal, &wait, io.now()) {
                Advice::GoOn => break,
                Advice::Wait => io.pause(AWAIT_POLL).await,
                Advice::Apply(_visit) => {
                    applied = Some((io.now(), self.apply_store(store, goal, Some(wait.until)).await));
                    break;
                }
            }
        }
        lock(&maintenance.schedule).of(store).pace.end_wait(wait);
        applied
    }

    /// The time after which a background thread repeats a maintenance task that has succeeded.
    fn period_of(&self, duty: Duty) -> Duration {
        match duty {
            Duty::Apply(_) => Duration::ZERO,
            Duty::Release => self.db.settings.release_every,
            Duty::Collect => self.db.settings.collect_every,
        }
    }

    /// [`Applier::stopping_at`] explains `stop`.
    async fn apply_store(&self, store: usize, goal: Goal, stop: Option<u64>) -> Result<(), Error> {
        let Turn { db, io, maintenance, cause, .. } = *self;
        let partitions = db.partitions_in(store);
        let mut last_seen = None;
        if cause == Cause::Clock {
            let is_applied = db.mirror().is_applied(&partitions, goal.end.csn);
            let now = io.now();
            let schedule = &mut lock(&maintenance.schedule).stores[store];
            if !is_applied {
                schedule.active_at = now;
                schedule.recheck = IdleCheck::default();
            }
            if !schedule.recheck.claim(schedule.active_at, now, &db.settings) {
                return Ok(());
            }
            // If another process has advanced the store since this thread's last visit, this thread leaves the store to
            // that process, which will go on. So one process does nearly all the work.
            last_seen = schedule.last_seen;
        }
        let applier = Applier::new(db, io).overwriting_up_to(goal.short_bound).stopping_at(stop);
        let mut target = goal.end;
        if goal.due < goal.end.csn && !partitions.is_empty() {
            target = goal.target();
            if db.mirror().is_applied(&partitions, target.csn) {
                let schedule = &mut lock(&maintenance.schedule).stores[store];
                schedule.last_seen = schedule.last_seen.max(Some(target.csn));
                return Ok(());
            }
        }
        let applied = applier.apply_store(store, target, last_seen).await;
        db.collector.note_applied(store, &applied);
        let lowest = applied?.lowest;
        let schedule = &mut lock(&maintenance.schedule).stores[store];
        schedule.last_seen = Some(lowest);
        schedule.attendance.note_answer(io.now());
        Ok(())
    }

    async fn release_store(&self, store: usize, now: Duration) -> Result<(), Error> {
        self.maintenance.unreleased.store(0, Ordering::Relaxed);
        let terms = self.maintenance.release_terms(store, self.cause, now, &self.db.settings);
        Releaser::new(self.db, self.io).release_store(store, terms).await
    }

    /// Collects garbage in one store, and adds the numbers of examined and removed versions to `sum`.
    async fn collect_store(&self, store: usize, sum: &mut Cleaned) -> Result<(), Error> {
        let Turn { db, io, cause, .. } = *self;
        let cleaned = match cause {
            Cause::Request => db.collector.collect(db, io, store, Extent::Routine).await?,
            Cause::Clock => db.collector.collect_if_due(db, io, store, Extent::Routine).await?,
            Cause::Urgency | Cause::Backlog => db.collector.collect_if_due(db, io, store, Extent::Awaited).await?,
        };
        *sum = Cleaned { rows: sum.rows + cleaned.rows, outdated: sum.outdated + cleaned.outdated, ..cleaned };
        if cause == Cause::Clock {
            db.collector.search_if_due(db, io, store).await?;
        }
        Ok(())
    }
}
