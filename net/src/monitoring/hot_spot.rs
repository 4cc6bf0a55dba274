//! A warning when transactions lose much of their work to conflicts, with the change id that most of them are about.

use std::time::Duration;

use seriatim_core::HotId;

use crate::clock::Now;
use crate::monitoring::counts::Counts;

/// How often it is looked: 10 s.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// Fewer conflicts than this in that time are worth no line.
const CONFLICTS_MIN: u64 = 100;
/// Nor are those that are less than this share of the commits: 1 in 5.
const SHARE: u64 = 5;

/// What was counted at the last look.
#[derive(Default)]
pub(crate) struct HotSpot {
    /// The first look finds what the store has committed in its life, and nothing of now.
    looked_at: Option<Duration>,
    conflicts: u64,
    commits: u64,
}

impl HotSpot {
    /// Looks, if it is time, and says what it finds. True if there was something to say.
    pub(crate) fn look(&mut self, counts: &Counts, now: Now, hottest: impl FnOnce() -> Option<HotId>) -> bool {
        if self.looked_at.is_some_and(|at| now.monotonic.saturating_sub(at) < LOOK_EVERY) {
            return false;
        }
        let (conflicts, commits) = (counts.refused[0].get(), counts.commits.get());
        let before = std::mem::replace(self, HotSpot { looked_at: Some(now.monotonic), conflicts, commits });
        if before.looked_at.is_none() {
            return false;
        }
        let (lost, won) = (conflicts - before.conflicts, commits.saturating_sub(before.commits));
        if lost < CONFLICTS_MIN || lost * SHARE < lost + won {
            return false;
        }
        let percent = 100 * lost / (lost + won);
        let (id, winner) = hottest().map_or((0, None), |hot| (hot.id.0, hot.label));
        tracing::warn!(
            conflicts = lost,
            percent,
            change_id = format_args!("{id:#018x}"),
            winner = winner.as_deref().unwrap_or("-"),
            "commits are lost to conflicts: `seriatim tx conflicts` tells over which keys"
        );
        true
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::SequencerTime;

    use super::*;

    #[test]
    fn it_is_said_when_a_fifth_of_the_commits_is_lost_and_not_for_a_few() {
        let (counts, mut spot) = (Counts::default(), HotSpot::default());
        let mut after = |s, lost, won| {
            counts.refused[0].add(lost);
            counts.commits.add(won);
            let now = Now { wall_ms: 1, sequencer: SequencerTime(1), monotonic: Duration::from_secs(s) };
            spot.look(&counts, now, || None)
        };
        assert!(!after(0, 500, 1_000_000), "what was before");
        assert!(after(10, 100, 400));
        assert!(!after(15, 1000, 0), "not yet");
        assert!(after(20, 0, 0), "those of the last ten seconds");
        assert!(!after(30, 100, 401));
        assert!(!after(40, 99, 0));
    }
}
