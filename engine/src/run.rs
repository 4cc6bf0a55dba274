//! A run: the period in which one decided state serves, from a start or an election to a stop, a crash or a step-down.
//!
//! A run begins by logging its start mark, which reserves the first pointer window. Recovery does that for a standalone
//! server, and the group commit for a newly elected leader.

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::event::Event;
use seriatim_core::feed::Timeline;
use seriatim_core::{
    CommitNumber, Limits, Published, Publisher, RecoveredConflicts, Resume, Snapshot, Terms, WritePointer, resume_with,
};
use seriatim_wal::Stamp;

use crate::clock::Now;
use crate::options::Options;

/// How far the pointer window reaches ahead of the clock while pointers are in demand: 2 s, or more on a slow disk.
pub const WINDOW_MS: u64 = 2_000;
/// How far the pointer window of an idle sequencer without feeds reaches: 30 s, so that it writes four times a minute.
pub const WINDOW_IDLE_MS: u64 = 30_000;

/// The decided state of one run, and its first snapshot.
pub(crate) struct Run {
    pub(crate) publisher: Publisher,
    pub(crate) snapshot: Arc<Snapshot>,
    /// The first pointer of its start mark; `None` for a follower, which logs no mark.
    pub(crate) first: Option<WritePointer>,
    /// On a follower, the conflict index that it will use as leader.
    pub(crate) following: Option<RecoveredConflicts>,
}

/// The events that a run logs before it serves: its start, its first pointer window and its terms.
#[derive(Clone, Copy)]
pub struct StartMark {
    boot: u64,
    pub(crate) first: WritePointer,
    window_end: WritePointer,
    /// When `window_end` was chosen, in monotonic time.
    made_at: Duration,
}

impl StartMark {
    /// The mark of the run that follows `published`. Its boot token comes from `random`, which is not 0.
    pub(crate) fn new(published: &Published, random: u64, now: Now) -> StartMark {
        let kept = if published.feeds().is_empty() { 0 } else { Timeline::BOOT_BITS };
        let boot = ((published.boot() & kept) | (random & !kept)).max(1);
        let first_ms = published.first_free().ms_since_epoch().max(now.wall_ms);
        let at_offset = WritePointer::at_ms(first_ms).0 + published.feeds().pointer_offset();
        let first = WritePointer(published.first_free().0.max(at_offset).max(1));
        let window_end = WritePointer::at_ms(first_ms + WINDOW_MS);
        StartMark { boot, first, window_end, made_at: now.monotonic }
    }

    /// The same mark for a run that starts new timelines. It keeps no bit of the boot token before it.
    pub(crate) fn on_new_timelines(self, random: u64) -> StartMark {
        StartMark { boot: random, ..self }
    }

    /// The events to log, as one group.
    pub(crate) fn events(&self, published: &Published, options: &Options, now: Now) -> Vec<Event> {
        let terms = Terms {
            timeout_ms: options.limits.short_timeout_ms,
            snapshot_age_ms: options.snapshot_age_ms.into(),
            write_delay_ms: options.write_delay_ms,
        };
        let mut events = vec![Event::Start { boot: self.boot, first: self.first, time: now.sequencer }, self.window()];
        events.extend(published.terms_events(self.boot, terms, now.wall_ms));
        events
    }

    /// The event that reserves the first pointer window.
    pub fn window(&self) -> Event {
        Event::Window { end: self.window_end }
    }

    /// Whether logging the mark took so long that less than half of a normal window is left.
    pub fn is_short(&self, now: Now) -> bool {
        self.window_end < WritePointer::at_ms(now.wall_ms + WINDOW_MS / 2)
    }

    /// The same mark with a window sized for that slow write. It is valid once the new window is in the log.
    pub fn with_longer_window(&self, now: Now) -> StartMark {
        let ahead_ms = window_ms(now.monotonic.saturating_sub(self.made_at));
        StartMark { window_end: WritePointer::at_ms(now.wall_ms + ahead_ms), made_at: now.monotonic, ..*self }
    }

    /// Builds the run's decided state. The mark must be durable.
    pub(crate) fn serve(&self, published: &mut Published, limits: Limits, conflicts: RecoveredConflicts) -> Run {
        let snapshot = published.next_snapshot();
        let resume = Resume {
            next: self.first,
            window_end: self.window_end,
            csn: published.csn(),
            index_floor: CommitNumber(0),
            snapshot: snapshot.clone(),
            open: published.iter_open().collect(),
            batches: published.batches_after(WritePointer(0)).map(|(tx, kept)| (tx, kept.batch.clone())).collect(),
        };
        let (sequencer, publisher) = resume_with(limits, resume, conflicts);
        sequencer.set_pointer_offset(published.feeds().pointer_offset());
        Run { publisher, snapshot, first: Some(self.first), following: None }
    }
}

/// A follower's run, whose sequencer decides nothing.
#[cfg(feature = "cluster")]
pub(crate) fn idle(published: &mut Published, conflicts: RecoveredConflicts) -> Run {
    let limits = idle_limits();
    let snapshot = published.next_snapshot();
    // An empty pointer window.
    let next = published.first_free().max(WritePointer(1));
    let resume = Resume {
        next,
        window_end: next,
        csn: published.csn(),
        index_floor: CommitNumber(0),
        snapshot: snapshot.clone(),
        open: Vec::new(),
        batches: Vec::new(),
    };
    let nothing = RecoveredConflicts::new(&limits, published.csn());
    let (_, publisher) = resume_with(limits, resume, nothing);
    Run { publisher, snapshot, first: None, following: Some(conflicts) }
}

#[cfg(feature = "cluster")]
pub(crate) fn idle_limits() -> Limits {
    Limits {
        open_max: 1,
        conflict_index_bytes: 64,
        large_pages: false,
        event_ring_slots: 2,
        winners: 1,
        ..Limits::default()
    }
}

/// Length of the pointer window when a group takes `sync` to become durable. The window is renewed when half of it is left,
/// and that half has to outlast the group in flight and the renewal's own group, even if both take twice as long.
pub(crate) fn window_ms(sync: Duration) -> u64 {
    (sync.as_millis() as u64 * 8).clamp(WINDOW_MS, WINDOW_IDLE_MS)
}

/// The commit numbers and times for a group's header.
pub(crate) fn stamp(csn_before: CommitNumber, commits: u64, now: Now) -> Stamp {
    Stamp {
        token: 0,
        first_csn: csn_before.0 + 1,
        commits: csn_before.0 + commits,
        commit_time_ms: now.wall_ms,
        sequencer_time_ms: now.sequencer.0,
    }
}
