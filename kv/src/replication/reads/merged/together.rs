//! The reads of the merged view that share their calls to the stores: many counters, and the parts of a query.

use super::Merged;
use crate::error::Error;
use crate::replication::feed::mirror::Mirror;
use crate::replication::feed::row_hash::RowHash;
use crate::replication::io::Io;
use crate::replication::reads::rounds::Rounds;
use crate::rows::Reader;
use crate::rows::ahead::{Ahead, Planned};
use crate::store::Version;

impl<I: Io> Merged<'_, I> {
    /// Says whether [`Merged::read_together`] caches that a row is absent.
    #[must_use]
    pub(crate) fn keeping_absent_rows(self, keeps_absent_rows: bool) -> Self {
        Merged { keeps_absent_rows, ..self }
    }

    /// Does the work of [`Source::sums`](crate::rows::Source::sums). `check` fails once the snapshot has outlived its
    /// lifetime.
    pub(crate) async fn sum_together(
        &self,
        rows: &[&[u8]],
        check: impl Fn() -> Result<(), Error>,
    ) -> Result<Vec<Option<Version>>, Error> {
        let mut found = vec![None; rows.len()];
        if rows.len() > 1 {
            let hashes = Vec::from_iter(rows.iter().map(|row| RowHash::of(row)));
            self.replicator.mirror().cache.counters.prefetch(hashes.iter().copied());
        }
        let cached = |mirror: &Mirror, row: &[u8]| mirror.cache.counters.sum(row, self.snapshot.csn);
        let missing = self.take_cached_by(rows, &mut found, cached).await?;
        if missing.is_empty() {
            return check().map(|()| found);
        }
        // The box keeps the future small for a read of cached counters.
        let summed = Box::pin(self.sum_stored(&Vec::from_iter(missing.iter().map(|&at| rows[at])), &check)).await?;
        check()?;
        let mut mirror = self.replicator.mirror();
        for (at, version) in missing.into_iter().zip(summed) {
            if !self.accepts_overwrites {
                mirror.keep_sum(rows[at], self.snapshot, version.as_ref());
            }
            found[at] = version;
        }
        Ok(found)
    }

    /// Sums these counters from their rows in the stores and in the mirror.
    async fn sum_stored(
        &self,
        rows: &[&[u8]],
        check: impl Fn() -> Result<(), Error>,
    ) -> Result<Vec<Option<Version>>, Error> {
        let mut sums = self.sum_unstored(rows).await?;
        let others = Vec::from_iter(rows.iter().zip(&sums).filter(|(_, sum)| sum.is_none()).map(|(row, _)| *row));
        let of_others = self.sum_each(&others, check).await?;
        sums.iter_mut().filter(|sum| sum.is_none()).zip(of_others).for_each(|(sum, found)| *sum = Some(found));
        Ok(sums.into_iter().map(|sum| sum.expect("each counter was summed in one of the two ways")).collect())
    }

    /// Does the same with a search of the stores for the adds of each counter.
    async fn sum_each(
        &self,
        rows: &[&[u8]],
        check: impl Fn() -> Result<(), Error>,
    ) -> Result<Vec<Option<Version>>, Error> {
        if let [row] = rows {
            return Ok(vec![Reader { source: *self, snapshot: self.snapshot }.sum_as_version(row).await?]);
        }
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
