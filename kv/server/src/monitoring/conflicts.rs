//! The keys over which this server's clients have lost the most conflicts.
//!
//! The sequencer knows only hashes of keys, but the loser of a conflict knows the key itself. The list has a fixed length.
//! A new key takes the place of the key with the fewest conflicts, and inherits that count as its possible error. This is
//! the Space-Saving algorithm, which keeps every key that has more than its share of one place in all conflicts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_core::ChangeId;
use seriatim_core::text::quote_key;
use seriatim_wire::tables::Conflict;

const KEYS_MAX: usize = 64;
/// All counts are halved after this time, as those of the sequencer are.
const HALF_LIFE: Duration = Duration::from_secs(600);

/// A key, or the prefix of a scanned range, with its conflicts.
#[derive(Clone)]
pub(crate) struct ContendedKey {
    /// The hash of the whole key, which tells long keys with the same start apart.
    hash: ChangeId,
    pub table: String,
    /// The key in quotes, escaped and cut as in error messages.
    pub key: String,
    pub is_range: bool,
    /// An upper bound.
    pub conflicts: u64,
    /// The most by which `conflicts` is too high.
    pub overestimate: u64,
    /// The label of the transaction that has won the last conflict, if that is known.
    pub winner: Option<Arc<str>>,
}

#[derive(Default)]
pub(crate) struct ContendedKeys {
    keys: Vec<ContendedKey>,
    halved_at: Option<Instant>,
}

impl ContendedKeys {
    pub fn note(&mut self, conflict: &Conflict, now: Instant) {
        self.decay(now);
        let hash = ChangeId::of(&conflict.key);
        let winner = (!conflict.label.is_empty()).then(|| Arc::from(conflict.label.as_str()));
        let is_same = |known: &ContendedKey| {
            known.hash == hash && known.is_range == conflict.is_range && known.table == conflict.table
        };
        if let Some(known) = self.keys.iter_mut().find(|known| is_same(known)) {
            known.conflicts += 1;
            known.winner = winner;
            return;
        }
        let overestimate = self.make_room();
        let (table, key, is_range) = (conflict.table.clone(), quote_key(&conflict.key), conflict.is_range);
        self.keys.push(ContendedKey { hash, table, key, is_range, conflicts: overestimate + 1, overestimate, winner });
    }

    /// The keys, in the order of the conflicts that each has certainly had.
    pub fn list(&mut self, now: Instant) -> Vec<ContendedKey> {
        self.decay(now);
        let mut keys = self.keys.clone();
        keys.sort_by_key(|key| std::cmp::Reverse(key.conflicts - key.overestimate));
        keys
    }

    /// Removes the key with the fewest conflicts from a full list, and returns their number.
    fn make_room(&mut self) -> u64 {
        if self.keys.len() < KEYS_MAX {
            return 0;
        }
        let least = (0..KEYS_MAX).min_by_key(|index| self.keys[*index].conflicts).unwrap_or(0);
        self.keys.swap_remove(least).conflicts
    }

    fn decay(&mut self, now: Instant) {
        let halved_at = *self.halved_at.get_or_insert(now);
        let halvings = now.saturating_duration_since(halved_at).as_secs() / HALF_LIFE.as_secs();
        if halvings == 0 {
            return;
        }
        self.halved_at = Some(now);
        for key in &mut self.keys {
            key.conflicts >>= halvings.min(63);
            key.overestimate >>= halvings.min(63);
        }
        self.keys.retain(|key| key.conflicts > 0);
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::CommitNumber;

    use super::*;

    #[test]
    fn hot_key_stays_first_among_many_and_fades() {
        let (mut keys, now) = (ContendedKeys::default(), Instant::now());
        let over = |key: &[u8]| Conflict {
            table: "t".to_owned(),
            key: key.to_vec(),
            is_range: false,
            winner: None,
            csn: CommitNumber(1),
            label: "billing".to_owned(),
        };
        for number in 0..1000u32 {
            keys.note(&over(&number.to_be_bytes().repeat(4096)), now);
            if number % 10 == 0 {
                keys.note(&over(b"hot\xff\x1b"), now);
            }
        }
        let listed = keys.list(now);
        assert_eq!((listed.len(), listed[0].key.as_str(), listed[0].conflicts), (KEYS_MAX, r#""hot\xff\x1b""#, 100));
        assert!(listed.iter().all(|listed| listed.key.len() < 600));
        assert_eq!(keys.list(now + 2 * HALF_LIFE)[0].conflicts, 25);
        assert!(keys.list(now + 100 * HALF_LIFE).is_empty());
    }
}
