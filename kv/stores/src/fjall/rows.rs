//! What readers need of a sorted map of keys, and the read of one row's versions.

use std::ops::{Bound, RangeInclusive};

use lsm_tree::Slice;
use seriatim_core::WritePointer;

use super::{ROW_BYTES_MAX, decode, doubtful, short_key, split};
use crate::partitions::Order;
use crate::{Budget, StoreError, Version, Versions};

/// The lower and the upper bound of a range of keys.
pub(super) type KeyBounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Keys with their values. A reader must stop at the first error, because later entries may be outdated.
pub(super) type Entries = Box<dyn Iterator<Item = lsm_tree::Result<(Slice, Slice)>>>;

/// The keys of a store. No key or bound may be longer than [`KEY_BYTES_MAX`](super::KEY_BYTES_MAX).
pub(super) trait Rows {
    fn get(&self, key: &[u8]) -> lsm_tree::Result<Option<Slice>>;

    /// The result may or may not show writes that are made while it is in use.
    fn range_in(&self, order: Order, bounds: KeyBounds<'_>) -> Entries;

    fn range(&self, bounds: KeyBounds<'_>) -> Entries {
        self.range_in(Order::Ascending, bounds)
    }

    fn range_inclusive(&self, first: &[u8], last: &[u8]) -> Entries {
        self.range((Bound::Included(first), Bound::Included(last)))
    }
}

/// Reads the versions of a row whose write pointers are in `pointers`, newest first. The read ends after `limit`
/// versions, or when `budget` has no bytes left.
pub(super) fn read_row(
    rows: &dyn Rows,
    row: &[u8],
    pointers: RangeInclusive<WritePointer>,
    limit: usize,
    budget: &mut Budget,
) -> Result<Versions, StoreError> {
    let mut versions = Versions::default();
    if row.len() > ROW_BYTES_MAX {
        return Ok(versions);
    }
    // Keys hold the inverted pointer, so the newest version has the lowest key.
    for entry in rows.range_inclusive(&short_key(row, *pointers.end()), &short_key(row, *pointers.start())) {
        let (key, value) = entry.map_err(doubtful("read the versions of a row"))?;
        if versions.newest.len() == limit || !budget.take(row, value.len()) {
            versions.more = true;
            break;
        }
        let (_, pointer) = split(&key)?;
        versions.newest.push(Version { pointer, value: decode(&value)? });
    }
    Ok(versions)
}
