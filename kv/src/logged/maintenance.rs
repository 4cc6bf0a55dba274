//! The schedule of applying, releasing and collecting.
//!
//! A background thread does it by the clock, and a committer when its backlog shows that no thread keeps up. Each store has its own
//! schedule, so one that is down costs the others little.
//!
//! A release waits for replicas: that of the thread for seconds, and that of a committer only briefly. Where the feed needs all
//! replicas and one is absent, the thread goes on asking, and committers leave that store to it.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use seriatim_core::feed::{FeedError, FeedInfo, FeedPosition, HolderKind, PIECE_OVERHEAD_BYTES};
use seriatim_core::{CommitNumber, WritePointer};

use super::applier::ReleaseTerms;
use super::garbage::room::Pass;
use super::io::Io;
use super::reads::overflow::Summaries;
use super::{Logged, lock};
use crate::db::cleaned::Cleaned;
use crate::error::Error;

/// A committer releases at this multiple of the backlog at which it applies.
const RELEASE_FACTOR: u64 = 16;
/// Above that, new processes try a release this many times for each further such backlog.
const RELEASE_RETRIES: u64 = 4;
/// After a failure a duty rests four times as long as the attempt took, within these limits.
const REST_MIN: Duration = Duration::from_millis(500);
const REST_MAX: Duration = Duration::from_secs(30);
/// The time for which other threads leave a duty to the one that has begun it.
const CLAIM: Duration = Duration::from_secs(30);
/// The pause between two counts of the replicas of a store that has released everything.
const IDLE_COUNT_EVERY: Duration = Duration::from_secs(5);
/// The collections for each routine report.
const COLLECTIONS_PER_REPORT: u32 = 5;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Duty {
    Apply,
    Release,
    Collect,
}

/// Why a duty is done.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// For every store.
    Request,
    /// For those that are not resting after a slow failure.
    Urgency,
    /// For those that are not resting.
    Backlog,
    /// For those where it is due.
    Clock,
}

#[derive(Clone, Copy, Default)]
struct Times {
    due: Duration,
    rests_until: Duration,
    was_slow: bool,
}

#[derive(Clone, Default)]
struct StoreSchedule {
    duties: [Times; 3],
    /// The lowest position at the last look, and when the next look is due although nothing is new.
    seen: Option<CommitNumber>,
    look_due: Duration,
    /// The end of the feed at the last routine release.
    releasable: CommitNumber,
    /// When the replicas are next counted although there is nothing to release.
    idle_count_due: Option<Duration>,
    /// Whether the store has failed the last attempt to apply, and how far the search for deleted rows has come since.
    is_stuck: bool,
    pass: Option<Pass>,
}

#[derive(Default)]
struct Schedule {
    /// By their numbers. A store gets its place with its first duty.
    stores: Vec<StoreSchedule>,
    end: Option<FeedPosition>,
    report_due: Duration,
    reported: WritePointer,
}

pub(crate) struct Maintenance {
    schedule: Mutex<Schedule>,
    /// The bytes that this process has committed since it last began to apply, and to release.
    unapplied: AtomicU64,
    unreleased: AtomicU64,
    tail_bytes_max: AtomicU64,
}

impl Maintenance {
    pub fn new() -> Maintenance {
        let schedule = Mutex::default();
        Maintenance { schedule, unapplied: 0.into(), unreleased: 0.into(), tail_bytes_max: u64::MAX.into() }
    }

    pub fn add_backlog(&self, bytes: usize) {
        for backlog in [&self.unapplied, &self.unreleased] {
            backlog.fetch_add((bytes + PIECE_OVERHEAD_BYTES) as u64, Ordering::Relaxed);
        }
    }

    /// A routine release stays a period behind, so that a follower without a holder finds its entries in the tail.
    fn release_terms(&self, store: usize, cause: Cause, now: Duration) -> ReleaseTerms {
        let Schedule { stores, end, .. } = &mut *lock(&self.schedule);
        let schedule = &mut stores[store];
        let limit = match end.filter(|_| cause == Cause::Clock) {
            Some(end) => std::mem::replace(&mut schedule.releasable, end.csn),
            None => CommitNumber(u64::MAX),
        };
        let count_due = schedule.idle_count_due.get_or_insert(now + IDLE_COUNT_EVERY);
        let counts_when_idle = cause == Cause::Clock && *count_due <= now;
        if counts_when_idle {
            *count_due = now + IDLE_COUNT_EVERY;
        }
        ReleaseTerms { limit, is_awaited: matches!(cause, Cause::Urgency | Cause::Backlog), counts_when_idle }
    }

    /// Whether the caller is to do a duty for a store now.
    fn claim(&self, store: usize, duty: Duty, cause: Cause, now: Duration) -> bool {
        let stores = &mut lock(&self.schedule).stores;
        stores.resize_with(stores.len().max(store + 1), StoreSchedule::default);
        let times = &mut stores[store].duties[duty as usize];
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
}

/// Resets a backlog that is over its limit. Of several committers only one gets true.
fn take(backlog: &AtomicU64, limit: u64) -> bool {
    backlog.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |bytes| (bytes > limit).then_some(0)).is_ok()
}

impl Logged {
    /// Takes over what earlier processes have left, each of which may have committed once and ended. If that is over the limit, one
    /// of them has failed to release. Then only the commit that takes the tail past the next step tries again.
    pub(crate) fn inherit(&self, info: &FeedInfo) {
        self.note_releases(info);
        let stores = info.holders.iter().filter(|holder| matches!(holder.kind, HolderKind::Store { .. }));
        self.maintenance.tail_bytes_max.store(info.bytes_max, Ordering::Relaxed);
        let (held, limit) = (stores.map(|holder| holder.bytes).max().unwrap_or(0), self.unreleased_max());
        let excess = held.saturating_sub(limit).next_multiple_of((limit / RELEASE_RETRIES).max(1));
        self.maintenance.unapplied.store(held, Ordering::Relaxed);
        self.maintenance.unreleased.store(held.saturating_sub(excess), Ordering::Relaxed);
    }

    /// The backlog above which a committer releases.
    fn unreleased_max(&self) -> u64 {
        let tail_share = self.maintenance.tail_bytes_max.load(Ordering::Relaxed) / 4;
        self.settings.backlog_bytes.saturating_mul(RELEASE_FACTOR).min(tail_share)
    }

    /// The bytes that this process has committed or found in the tail since it last applied.
    pub fn backlog(&self) -> u64 {
        self.maintenance.unapplied.load(Ordering::Relaxed)
    }

    /// Applies all entries that were committed before this call. As all duties, it tries every store, and returns the first error.
    /// [`Io::note_failure`] gets them all.
    pub async fn apply(&self, io: &impl Io) -> Result<(), Error> {
        self.apply_for(io, Cause::Request).await.map(drop)
    }

    /// Releases the entries that each store has durably.
    pub async fn release(&self, io: &impl Io) -> Result<(), Error> {
        self.each_store(io, Duty::Release, Cause::Request, None).await.map(drop)
    }

    /// Takes a bounded number of garbage records that are due. It counts the versions that they list, and the adds that went.
    pub async fn collect(&self, io: &impl Io) -> Result<Cleaned, Error> {
        let collected = self.each_store(io, Duty::Collect, Cause::Request, None).await;
        let reported = self.report_for(io, Cause::Request).await;
        collected.and_then(|cleaned| reported.map(|()| cleaned))
    }

    /// A committer's share of the work: none, unless its backlog is over the limit.
    pub async fn relieve(&self, io: &impl Io) -> Result<(), Error> {
        if take(&self.maintenance.unreleased, self.unreleased_max()) {
            self.do_all(io, Cause::Backlog).await?;
        } else if take(&self.maintenance.unapplied, self.settings.backlog_bytes) {
            self.apply_for(io, Cause::Backlog).await?;
        }
        Ok(())
    }

    /// Applies and releases for a caller that cannot wait for the schedule: the tail is full, or the process ends. It leaves out a
    /// store that has just been slow to fail, so the attempts of a transaction wait for it only once.
    pub async fn shorten_tail(&self, io: &impl Io) -> Result<(), Error> {
        match self.apply_for(io, Cause::Urgency).await {
            Err(unanswered @ Error::Transport(_)) => Err(unanswered),
            applied => applied.and(self.each_store(io, Duty::Release, Cause::Urgency, None).await).map(drop),
        }
    }

    /// One turn of a background thread. Returns whether the feed had new entries. A release can take seconds, during which a second
    /// thread that calls this goes on applying.
    pub async fn maintain(&self, io: &impl Io) -> Result<bool, Error> {
        self.do_all(io, Cause::Clock).await
    }

    /// The part of [`Logged::maintain`] that waits for no sync.
    pub async fn keep_applied(&self, io: &impl Io) -> Result<bool, Error> {
        self.apply_for(io, Cause::Clock).await
    }

    async fn do_all(&self, io: &impl Io, cause: Cause) -> Result<bool, Error> {
        let applied = self.apply_for(io, cause).await;
        if matches!(applied, Err(Error::Transport(_))) {
            return applied;
        }
        let released = self.each_store(io, Duty::Release, cause, None).await;
        let collected = self.each_store(io, Duty::Collect, cause, None).await;
        let reported = self.report_for(io, cause).await;
        applied.and_then(|is_new| released.and(collected).and(reported).map(|()| is_new))
    }

    async fn apply_for(&self, io: &impl Io, cause: Cause) -> Result<bool, Error> {
        self.maintenance.unapplied.store(0, Ordering::Relaxed);
        let end = self.refresh(io).await?;
        let is_new = lock(&self.maintenance.schedule).end.replace(end) != Some(end);
        let applied = self.each_store(io, Duty::Apply, cause, Some(end)).await;
        self.mirror().trim(io.now(), self.settings.trim_after);
        applied.map(|_| is_new)
    }

    /// Does a duty for the stores. Applying needs the `end` of the feed.
    async fn each_store(
        &self,
        io: &impl Io,
        duty: Duty,
        cause: Cause,
        end: Option<FeedPosition>,
    ) -> Result<Cleaned, Error> {
        let (mut cleaned, mut failure) = (Cleaned::default(), None);
        if cause == Cause::Request {
            self.learn_map(io).await?;
        }
        for store in self.members() {
            let began = io.now();
            // A repair can take minutes, and a commit must not wait for it.
            let is_committer = matches!(cause, Cause::Backlog | Cause::Urgency);
            if (is_committer && self.is_in_repair(store)) || !self.maintenance.claim(store, duty, cause, began) {
                continue;
            }
            let (result, period) = match (duty, end) {
                (_, Some(end)) => (self.apply_turn(io, store, end, cause).await, Duration::ZERO),
                (Duty::Release, _) => {
                    self.maintenance.unreleased.store(0, Ordering::Relaxed);
                    let terms = self.maintenance.release_terms(store, cause, began);
                    (self.release_store(io, store, terms).await, self.settings.release_every)
                }
                _ => (self.collect_turn(io, store, &mut cleaned).await, self.settings.collect_every),
            };
            let now = io.now();
            let rest = result.as_ref().err().map(|_| (4 * now.saturating_sub(began)).clamp(REST_MIN, REST_MAX));
            if duty == Duty::Apply && rest.is_some() {
                self.mirror().forget(&self.partitions_in(store));
            }
            let (rest, lacks_replica) =
                (rest.unwrap_or_default(), matches!(result, Err(Error::Feed(FeedError::ReplicasAbsent { .. }))));
            let due = now + period.max(if lacks_replica { REST_MIN } else { rest });
            let times = Times { due, rests_until: now + rest, was_slow: rest > REST_MIN };
            match &mut lock(&self.maintenance.schedule).stores[store].duties {
                // A store that was slow to fail would be so for its other duties. A full one fails at once, and needs them.
                duties if duty == Duty::Apply && times.was_slow => duties.fill(times),
                duties => duties[duty as usize] = times,
            }
            if let Err(error) = result {
                io.note_failure(store, &error);
                failure.get_or_insert(error);
            }
        }
        failure.map_or(Ok(cleaned), Err)
    }

    async fn apply_turn(&self, io: &impl Io, store: usize, end: FeedPosition, cause: Cause) -> Result<(), Error> {
        let mut seen = None;
        if cause == Cause::Clock {
            let (is_applied, now) = (self.mirror().is_applied(&self.partitions_in(store)), io.now());
            let schedule = &mut lock(&self.maintenance.schedule).stores[store];
            if is_applied && now < schedule.look_due {
                return Ok(());
            }
            // Another applier that has advanced the store since the last check will go on, so one process does nearly all the work.
            (seen, schedule.look_due) = (schedule.seen, now + self.settings.release_every);
        }
        let applied = self.apply_store(io, store, end, seen).await;
        let schedule = &mut lock(&self.maintenance.schedule).stores[store];
        schedule.is_stuck = matches!(applied, Err(Error::Store(_)));
        schedule.seen = Some(applied?.lowest);
        Ok(())
    }

    async fn collect_turn(&self, io: &impl Io, store: usize, sum: &mut Cleaned) -> Result<(), Error> {
        let basis = self.basis(io).await?;
        let (is_stuck, last, is_any_stuck) = {
            let stores = &mut lock(&self.maintenance.schedule).stores;
            (stores[store].is_stuck, stores[store].pass.take(), stores.iter().any(|store| store.is_stuck))
        };
        if is_stuck {
            let pass = self.make_room(io, store, &basis, last).await?;
            lock(&self.maintenance.schedule).stores[store].pass = Some(pass);
        } else if !is_any_stuck {
            *lock(&self.summaries) = Summaries::default();
        }
        let one = self.collect_store(io, store, &basis, false).await?;
        *sum = Cleaned { rows: sum.rows + one.rows, outdated: sum.outdated + one.outdated, ..one };
        Ok(())
    }

    /// Reports the clean bound if the sequencer may be waiting for that. Otherwise an idle database would write to the log.
    /// No partition that serves reads has a version of an invalid transaction.
    async fn report_for(&self, io: &impl Io, cause: Cause) -> Result<(), Error> {
        let reported = {
            let (mut schedule, now) = (lock(&self.maintenance.schedule), io.now());
            if cause == Cause::Clock && now < schedule.report_due {
                return Ok(());
            }
            schedule.report_due = now + COLLECTIONS_PER_REPORT * self.settings.collect_every;
            schedule.reported
        };
        if io.snapshot().await?.invalid.is_empty() {
            return Ok(());
        }
        let clean = io.clean_bound().await?.clean;
        if clean != reported {
            io.report_cleaned(&self.manifest.identity.registration, clean).await?;
            lock(&self.maintenance.schedule).reported = clean;
        }
        Ok(())
    }
}
