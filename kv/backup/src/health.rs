//! How a backup that is kept up to date fares, for the alarms and the metric of its server.
//!
//! The backup's thread may hang in any call to its location. So that thread only notes what it has achieved, and the
//! server's monitoring measures the time since.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use seriatim_kv::backup::BackupState;

/// By how much a backup may exceed its lag before that is an alarm. An election or a few retries take less.
const LATE_AFTER: Duration = Duration::from_secs(10);
/// For how long damage is an alarm, so that an operator learns of a failing disk although the backup has healed.
const DAMAGE_ALARM_LASTS: Duration = Duration::from_secs(24 * 3600);

pub struct Health {
    lag_max: Duration,
    notes: Mutex<Notes>,
}

struct Notes {
    /// The backup has every entry from before this time.
    appended_to: Instant,
    /// A restore would bring back every commit from before this time.
    restorable_to: Instant,
    /// By how much the backup was behind when this process started. It counts until the backup has caught up.
    behind_at_start: Duration,
    /// Whether the last attempt to append, or to take a copy that is due, has failed.
    has_failed: bool,
    damage_found_at: Option<Instant>,
}

impl Health {
    pub fn new(lag_max: Duration) -> Health {
        let now = Instant::now();
        let notes = Notes {
            appended_to: now,
            restorable_to: now,
            behind_at_start: Duration::ZERO,
            has_failed: false,
            damage_found_at: None,
        };
        Health { lag_max, notes: Mutex::new(notes) }
    }

    fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that the backup has every entry from before a time. `is_whole` says whether its end can be restored.
    pub fn note_appended(&self, to: Instant, is_whole: bool) {
        let mut notes = self.notes();
        notes.appended_to = to;
        if is_whole {
            notes.restorable_to = to;
            notes.behind_at_start = Duration::ZERO;
        }
    }

    pub fn note_behind_at_start(&self, by: Duration) {
        self.notes().behind_at_start = by;
    }

    pub fn note_failure(&self, has_failed: bool) {
        self.notes().has_failed = has_failed;
    }

    pub fn note_damage(&self) {
        self.notes().damage_found_at = Some(Instant::now());
    }

    /// For how long the backup has not caught up, if that is far too long although no call has failed.
    pub fn stalled_for(&self) -> Option<Duration> {
        let notes = self.notes();
        Some(notes.appended_to.elapsed()).filter(|time| *time > self.lag_max + LATE_AFTER && !notes.has_failed)
    }

    pub fn state(&self) -> BackupState {
        let is_stalled = self.stalled_for().is_some();
        let notes = self.notes();
        BackupState {
            lag: notes.behind_at_start + notes.restorable_to.elapsed(),
            is_failing: notes.has_failed || is_stalled,
            is_damaged: notes.damage_found_at.is_some_and(|at| at.elapsed() < DAMAGE_ALARM_LASTS),
        }
    }
}
