//! `check logged --maintenance`: what happens to stores on ordinary days, with no operator to help.
//!
//! Replicas are replaced, rescheduled and delayed, and a primary loses the end of what it wrote. A copy of each store is made after
//! 5 % of the run, and is put in the primary's place after 85 %. The tail is small, so a replica that held it would stop commits.

use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

use serde::Serialize;
use seriatim_console::output::note;
use seriatim_core::CommitNumber;
use seriatim_core::feed::FeedError;
use seriatim_kit::{Replicated, TIMEOUT};
use seriatim_kv::{Db, Error, RetryPolicy, RunOptions};

use super::failover::Stores;
use super::{LEADER_LIFE, LoggedArgs, PAUSE, Watched};
use crate::clients::ClientPool;
use crate::error::{CheckError, doing};
use crate::harness::Harness;
use crate::harness::report::write_counts;

/// The nodes of a store besides its first primary: a replica, a spare to replace it, and the copy.
pub const REPLICAS: u8 = 3;
const COPY: usize = 3;
/// How long a replica is away or delayed, in ms. That is longer than a release waits for it.
const AWAY_MS: Range<u64> = 4_000..7_000;
/// The most that a Redis primary loses of its append-only file.
const LOST_BYTES_MAX: u64 = 200_000;
/// The time for a repair from the first minute of a long run, on a busy machine.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(600);

/// What the run has done to the stores. Field names are stable JSON keys.
#[derive(Default, Serialize)]
pub struct Maintenance {
    replicas_replaced: u64,
    replicas_rescheduled: u64,
    replicas_delayed: u64,
    /// Delayed replicas that took over.
    replicas_promoted: u64,
    power_cuts: u64,
    copies_put_back: u64,
    /// The commits that those copies lacked, and the time until transfers went on.
    commits_repaired: u64,
    repair_ms: u64,
    /// Looks at the feed at which a store had released more although a replica had not confirmed.
    releases_without_replica: u64,
    /// Commits of the check's own that were refused for a full tail. Must be 0.
    commits_refused: u64,
}

/// The roles of a store's nodes, which change with each replacement and promotion.
#[derive(Clone, Copy)]
struct Roles {
    replica: usize,
    spare: usize,
}

struct Schedule<'a> {
    harness: &'a Harness,
    watched: &'a Watched<'a>,
    db: &'a Db,
    pool: &'a mut ClientPool,
    random: fastrand::Rng,
    done: Maintenance,
    /// What the stores without all their replicas had released at the last look.
    released: CommitNumber,
}

/// Runs the whole schedule.
pub(super) fn run(
    args: &LoggedArgs,
    harness: &Harness,
    watched: &Watched<'_>,
    db: &Db,
    stores: &mut Stores,
    pool: &mut ClientPool,
) -> Result<Maintenance, CheckError> {
    let (mut stores, random) = (stores.replicated(), harness.random());
    let mut schedule =
        Schedule { harness, watched, db, pool, random, done: Maintenance::default(), released: CommitNumber(0) };
    let mut roles = vec![Roles { replica: 1, spare: 2 }; stores.len()];
    let (started, length) = (Instant::now(), Duration::from_secs(args.secs));
    stores.iter_mut().for_each(|store| store.kill(2));
    schedule.wait(length / 20)?;
    let copied_at = schedule.newest_commit();
    stores.iter_mut().try_for_each(|store| store.detach(COPY)).map_err(doing("copy a store"))?;

    let mut leader_dies = started + LEADER_LIFE;
    // Each kind of event comes at least once before the copy is put back.
    for step in 0.. {
        if schedule.done.copies_put_back == 0 && step >= EVENTS.len() && started.elapsed() >= length.mul_f64(0.85) {
            schedule.put_copies_back(&mut stores, &mut roles, copied_at)?;
        }
        if schedule.done.copies_put_back > 0 && started.elapsed() >= length {
            break;
        }
        let number = schedule.random.usize(..stores.len());
        EVENTS[step % EVENTS.len()](&mut schedule, stores[number], &mut roles[number])?;
        if Instant::now() >= leader_dies {
            harness.kill_and_restart()?;
            leader_dies = Instant::now() + 4 * LEADER_LIFE;
        }
        schedule.await_progress(TIMEOUT)?;
        schedule.wait(Duration::from_secs(args.kill_every))?;
        note!("{:>4} s  {} events, {} violations", started.elapsed().as_secs(), step + 1, harness.violations.count());
    }
    let done = schedule.done;
    if done.commits_refused > 0 {
        harness.violations.add(format!("{} commits were refused for a full tail", done.commits_refused));
    } else if done.releases_without_replica == 0 {
        harness.violations.add("no store released anything while a replica was away");
    }
    Ok(done)
}

type Event = fn(&mut Schedule<'_>, &mut Replicated, &mut Roles) -> Result<(), CheckError>;

const EVENTS: [Event; 4] = [replace_replica, delay_replica, cut_power, reschedule_replica];

/// Providers start the new replica before they remove the old one.
fn replace_replica(schedule: &mut Schedule<'_>, store: &mut Replicated, roles: &mut Roles) -> Result<(), CheckError> {
    store.rejoin(roles.spare).map_err(doing("start a replica"))?;
    schedule.wait(Duration::from_secs(2))?;
    store.kill(roles.replica);
    *roles = Roles { replica: roles.spare, spare: roles.replica };
    schedule.done.replicas_replaced += 1;
    Ok(())
}

fn reschedule_replica(
    schedule: &mut Schedule<'_>,
    store: &mut Replicated,
    roles: &mut Roles,
) -> Result<(), CheckError> {
    store.kill(roles.replica);
    schedule.wait_while_away()?;
    schedule.done.replicas_rescheduled += 1;
    store.rejoin(roles.replica).map_err(doing("start a replica"))
}

/// Every other delay ends with the primary's death, and the replica takes over as it is.
fn delay_replica(schedule: &mut Schedule<'_>, store: &mut Replicated, roles: &mut Roles) -> Result<(), CheckError> {
    store.lag(roles.replica, true);
    schedule.wait_while_away()?;
    schedule.done.replicas_delayed += 1;
    if schedule.done.replicas_delayed.is_multiple_of(2) {
        store.lag(roles.replica, false);
        return Ok(());
    }
    let old = store.primary();
    store.kill(old);
    store.promote(roles.replica).map_err(doing("promote a replica"))?;
    roles.replica = old;
    schedule.done.replicas_promoted += 1;
    store.rejoin(old).map_err(doing("start a replica"))
}

fn cut_power(schedule: &mut Schedule<'_>, store: &mut Replicated, roles: &mut Roles) -> Result<(), CheckError> {
    store.cut_power(schedule.random.u64(..LOST_BYTES_MAX)).map_err(doing("restart a primary"))?;
    schedule.done.power_cuts += 1;
    store.rejoin(roles.replica).map_err(doing("start a replica"))
}

impl Schedule<'_> {
    fn put_copies_back(
        &mut self,
        stores: &mut [&mut Replicated],
        roles: &mut [Roles],
        copied_at: CommitNumber,
    ) -> Result<(), CheckError> {
        self.done.commits_repaired = self.newest_commit().0 - copied_at.0;
        for (store, roles) in stores.iter_mut().zip(&*roles) {
            store.kill(roles.replica);
            store.kill(store.primary());
            store.make_primary(COPY);
            self.done.copies_put_back += 1;
        }
        let began = Instant::now();
        // A transfer that was under way may end without a store.
        self.await_progress(REPAIR_TIMEOUT)?;
        self.await_progress(REPAIR_TIMEOUT)?;
        self.done.repair_ms = began.elapsed().as_millis() as u64;
        note!(
            "the copies lacked {} commits, and were repaired in {} ms",
            self.done.commits_repaired,
            self.done.repair_ms
        );
        let mut pairs = stores.iter_mut().zip(roles);
        pairs.try_for_each(|(store, roles)| store.rejoin(roles.replica)).map_err(doing("start a replica"))
    }

    /// Clients and the auditor take many errors for an outage, so one that never ends would go unnoticed.
    fn await_progress(&mut self, timeout: Duration) -> Result<(), CheckError> {
        let (audits, acknowledged) = self.watched.progress();
        let has_resumed =
            || self.pool.poll().map(|()| self.watched.progress()).map(|now| now.0 > audits && now.1 > acknowledged);
        if self.harness.holds_within(timeout, PAUSE, has_resumed)? {
            return Ok(());
        }
        Err(CheckError::Client { number: 0, why: format!("no audit or no transfer succeeded for {timeout:?}") })
    }

    fn wait_while_away(&mut self) -> Result<(), CheckError> {
        let time = Duration::from_millis(self.random.u64(AWAY_MS));
        self.wait(time)
    }

    /// Lets the clients work, and meanwhile looks at the feed and tries commits that are not repeated.
    fn wait(&mut self, time: Duration) -> Result<(), CheckError> {
        let until = Instant::now() + time;
        while Instant::now() < until {
            self.pool.poll_for(4 * PAUSE)?;
            if self.try_commit().is_err_and(|error| is_tail_full(&error)) {
                self.done.commits_refused += 1;
            }
            let holders = self.db.feed_report().map(|report| report.feed.holders).unwrap_or_default();
            let without_replica = holders.iter().filter(|holder| holder.absent_replicas > 0);
            if let Some(released) = without_replica.map(|store| store.released).max() {
                let is_further = self.released > CommitNumber(0) && released > self.released;
                self.done.releases_without_replica += u64::from(is_further);
                self.released = released;
            } else {
                self.released = CommitNumber(0);
            }
        }
        Ok(())
    }

    fn try_commit(&self) -> Result<Option<CommitNumber>, Error> {
        let retry = RetryPolicy { attempts_max: 1, ..RetryPolicy::default() };
        let done = self.db.run_with(RunOptions { retry, ..RunOptions::default() }, |tx| tx.emit("probe", b""))?;
        Ok(done.csn)
    }

    /// The number of a commit of this moment; 0 while the sequencer has no leader.
    fn newest_commit(&self) -> CommitNumber {
        self.db.snapshot().map_or(CommitNumber(0), |view| view.snapshot().csn)
    }
}

fn is_tail_full(error: &Error) -> bool {
    match error {
        Error::RetriesExhausted { last, .. } => is_tail_full(last),
        error => matches!(error, Error::Feed(FeedError::TailFull { .. })),
    }
}

impl fmt::Display for Maintenance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            ("replicas replaced", self.replicas_replaced),
            ("replicas rescheduled", self.replicas_rescheduled),
            ("replicas delayed", self.replicas_delayed),
            ("  and then promoted", self.replicas_promoted),
            ("power cuts of a primary", self.power_cuts),
            ("old copies put back", self.copies_put_back),
            ("  commits that they lacked", self.commits_repaired),
            ("  ms until transfers went on", self.repair_ms),
            ("releases seen without a replica", self.releases_without_replica),
            ("commits refused for a full tail", self.commits_refused),
        ];
        write_counts(f, counts)
    }
}
