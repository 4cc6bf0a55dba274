//! Ranges of keys as callers write them: `..`, `"a".."c"`, `key..=key`.

use std::ops::{Bound, Range, RangeBounds, RangeFrom, RangeFull, RangeInclusive, RangeTo, RangeToInclusive};

/// A range of keys: any Rust range over `AsRef<[u8]>`, a pair of bounds, or `..` for a whole table.
pub trait KeyRange {
    /// Returns the start bound and the end bound of the range, in this order.
    fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>);
}

impl KeyRange for RangeFull {
    fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        (Bound::Unbounded, Bound::Unbounded)
    }
}

macro_rules! standard_ranges {
    ($($range:ty),*) => {$(
        impl<K: AsRef<[u8]>> KeyRange for $range {
            fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
                (self.start_bound().map(K::as_ref), self.end_bound().map(K::as_ref))
            }
        }
    )*};
}

standard_ranges!(Range<K>, RangeFrom<K>, RangeInclusive<K>, RangeTo<K>, RangeToInclusive<K>, (Bound<K>, Bound<K>));

/// The lowest key that is above all keys with this prefix. `None` if there is no such key, because the prefix is empty
/// or has only 0xff bytes.
pub(crate) fn end_of_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let last_to_raise = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = prefix[..=last_to_raise].to_vec();
    end[last_to_raise] += 1;
    Some(end)
}
