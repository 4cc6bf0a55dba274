//! The holds with which readers that have no transaction keep the short bound from passing their snapshots.
//!
//! A hold is not logged, and no snapshot shows it. A lost hold can only get its reader refused as too old.

use std::collections::BTreeMap;
use std::time::Duration;

use seriatim_core::WritePointer;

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
