//! Prefix predicates, which represent key ranges where the conflict check compares only change IDs, that is, in a direct
//! database. In a logged database ranges are exact (`scanned.rs`).
//!
//! A *predicate* stands for all keys of a table that start with one prefix, and has a change ID like a key. Every
//! writer *marks* the predicates of its keys. Marks do not conflict with each other, but they conflict with
//! a concurrent read of the same predicate. A serializable scan reads a predicate that covers every possible key in its
//! range, which prevents phantoms. A write outside the range that has the same prefix is a false conflict, and costs one
//! retry.
//!
//! A writer cannot mark every prefix of its key, so readers and writers agree on a few lengths:
//!
//! ```text
//! "comments/12345/7" marks   ""  "comm"  "comments"  "comments/12345/7"      0, 4, 8, 16 and 32 bytes
//! ```

use std::collections::BTreeSet;
use std::ops::Bound;

use seriatim_core::ChangeId;

use crate::error::Error;
use crate::read::key_range::KeyRange;
use crate::read::row::Table;

/// The lengths of the prefixes that have predicates. All readers and writers of a table must agree on them.
const PREFIX_BYTES: [usize; 5] = [0, 4, 8, 16, 32];

/// The prefixes of `key` that have predicates, shortest first.
fn marked_prefixes(key: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    PREFIX_BYTES.into_iter().filter_map(|len| key.get(..len))
}

/// The set of all keys of `table` that start with `prefix`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Predicate {
    pub table: Table,
    pub prefix: Vec<u8>,
}

impl Predicate {
    /// The marked predicate with the longest prefix that every key of the range starts with.
    pub fn covering(table: &Table, range: &impl KeyRange) -> Predicate {
        let prefix = shared_prefix(range.bounds());
        Predicate { table: table.clone(), prefix: marked_prefixes(prefix).next_back().unwrap_or_default().to_vec() }
    }

    /// Finds the predicate with the change ID `id` among those that a writer of `key` marks. Returns
    /// `None` if no prefix of the key has that ID.
    pub fn of_mark(table: &Table, key: &[u8], id: ChangeId) -> Option<Predicate> {
        let prefix = marked_prefixes(key).find(|prefix| table.predicate_id(prefix).is_ok_and(|marked| marked == id))?;
        Some(Predicate { table: table.clone(), prefix: prefix.to_vec() })
    }

    /// The change ID, a hash of table and prefix, under which the sequencer checks this predicate for conflicts.
    pub fn id(&self) -> Result<ChangeId, Error> {
        self.table.predicate_id(&self.prefix)
    }
}

/// Adds to `marks` the change IDs of all predicates that a written key matches.
pub(crate) fn mark(table: &Table, key: &[u8], marks: &mut BTreeSet<ChangeId>) -> Result<(), Error> {
    for prefix in marked_prefixes(key) {
        marks.insert(table.predicate_id(prefix)?);
    }
    Ok(())
}

/// Returns a prefix that every key within the bounds starts with. The prefix is empty if the range is unbounded on
/// either side.
pub(crate) fn shared_prefix<'k>((start, end): (Bound<&'k [u8]>, Bound<&'k [u8]>)) -> &'k [u8] {
    let (Bound::Included(first) | Bound::Excluded(first)) = start else { return &[] };
    let (Bound::Included(last) | Bound::Excluded(last)) = end else { return &[] };
    let mut shared = first.iter().zip(last).take_while(|(a, b)| a == b).count();
    // If an excluded end differs from the start only in its last byte, and that byte is greater by one, the prefix is
    // one byte longer. For example, "ab".."ac" holds exactly the keys with the prefix "ab".
    if let (Bound::Excluded(_), Some(start_byte), [end_byte]) = (end, first.get(shared), &last[shared..])
        && start_byte.checked_add(1) == Some(*end_byte)
    {
        shared += 1;
    }
    &first[..shared]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn covering(range: impl KeyRange) -> Vec<u8> {
        Predicate::covering(&Table::new("t"), &range).prefix
    }

    #[test]
    fn range_uses_longest_covering_prefix() {
        assert_eq!(covering(..), b"");
        assert_eq!(covering("accounts"..), b"", "there is no telling how far it goes");
        assert_eq!(covering(.."accounts"), b"");
        assert_eq!(covering("acc".."acd"), b"");
        assert_eq!(covering("acco".."accp"), b"acco", "written as the end of a prefix");
        assert_eq!(covering("acco".."accq"), b"");
        assert_eq!(covering("acco"..="accp"), b"", "with its end, it holds a key that starts otherwise");
        assert_eq!(covering("accounts/1".."accounts/2"), b"accounts");
        assert_eq!(covering("accounts/1"..="accounts/999"), b"accounts");
        assert_eq!(covering("accounts/1".."accounts/10"), b"accounts");
        assert_eq!(covering([0xff; 8].to_vec()..=[0xff; 9].to_vec()), [0xff; 8]);
    }

    #[test]
    fn every_key_in_range_marks_its_predicate() {
        for seed in 0..20_000_u64 {
            let mut rng = fastrand::Rng::with_seed(seed);
            // The key and both bounds start with a part of this stem, so they have long common prefixes and extreme
            // byte values.
            let stem: Vec<u8> =
                (0..rng.usize(..40)).map(|_| rng.choice([0, 1, 0xff, 5, 0x15, 0x1d, b'/']).unwrap()).collect();
            let mut key = || {
                let mut key = stem[..rng.usize(..=stem.len())].to_vec();
                key.extend((0..rng.usize(..3)).map(|_| rng.choice([0_u8, 1, 2, 0xfe, 0xff]).unwrap()));
                key
            };
            let (key, low, high) = (key(), key(), key());
            let bound = |key: Vec<u8>, which| match which {
                0 => Bound::Included(key),
                1 => Bound::Excluded(key),
                _ => Bound::Unbounded,
            };
            let range = (bound(low, rng.u8(..3)), bound(high, rng.u8(..3)));
            if std::ops::RangeBounds::<Vec<u8>>::contains(&range, &key) {
                let table = Table::new("t");
                let mut marks = BTreeSet::new();
                mark(&table, &key, &mut marks).unwrap();
                let read = Predicate::covering(&table, &range).id().unwrap();
                assert!(marks.contains(&read), "seed {seed}: {key:02x?} in {range:02x?}");
            }
        }
    }

    #[test]
    fn predicates_rows_and_tables_have_distinct_ids() {
        let mut ids = BTreeSet::new();
        for table in ["", "t", "tt"].map(Table::new) {
            for key in [&b""[..], b"tttt", b"tttttttt"] {
                ids.insert(table.change_id(key).unwrap());
                mark(&table, key, &mut ids).unwrap();
            }
        }
        // Each of the three tables has the IDs of three rows, and of the predicates of 0, 4 and 8 bytes.
        assert_eq!(ids.len(), 3 * (3 + 3));
    }
}
