//! Warns of a high conflict rate, and names the change ID with the most conflicts.

use std::time::Duration;

use seriatim_core::HotId;

use crate::clock::Now;
use crate::monitoring::counts::Counts;

/// Sampling interval: 10 s.
const SAMPLE_EVERY: Duration = Duration::from_secs(10);
/// Minimum number of conflicts per interval for a warning.
const CONFLICTS_MIN: u64 = 100;
/// Minimum share of conflicts among commit attempts for a warning: 1 in 5.
const SHARE: u64 = 5;

/// The counters at the last sample.
#[derive(Default)]
pub(crate) struct HotSpot {
    /// `None` before the first sample, which only sets the baseline: the commit counter includes earlier runs.
    sampled_at: Option<Duration>,
    conflicts: u64,
    commits: u64,
}

impl HotSpot {
    /// Takes a sample if one is due. Returns whether it logged a warning.
    pub(crate) fn sample(&mut self, counts: &Counts, now: Now, hottest: impl FnOnce() -> Option<HotId>) -> bool {
        if self.sampled_at.is_some_and(|at| now.monotonic.saturating_sub(at) < SAMPLE_EVERY) {
            return false;
        }
        let (conflicts, commits) = (counts.refused[0].get(), counts.commits.get());
        let before = std::mem::replace(self, HotSpot { sampled_at: Some(now.monotonic), conflicts, commits });
        if before.sampled_at.is_none() {
            return false;
        }
        let (lost, won) = (conflicts - before.conflicts, commits.saturating_sub(before.commits));
        if lost < CONFLICTS_MIN || lost * SHARE < lost + won {
            return false;
        }
        let percent = 100 * lost / (lost + won);
        let (id, winner) = hottest().map_or((0, None), |hot| (hot.id.0, hot.label));
        warn!(
            conflicts = lost,
            percent,
            change_id = format_args!("{id:#018x}"),
            winner = winner.as_deref().unwrap_or("-"),
            "high conflict rate: `seriatim tx conflicts` lists the change IDs; use adds for a key that is only added to, \
             and otherwise `run` of a current client, which queues"
        );
        true
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::SequencerTime;

    use super::*;

    #[test]
    fn warns_from_100_conflicts_and_a_fifth_of_commits() {
        let (counts, mut spot) = (Counts::default(), HotSpot::default());
        let mut after = |s, lost, won| {
            counts.refused[0].add(lost);
            counts.commits.add(won);
            let now = Now { wall_ms: 1, sequencer: SequencerTime(1), monotonic: Duration::from_secs(s) };
            spot.sample(&counts, now, || None)
        };
        assert!(!after(0, 500, 1_000_000), "the first sample is the baseline");
        assert!(after(10, 100, 400));
        assert!(!after(15, 1000, 0), "not yet");
        assert!(after(20, 0, 0), "those of the last ten seconds");
        assert!(!after(30, 100, 401));
        assert!(!after(40, 99, 0));
    }
}
