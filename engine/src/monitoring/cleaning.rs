//! Watches whether stores are cleaned and the bounds move, for metrics and alarms. Only a leader reports.
//!
//! The server sees no store's size. A store counts as uncleaned from the moment when it could clean further until its bound
//! rises, so one that is idle, or whose cleaner only waits for the bound, raises no alarm.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use seriatim_core::StoreName;
use seriatim_wal::Storage;
use seriatim_wire::AlarmInfo;

use crate::clock::Now;
use crate::group_commit::GroupCommit;
use crate::group_commit::bounds::CleaningSample;
use crate::monitoring::alarms;
use crate::monitoring::counts::Counts;

const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// With more open transactions than this, the visibility bound is sampled only once in [`SCAN_EVERY`].
const OPEN_SCAN_MAX: usize = 4096;
const SCAN_EVERY: Duration = Duration::from_secs(60);

/// The thresholds of the alarms about cleaning.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct CleaningAlarms {
    /// How long a store may stay uncleaned, and a bound may stay unchanged beyond its usual delay. Default 1 h.
    pub after: Duration,
    /// How many transactions may be invalid while no store is registered. Default 1 000.
    pub invalid_max: u64,
}

impl Default for CleaningAlarms {
    fn default() -> CleaningAlarms {
        CleaningAlarms { after: Duration::from_secs(3600), invalid_max: 1_000 }
    }
}

/// The metrics of cleaning, in ms.
#[derive(Clone, Default)]
pub struct CleaningReport {
    /// For how long each store or hold has been uncleaned.
    pub uncleaned_ms: BTreeMap<StoreName, u64>,
    /// For how long the clean bound, and the visibility bound, has stood still below the newest finished pointer.
    pub clean_held_ms: u64,
    /// The same for the visibility bound.
    pub visible_held_ms: u64,
    /// For how long the short bound has been below a finished transaction.
    pub short_lag_ms: u64,
}

/// The latest report, for any thread.
pub type SharedCleaning = Arc<Mutex<CleaningReport>>;

/// A value that has stood still since some time, although it should move.
#[derive(Clone, Copy, Default)]
struct Standstill(Option<(u64, Duration)>);

impl Standstill {
    /// Returns its length so far, in ms.
    fn note(&mut self, value: u64, should_move: bool, now: Duration) -> u64 {
        self.0 = should_move.then(|| self.0.filter(|(before, _)| *before == value).unwrap_or((value, now)));
        self.0.map_or(0, |(_, since)| now.saturating_sub(since).as_millis() as u64)
    }
}

/// Samples the bounds and the stores once a second.
#[derive(Default)]
pub(crate) struct CleaningMonitor {
    /// The limits beyond which an alarm is raised.
    pub thresholds: CleaningAlarms,
    /// The result of the last sample.
    pub report: SharedCleaning,
    sampled_at: Option<Duration>,
    scanned_at: Duration,
    clean: Standstill,
    visible: Standstill,
    /// The lag of the short bound at the last sample that had it.
    short_lag: Duration,
    /// Each store's bound, and for how long it was uncleaned before this run, in ms.
    stores: BTreeMap<StoreName, (Standstill, u64)>,
}

impl CleaningMonitor {
    /// Takes a sample if one is due, and raises or clears the alarms.
    pub fn update<S: Storage>(&mut self, group_commit: &mut GroupCommit<S>, counts: &Counts, now: Now) {
        let at = now.monotonic;
        if group_commit.is_following() {
            if self.sampled_at.is_some() {
                *self =
                    CleaningMonitor { thresholds: self.thresholds, report: self.report.clone(), ..Default::default() };
                self.publish(CleaningReport::default(), [false; 3], counts);
            }
            return;
        }
        if self.sampled_at.is_some_and(|before| at.saturating_sub(before) < SAMPLE_EVERY) {
            return;
        }
        let scans = group_commit.published().open_len() <= OPEN_SCAN_MAX || at >= self.scanned_at + SCAN_EVERY;
        let sample = group_commit.cleaning_sample(scans, now);
        let report = self.measure(&sample, now);
        (self.sampled_at, self.scanned_at) = (Some(at), if scans { at } else { self.scanned_at });
        let is_over =
            |ms: u64, usual_ms: u64| Duration::from_millis(ms.saturating_sub(usual_ms)) > self.thresholds.after;
        let active = [
            report.uncleaned_ms.values().any(|ms| is_over(*ms, 0)),
            // The bounds matter only to a store that cleans.
            !sample.stores.is_empty()
                && (is_over(report.clean_held_ms, sample.write_delay_ms)
                    || is_over(report.visible_held_ms, sample.snapshot_age_ms)),
            sample.stores.is_empty() && sample.invalid > self.thresholds.invalid_max,
        ];
        self.publish(report, active, counts);
    }

    fn measure(&mut self, sample: &CleaningSample, now: Now) -> CleaningReport {
        let (at, mut before) = (now.monotonic, std::mem::take(&mut self.stores));
        let mut uncleaned_ms = BTreeMap::new();
        for (name, store) in &sample.stores {
            let reported_ms = store.acknowledged_ms.max(store.registered_ms);
            // Restarts must not silence the alarm.
            let inherited_ms = if self.sampled_at.is_none() { now.wall_ms.saturating_sub(reported_ms) } else { 0 };
            let (mut standstill, mut earlier_ms) = before.remove(name).unwrap_or((Standstill::default(), inherited_ms));
            let is_behind = store.bound < sample.clean;
            if !is_behind || standstill.0.is_some_and(|(known, _)| known != store.bound.0) {
                earlier_ms = 0;
            }
            uncleaned_ms.insert(name.clone(), earlier_ms + standstill.note(store.bound.0, is_behind, at));
            self.stores.insert(name.clone(), (standstill, earlier_ms));
        }
        let visible = sample.visible.map(|visible| visible.0).or(self.visible.0.map(|(before, _)| before));
        let visible = visible.unwrap_or(sample.newest.0);
        self.short_lag = sample.short_lag.unwrap_or(self.short_lag);
        CleaningReport {
            uncleaned_ms,
            clean_held_ms: self.clean.note(sample.clean.0, sample.clean < sample.newest, at),
            visible_held_ms: self.visible.note(visible, visible < sample.newest.0, at),
            short_lag_ms: self.short_lag.as_millis() as u64,
        }
    }

    fn publish(&self, report: CleaningReport, active: [bool; 3], counts: &Counts) {
        *self.report.lock().unwrap_or_else(PoisonError::into_inner) = report;
        let all = [AlarmInfo::STORE_NOT_CLEANED, AlarmInfo::CLEANING_HELD_BACK, AlarmInfo::INVALID_PILE_UP];
        all.into_iter().zip(active).for_each(|(alarm, is_active)| alarms::set(counts, alarm, is_active));
    }
}
