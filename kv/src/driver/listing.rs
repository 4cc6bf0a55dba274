//! Lists all tables of a database, without a round trip to the stores for each table.
//!
//! A commit stores the kind of each table that it writes, so the stored kinds are nearly always the whole list. Tables
//! without a kind have two sources:
//!
//! - A restore or a migration may have brought tables without one. Their rows were in the stores
//!   before the feed's first entry, so the stores alone show them, and a search that finds none need not be repeated.
//! - Stored commits that replayed an atomic batch have no kinds. Each has left a receipt, and a database with a receipt is
//!   searched in full.

use std::ops::Range;
use std::sync::atomic::Ordering;

use seriatim_core::Snapshot;

use super::{Driver, Process};
use crate::error::Error;
use crate::replication::Io;
use crate::rows::catalog;
use crate::rows::ready;
use crate::rows::row::Table;
use crate::store::partitions::{Answer, Query, Read};

/// The table with the receipts of replayed atomic batches. Nothing writes to it any more.
const RECEIPTS: &str = "seriatim.batches";
/// The most ranges that one call asks a store about, counted once for each partition.
const READS_PER_CALL: usize = 4096;

impl Driver {
    /// Lists the tables in the order of their names, including those without a stored table kind.
    pub fn all_tables(&self, snapshot: &Snapshot) -> Result<Vec<Table>, Error> {
        let Process { core, io, .. } = self.process();
        let reader = core.reader(io, snapshot);
        let mut tables = self.tables(snapshot)?;
        let mut gaps = Vec::new();
        if ready(catalog::has_rows(reader, &Table::new(RECEIPTS)))? {
            gaps = catalog::gaps_between(&tables)?;
        } else if !self.has_all_kinds.load(Ordering::Relaxed) {
            gaps = self.without_empty(catalog::gaps_between(&tables)?, snapshot)?;
        }
        let without_kind = ready(catalog::tables_in(reader, gaps))?;
        self.has_all_kinds.store(without_kind.is_empty(), Ordering::Relaxed);
        tables.extend(without_kind);
        tables.sort_by(Table::compare_names);
        Ok(tables)
    }

    /// Asks each store about many ranges at once, and drops the ranges in which no partition has a row. A range is kept
    /// if a partition has moved or looks wrong, because an ordinary read knows what to do then.
    fn without_empty(&self, ranges: Vec<Range<Vec<u8>>>, snapshot: &Snapshot) -> Result<Vec<Range<Vec<u8>>>, Error> {
        let Process { core, io, .. } = self.process();
        let timeline = ready(core.cover(io, snapshot))?;
        let shows_empty = |answer: &Answer| {
            let is_in_service = answer.header.is_some_and(|header| header.timeline == timeline);
            is_in_service && answer.first_row().is_none()
        };
        let routing = core.routing();
        let mut are_empty = vec![true; ranges.len()];
        for store in core.members() {
            let partitions = core.partitions_in(store);
            if partitions.is_empty() {
                continue;
            }
            let ranges_per_call = READS_PER_CALL.div_ceil(partitions.len());
            for (ranges_of_call, are_empty) in ranges.chunks(ranges_per_call).zip(are_empty.chunks_mut(ranges_per_call))
            {
                let mut reads = Vec::new();
                for range in ranges_of_call {
                    reads.extend(
                        partitions
                            .iter()
                            .map(|&partition| Read { partition, query: Query::first_row_in(range.clone()) }),
                    );
                }
                let answers = match ready(io.read(store, &reads)) {
                    Ok(answers) => answers,
                    Err(error) => {
                        ready(core.reroute(io, routing, error.into()))?;
                        return Ok(ranges);
                    }
                };
                for (is_empty, answers) in are_empty.iter_mut().zip(answers.chunks(partitions.len())) {
                    *is_empty &= answers.iter().all(shows_empty);
                }
            }
        }
        // A partition that has moved during the loop may have been missed in both of its stores.
        if core.routing() != routing {
            return Ok(ranges);
        }
        Ok(ranges.into_iter().zip(are_empty).filter(|(_, is_empty)| !is_empty).map(|(range, _)| range).collect())
    }
}
