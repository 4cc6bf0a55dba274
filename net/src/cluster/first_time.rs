//! The time at which a new leader continues the log.
//!
//! It inherits the time of the previous leader, whatever its own clock shows. If every member that it hears was stopped since, it
//! has to learn from their wall clocks how long that took. In doubt it takes the earlier time, which expires nothing early.

use std::time::Duration;

use seriatim_engine::{PAUSE_MS_MAX, STEP_MS_MAX};
use seriatim_quorum::raft::Raft;
use seriatim_wal::Storage;

/// Wait for the remaining voters, one of which may still have the previous leader's time: 1 s.
const WAIT_IF_CLOCKS_AGREE: Duration = Duration::from_secs(1);
/// Wait for the remaining voters while their clocks would decide between different ones: 10 s.
const WAIT_IF_CLOCKS_DIFFER: Duration = Duration::from_secs(10);
const DAY_MS: u64 = 24 * 3_600_000;

/// The time, in ms since the Unix epoch, of a member that has been ready to lead for `waited`. `None` while it waits for voters.
pub(super) fn choose<S: Storage>(
    member: &Raft<S>,
    accepts_clock: bool,
    waited: Duration,
    now: Duration,
) -> Option<u64> {
    let committed_ms = member.last_commit_time_ms();
    if let Some(inherited_ms) = member.inherited_time_ms(now) {
        return Some(inherited_ms.max(committed_ms));
    }
    let (earliest_ms, latest_ms) = member.majority_clock_ms(now).into_inner();
    let first_ms = earliest_ms.max(committed_ms);
    let wait = if member.knows_all_clocks() {
        Duration::ZERO
    } else if latest_ms.saturating_sub(first_ms) > STEP_MS_MAX {
        WAIT_IF_CLOCKS_DIFFER
    } else if first_ms - committed_ms > STEP_MS_MAX {
        WAIT_IF_CLOCKS_AGREE
    } else {
        Duration::ZERO
    };
    if waited < wait {
        return None;
    }
    let downtime_ms = first_ms - committed_ms;
    if committed_ms != 0 && downtime_ms > PAUSE_MS_MAX && !accepts_clock {
        tracing::error!(
            "the members' clocks are {} days ahead of the log, whose time continues without them: correct them, or if they are \
             right, stop all members and start them once with --accept-clock",
            downtime_ms / DAY_MS
        );
        return Some(committed_ms);
    }
    Some(first_ms)
}
