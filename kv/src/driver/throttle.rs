//! Slows the commits of a process down to what its embedded store can take, by a short pause after each commit.
//!
//! | while | commits are limited to |
//! |---|---|
//! | the store is behind | a little less than the speed at which the store takes them |
//! | the store frees space on a nearly full volume | a rate at which the remaining room would last for a minute |
//! | old versions crowd the volume | the rate at which all can be [held back](crate::replication::feed::holdback) |
//! | commits replace rows in a store that exceeds the memory, and the tail is small | the same rate |
//!
//! Commits that exceed the memory for held entries become versions. Each version reads the row that it replaces, and takes
//! space until it is removed. So a little more load would get much less done.

use std::sync::Mutex;
use std::time::Duration;

use seriatim_core::ChangeSet;

use crate::lock;
use crate::replication::feed::entry::Decoded;
use crate::replication::prepared::Prepared;
use crate::store::partitions::{Crowding, Intake};

/// The time for which an entry is held back, with a margin.
const HELD_BACK_FOR: Duration = Duration::from_secs(2);
/// An entry with adds is held back for longer, and its folds take room too.
const WEIGHT_WITH_ADDS: usize = 2;
/// With this much memory for held entries, the limit of their rate would keep a fast machine from using its processors.
const AMPLE_ROOM_BYTES: u64 = 64 << 20;
/// A store that is behind gets this much more time than it needs, and so catches up.
const CATCH_UP_FACTOR: f64 = 1.25;
/// Commits may be ahead of their rate by this time, so that a caller's own work counts as a pause.
const CREDIT: Duration = Duration::from_millis(250);
/// The longest pause after one commit, which must stay well below a client's timeout.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The size of one or more commits.
#[derive(Clone, Copy, Default)]
pub(super) struct Committed {
    entry_bytes: usize,
    /// Their memory while they are held back.
    held_bytes: usize,
}

impl Committed {
    #[inline]
    pub fn with(self, commit: &Prepared) -> Committed {
        let ChangeSet { writes, marks, .. } = &commit.changes;
        // Most marks are those of adds.
        let weight = if marks.is_empty() { 1 } else { WEIGHT_WITH_ADDS };
        let held_bytes = weight * Decoded::bytes_of(commit.entry.len(), writes.len() + marks.len());
        Committed { entry_bytes: self.entry_bytes + commit.entry.len(), held_bytes: self.held_bytes + held_bytes }
    }
}

/// The time that commits cost in a store. `room_bytes` is the memory for the entries that are held back.
#[inline]
pub(super) fn cost_of(committed: Committed, intake: Intake, crowding: Crowding, room_bytes: u64) -> Option<Duration> {
    let must_hold_back = crowding == Crowding::Severe || (intake.replaces_cold_rows && room_bytes < AMPLE_ROOM_BYTES);
    let seconds_per_byte = (CATCH_UP_FACTOR * intake.seconds_per_byte).max(intake.purge_seconds_per_byte);
    if !must_hold_back && seconds_per_byte == 0.0 {
        return None;
    }
    let share_of_room = if must_hold_back { committed.held_bytes as f64 / room_bytes.max(1) as f64 } else { 0.0 };
    let held_seconds = HELD_BACK_FOR.as_secs_f64() * share_of_room;
    let applied_seconds = seconds_per_byte * committed.entry_bytes as f64;
    Some(Duration::from_secs_f64(held_seconds.max(applied_seconds).min((CREDIT + PAUSE_MAX).as_secs_f64())))
}

#[derive(Default)]
pub(super) struct Throttle {
    /// The time at which the costs of all commits so far are paid, plus [`CREDIT`].
    paid_at: Mutex<Duration>,
}

impl Throttle {
    /// The pause after commits of this cost.
    pub fn pause_after(&self, cost: Duration, now: Duration) -> Duration {
        let mut paid_at = lock(&self.paid_at);
        *paid_at = (now.max(*paid_at) + cost).min(now + CREDIT + PAUSE_MAX);
        paid_at.saturating_sub(now + CREDIT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_commits_share_one_rate() {
        let throttle = Throttle::default();
        let ms = Duration::from_millis;
        let pause_ms = |cost_ms, now_ms| throttle.pause_after(ms(cost_ms), ms(now_ms)).as_millis();
        assert_eq!([pause_ms(200, 0), pause_ms(300, 0), pause_ms(250, 400)], [0, 250, 100]);
        assert_eq!([pause_ms(300, 9_000), pause_ms(50_000, 9_000)], [50, 2_000]);
    }

    #[test]
    fn commit_costs_the_longer_of_both_times() {
        let committed = Committed { entry_bytes: 1 << 19, held_bytes: 1 << 20 };
        let cost_ms = |mib_per_second: f64, replaces_cold_rows, crowding, room_mib: u64| {
            let intake = Intake {
                seconds_per_byte: 1.0 / f64::from(1 << 20) / mib_per_second,
                replaces_cold_rows,
                ..Intake::default()
            };
            cost_of(committed, intake, crowding, room_mib << 20).map(|cost| cost.as_millis())
        };
        let in_step = f64::INFINITY;
        assert_eq!([cost_ms(in_step, false, Crowding::Some, 8), cost_ms(in_step, true, Crowding::None, 64)], [None; 2]);
        assert_eq!(
            [cost_ms(in_step, false, Crowding::Severe, 8), cost_ms(64.0, true, Crowding::None, 8)],
            [Some(250); 2]
        );
        assert_eq!(cost_ms(1.0, true, Crowding::None, 8), Some(625));
        let purging = Intake { purge_seconds_per_byte: 1.0 / f64::from(1 << 20), ..Intake::default() };
        assert_eq!(cost_of(committed, purging, Crowding::None, 64 << 20), Some(Duration::from_millis(500)));
    }
}
