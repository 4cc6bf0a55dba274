//! Random change sets for a load.

use rand_distr::{Distribution, Zipf};
use seriatim_core::{ChangeId, ChangeSet};

use crate::load::Load;
use crate::rng::Rng;

/// The key distribution.
#[derive(Clone, Copy, Debug)]
enum Draw {
    Uniform,
    /// The key of rank k has a probability proportional to 1 / k^exponent.
    Zipf(Zipf<f64>),
}

/// A generator of change sets with `writes` keys each, or none for read-only transactions.
#[derive(Clone, Debug)]
pub struct Keys {
    rng: Rng,
    keys: u64,
    writes: u32,
    draw: Draw,
    /// The share of read-only transactions.
    read_only: f64,
    changes: ChangeSet,
}

impl Keys {
    /// Uniformly distributed keys, without read-only transactions.
    pub fn new(seed: u64, keys: u64, writes: u32) -> Keys {
        let rng = Rng(fastrand::Rng::with_seed(seed));
        Keys { rng, keys, writes, draw: Draw::Uniform, read_only: 0.0, changes: ChangeSet::default() }
    }

    /// The distribution that `load` specifies.
    pub fn of(load: &Load, seed: u64) -> Keys {
        let draw = match load.zipf {
            None => Draw::Uniform,
            Some(exponent) => Draw::Zipf(Zipf::new(load.keys as f64, exponent).expect("a load was checked")),
        };
        Keys { draw, read_only: load.read_only, ..Keys::new(seed, load.keys, load.writes) }
    }

    /// The next change set; good until the next call.
    pub fn next_set(&mut self) -> &ChangeSet {
        let mut changes = std::mem::take(&mut self.changes);
        self.fill(&mut changes);
        self.changes = changes;
        &self.changes
    }

    /// Writes the next change set into `changes`, reusing its allocation.
    pub fn fill(&mut self, changes: &mut ChangeSet) {
        changes.writes.clear();
        // A share of 0 consumes no random number, so that it does not change the keys of a seed.
        if self.read_only > 0.0 && self.rng.0.f64() < self.read_only {
            return;
        }
        let (rng, keys) = (&mut self.rng, self.keys);
        // Hash keys as a client would, so that adjacent and hot keys are scattered.
        let id = |key: u64| ChangeId::of(&key.to_le_bytes());
        match self.draw {
            Draw::Uniform => changes.writes.extend((0..self.writes).map(|_| id(rng.0.u64(0..keys)))),
            // Zipf ranks start at 1.
            Draw::Zipf(zipf) => changes.writes.extend((0..self.writes).map(|_| id(zipf.sample(rng) as u64 - 1))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn keys_are_determined_by_the_seed() {
        let draw = |seed| {
            let mut keys = Keys::new(seed, 1 << 40, 4);
            (0..100).map(|_| keys.next_set().clone()).collect::<Vec<_>>()
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
    }

    #[test]
    fn every_key_and_no_other_is_drawn() {
        let all: HashSet<ChangeId> = (0..10u64).map(|key| ChangeId::of(&key.to_le_bytes())).collect();
        for zipf in [None, Some(0.99)] {
            let mut keys = Keys::of(&Load { keys: 10, writes: 3, zipf, ..Load::default() }, 1);
            let drawn: HashSet<ChangeId> = (0..1000).flat_map(|_| keys.next_set().writes.clone()).collect();
            assert_eq!(drawn, all, "{zipf:?}");
        }
    }

    #[test]
    fn hottest_zipf_key_has_the_expected_frequency() {
        let mut keys = Keys::of(&Load { keys: 1000, writes: 1, zipf: Some(1.0), ..Load::default() }, 3);
        let hottest = ChangeId::of(&0u64.to_le_bytes());
        let drawn = 20_000;
        let hits = (0..drawn).filter(|_| keys.next_set().writes[0] == hottest).count();
        // 1 over the thousandth harmonic number, 7.485: 13.4 in a hundred.
        let share = hits as f64 / f64::from(drawn);
        assert!((0.12..0.15).contains(&share), "{share}");
    }

    #[test]
    fn read_only_share_matches_the_load() {
        let mut keys = Keys::of(&Load { read_only: 0.25, ..Load::default() }, 5);
        let empty = (0..10_000).filter(|_| keys.next_set().writes.is_empty()).count();
        assert!((2_300..2_700).contains(&empty), "{empty}");
    }
}
