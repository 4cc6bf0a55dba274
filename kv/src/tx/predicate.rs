//! Prefix predicates, which represent key ranges in a conflict check that compares only single change IDs.
//!
//! A *predicate* stands for all keys of a table that start with one prefix, and has a change ID like a key. A
//! serializable writer *marks* the predicates of its keys. Marks do not conflict with each other, but they conflict with
//! a concurrent read of the same predicate. A serializable scan reads a predicate that covers every possible key in its
//! range, which prevents phantoms. A write outside the range that has the same prefix is a false conflict, and costs one
//! retry.
//!
//! A writer cannot mark every prefix of its key, so readers and writers must agree on the lengths. There are two rules,
//! whose predicates have different change IDs:
//!
//! ```text
//! coarse   "comments/12345/7" marks   ""  "comm"  "comments"  "comments/12345/7"      0, 4, 8, 16 and 32 bytes
//! fine     the same, and also         "comments/"  "comments/12345/"                  after separators and tuple elements
//! ```
//!
//! A scan reads its longest predicate of *both* rules, so a writer may use either. Earlier releases know only the coarse
//! rule, and `logged/blocking/fine_marks.rs` keeps writers to that rule while such a program may be scanning. No
//! sequencer has to know the rules. A database with a store in layout 1 keeps the false conflicts of the coarse rule.

use std::collections::BTreeSet;
use std::ops::Bound;

use seriatim_core::ChangeId;
use smallvec::SmallVec;

use crate::error::Error;
use crate::read::key_range::KeyRange;
use crate::read::row::Table;

/// The lengths of prefixes that both rules have. All constants here are fixed, because all readers and writers of a table
/// must agree on them.
const PREFIX_BYTES: [usize; 5] = [0, 4, 8, 16, 32];
/// The fine rule has the prefixes that end with one of the first 16 separators of a key.
const SEPARATORS_MAX: usize = 16;
/// The fine rule has the prefixes that end with one of the first 12 elements of a tuple.
const ELEMENTS_MAX: usize = 12;
/// A transaction with this many marks uses the coarse rule for its further keys, so that its commit stays small.
pub(crate) const FINE_MARKS_MAX: usize = 4096;

/// A rule that says which prefixes of a key have predicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Prefixes of a few fixed lengths. Earlier releases know only this rule.
    Coarse,
    /// Also the prefixes that end with a separator or with an element of a tuple.
    Fine,
}

impl Rule {
    /// The rules that a writer may have used, and of which a scan therefore reads one predicate each.
    pub(crate) fn of_writers(is_logged: bool) -> &'static [Rule] {
        if is_logged { &[Rule::Coarse, Rule::Fine] } else { &[Rule::Coarse] }
    }

    /// The lengths of the prefixes of `key` that have predicates, in any order and with repeats.
    ///
    /// Whether a length is among them depends only on the bytes before it. A scan knows only the bytes that all its keys
    /// share, and still finds a prefix that every writer of such a key marks.
    fn lengths(self, key: &[u8]) -> SmallVec<[usize; 16]> {
        let mut lengths: SmallVec<_> = PREFIX_BYTES.into_iter().filter(|len| *len <= key.len()).collect();
        if self == Rule::Fine {
            let separators = (1..=key.len()).filter(|len| is_separator(key[len - 1]));
            lengths.extend(separators.take(SEPARATORS_MAX));
            lengths.extend(element_ends(key).take(ELEMENTS_MAX));
        }
        lengths
    }
}

fn is_separator(byte: u8) -> bool {
    byte.is_ascii_punctuation() || matches!(byte, 0 | b' ' | b'\t' | b'\n' | 0x1f)
}

/// The places at which the elements of a tuple end, as far as `key` starts with whole elements. The brackets of a nested
/// tuple count as elements. So does the rest of a text after a zero byte, because only the next byte tells that zero
/// from the text's end.
fn element_ends(key: &[u8]) -> impl Iterator<Item = usize> {
    let mut end = 0;
    let mut is_text = false;
    std::iter::from_fn(move || {
        let (&code, rest) = key[end..].split_first()?;
        is_text = matches!(code, 0x01 | 0x02) || (code == 0xff && is_text);
        let payload = match code {
            _ if is_text => 1 + rest.iter().position(|byte| *byte == 0)?,
            0x00 | 0x05 | 0x26 | 0x27 | 0xff => 0,
            0x0b => 1 + usize::from(!*rest.first()?),
            0x0c..=0x1c => code.abs_diff(0x14).into(),
            0x1d => 1 + usize::from(*rest.first()?),
            0x20 => 4,
            0x21 => 8,
            0x30 => 16,
            _ => return None,
        };
        rest.get(..payload)?;
        end += 1 + payload;
        Some(end)
    })
}

/// The set of all keys of `table` that start with `prefix`. It represents a scanned range in the conflict check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Predicate {
    pub table: Table,
    pub prefix: Vec<u8>,
    rule: Rule,
}

impl Predicate {
    /// The predicate of this rule with the longest prefix that every key of the range starts with.
    pub fn covering(table: &Table, range: &impl KeyRange, rule: Rule) -> Predicate {
        let shared = shared_prefix(range.bounds());
        let longest = rule.lengths(shared).into_iter().max().unwrap_or_default();
        Predicate { table: table.clone(), prefix: shared[..longest].to_vec(), rule }
    }

    /// Finds the predicate with the change ID `id` among those that a serializable writer of `key` may mark. Returns
    /// `None` if no prefix of the key has that ID.
    pub fn of_mark(table: &Table, key: &[u8], id: ChangeId) -> Option<Predicate> {
        for rule in [Rule::Coarse, Rule::Fine] {
            for len in rule.lengths(key) {
                if id_of(table, &key[..len], rule).is_ok_and(|prefix_id| prefix_id == id) {
                    return Some(Predicate { table: table.clone(), prefix: key[..len].to_vec(), rule });
                }
            }
        }
        None
    }

    /// The change ID, a hash of table, prefix and rule, under which the sequencer checks this predicate for conflicts.
    pub fn id(&self) -> Result<ChangeId, Error> {
        id_of(&self.table, &self.prefix, self.rule)
    }
}

fn id_of(table: &Table, prefix: &[u8], rule: Rule) -> Result<ChangeId, Error> {
    let coarse = table.predicate_id(prefix)?;
    // No row and no prefix starts with these bytes, because the names of tables are UTF-8.
    let fine = || ChangeId::of(&[&b"\xfffine"[..], &coarse.0.to_be_bytes()].concat());
    Ok(if rule == Rule::Fine { fine() } else { coarse })
}

/// Adds to `marks` the change IDs of all predicates of this rule that a written key matches.
pub(crate) fn mark(table: &Table, key: &[u8], rule: Rule, marks: &mut BTreeSet<ChangeId>) -> Result<(), Error> {
    for len in rule.lengths(key) {
        marks.insert(id_of(table, &key[..len], rule)?);
    }
    Ok(())
}

/// Returns a prefix that every key within the bounds starts with. The prefix is empty if the range is unbounded on
/// either side.
fn shared_prefix<'k>((start, end): (Bound<&'k [u8]>, Bound<&'k [u8]>)) -> &'k [u8] {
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
    use seriatim_core::tuple::pack;

    use super::*;

    fn covering(range: impl KeyRange) -> Vec<u8> {
        Predicate::covering(&Table::new("t"), &range, Rule::Coarse).prefix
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
    fn fine_rule_ends_at_separators_and_elements() {
        let fine = |start: &[u8], end: &[u8]| Predicate::covering(&Table::new("t"), &(start..end), Rule::Fine).prefix;
        assert_eq!(fine(b"comments/12345/", b"comments/123450"), b"comments/12345/");
        assert_eq!(fine(b"comments/12345", b"comments/12346"), b"comments/");
        assert_eq!(fine(b"f1:", b"f1;"), b"f1:");
        for prefix in [pack(("comments", 12345)), pack((255, -1, true)), pack(("a\0b", ("nested", 7), 1.5))] {
            assert_eq!(fine(&prefix, &[&prefix[..], &[0xff]].concat()), prefix);
        }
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
                for rule in [Rule::Coarse, Rule::Fine] {
                    let mut marks = BTreeSet::new();
                    mark(&table, &key, rule, &mut marks).unwrap();
                    let read = Predicate::covering(&table, &range, rule).id().unwrap();
                    assert!(marks.contains(&read), "seed {seed}, {rule:?}: {key:02x?} in {range:02x?}");
                }
            }
        }
    }

    #[test]
    fn predicates_rows_and_tables_have_distinct_ids() {
        let mut ids = BTreeSet::new();
        for table in ["", "t", "tt"].map(Table::new) {
            for key in [&b""[..], b"tttt", b"tttttttt"] {
                ids.insert(table.change_id(key).unwrap());
                mark(&table, key, Rule::Coarse, &mut ids).unwrap();
                mark(&table, key, Rule::Fine, &mut ids).unwrap();
            }
        }
        // Each of the three tables has the IDs of three rows, and of the predicates of 0, 4 and 8 bytes by both rules.
        assert_eq!(ids.len(), 3 * (3 + 2 * 3));
    }
}
