//! Replay of logs with *stray ticks*.
//!
//! These are ticks that the idle sequencer of a member has logged during a takeover. That sequencer hands out nothing, so they describe
//! no pointer and can be left out. They always lead their group, and the record after them was encoded with a fresh
//! [`PointerContext`]. Only these shapes are recognised; any other event that goes back is refused as ever:
//!
//! | the idle counter was | the log shows |
//! |---|---|
//! | below the run's first pointer | leading ticks that go back, before any pointer of the run is in use or right before a start |
//! | at the run's first pointer | valid ticks, and then the run's own first tick or stop from that same pointer |

use super::Published;
use crate::event::{Event, EventKind, PointerContext};

impl Published {
    /// Prepares for the next group of a cluster's log, given as kinds and payloads, and returns how many of its leading records
    /// are stray ticks. The caller skips those and decodes the rest with a fresh context.
    pub fn skip_stray_ticks<'r>(&mut self, records: impl Iterator<Item = (u8, &'r [u8])>) -> usize {
        let mut records = records.peekable();
        let (mut context, mut chain, mut ticks) = (PointerContext::default(), None, 0);
        while let Some((kind, payload)) = records.peek().filter(|(kind, _)| *kind == EventKind::Tick as u8) {
            let Ok(Event::Tick { old_end, new_start }) = Event::decode(*kind, payload, &mut context) else { break };
            chain = match chain {
                None => Some((old_end.0, new_start.0)),
                Some((from, to)) if to == old_end.0 => Some((from, new_start.0)),
                Some(_) => break,
            };
            ticks += 1;
            records.next();
        }
        let Some((from, to)) = chain else { return 0 };
        let is_unused = self.known_to == self.named_to;
        if is_unused && from == self.known_to && self.jumps.front().is_some_and(|(old_end, _)| *old_end == from) {
            // The stray ticks were in an earlier group, and this is the run's own.
            self.jumps.clear();
            return 0;
        }
        let is_fresh = is_unused && self.jumps.is_empty();
        let next = records.next().map(|(kind, payload)| Event::decode(kind, payload, &mut PointerContext::default()));
        let is_stray = match next {
            Some(Ok(Event::Start { .. })) => true,
            _ if from < self.known_to => is_fresh,
            // Without a fresh context the pointer would be `from + to`, outside the window.
            Some(Ok(Event::Tick { old_end: again, .. } | Event::Stop { next: again })) => {
                is_fresh && again.0 == from && from + to > self.window_end.0
            }
            _ => false,
        };
        if is_stray { ticks } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pointer::{SequencerTime, WritePointer};
    use crate::published::ApplyError;

    const FIRST: u64 = 1_000_000;

    fn tick(old_end: u64, new_start: u64) -> Event {
        Event::Tick { old_end: WritePointer(old_end), new_start: WritePointer(new_start) }
    }

    fn mark(first: u64) -> [Event; 2] {
        let start = Event::Start { boot: 1, first: WritePointer(first), time: SequencerTime(0) };
        [start, Event::Window { end: WritePointer(first + 2_000) }]
    }

    fn timestamp(pointer: u64) -> Event {
        Event::Finished { first: WritePointer(pointer), count: 1 }
    }

    /// The image after a mark and these groups. Each part of a group is encoded with a context of its own.
    fn replay(groups: &[&[&[Event]]]) -> Result<Vec<u8>, ApplyError> {
        let mut state = Published::new(16);
        for parts in [&[&mark(FIRST)[..]][..]].iter().chain(groups) {
            let mut records = Vec::new();
            for part in *parts {
                let mut context = PointerContext::default();
                for event in *part {
                    let mut payload = Vec::new();
                    event.encode(&mut context, &mut payload);
                    records.push((event.kind() as u8, payload));
                }
            }
            let stray = state.skip_stray_ticks(records.iter().map(|(kind, payload)| (*kind, &payload[..])));
            let mut context = PointerContext::default();
            for (kind, payload) in &records[stray..] {
                state.apply(&Event::decode(*kind, payload, &mut context).unwrap())?;
            }
        }
        Ok(state.save_image())
    }

    #[test]
    fn stray_ticks_leave_the_state_of_a_log_without_them() {
        let own = [tick(FIRST, FIRST + 30), timestamp(FIRST + 30)];
        let expected = replay(&[&[&own]]).unwrap();
        for idle in [1, FIRST] {
            let stray = [tick(idle, FIRST + 10), tick(FIRST + 10, FIRST + 20)];
            for stray in [&stray[..1], &stray] {
                assert_eq!(replay(&[&[stray, &own]]).unwrap(), expected, "{stray:?} in the same group");
                assert_eq!(replay(&[&[stray], &[&own]]).unwrap(), expected, "{stray:?} in the group before");
            }
        }
        let next = mark(2 * FIRST);
        assert_eq!(replay(&[&[&own], &[&[tick(0, 7)], &next]]).unwrap(), replay(&[&[&own], &[&next]]).unwrap());
    }

    #[test]
    fn other_backward_ticks_are_refused() {
        let back = tick(1, FIRST + 50);
        assert!(replay(&[&[&[timestamp(FIRST), back.clone()]]]).is_err(), "not at the front of its group");
        assert!(replay(&[&[&[tick(FIRST, FIRST + 30)]], &[&[back]]]).is_err(), "after the run's own tick");
    }
}
