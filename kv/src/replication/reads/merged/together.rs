//! The reads of the merged view that share their calls to the stores: many counters, and the parts of a query.

use super::Merged;
use crate::error::Error;
use crate::replication::io::Io;
use crate::replication::reads::rounds::Rounds;
use crate::rows::Reader;
use crate::rows::ahead::{Ahead, Planned};
use crate::store::Version;

impl<I: Io> Merged<'_, I> {
    /// Does the work of [`Source::sums`](crate::rows::Source::sums). `check` fails once the snapshot has outlived its
    /// lifetime.
    pub(crate) async fn sum_together(
        &self,
        rows: &[&[u8]],
        check: impl Fn() -> Result<(), Error>,
    ) -> Result<Vec<Option<Version>>, Error> {
        let own_rounds = Rounds::default();
        let rounds = self.rounds.unwrap_or(&own_rounds);
        let reader = Reader { source: Merged { rounds: Some(rounds), ..*self }, snapshot: self.snapshot };
        let sums = rounds.join(rows.iter().map(|row| reader.sum_as_version(row)));
        // The counters of one part of a query take the rounds of that query.
        if self.rounds.is_some() { sums.await } else { rounds.run(self.replicator, self.io, check, sums).await }
    }

    /// Makes the planned reads, and returns their results in the same order. `check` is as for
    /// [`Merged::sum_together`].
    pub(crate) async fn read_together(
        &self,
        planned: &[Planned],
        check: impl Fn() -> Result<(), Error>,
    ) -> Result<Vec<Ahead>, Error> {
        let rounds = &Rounds::default();
        let reader = Reader { source: Merged { rounds: Some(rounds), ..*self }, snapshot: self.snapshot };
        let reads = rounds.join(planned.iter().map(|planned| reader.read_planned(planned)));
        rounds.run(self.replicator, self.io, check, reads).await
    }
}
