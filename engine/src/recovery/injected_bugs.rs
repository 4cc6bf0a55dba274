//! Injected bugs of recovery; see [`crate::testing`].

use seriatim_core::event::Event;
use seriatim_core::{CommitNumber, RecoveredConflicts, WritePointer};
use seriatim_wal::{Recovered, Storage};

use super::{Ready, Replayed, conflict_floor, index_commits_after, open, recover, replay};
use crate::clock::{Clock, Times};
use crate::failure::StartError;
use crate::history::History;
use crate::options::Options;
use crate::run::StartMark;
use crate::testing::{BugFlags, Bugs};

/// Runs the steps of [`recover`], and tampers with the state between them.
pub fn recover_with_bugs<S: Storage>(
    storage: S,
    options: &Options,
    clock: &impl Clock,
    bugs: &Bugs,
) -> Result<Ready<S>, StartError> {
    let on = &bugs.on;
    if !(on.history_forgotten || on.image_without_floor || on.unaccounted_visible || on.window_reused) {
        return recover(storage, options, clock, bugs.shadow_replay);
    }
    let mut opened = open(storage, options, clock, bugs.shadow_replay, &|log, history| {
        replay_with_bugs(log, history, options, clock, on)
    })?;
    #[cfg(feature = "cluster")]
    if super::member::is_member(&opened.replayed, options)? {
        return super::member::start_as_follower(opened, options, clock);
    }
    let published = &opened.replayed.published;
    if on.unaccounted_visible && !published.stopped_cleanly() {
        // The crash is made to look like a clean stop.
        let now = Times::start(clock, published.time()).look(clock);
        let next = StartMark::new(published, opened.boot, now).first;
        opened.write_group(&[Event::Stop { next }], now, options)?;
    }
    let (mut mark, mut times) = opened.write_mark(options, clock)?;
    if on.window_reused {
        mark.first = WritePointer::at_ms(times.look(clock).wall_ms);
    }
    opened.into_ready(mark, times, options)
}

/// Replays the log, then replaces the conflict index with one that lacks its floor or its commits.
fn replay_with_bugs(
    log: &Recovered,
    history: &History,
    options: &Options,
    clock: &impl Clock,
    on: &BugFlags,
) -> Result<Replayed, StartError> {
    let mut replayed = replay(log, history, options, clock, |_| ())?;
    let floor = conflict_floor(&replayed.published, CommitNumber(replayed.report.image.unwrap_or(0)));
    replayed.conflicts =
        RecoveredConflicts::new(&options.limits, if on.image_without_floor { CommitNumber(0) } else { floor });
    if !on.history_forgotten && floor < replayed.published.csn() {
        index_commits_after(floor, log, &mut replayed.conflicts)?;
    }
    Ok(replayed)
}
