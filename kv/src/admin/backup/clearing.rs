//! Prepares the stores of a direct database for a restore.
//!
//! A request can reach its store late, and a direct store has no header by which it could refuse that request. A late
//! removal would delete a restored row, and a late row of another backup would bring back a deleted one. So a repeated
//! restore removes nothing, and loads the same rows into the same stores.

use std::ops::Range;

use seriatim_core::WritePointer;

use super::PAGE;
use crate::db::Db;
use crate::error::Error;
use crate::identity::shards::kinds;
use crate::identity::{Identity, records};
use crate::read::catalog::END;
use crate::store::{DynStore, RowVersion, StoreError};

/// The first step in restoring a direct database. It gives the stores `identity` and marks them as incomplete, so that
/// programs refuse them.
///
/// # Errors
/// If a store fails.
pub fn mark_incomplete(db: &Db, identity: Identity) -> Result<(), Error> {
    db.direct("clear the stores")?.detach(Some(identity))?;
    Ok(())
}

/// As [`mark_incomplete`], and then **removes all rows** of the stores. To repeat a restore, call [`mark_incomplete`]
/// instead, because a removal that arrives late would delete a restored row.
///
/// # Errors
/// If a store fails.
pub fn clear(db: &Db, identity: Identity) -> Result<(), Error> {
    mark_incomplete(db, identity)?;
    for shard in db.shards().all() {
        for range in restored_ranges() {
            remove_range(shard.unguarded(), range)?;
        }
    }
    Ok(())
}

/// The rows of the tables, and the kinds of the tables.
fn restored_ranges() -> [Range<Vec<u8>>; 2] {
    [Vec::new()..END.to_vec(), records::row(kinds::TAG, &[])..records::row(kinds::TAG + 1, &[])]
}

fn remove_range(store: &dyn DynStore, range: Range<Vec<u8>>) -> Result<(), StoreError> {
    let mut next = Some(range.start);
    while let Some(start) = next {
        let page = store.scan(&start, &range.end, WritePointer::MAX, PAGE)?;
        let mut versions: Vec<RowVersion<'_>> = Vec::new();
        for found in &page.rows {
            versions.extend(found.versions.newest.iter().map(|version| (&found.row[..], version.pointer)));
        }
        store.remove_all(&versions)?;
        // A page has only the newest versions of each row. If a row has more, the same page is read again.
        next = if page.rows.iter().any(|found| found.versions.more) { Some(start) } else { page.next };
    }
    store.flush()
}
