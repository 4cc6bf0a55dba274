//! Checks that keep a record out of the log if replay would refuse it.
//!
//! Such a record would be durable, on every member, before anything noticed, and no later start would get past it. So pointer
//! ranges and windows are checked in constant time as each event is appended. Debug builds and the simulation also apply each
//! record, from its bytes, to a second published state. A violation ends the process before the open group is written.

use seriatim_core::event::{Event, PointerContext};
use seriatim_core::{Published, WritePointer};
use seriatim_wal::RecordBuffer;

use crate::failure::Failure;
use crate::replay::apply_event;

/// Whether records are replayed on a second state by default.
pub const SHADOW_REPLAY: bool = cfg!(debug_assertions);

/// The end of the log as replay will see it.
pub(crate) struct AppendGuard {
    /// The first pointer of the run; `None` while this server has no run in the log.
    run_first: Option<WritePointer>,
    /// The counter is at least here: above every pointer that an event named, and at the target of the last tick.
    reached: WritePointer,
    window_end: WritePointer,
    /// The second state, and the context of its decoder.
    shadow: Option<Box<(Published, PointerContext)>>,
}

impl AppendGuard {
    /// A guard for a log that is all published. Without `run_first` only a start or a window may come first.
    pub fn new(published: &Published, run_first: Option<WritePointer>, has_shadow: bool) -> AppendGuard {
        // A run counts once its mark, with its first window, is published.
        let run_first = run_first.filter(|first| *first < published.window_end());
        AppendGuard {
            run_first,
            reached: run_first.unwrap_or(published.first_free()),
            window_end: published.window_end(),
            shadow: has_shadow.then(|| Box::new((published.clone(), PointerContext::default()))),
        }
    }

    /// Checks and encodes events that make a group of their own, right after what is published.
    pub fn encode_group(
        published: &Published,
        events: &[Event],
        has_shadow: bool,
    ) -> Result<Vec<(u8, Vec<u8>)>, Failure> {
        let (mut guard, mut context) = (AppendGuard::new(published, None, has_shadow), PointerContext::default());
        let encode = |event: &Event| {
            let mut payload = Vec::new();
            event.encode(&mut context, &mut payload);
            guard.check(event)?;
            guard.replay(event.kind() as u8, &payload)?;
            Ok((event.kind() as u8, payload))
        };
        events.iter().map(encode).collect()
    }

    /// Checks the pointers of the next event.
    #[inline]
    pub fn check(&mut self, event: &Event) -> Result<(), Failure> {
        let follows = match *event {
            Event::Start { first, .. } => {
                (self.run_first, self.window_end) = (Some(first), first);
                self.advance(first, first)
            }
            Event::Window { end } => {
                self.window_end = self.window_end.max(end);
                end <= WritePointer::MAX
            }
            Event::Stop { next } => self.advance(next, next),
            _ if self.run_first.is_none() => false,
            Event::Tick { old_end, new_start } => new_start <= self.window_end && self.advance(old_end, new_start),
            Event::Begin(begin) => self.name(begin.first, u64::from(begin.count), self.window_end),
            Event::Checkpoint { pointer, .. } => self.name(pointer, 1, self.window_end),
            Event::BatchRecorded { tx, version, .. } if version != tx => self.name(version, 1, self.window_end),
            // A block that crossed the end of the window is given back as finished.
            Event::Finished { first, count } => self.name(first, count, WritePointer::MAX),
            _ => true,
        };
        if follows { Ok(()) } else { Err(self.refusal(event)) }
    }

    /// Checks that the record of a feed may come next. It names no new pointer.
    pub fn check_feed_record(&self) -> Result<(), Failure> {
        let refusal = || Failure::Unreplayable("a feed's record of a server that is not the leader".to_owned());
        self.has_run().then_some(()).ok_or_else(refusal)
    }

    /// The next record is the first of its group.
    pub fn start_group(&mut self) {
        if let Some((_, context)) = self.shadow.as_deref_mut() {
            *context = PointerContext::default();
        }
    }

    /// Applies the next record to the second state, if there is one.
    #[inline]
    pub fn replay(&mut self, kind: u8, payload: &[u8]) -> Result<(), Failure> {
        let Some((state, context)) = self.shadow.as_deref_mut() else { return Ok(()) };
        apply_event(state, kind, payload, context).map(drop).map_err(|error| Failure::Unreplayable(error.to_string()))
    }

    /// As [`AppendGuard::replay`] for each record.
    pub fn replay_all(&mut self, records: &RecordBuffer) -> Result<(), Failure> {
        if self.shadow.is_none() {
            return Ok(());
        }
        records.records().try_for_each(|record| self.replay(record.kind, record.payload))
    }

    /// Whether this server has a run in the log, which is all that [`AppendGuard::check`] asks of an end.
    pub fn has_run(&self) -> bool {
        self.run_first.is_some()
    }

    fn advance(&mut self, from: WritePointer, to: WritePointer) -> bool {
        let follows = self.reached <= from && from <= to;
        if follows {
            self.reached = to;
        }
        follows
    }

    /// A tick may overtake events in the ring, so a block only has to be of this run.
    fn name(&mut self, first: WritePointer, count: u64, limit: WritePointer) -> bool {
        let end = WritePointer(first.0.saturating_add(count));
        self.reached = self.reached.max(end);
        Some(first) >= self.run_first && end <= limit
    }

    #[cold]
    fn refusal(&self, event: &Event) -> Failure {
        let (kind, AppendGuard { reached, window_end, .. }) = (event.kind(), self);
        Failure::Unreplayable(match self.run_first {
            Some(first) => {
                format!("{kind:?} does not fit the run from {first}, at {reached}, with a window up to {window_end}")
            }
            None => format!("{kind:?} of a server that is not the leader"),
        })
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::SequencerTime;

    use super::*;

    fn start(first: u64) -> Event {
        Event::Start { boot: 1, first: WritePointer(first), time: SequencerTime(0) }
    }

    fn tick(old_end: u64, new_start: u64) -> Event {
        Event::Tick { old_end: WritePointer(old_end), new_start: WritePointer(new_start) }
    }

    fn finished(first: u64, count: u64) -> Event {
        Event::Finished { first: WritePointer(first), count }
    }

    fn accepts(events: &[Event], has_shadow: bool) -> bool {
        let events = [&[start(100), Event::Window { end: WritePointer(200) }], events].concat();
        AppendGuard::encode_group(&Published::new(16), &events, has_shadow).is_ok()
    }

    #[test]
    fn pointers_outside_the_run_or_window_are_refused() {
        assert!(accepts(&[tick(105, 150), finished(100, 5), tick(150, 200), finished(200, 9)], false));
        let wrong: [&[Event]; 8] = [
            &[tick(1, 150)],
            &[tick(150, 120)],
            &[tick(100, 201)],
            &[finished(100, 5), tick(104, 150)],
            &[finished(99, 1)],
            &[Event::Checkpoint { tx: WritePointer(100), pointer: WritePointer(200) }],
            &[tick(100, 150), Event::Stop { next: WritePointer(149) }],
            &[start(99)],
        ];
        for events in wrong {
            assert!(!accepts(events, false), "{events:?}");
        }
        assert!(AppendGuard::encode_group(&Published::new(16), &[finished(1, 1)], false).is_err(), "no run");
    }

    #[test]
    fn shadow_state_refuses_what_replay_would() {
        let not_open = [Event::Refused { tx: WritePointer(100) }];
        assert!(accepts(&not_open, false) && !accepts(&not_open, true));
    }
}
