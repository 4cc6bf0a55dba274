//! The change IDs with the most conflicts, so that an operator can find hot keys.
//!
//! The sketch is SpaceSaving (Metwally, Agrawal, El Abbadi: *Efficient Computation of Frequent and Top-k Elements in
//! Data Streams*, 2005). It counts conflicts for [`HOT_IDS_MAX`] IDs. A new ID replaces the one with the lowest count
//! and inherits that count, because it may have been evicted before. So a count is never too low, its maximum error is
//! known, and an ID with more than `1 / HOT_IDS_MAX` of all conflicts is always listed.
//!
//! **Decay.** Every ten minutes all counts are halved and rounded down, so old hot keys give way to new ones. A
//! conflict's time is that of the loser's write pointer.
//!
//! **Cost.** A successful commit never touches the sketch. A loser records the one ID that it was refused for, after
//! releasing its claims, and skips that if the sketch is locked. Under contention the counts are therefore a sample,
//! useful mainly for ranking.

use std::cmp::Reverse;
use std::sync::{Arc, Mutex, PoisonError};

use crate::change_set::{ChangeId, HotId};
use crate::label_id::LabelId;

/// Change IDs whose conflicts are counted: 128.
pub const HOT_IDS_MAX: usize = 128;
/// How often the counts are halved: every 10 minutes.
const HALVED_EVERY_MS: u64 = 600_000;

#[derive(Debug)]
pub(crate) struct HotIds(Mutex<Sketch>);

#[derive(Clone, Debug)]
struct Sketch {
    /// Preallocated, so that a refusal allocates nothing.
    counted: Vec<Counted>,
    /// Number of halving periods since 1970 that have been applied.
    halved: u64,
}

#[derive(Clone, Copy, Debug)]
struct Counted {
    id: ChangeId,
    at_least: u64,
    at_most: u64,
    winner: LabelId,
}

impl Default for HotIds {
    fn default() -> HotIds {
        HotIds(Mutex::new(Sketch { counted: Vec::with_capacity(HOT_IDS_MAX), halved: 0 }))
    }
}

impl HotIds {
    /// Records a conflict, unless another thread holds the lock.
    pub(crate) fn note(&self, at_ms: u64, id: ChangeId, winner: LabelId) {
        if let Ok(mut sketch) = self.0.try_lock() {
            sketch.decay(at_ms);
            sketch.add(id, winner);
        }
    }

    /// The counts as decayed by `now_ms`, highest guaranteed count first. Does not change the sketch.
    pub(crate) fn list(&self, now_ms: u64, text: impl Fn(LabelId) -> Option<Arc<str>>) -> Vec<HotId> {
        // Nothing panics under the lock, so the sketch is always consistent. Copy it to release the lock quickly.
        let mut sketch = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        sketch.decay(now_ms);
        sketch.counted.sort_unstable_by_key(|counted| (Reverse((counted.at_least, counted.at_most)), counted.id));
        let hot = |counted: Counted| HotId {
            id: counted.id,
            conflicts: counted.at_most,
            overestimate: counted.at_most - counted.at_least,
            label: text(counted.winner),
        };
        sketch.counted.into_iter().map(hot).collect()
    }
}

impl Sketch {
    fn decay(&mut self, now_ms: u64) {
        let times = (now_ms / HALVED_EVERY_MS).saturating_sub(self.halved);
        if times == 0 {
            return;
        }
        self.halved += times;
        for counted in &mut self.counted {
            counted.at_least >>= times.min(63);
            counted.at_most >>= times.min(63);
        }
        // An unlisted ID had at most the lowest count, so when that decays to zero, so does the unlisted ID's.
        self.counted.retain(|counted| counted.at_most > 0);
    }

    fn add(&mut self, id: ChangeId, winner: LabelId) {
        let place = match self.counted.iter().position(|counted| counted.id == id) {
            Some(place) => place,
            None if self.counted.len() < HOT_IDS_MAX => {
                self.counted.push(Counted { id, at_least: 0, at_most: 0, winner });
                self.counted.len() - 1
            }
            None => {
                let fewest = (0..HOT_IDS_MAX).min_by_key(|place| self.counted[*place].at_most);
                let fewest = fewest.expect("a full sketch has a smallest count");
                self.counted[fewest] = Counted { id, at_least: 0, ..self.counted[fewest] };
                fewest
            }
        };
        let counted = &mut self.counted[place];
        counted.at_least += 1;
        counted.at_most += 1;
        debug_assert!(counted.at_least <= counted.at_most, "a count is too low");
        counted.winner = winner;
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::collections::HashMap;

    use super::*;

    fn note(hot: &HotIds, at_ms: u64, id: u64) {
        hot.note(at_ms, ChangeId(id), LabelId::NONE);
    }

    /// IDs with their counts and maximum errors.
    fn list(hot: &HotIds, now_ms: u64) -> Vec<(u64, u64, u64)> {
        hot.list(now_ms, |_| None).iter().map(|hot| (hot.id.0, hot.conflicts, hot.overestimate)).collect()
    }

    #[test]
    fn counts_halve_every_ten_minutes() {
        let hot = HotIds::default();
        (0..5).for_each(|_| note(&hot, 1, 7));
        note(&hot, 0, 8);
        assert_eq!(list(&hot, HALVED_EVERY_MS - 1), [(7, 5, 0), (8, 1, 0)]);
        assert_eq!(list(&hot, HALVED_EVERY_MS), [(7, 2, 0)]);
        assert_eq!(list(&hot, u64::MAX), []);
        assert_eq!(list(&hot, 0), [(7, 5, 0), (8, 1, 0)]);
        note(&hot, 2 * HALVED_EVERY_MS, 9);
        // A loser that began in an earlier period counts in the current one.
        note(&hot, 0, 9);
        assert_eq!(list(&hot, 0), [(9, 2, 0), (7, 1, 0)]);
    }

    #[test]
    fn locked_sketch_drops_the_sample() {
        let hot = HotIds::default();
        let held = hot.0.lock().unwrap();
        note(&hot, 0, 7);
        drop(held);
        assert_eq!(list(&hot, 0), []);
        note(&hot, 0, 7);
        assert_eq!(list(&hot, 0), [(7, 1, 0)]);
    }

    #[test]
    fn sketch_bounds_hold_against_exact_counts() {
        for seed in 0..20 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (hot, mut all) = (HotIds::default(), HashMap::<u64, u64>::new());
            let mut now_ms = 0;
            for step in 0..20_000 {
                if rng.u32(..2_000) == 0 {
                    let times = rng.u64(1..4);
                    now_ms += times * HALVED_EVERY_MS;
                    all.values_mut().for_each(|count| *count >>= times);
                }
                // Every fiftieth conflict is about ID 0, the others about any of a few thousand.
                let id = if rng.u32(..50) == 0 { 0 } else { rng.u64(1..4_000) };
                note(&hot, now_ms, id);
                *all.entry(id).or_default() += 1;
                if step % 500 != 499 {
                    continue;
                }
                let listed = list(&hot, now_ms);
                assert!(listed.len() <= HOT_IDS_MAX);
                for (id, conflicts, overestimate) in &listed {
                    let (real, id) = (all[id], format!("seed {seed}, step {step}, id {id}"));
                    assert!((conflicts - overestimate..=*conflicts).contains(&real), "{id}: {real}");
                }
                let fewest = listed.iter().map(|(_, conflicts, _)| *conflicts).min().unwrap();
                let unlisted_max = if listed.len() < HOT_IDS_MAX { 0 } else { fewest };
                let is_listed = |id: &u64| listed.iter().any(|(listed, ..)| listed == id);
                let missing = all.iter().filter(|(id, _)| !is_listed(id)).map(|(_, real)| *real).max();
                assert!(
                    missing.unwrap_or(0) <= unlisted_max,
                    "seed {seed}, step {step}: {missing:?} of {unlisted_max}"
                );
            }
            assert_eq!(list(&hot, now_ms)[0].0, 0, "seed {seed}: the hot id comes first");
        }
    }
}
