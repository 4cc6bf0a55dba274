//! The key prefixes by which a conflict over a range of keys is named, and by which its next attempt finds its queue.

use std::ops::Bound;

use seriatim_core::ChangeId;

use crate::error::Error;
use crate::rows::row::Table;

/// The set of all keys of `table` that start with `prefix`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Predicate {
    pub table: Table,
    pub prefix: Vec<u8>,
}

impl Predicate {
    /// The change ID, a hash of table and prefix, under which the sequencer checks this predicate for conflicts.
    pub fn id(&self) -> Result<ChangeId, Error> {
        self.table.predicate_id(&self.prefix)
    }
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
    use crate::rows::key_range::KeyRange;

    #[test]
    fn prefix_is_the_longest_that_all_keys_of_the_range_share() {
        fn prefix(range: impl KeyRange) -> Vec<u8> {
            shared_prefix(range.bounds()).to_vec()
        }
        assert_eq!(prefix("accounts"..), b"", "there is no telling how far it goes");
        assert_eq!(prefix(.."accounts"), b"");
        assert_eq!(prefix("acco".."accp"), b"acco", "written as the end of a prefix");
        assert_eq!(prefix("acco".."accq"), b"acc");
        assert_eq!(prefix("acco"..="accp"), b"acc", "with its end, it holds a key that starts otherwise");
        assert_eq!(prefix("accounts/1".."accounts/10"), b"accounts/1");
        assert_eq!(prefix([0xff; 8].to_vec()..=[0xff; 9].to_vec()), [0xff; 8]);
    }
}
