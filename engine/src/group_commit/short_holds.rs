//! The holds with which readers that have no transaction keep the short bound from passing their snapshots.
//!
//! A hold is not logged, and no snapshot shows it. But a server's readers outlive its run. So the log has a *mark* for
//! as long as a hold of theirs may last, and a hold is answered once that mark is durable. A run that finds the mark
//! keeps the short bound at the visibility bound for one snapshot age. The readers of an embedded sequencer end with
//! it, and need no mark.
//!
//! A full disk must not stop readers. A hold is then answered without the mark, which follows when there is room. A
//! lost hold can only get its reader refused as too old.

use std::collections::BTreeMap;
use std::time::Duration;

use seriatim_core::{Published, Publisher, Ticket, WritePointer};

/// The most holds that are kept apart. A program makes about four a second, and usually ends them at once.
const HOLDS_MAX: usize = 1 << 14;

#[derive(Clone, Copy)]
struct ShortHold {
    at: WritePointer,
    until: Duration,
}

/// The holds of one run.
#[derive(Default)]
pub(super) struct ShortHolds {
    by_id: BTreeMap<u64, ShortHold>,
    /// Stands for all holds that found `by_id` full. These cannot be ended, and lapse together.
    surplus: Option<ShortHold>,
}

impl ShortHolds {
    /// Begins or renews a hold, which lapses at the time `until`.
    pub fn hold(&mut self, id: u64, at: WritePointer, until: Duration) {
        if self.by_id.len() < HOLDS_MAX || self.by_id.contains_key(&id) {
            self.by_id.insert(id, ShortHold { at, until });
        } else {
            let lowest = self.surplus.map_or(at, |surplus| surplus.at.min(at));
            self.surplus = Some(ShortHold { at: lowest, until });
        }
    }

    pub fn end(&mut self, id: u64) {
        self.by_id.remove(&id);
    }

    /// Forgets the holds that have lapsed, and returns the lowest pointer of the others.
    pub fn lowest(&mut self, now: Duration) -> Option<WritePointer> {
        self.by_id.retain(|_, hold| now < hold.until);
        self.surplus = self.surplus.filter(|surplus| now < surplus.until);
        self.by_id.values().chain(&self.surplus).map(|hold| hold.at).min()
    }
}

/// The mark in the log which says that holds are in use. Its events all pass through the ring, and so keep their order.
pub(super) struct Mark {
    /// Whether an earlier run has left the mark.
    pub is_inherited: bool,
    /// When the last hold that needs the mark lapses.
    pub needed_until: Duration,
    /// Whether the log has the mark once all decisions so far are published.
    is_set: bool,
    /// The event that last set or removed the mark in this run.
    changed_by: Option<Ticket>,
}

impl Mark {
    pub fn new(published: &Published) -> Mark {
        let is_set = published.has_short_holds();
        Mark { is_inherited: is_set, needed_until: Duration::ZERO, is_set, changed_by: None }
    }

    /// Sets or removes the mark, and returns the ticket of its last change. If the ring is full, nothing changes.
    pub fn update(&mut self, is_needed: bool, publisher: &mut Publisher, at_ms: u64) -> Option<Ticket> {
        if is_needed != self.is_set
            && let Ok(ticket) = publisher.push(Published::short_holds_event(is_needed, at_ms))
        {
            self.is_set = is_needed;
            self.changed_by = Some(ticket);
        }
        self.changed_by
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holds_beyond_the_limit_take_no_memory_and_still_hold() {
        let secs = Duration::from_secs;
        let mut holds = ShortHolds::default();
        for id in 0..HOLDS_MAX as u64 {
            holds.hold(id, WritePointer(9), secs(1));
        }
        holds.hold(u64::MAX, WritePointer(5), secs(2));
        assert_eq!(holds.by_id.len(), HOLDS_MAX);
        assert_eq!([0, 1, 2].map(|now| holds.lowest(secs(now))), [Some(WritePointer(5)), Some(WritePointer(5)), None]);
    }
}
