//! The state of the database as a whole: how far its stores and consumers have come in the feed, which stores are lost,
//! when it was last backed up, and how the embedded store's files are. Also raises the alarms about the last three.
//!
//! The positions and the backup come from the sequencer, so they are right on every table server of the database, and
//! cost the stores nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use seriatim_core::StoreName;
use seriatim_core::feed::FeedInfo;
use seriatim_core::text::escape;
use seriatim_kv::hosted::{FailureCounts, Host, StoreTrouble};
use seriatim_net::{Clock, SystemClock};
use seriatim_wire::AlarmInfo;

use super::{Monitoring, Thresholds};
use crate::lock;

/// For how long repaired damage is an alarm, so that an operator learns of a failing disk.
const DAMAGE_ALARM_LASTS: Duration = Duration::from_secs(24 * 3600);

/// The latest knowledge of the database.
#[derive(Default)]
pub(crate) struct DatabaseState {
    /// The feed with its stores and consumers. `None` until the sequencer has answered.
    pub feed: Option<FeedInfo>,
    /// The time at which `feed` was read, in ms since the Unix epoch.
    pub feed_read_ms: u64,
    /// The stores that this server cannot use.
    pub troubles: BTreeMap<StoreName, StoreTrouble>,
    /// The moment up to which the last backup is complete, in ms since the Unix epoch. `None` if there has been none.
    pub last_backup_ms: Option<u64>,
    /// The number of ranges of keys in which damage to the embedded store has cost rows.
    pub damaged_ranges: u64,
    /// The job queues whose workers this server has served, with the failures that it has recorded.
    pub queue_failures: Vec<(String, FailureCounts)>,
}

impl Monitoring {
    /// Asks the sequencer for the feed and the last backup, and updates the alarms. The server has run for `uptime`.
    ///
    /// If the sequencer does not answer, the earlier answers stay. The probe of the sequencer reports that failure.
    pub fn watch_database(&self, host: &Host, uptime: Duration) {
        let Some(setup) = self.setup.get() else { return };
        setup.alarms.update();
        if let Some(backup) = self.backup.get().map(|state| state()) {
            setup.alarms.set(AlarmInfo::BACKUP_FAILING, backup.is_failing);
            setup.alarms.set(AlarmInfo::BACKUP_DAMAGED, backup.is_damaged);
        }
        self.watch_files(host);
        let queue_failures = host.queue_failures();
        lock(&self.database).queue_failures = queue_failures;
        let (feed, last_backup) = (host.feed_info(), host.db().last_backup_ms());
        let now_ms = SystemClock::default().wall_ms();
        let mut state = lock(&self.database);
        if let Ok(feed) = feed {
            state.feed = Some(feed);
            state.feed_read_ms = now_ms;
        }
        let Ok(last_backup_ms) = last_backup else { return };
        state.last_backup_ms = last_backup_ms;
        drop(state);
        let age = last_backup_ms.map(|ms| Duration::from_millis(now_ms.saturating_sub(ms)));
        setup.alarms.set(AlarmInfo::BACKUP_OLD, is_backup_overdue(&setup.thresholds, age, uptime));
    }

    fn watch_files(&self, host: &Host) {
        let (Some(setup), Some(files)) = (self.setup.get(), host.db().local_files()) else { return };
        let volume = files.volume();
        setup.alarms.set(AlarmInfo::VOLUME_NEARLY_FULL, volume.is_some_and(|volume| volume.is_nearly_full()));
        setup.alarms.set(AlarmInfo::VOLUME_FULL, volume.is_some_and(|volume| volume.is_full()));
        let damage = files.damage();
        let is_recent = damage.found_at.is_some_and(|at| at.elapsed() < DAMAGE_ALARM_LASTS);
        setup.alarms.set(AlarmInfo::STORE_DAMAGED, is_recent || !damage.lost.is_empty());
        lock(&self.database).damaged_ranges = damage.lost.len() as u64;
    }

    /// Takes the stores that the server cannot use now, logs each new one, and updates the alarm.
    pub fn note_store_troubles(&self, troubles: &BTreeMap<StoreName, StoreTrouble>) {
        let Some(setup) = self.setup.get() else { return };
        let before = std::mem::replace(&mut lock(&self.database).troubles, troubles.clone());
        for (store, trouble) in troubles.iter().filter(|(store, _)| !before.contains_key(*store)) {
            let (store, why) = (escape(store.as_str()), escape(&trouble.why));
            tracing::warn!(%store, "this store causes the alarm store_lost: {why}");
        }
        setup.alarms.set(AlarmInfo::STORE_LOST, !troubles.is_empty());
    }
}

/// `age` is that of the last backup, or `None` if there has never been one.
fn is_backup_overdue(thresholds: &Thresholds, age: Option<Duration>, uptime: Duration) -> bool {
    let without_backup = age.or(thresholds.expects_backup.then_some(uptime));
    without_backup.zip(thresholds.backup_age).is_some_and(|(time, limit)| time > limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_backup_is_an_alarm_only_if_one_is_expected() {
        let hours = |hours: u64| Duration::from_secs(3600 * hours);
        let usual = Thresholds::default();
        assert!(!is_backup_overdue(&usual, None, hours(1000)));
        assert!(!is_backup_overdue(&usual, Some(hours(26)), hours(1000)));
        assert!(is_backup_overdue(&usual, Some(hours(27)), hours(0)));
        let expecting = Thresholds { expects_backup: true, ..usual };
        assert!(!is_backup_overdue(&expecting, None, hours(26)));
        assert!(is_backup_overdue(&expecting, None, hours(27)));
        assert!(!is_backup_overdue(&Thresholds { backup_age: None, ..expecting }, Some(hours(99)), hours(99)));
    }
}
