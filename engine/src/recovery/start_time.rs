//! The time at which a run starts, after the log has been silent for a while.
//!
//! A start cannot tell a long pause from a clock that has jumped ahead, and it refuses neither. Following a wrong clock is permanent:
//! pointers never decrease, and values expire by them. Not following a right one dates commits in the past, and keeps values beyond
//! their time to live. So the likelier cause decides. Up to [`PAUSE_MS_MAX`] the gap is a pause. A longer one is treated as a step of the
//! clock during a run: time goes on from the log, so the clock can still be corrected.

use seriatim_core::SequencerTime;

use crate::clock::{Clock, PAUSE_MS_MAX, START_AHEAD_MS_MAX, STEP_MS_MAX, Times};
use crate::options::Options;

const DAY_MS: u64 = 24 * 3_600_000;

/// Where the wall time of a run starts.
#[derive(Clone, Copy)]
pub(super) enum StartTime {
    Clock,
    /// At the last durable time, in ms since the Unix epoch.
    Log(u64),
}

impl StartTime {
    /// Compares the clock with the last durable time, and notes what the operator should know.
    pub fn choose(last_ms: u64, clock_ms: u64, options: &Options, notes: &mut Vec<String>) -> StartTime {
        // A new log has no durable time.
        if last_ms == 0 {
            return StartTime::Clock;
        }
        let (behind_ms, ahead_ms) = (last_ms.saturating_sub(clock_ms), clock_ms.saturating_sub(last_ms));
        let days = ahead_ms / DAY_MS;
        if behind_ms > STEP_MS_MAX {
            let seconds = behind_ms / 1_000;
            warn!(
                "the clock is {seconds} s behind the log, so values may expire late: correct the clock if it is wrong"
            );
            notes.push(format!("the clock is {seconds} s behind the last durable time; pointers do not go back to it"));
        } else if ahead_ms > PAUSE_MS_MAX && !options.accept_clock {
            error!(
                "the clock is {days} days ahead of the last durable time, so commits are dated from that time on, and values \
                 expire late: correct the clock. If it is right, run `seriatim serve --accept-clock` or `seriatim tables serve \
                 --accept-clock` once, or call Db::open_accepting_clock"
            );
            notes.push(format!("the clock is {days} days ahead of the last durable time; pointers do not jump to it"));
            return StartTime::Log(last_ms);
        } else if ahead_ms > START_AHEAD_MS_MAX {
            warn!("the log was last written {days} days ago by this clock, and pointers go on from now");
        }
        StartTime::Clock
    }

    /// The times of the run. Sequencer time continues from `sequencer`.
    pub fn times(self, clock: &impl Clock, sequencer: SequencerTime) -> Times {
        match self {
            StartTime::Clock => Times::start(clock, sequencer),
            StartTime::Log(last_ms) => Times::start(clock, sequencer).slewing_from(last_ms),
        }
    }
}
