//! Detects operations that hang or are slow instead of failing, such as the writes of a log.

use std::time::Duration;

use seriatim_wal::{Log, Storage};

/// An operation that has taken this long is stalled: 1 s.
pub const STALLED_AFTER: Duration = Duration::from_secs(1);
/// A longer gap between two samples counts as this much: the process was paused, and its I/O threads with it.
const GAP_MAX: Duration = Duration::from_millis(250);
/// A slow operation that no other one follows stops counting as a stall after this time.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// One sample of operations that run one after the other.
#[derive(Clone, Copy, Default, Debug)]
pub struct Activity {
    /// A number that changes whenever an operation completes.
    pub completed: u64,
    /// Whether an operation is under way.
    pub is_pending: bool,
}

impl Activity {
    /// The writes of a log, including the wait for its next segment. A full disk is not a stall: it has its own error.
    pub fn of_log<S: Storage>(log: &Log<S>) -> Activity {
        let stats = log.stats();
        let is_pending = log.is_in_flight() || (log.open_len() > 0 && !stats.segment_shortage);
        Activity { completed: stats.groups + stats.closing_groups, is_pending }
    }
}

/// Times operations from samples, which the caller takes at least four times a second.
#[derive(Default, Debug)]
pub struct StallDetector {
    activity: Activity,
    sampled_at: Duration,
    /// For how long `activity` has been unchanged.
    unchanged: Duration,
    latency: Duration,
}

impl StallDetector {
    /// Records a sample. `now` is monotonic time.
    pub fn sample(&mut self, activity: Activity, now: Duration) {
        self.unchanged += now.saturating_sub(self.sampled_at).min(GAP_MAX);
        let has_completed = activity.completed != self.activity.completed;
        if has_completed {
            self.latency = self.pending_for();
        }
        if has_completed || activity.is_pending != self.activity.is_pending {
            if !self.is_stalled() && self.latency >= STALLED_AFTER && !has_completed {
                // The stall ended by idleness, and the next operation must not bring it back by starting.
                self.latency = Duration::ZERO;
            }
            self.unchanged = Duration::ZERO;
        }
        (self.activity, self.sampled_at) = (activity, now);
    }

    /// Age of the operation under way; zero if there is none.
    pub fn pending_for(&self) -> Duration {
        if self.activity.is_pending { self.unchanged } else { Duration::ZERO }
    }

    /// Duration of the last completed operation.
    pub fn latency(&self) -> Duration {
        self.latency
    }

    /// True from the moment an operation has taken [`STALLED_AFTER`] until a later one is quicker or none has run for 5 s.
    /// A run of slow operations is therefore one stall.
    pub fn is_stalled(&self) -> bool {
        !self.is_idle() && self.pending_for().max(self.latency) >= STALLED_AFTER
    }

    /// True when no operation has run for 5 s.
    pub fn is_idle(&self) -> bool {
        !self.activity.is_pending && self.unchanged >= IDLE_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples the same activity every 100 ms, and returns how many of the samples were stalled.
    fn stalled(detector: &mut StallDetector, completed: u64, is_pending: bool, samples: usize) -> usize {
        let sample = |_: &usize| {
            detector.sample(Activity { completed, is_pending }, detector.sampled_at + Duration::from_millis(100));
            detector.is_stalled()
        };
        (0..samples).filter(sample).count()
    }

    #[test]
    fn slow_operations_are_one_stall_until_a_quick_one() {
        let detector = &mut StallDetector::default();
        assert_eq!(stalled(detector, 0, true, 20), 10);
        assert_eq!(stalled(detector, 1, true, 20), 20);
        assert_eq!(stalled(detector, 2, true, 1), 1);
        assert_eq!(stalled(detector, 3, true, 9), 0);
    }

    #[test]
    fn idleness_ends_a_stall() {
        let detector = &mut StallDetector::default();
        stalled(detector, 0, true, 20);
        assert_eq!(stalled(detector, 1, false, 60), 50);
        assert_eq!(stalled(detector, 1, true, 9), 0);
    }

    #[test]
    fn paused_process_is_not_a_stall() {
        let detector = &mut StallDetector::default();
        stalled(detector, 0, true, 1);
        detector.sample(detector.activity, Duration::from_secs(60));
        assert!(!detector.is_stalled());
    }
}
