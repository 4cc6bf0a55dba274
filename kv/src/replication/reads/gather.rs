//! Reads single rows for many readers together, each at its own snapshot.
//!
//! A call to a store costs several times as much as one more row in that call. So a table server collects the rows that
//! its waiting requests have missed in the cache, and asks each store once. Each answer is then checked and merged for
//! the snapshot of its own reader, as in `merged.rs`. An answer that would need further calls is left *unsettled*, so
//! that it delays no other reader. Its reader takes the ordinary path.

use seriatim_core::Snapshot;

use crate::error::Error;
use crate::replication::io::Io;
use crate::replication::{ATTEMPTS_MAX, Replicator, unsteady};
use crate::rows::row::Table;
use crate::store::Version;

/// A row that one reader needs.
#[derive(Clone, Copy)]
pub struct Wanted<'a> {
    /// The reader's snapshot. The caller has to check afterwards that the snapshot has not outlived its lifetime.
    pub snapshot: &'a Snapshot,
    /// The row's table, which must not be a table of counters.
    pub table: &'a Table,
    /// The row.
    pub row: &'a [u8],
}

/// The result for one [`Wanted`] row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gathered {
    /// The newest version that the snapshot sees, unless there is none or it has expired.
    Found(Option<Version>),
    /// The store's answer was not enough, and the row has to be read in the ordinary way.
    Unsettled,
}

impl Replicator {
    /// Reads rows with one call to each of their stores, and caches them. The results are in the order of `wanted`.
    pub async fn gather(&self, io: &impl Io, wanted: &[Wanted<'_>]) -> Result<Vec<Gathered>, Error> {
        debug_assert!(wanted.iter().all(|one| !one.table.is_counters()), "a counter is read without its adds");
        let reads: Vec<_> = wanted.iter().map(|one| self.view(io, one.snapshot).read_of(one.row)).collect();
        for _ in 0..ATTEMPTS_MAX {
            let forged_start = self.hooks().start_at_request(|| self.mirror().start);
            let routing = self.routing();
            let answers = match self.read_all(io, &reads).await {
                Ok(answers) => answers,
                Err(error) => {
                    self.reroute(io, routing, error).await?;
                    continue;
                }
            };
            let mut results = Vec::with_capacity(wanted.len());
            for ((one, read), answer) in wanted.iter().zip(&reads).zip(answers) {
                let settled = self.view(io, one.snapshot).settle_row(one.table, one.row, read, answer, forged_start);
                results.push(settled.map_or(Gathered::Unsettled, Gathered::Found));
            }
            return Ok(results);
        }
        Err(unsteady())
    }
}
