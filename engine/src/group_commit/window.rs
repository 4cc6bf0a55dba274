//! The pointer window, which the log reserves ahead of the clock so that begins need no sync.
//!
//! A crash skips the rest of the window. Values expire by write pointers, so a sequencer with a feed never takes the long
//! window of an idle sequencer. It *rests* instead: it lets its window run out, and writes nothing. The
//! next caller that needs a pointer then waits for one sync.
//!
//! Values must also still expire after a run whose clock was ahead. So in a sequencer with a
//! feed, pointers that are over 5 min ahead of the clock go on at 99 % of real time. They then stay ahead of the dates
//! of commits for a hundred times as long as their lead.

use std::time::Duration;

use seriatim_core::event::Event;
use seriatim_core::{Published, Publisher, WritePointer};

use crate::clock::Now;
use crate::run::{WINDOW_IDLE_MS, WINDOW_MS, window_ms};

/// A pointer counter more than 60 s ahead of the clock gets only a minimal window.
const COUNTER_AHEAD_MS_MAX: u64 = 60_000;
/// The window of a counter that is too far ahead: 100 ms, which at a million pointers a millisecond is plenty.
const WINDOW_AHEAD_MS: u64 = 100;
/// Time without a request for pointers after which the sequencer counts as idle: 5 s.
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// How often a resting sequencer renews its window all the same. The log then shows for how long the sequencer has run,
/// by which the history expires. A forced new cluster skips this much time more (`recovery/member.rs`).
pub(crate) const RENEWAL_AT_REST_EVERY_MS: u64 = 180_000;
/// The lead of the counter over the clock from which a [`Pace`] begins: 5 min. Crashes and restores leave less.
const PACED_LEAD_MS_MIN: u64 = 300_000;
/// A [`Pace`] is slower than real time by one part in this many, so that the clock catches up in the end.
const PACE_LOSS_DIVISOR: u64 = 100;

/// A stand-in for a clock that is far behind the pointer counter, as after a run whose clock was ahead. Values expire by
/// write pointers, so a counter that waited for the clock would keep all values alive until then.
#[derive(Clone, Copy)]
struct Pace {
    /// The time that the counter showed at the monotonic time `since`.
    from_ms: u64,
    since: Duration,
}

/// The pointers of one run: how far they are reserved, and whether any more are issued.
pub(super) struct Window {
    /// The end of the last window that was queued for the log.
    requested: WritePointer,
    /// The pointer counter after the last tick.
    ticked_to: WritePointer,
    /// The stop event is queued: this run issues no further pointer.
    has_stopped: bool,
    pace: Option<Pace>,
}

impl Window {
    pub fn new(end: WritePointer) -> Window {
        Window { requested: end, ticked_to: WritePointer(0), has_stopped: false, pace: None }
    }

    /// Lets the counter go on at its own [`Pace`], if the counter is far ahead of the clock.
    pub fn keep_pace(&mut self, publisher: &Publisher, now: Now) {
        let from_ms = publisher.next_pointer().ms_since_epoch();
        if from_ms >= self.clock_ms(now) + PACED_LEAD_MS_MIN {
            self.pace = Some(Pace { from_ms, since: now.monotonic });
        }
    }

    /// The time that pointers follow.
    #[inline]
    pub fn clock_ms(&self, now: Now) -> u64 {
        let Some(Pace { from_ms, since }) = self.pace else { return now.wall_ms };
        let passed_ms = now.monotonic.saturating_sub(since).as_millis() as u64;
        now.wall_ms.max(from_ms + passed_ms - passed_ms / PACE_LOSS_DIVISOR)
    }

    /// Advances the pointer counter to the clock, and returns the events that record the jump.
    #[inline]
    pub fn tick(&mut self, publisher: &mut Publisher, now: Now) -> Vec<Event> {
        // Events now in the ring name pointers before the jump; later events may name pointers after it.
        publisher.sequencer().tick(self.clock_ms(now));
        let ticks = publisher.take_ticks();
        self.ticked_to = publisher.next_pointer();
        ticks
    }

    /// Whether no pointer was taken since the last tick. Another thread's tick counts as a use, since a pointer follows it.
    #[inline]
    pub fn is_unused(&self, publisher: &Publisher) -> bool {
        publisher.next_pointer() == self.ticked_to
    }

    /// Queues the next window once half of the last one is used. A group takes `sync` to become durable.
    #[inline]
    pub fn renew(&mut self, publisher: &mut Publisher, is_idle: bool, sync: Duration, now: Now) {
        let clock = WritePointer::at_ms(self.clock_ms(now));
        let reach = publisher.next_pointer().max(clock);
        let ahead_ms = match (reach.ms_since_epoch() - clock.ms_since_epoch() > COUNTER_AHEAD_MS_MAX, is_idle) {
            (true, _) => WINDOW_AHEAD_MS,
            (false, true) => WINDOW_IDLE_MS,
            (false, false) => window_ms(sync),
        };
        let half = WritePointer::at_ms(reach.ms_since_epoch() + ahead_ms / 2);
        if self.requested >= half {
            return;
        }
        let end = WritePointer::at_ms(reach.ms_since_epoch() + ahead_ms);
        if publisher.push(Event::Window { end }).is_ok() {
            self.requested = end;
        }
    }

    /// Whether a resting sequencer should renew its window.
    pub fn is_renewal_at_rest_due(&self, now: Now) -> bool {
        self.clock_ms(now) >= self.requested.ms_since_epoch() + RENEWAL_AT_REST_EVERY_MS
    }

    /// Whether an idle sequencer may let its window run out. A group takes `sync` to become durable.
    ///
    /// On a slow disk the first begin after a rest would wait too long. A [`Pace`] goes on from the end of the window after a
    /// restart, and so would lose the time of the rest.
    pub fn may_run_out(&self, sync: Duration, now: Now) -> bool {
        window_ms(sync) == WINDOW_MS && self.clock_ms(now) == now.wall_ms
    }

    /// Whether the durable window reaches so far beyond the clock that its renewal comes in time.
    pub fn is_ahead_of_clock(&self, publisher: &Publisher, now: Now) -> bool {
        let needed_ms = (self.clock_ms(now) + WINDOW_MS / 4).max(publisher.next_pointer().ms_since_epoch());
        publisher.window_end().ms_since_epoch() > needed_ms
    }

    /// Queues the stop event, unless the ring is full.
    pub fn stop(&mut self, publisher: &mut Publisher) {
        self.has_stopped = publisher.push(Event::Stop { next: publisher.next_pointer() }).is_ok();
    }

    #[inline]
    pub fn has_stopped(&self) -> bool {
        self.has_stopped
    }
}

/// The clients' demand for pointers, which selects the length of the window.
#[derive(Default)]
pub(super) struct Demand {
    /// When a client last may have requested a pointer.
    requested_at: Duration,
    /// The boot number of the last run whose start has counted as demand.
    boot: u64,
    is_never_idle: bool,
    /// Whether the owner wakes the sequencer before it takes a pointer.
    pub may_rest: bool,
    pub is_resting: bool,
}

impl Demand {
    #[inline]
    pub fn note(&mut self, now: Now) {
        self.requested_at = now.monotonic;
    }

    /// Counts an open transaction and the start of a run as demand, so that the renewals go on for a while afterwards. A
    /// member of a cluster learns durably that an entry is on a majority only from a later entry.
    #[inline]
    pub fn note_state(&mut self, published: &Published, now: Now) {
        let is_new_run = std::mem::replace(&mut self.boot, published.boot()) != published.boot();
        if is_new_run || published.open_len() > 0 {
            self.note(now);
        }
    }

    pub fn never_idle(&mut self) {
        self.is_never_idle = true;
    }

    #[inline]
    pub fn is_idle(&self, now: Now) -> bool {
        !self.is_never_idle && now.monotonic.saturating_sub(self.requested_at) > IDLE_AFTER
    }
}
