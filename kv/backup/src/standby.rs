//! Watches a backup that another process of the same database writes, such as another member of the cluster.
//!
//! The backup's holder and its reports show at the sequencer whether the writer keeps up, so watching costs the location
//! no request. If the writer falls behind, the standby *probes* it: the standby asks for a round, and takes the backup
//! if no step follows.

use std::time::{Duration, Instant};

use seriatim_core::CommitNumber;
use seriatim_kv::backup::Tap;
use seriatim_kv::{Db, Error};

use crate::head::Head;
use crate::health::Health;
use crate::names::StepId;
use crate::requests::Request;

/// The writer of an idle backup reports every 10 s. After this time without a report, the backup counts as abandoned.
const REPORT_AGE_MS_MAX: u64 = 60_000;
/// How often the age of that report is measured, which takes a write to the sequencer's log.
const REPORT_CHECK_EVERY: Duration = Duration::from_secs(20);
/// By how much a commit may reach the backup later than its round is due, before the writer is probed.
const LATE_AFTER: Duration = Duration::from_secs(1);
/// How long a writer may take to answer a probe. A writer looks for requests every second, whatever its lag.
const PROBE_LASTS: Duration = Duration::from_secs(2);
/// The same during a copy, which would be lost with its writer, and whose uploads slow the steps down. A
/// writer that has yet to make its first step gets this time too, or else slow writers would displace each other for good.
const PROBE_OF_COPY_LASTS: Duration = Duration::from_secs(15);

pub struct Standby {
    db: Db,
    tap: Tap,
    holder: String,
    /// The feed's last entry at a time. The goal moves on when the backup has reached it.
    goal: (Instant, CommitNumber),
    /// Whether the last report was recent, and when that was measured.
    has_report: Option<(bool, Instant)>,
    /// Whether the end of the backup could be restored at the last look.
    is_whole: bool,
    /// When the present probe ends, and the backup's step at its start.
    probe: Option<(Instant, StepId)>,
}

impl Standby {
    pub fn new(db: &Db, database: u64) -> Result<Standby, Error> {
        let tap = Tap::new(db, database);
        let goal = (Instant::now(), tap.info()?.last);
        Ok(Standby { db: db.clone(), tap, holder: String::new(), goal, has_report: None, is_whole: false, probe: None })
    }

    /// Notes that the backup still has another writer. That ends a probe, or else begins one. `lost_copies`
    /// counts the copies in a row that this process has lost to a standby. Each doubles the time for a copying writer,
    /// so that writers on a slow link do not take turns for good.
    pub fn note_locked(&mut self, head: Option<&Head>, lost_copies: u32) -> Result<(), Error> {
        let Some(head) = head else { return Ok(()) };
        self.holder.clone_from(&head.catalog.holder);
        self.is_whole = head.catalog.is_whole();
        if self.probe.take().is_none() {
            let of_copy = PROBE_OF_COPY_LASTS * 2_u32.pow(lost_copies.min(5));
            let is_busy = head.catalog.copying.is_some() || head.later_claim.is_some();
            let time = if is_busy { of_copy } else { PROBE_LASTS };
            Request::Round.ask(&self.tap, &head.catalog)?;
            self.probe = Some((Instant::now() + time, head.step));
        }
        Ok(())
    }

    /// The step after which the probed writer has to make another.
    pub fn probed_step(&self) -> Option<StepId> {
        self.probe.map(|(_, step)| step)
    }

    /// Notes how far the backup has come, and returns whether it is time to try to open the backup.
    pub fn watch(&mut self, health: &Health, round_every: Duration) -> Result<bool, Error> {
        let is_whole = self.is_whole && self.has_recent_report()?;
        let (now, feed) = (Instant::now(), self.tap.info()?);
        let released = feed.holders.iter().find(|holder| holder.name.as_str() == self.holder).map(|own| own.released);
        if released >= Some(self.goal.1) {
            health.note_appended(if released >= Some(feed.last) { now } else { self.goal.0 }, is_whole);
            self.goal = (now, feed.last);
        }
        Ok(match self.probe {
            Some((ends_at, _)) => now >= ends_at,
            None => !is_whole || self.goal.0.elapsed() >= round_every + LATE_AFTER,
        })
    }

    fn has_recent_report(&mut self) -> Result<bool, Error> {
        if let Some((true, measured_at)) = self.has_report
            && measured_at.elapsed() < REPORT_CHECK_EVERY
        {
            return Ok(true);
        }
        let reported_ms = self.db.last_backup_ms()?.unwrap_or(0);
        let is_recent = self.tap.now_ms()?.saturating_sub(reported_ms) < REPORT_AGE_MS_MAX;
        self.has_report = Some((is_recent, Instant::now()));
        Ok(is_recent)
    }
}
