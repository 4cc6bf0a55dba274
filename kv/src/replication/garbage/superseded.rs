//! Finds the folds that were stored below an overwrite, and that no other garbage record would remove.
//!
//! Folds do not conflict with each other. So a collector's fold may commit after a prompt fold that covers more adds. The prompt fold
//! may be an overwrite, which no record lists (`applier/folded.rs`). When the record of the collector's fold is due, that record
//! therefore removes everything below the newer version. This has the terms of an overwrite: the short bound has reached the
//! version, the partition has its whole entry, and the header's bound covers it.

use std::collections::BTreeMap;

use seriatim_core::{CommitNumber, WritePointer};

use super::Item;
use super::basis::Basis;
use crate::error::Error;
use crate::replication::Replicator;
use crate::replication::io::Io;
use crate::store::partitions::{Partition, Query, Read};

/// The versions that may be overwrites, and that are above some folds of one partition.
#[derive(Default)]
pub(super) struct Superseding {
    /// By the row of the counter.
    pub versions: BTreeMap<Vec<u8>, WritePointer>,
    /// A position of the partition that has these versions. A removal that relies on them must require it.
    pub reached: CommitNumber,
}

impl Superseding {
    /// Reads the newest versions in the rows of these folds. Returns `None` if their records have to wait.
    pub async fn read(
        db: &Replicator,
        io: &impl Io,
        basis: &Basis,
        partition: Partition,
        folds: &[&Item],
    ) -> Result<Option<Superseding>, Error> {
        let query_of = |fold: &Item| Query::Row { row: fold.row.clone(), at_most: WritePointer::MAX, limit: 1 };
        let reads = Vec::from_iter(folds.iter().map(|fold| Read { partition, query: query_of(fold) }));
        let mut found = Superseding::default();
        for (fold, answer) in folds.iter().zip(io.read(db.store_of(partition), &reads).await?) {
            let Some(header) = answer.header.filter(|header| header.timeline == basis.timeline) else {
                return Ok(None);
            };
            let newest = answer.page.rows.first().and_then(|row| row.versions.newest.first());
            // A version above the header's bound is no overwrite, and has a record of its own.
            if let Some(newest) =
                newest.filter(|newest| fold.version < newest.pointer && newest.pointer <= header.bound)
            {
                if header.position.writes > 0 {
                    return Ok(None);
                }
                found.versions.insert(fold.row.clone(), newest.pointer);
                found.reached = found.reached.max(header.position.csn);
            }
        }
        let Some(highest) = found.versions.values().max() else { return Ok(Some(found)) };
        // After a restore, a header's bound may be above the short bound, and the short bound may be that of a new timeline.
        let is_passed = *highest <= io.short_bound().await? && db.end(io).await?.timeline == basis.timeline;
        Ok(is_passed.then_some(found))
    }
}
