//! Which keys a transaction writes.

use rand_distr::{Distribution, Zipf};
use seriatim_core::{ChangeId, ChangeSet};

use crate::load::Load;
use crate::rng::Dice;

/// How one key is drawn out of all.
#[derive(Clone, Copy, Debug)]
enum Draw {
    /// Each with the same chance.
    Uniform,
    /// The second half as often as the first, the third a third as often, and so on, to some power.
    Zipf(Zipf<f64>),
}

/// Draws change sets: so many keys, and for a share of transactions none.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    dice: Dice,
    keys: u64,
    writes: u32,
    draw: Draw,
    /// How many of all transactions write nothing.
    read_only: f64,
    changes: ChangeSet,
}

impl Keys {
    /// Keys each as likely as the other, and every transaction writes.
    pub fn new(seed: u64, keys: u64, writes: u32) -> Keys {
        let dice = Dice(fastrand::Rng::with_seed(seed));
        Keys { dice, keys, writes, draw: Draw::Uniform, read_only: 0.0, changes: ChangeSet::default() }
    }

    /// As the load says.
    pub fn of(load: &Load, seed: u64) -> Keys {
        let draw = match load.zipf {
            None => Draw::Uniform,
            Some(exponent) => Draw::Zipf(Zipf::new(load.keys as f64, exponent).expect("a load was checked")),
        };
        Keys { draw, read_only: load.read_only, ..Keys::new(seed, load.keys, load.writes) }
    }

    /// The next change set; good until the next call.
    pub fn next(&mut self) -> &ChangeSet {
        let mut changes = std::mem::take(&mut self.changes);
        self.fill(&mut changes);
        self.changes = changes;
        &self.changes
    }

    /// Writes the next change set into memory that is there.
    pub fn fill(&mut self, changes: &mut ChangeSet) {
        changes.writes.clear();
        // Nothing is drawn where everybody writes, so that a seed means the same keys with and without this.
        if self.read_only > 0.0 && self.dice.0.f64() < self.read_only {
            return;
        }
        let (dice, keys) = (&mut self.dice, self.keys);
        // Hashed as a client would: the bits of an id say nothing about its neighbours, and hot keys are no neighbours.
        let id = |key: u64| ChangeId::of(&key.to_le_bytes());
        match self.draw {
            Draw::Uniform => changes.writes.extend((0..self.writes).map(|_| id(dice.0.u64(0..keys)))),
            // From 1 on.
            Draw::Zipf(zipf) => changes.writes.extend((0..self.writes).map(|_| id(zipf.sample(dice) as u64 - 1))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn one_seed_draws_the_same_keys_again_and_another_draws_others() {
        let draw = |seed| {
            let mut keys = Keys::new(seed, 1 << 40, 4);
            (0..100).map(|_| keys.next().clone()).collect::<Vec<_>>()
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
    }

    #[test]
    fn every_key_and_no_other_is_drawn() {
        let all: HashSet<ChangeId> = (0..10u64).map(|key| ChangeId::of(&key.to_le_bytes())).collect();
        for zipf in [None, Some(0.99)] {
            let mut keys = Keys::of(&Load { keys: 10, writes: 3, zipf, ..Load::default() }, 1);
            let drawn: HashSet<ChangeId> = (0..1000).flat_map(|_| keys.next().writes.clone()).collect();
            assert_eq!(drawn, all, "{zipf:?}");
        }
    }

    #[test]
    fn the_hottest_key_of_zipfs_law_is_drawn_as_often_as_the_law_says() {
        let mut keys = Keys::of(&Load { keys: 1000, writes: 1, zipf: Some(1.0), ..Load::default() }, 3);
        let hottest = ChangeId::of(&0u64.to_le_bytes());
        let drawn = 20_000;
        let hits = (0..drawn).filter(|_| keys.next().writes[0] == hottest).count();
        // 1 over the thousandth harmonic number, 7.485: 13.4 in a hundred.
        let share = hits as f64 / f64::from(drawn);
        assert!((0.12..0.15).contains(&share), "{share}");
    }

    #[test]
    fn the_share_that_writes_nothing_is_as_asked() {
        let mut keys = Keys::of(&Load { read_only: 0.25, ..Load::default() }, 5);
        let empty = (0..10_000).filter(|_| keys.next().writes.is_empty()).count();
        assert!((2_300..2_700).contains(&empty), "{empty}");
    }
}
