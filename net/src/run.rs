//! A run: the period in which one decided state serves, from a start or an election to a stop, a crash or a step-down.
//!
//! A run begins by logging its start mark, which reserves the first pointer window. Recovery does that for a standalone
//! server, and the group commit for a newly elected leader.

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::event::Event;
use seriatim_core::{
    CommitNumber, Limits, Published, Publisher, RecoveredConflicts, Resume, Snapshot, WritePointer, resume_with,
};
use seriatim_wal::Stamp;

use crate::clock::Now;

/// How far ahead of the clock the window of durable pointers reaches while pointers are asked for: 2 s, or more on a slow disk.
pub const WINDOW_MS: u64 = 2_000;
/// How far ahead it reaches while nobody asks: 30 s, so that an idle sequencer writes four times a minute.
pub const WINDOW_IDLE_MS: u64 = 30_000;

/// The decided state of one run, and what it begins with.
pub(crate) struct Run {
    pub(crate) publisher: Publisher,
    pub(crate) snapshot: Arc<Snapshot>,
    /// The first pointer that its mark names; `None` if it left no mark.
    pub(crate) first: Option<WritePointer>,
    /// Nobody decides here: this is what commits will be checked against when somebody does.
    pub(crate) following: Option<RecoveredConflicts>,
}

/// What a run leaves in the log before it serves anybody: that it began, and how far its first pointers may go.
#[derive(Clone, Copy)]
pub(crate) struct Mark {
    boot: u64,
    pub(crate) first: WritePointer,
    window_end: WritePointer,
    /// When `window_end` was chosen, in monotonic time.
    made_at: Duration,
}

impl Mark {
    pub(crate) fn new(published: &Published, boot: u64, now: Now) -> Mark {
        let first = WritePointer(published.first_free().0.max(WritePointer::at_ms(now.wall_ms).0).max(1));
        let window_end = WritePointer::at_ms(now.wall_ms.max(first.ms_since_epoch()) + WINDOW_MS);
        Mark { boot, first, window_end, made_at: now.monotonic }
    }

    pub(crate) fn events(&self, now: Now) -> Vec<Event> {
        vec![Event::Start { boot: self.boot, first: self.first, time: now.sequencer }, self.window()]
    }

    pub(crate) fn window(&self) -> Event {
        Event::Window { end: self.window_end }
    }

    /// The disk took as long over this as the window lasts.
    pub(crate) fn is_short(&self, now: Now) -> bool {
        self.window_end < WritePointer::at_ms(now.wall_ms + WINDOW_MS / 2)
    }

    /// The same with a window that is open for whoever comes first; once that is in the log.
    pub(crate) fn with_longer_window(&self, now: Now) -> Mark {
        let ahead_ms = window_ms(now.monotonic.saturating_sub(self.made_at));
        Mark { window_end: WritePointer::at_ms(now.wall_ms + ahead_ms), made_at: now.monotonic, ..*self }
    }

    /// The mark is durable: from `next` on pointers are handed out.
    pub(crate) fn serve(&self, published: &mut Published, limits: Limits, history: RecoveredConflicts) -> Run {
        let snapshot = published.next_snapshot();
        let resume = Resume {
            next: self.first,
            window_end: self.window_end,
            csn: published.csn(),
            index_floor: CommitNumber(0),
            snapshot: snapshot.clone(),
            open: published.open().copied().collect(),
            batches: published.batches_after(WritePointer(0)).map(|(tx, kept)| (tx, kept.batch.clone())).collect(),
        };
        let (_, publisher) = resume_with(limits, resume, history);
        Run { publisher, snapshot, first: Some(self.first), following: None }
    }
}

/// A run in which nobody decides anything here.
#[cfg(feature = "cluster")]
pub(crate) fn idle(published: &mut Published, history: RecoveredConflicts) -> Run {
    let limits = idle_limits();
    let snapshot = published.next_snapshot();
    // A window without a pointer in it.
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
    Run { publisher, snapshot, first: None, following: Some(history) }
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

/// What a group says about itself.
pub(crate) fn stamp(csn_before: CommitNumber, commits: u64, now: Now) -> Stamp {
    Stamp {
        token: 0,
        first_csn: csn_before.0 + 1,
        commits: csn_before.0 + commits,
        commit_time_ms: now.wall_ms,
        sequencer_time_ms: now.sequencer.0,
    }
}
