//! The commit that empties or drops a table.

use std::collections::BTreeSet;

use seriatim_core::ChangeId;

use super::{Generation, all_clearing_ids, former_expiry};
use crate::error::Error;
use crate::replication::{Io, Replicator, kind_conflicts, kind_write};
use crate::rows::catalog;
use crate::rows::kinds;
use crate::rows::row::Table;
use crate::rows::{Buffer, Reader, Source};

/// The two ways of removing all rows of a table at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clearing {
    /// The table stays, with its kind.
    Empty,
    /// The table is gone, and may be created again with any kind.
    Drop,
}

/// All that a transaction writes and marks to empty or drop a table.
pub(crate) struct ClearingCommit {
    pub writes: Buffer,
    pub marks: BTreeSet<ChangeId>,
}

impl Replicator {
    /// The commit that ends the generation of `old`, which must be the generation that the reader's snapshot sees.
    /// Returns `None` if there is no such table.
    pub(crate) async fn plan_clearing(
        &self,
        io: &impl Io,
        reader: Reader<'_, impl Source>,
        old: &Table,
        clearing: Clearing,
    ) -> Result<Option<ClearingCommit>, Error> {
        let stored = self.kind(io, reader.snapshot, old).await?;
        if stored.is_none() && !catalog::has_values(reader, old).await? {
            return Ok(None);
        }
        let generation = old.generation() + 1;
        let mut writes = Buffer::new();
        writes.insert(&Generation::row(old), Some(&Generation::encode(generation, clearing == Clearing::Drop)));
        writes.insert(&kinds::row_of(old), None);
        match (stored, clearing) {
            (Some(stored), Clearing::Empty) => {
                let (row, kind) = kind_write(&stored.in_generation(generation));
                writes.insert(&row, kind.as_deref());
            }
            (Some(stored), Clearing::Drop) if stored.expires() => former_expiry::note(&mut writes, old, generation),
            _ => {}
        }
        let mut marks = BTreeSet::from_iter(kind_conflicts::marks_of_removal(old));
        if self.hooks().clearing_refuses_writers() {
            marks.extend(all_clearing_ids(old));
        }
        Ok(Some(ClearingCommit { writes, marks }))
    }
}
