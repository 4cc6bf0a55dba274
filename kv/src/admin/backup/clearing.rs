//! Clears the stores of a direct database for a restore.
//!
//! A repeated restore finds the rows of the attempt before it. A removal can reach its store late, after the restore has
//! loaded the same version again, and a direct store has no header by which it could refuse that removal. So a restore
//! never removes a version that it is going to load.

use foldhash::HashSet;
use seriatim_core::{ChangeId, WritePointer};

use super::PAGE;
use crate::db::Db;
use crate::error::Error;
use crate::identity::shards::kinds;
use crate::identity::{Identity, records};
use crate::read::catalog::END;
use crate::store::{DynStore, RowVersion, Version, is_reserved};

/// The versions that a restore is going to load, each by the hash of its row and its write pointer.
#[derive(Default)]
pub struct Spared(HashSet<(ChangeId, WritePointer)>);

impl Spared {
    /// Adds a part of a backup.
    pub fn add(&mut self, versions: &[(Vec<u8>, Version)]) {
        self.0.extend(versions.iter().map(|(row, version)| Spared::key(row, version.pointer)));
    }

    fn has(&self, row: &[u8], pointer: WritePointer) -> bool {
        self.0.contains(&Spared::key(row, pointer))
    }

    fn key(row: &[u8], pointer: WritePointer) -> (ChangeId, WritePointer) {
        // The kind of a table is loaded as a new version above the present ones, so all of those have to stay.
        (ChangeId::of(row), if is_reserved(row) { WritePointer(0) } else { pointer })
    }
}

/// As [`clear_except`], but **removes all rows**, which is not safe in a repeated restore.
///
/// # Errors
/// If a store fails.
pub fn clear(db: &Db, identity: Identity) -> Result<(), Error> {
    clear_except(db, identity, || Ok(Spared::default()), || Ok(()))
}

/// The first step in restoring a direct database. It gives the stores `identity` and marks them as incomplete, so that
/// programs refuse them. Then it **removes all versions** but those that `list_spared` returns. That list takes memory
/// for each row of the backup, so it is asked for only if a store has rows.
///
/// `before_removal` is called before each request that removes versions. From its first call on, the stores must never
/// get another backup, or change places, because a late removal could then delete restored rows.
///
/// # Errors
/// If a store fails. An error of the two functions is returned unchanged.
pub fn clear_except<E: From<Error>>(
    db: &Db,
    identity: Identity,
    list_spared: impl FnOnce() -> Result<Spared, E>,
    mut before_removal: impl FnMut() -> Result<(), E>,
) -> Result<(), E> {
    db.direct("clear the stores")?.detach(Some(identity))?;
    let shards = db.shards();
    let ranges = [Vec::new()..END.to_vec(), records::row(kinds::TAG, &[])..records::row(kinds::TAG + 1, &[])];
    let mut has_rows = false;
    for shard in shards.all() {
        for range in &ranges {
            let page =
                shard.unguarded().scan(&range.start, &range.end, WritePointer::MAX, PAGE).map_err(Error::from)?;
            has_rows |= !page.rows.is_empty() || page.next.is_some();
        }
    }
    let spared = if has_rows { list_spared()? } else { Spared::default() };
    for (place, shard) in shards.all().iter().enumerate() {
        // The operator may have swapped two addresses since the last attempt.
        let belongs_here = |row: &[u8]| is_reserved(row) || shards.place(row) == place;
        let stays = |row: &[u8], pointer| spared.has(row, pointer) && belongs_here(row);
        for range in &ranges {
            remove_range(shard.unguarded(), &range.start, &range.end, &stays, &mut before_removal)?;
        }
    }
    Ok(())
}

fn remove_range<E: From<Error>>(
    store: &dyn DynStore,
    start: &[u8],
    end: &[u8],
    stays: &dyn Fn(&[u8], WritePointer) -> bool,
    before_removal: &mut dyn FnMut() -> Result<(), E>,
) -> Result<(), E> {
    let mut next = Some(start.to_vec());
    while let Some(start) = next {
        let page = store.scan(&start, end, WritePointer::MAX, PAGE).map_err(Error::from)?;
        let mut versions: Vec<RowVersion<'_>> = Vec::new();
        for found in &page.rows {
            versions.extend(found.versions.newest.iter().map(|version| (&found.row[..], version.pointer)));
        }
        versions.retain(|&(row, pointer)| !stays(row, pointer));
        if !versions.is_empty() {
            before_removal()?;
            store.remove_all(&versions).map_err(Error::from)?;
        }
        // A page has only the newest versions of each row, so the removals may have uncovered older versions. Those
        // below a version that stays are hidden by that version.
        let may_have_uncovered = !versions.is_empty() && page.rows.iter().any(|found| found.versions.more);
        next = if may_have_uncovered { Some(start) } else { page.next };
    }
    Ok(store.flush().map_err(Error::from)?)
}
