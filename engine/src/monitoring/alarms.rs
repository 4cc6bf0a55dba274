//! Derives the active alarms from the metrics, and logs when one is raised or cleared.

use std::time::Duration;

use seriatim_quorum::{Activity, StallDetector};
use seriatim_wire::{Alarm, AlarmInfo, Alarms};

use crate::clock::Now;
use crate::monitoring::counts::Counts;

/// Warning period before a certificate expires: 14 days.
const RENEW_WITHIN_S: u64 = 14 * 24 * 3600;
/// How long the alarm for a panic stays active: a day.
const PANIC_ALARM_MS: u64 = 24 * 3600 * 1000;
/// Time without a leader that counts as a lost quorum: 3 s. With a majority present, an election takes less.
const LEADERLESS_MS: u64 = 3_000;
/// Age at which an open transaction raises an alarm: an hour.
const OLD_MS: u64 = 3600 * 1000;

/// An alarm that is active while an operation hangs or is slow.
pub struct StallAlarm {
    alarm: AlarmInfo,
    detector: StallDetector,
}

impl StallAlarm {
    /// For the writes of the local log.
    pub fn of_disk() -> StallAlarm {
        StallAlarm::new(AlarmInfo::DISK_STALLED)
    }

    /// Raises `alarm` during a stall.
    pub fn new(alarm: AlarmInfo) -> StallAlarm {
        StallAlarm { alarm, detector: StallDetector::default() }
    }

    /// Records a sample, raises or clears the alarm, and logs the start and the end of a stall.
    pub fn report(&mut self, activity: Activity, now: Duration, counts: &Counts) {
        let (alarm, was_stalled) = (self.alarm, self.detector.is_stalled());
        self.detector.sample(activity, now);
        counts.swap_alarm(alarm, self.detector.is_stalled());
        match (was_stalled, self.detector.is_stalled()) {
            (false, true) => warn!(alarm = alarm.name(), "{alarm}; {}", alarm.next_step()),
            (true, false) => warn!(alarm = alarm.name(), "the stall is over"),
            _ => {}
        }
    }
}

/// Updates the active alarms and logs the changes.
pub fn update(counts: &Counts, now: Now) {
    let active = active(counts, now.wall_ms);
    if active.0 != counts.alarms.get() {
        Alarm::ALL.into_iter().for_each(|alarm| set(counts, alarm.into(), active.has(alarm)));
    }
}

/// Raises or clears an alarm, and logs a change.
pub fn set(counts: &Counts, alarm: AlarmInfo, is_active: bool) {
    match (counts.swap_alarm(alarm, is_active), is_active) {
        (false, true) => error!(alarm = alarm.name(), "{alarm}; {}", alarm.next_step()),
        (true, false) => info!(alarm = alarm.name(), "cleared: {alarm}"),
        _ => {}
    }
}

fn active(counts: &Counts, wall_ms: u64) -> Alarms {
    let (until, now_s) = (counts.certificate_until_s.get(), wall_ms / 1000);
    let panicked = counts.panicked_ms.get();
    // Each `StallAlarm` maintains its own bit.
    let stalls = Alarm::ALL.into_iter().fold(Alarms(counts.alarms.get()), |rest, alarm| rest.set(alarm.into(), false));
    stalls
        .with(Alarm::DiskFull, counts.log_shortage.get() == 1 && !stalls.contains(AlarmInfo::DISK_FAILING))
        .with(Alarm::NoQuorum, counts.leaderless_ms.get() > LEADERLESS_MS)
        .with(Alarm::CertificateExpired, until > 0 && until <= now_s)
        .with(Alarm::CertificateExpires, until > now_s && until - now_s < RENEW_WITHIN_S)
        .with(Alarm::Panicked, panicked > 0 && wall_ms.saturating_sub(panicked) < PANIC_ALARM_MS)
        .with(Alarm::OldTransaction, counts.oldest_ms.get() > OLD_MS)
        .with(Alarm::BatchesQuarantined, counts.batches_aside.get() > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    fn raised(set: impl FnOnce(&Counts)) -> Vec<Alarm> {
        let counts = Counts::default();
        set(&counts);
        active(&counts, NOW_MS).iter().collect()
    }

    #[test]
    fn alarms_are_raised_exactly_at_their_thresholds() {
        let now_s = NOW_MS / 1000;
        assert_eq!(raised(|_| ()), []);
        assert_eq!(raised(|counts| counts.log_shortage.set(1)), [Alarm::DiskFull]);
        assert_eq!(raised(|counts| counts.leaderless_ms.set(LEADERLESS_MS)), []);
        assert_eq!(raised(|counts| counts.leaderless_ms.set(LEADERLESS_MS + 1)), [Alarm::NoQuorum]);
        let certificate = |until| move |counts: &Counts| counts.certificate_until_s.set(until);
        assert_eq!(raised(certificate(now_s)), [Alarm::CertificateExpired]);
        assert_eq!(raised(certificate(now_s + 1)), [Alarm::CertificateExpires]);
        assert_eq!(raised(certificate(now_s + RENEW_WITHIN_S)), []);
        assert_eq!(raised(|counts| counts.panicked_ms.set(NOW_MS - 1)), [Alarm::Panicked]);
        assert_eq!(raised(|counts| counts.panicked_ms.set(NOW_MS - PANIC_ALARM_MS)), []);
        assert_eq!(raised(|counts| counts.oldest_ms.set(OLD_MS + 1)), [Alarm::OldTransaction]);
        assert_eq!(raised(|counts| counts.batches_aside.set(1)), [Alarm::BatchesQuarantined]);
    }
}
