//! Sums and folds many counters whose adds are all in the mirror, without a search of the stores for each counter.
//!
//! A cached counter usually has its fold among its sums (`sums.rs`). For the others, one scan of the stores shows which counters have
//! stored adds. An add that a partition has applied, and that this scan lacks, is covered by a version that the snapshot sees. So all
//! other adds above the counter's plain version are after the partition's position, where the mirror has them.

use foldhash::HashMap;
use seriatim_core::WritePointer;
use seriatim_core::feed::FeedPosition;

use super::Merged;
use crate::error::Error;
use crate::replication::feed::row_hash::RowHash;
use crate::replication::io::Io;
use crate::rows::Source;
use crate::rows::counter::fold::{Folding, Summed};
use crate::rows::counter::rows::{all_of, beside, key_row};
use crate::rows::row::Table;
use crate::store::partitions::Scanned;
use crate::store::{PageLimits, Version};

const PAGE: PageLimits = PageLimits { rows: 256, versions: 1 };
/// The scan reads one page for this many counters, so that it costs less than the searches that it spares.
const COUNTERS_PER_PAGE: usize = 64;
/// The mirror's lock, which all readers need, is given up after this many counters, or once they have had this many adds.
const COUNTERS_PER_LOCK: usize = 128;
const ADDS_PER_LOCK: usize = 2_048;
/// A counter with more adds than this is read by itself, because that read leaves a running total for the next one.
const READ_ADDS_MAX: usize = 4_096;

/// A counter's plain version, and its sum with the adds above that version.
type PlainAndSum = (Option<Version>, Folding);

/// The result of scanning the stores for the adds of some counters.
struct StoredAdds {
    /// Every partition had reached this position.
    reached: FeedPosition,
    /// The pointer of the newest stored add, by the row of its counter.
    newest: HashMap<Vec<u8>, WritePointer>,
    /// The row at which the scan has stopped, if it is incomplete.
    unread: Option<Vec<u8>>,
}

impl StoredAdds {
    /// Whether the scan has passed all adds of the counter with this row.
    fn has_passed(&self, counter: &[u8]) -> bool {
        self.unread.as_ref().is_none_or(|unread| all_of(counter).end <= *unread)
    }

    fn has_add_above(&self, counter: &[u8], pointer: WritePointer) -> bool {
        self.newest.get(counter).is_some_and(|newest| *newest > pointer)
    }
}

impl<I: Io> Merged<'_, I> {
    /// Sums the adds up to `up_to` of each counter in `rows`, which must be ascending. The result is `None` for a counter whose adds
    /// may be in a store. The snapshot must be that of an open transaction, and have settled up to `up_to`.
    pub(crate) async fn fold_unstored(
        &self,
        table: &Table,
        rows: &[&[u8]],
        up_to: WritePointer,
    ) -> Result<Vec<Option<Summed>>, Error> {
        assert!(table.is_counters() && rows.is_sorted() && up_to <= self.snapshot.settled());
        let horizon = self.horizon(table.prefix()).await?;
        let mut results = self.fold_cached(rows, horizon, up_to);
        let uncached = rows.iter().zip(&results).filter(|(_, result)| result.is_none());
        let uncached = Vec::from_iter(uncached.map(|(row, _)| *row));
        let Some(stored) = self.scan_stored_adds(&uncached, up_to, WritePointer::MAX).await? else {
            return Ok(results);
        };
        let of_uncached = self.sum_from_mirror(table, &uncached, &stored, horizon, (up_to, usize::MAX)).await?;
        for (result, summed) in results.iter_mut().filter(|result| result.is_none()).zip(of_uncached) {
            *result = summed.map(|(_, folding)| Summed::Complete(folding.finish()));
        }
        Ok(results)
    }

    /// The values of these counters of one table, each as from `Reader::sum_as_version`. The result is `None` for a counter that
    /// has to be read in that way.
    pub(super) async fn sum_unstored(&self, rows: &[&[u8]]) -> Result<Vec<Option<Option<Version>>>, Error> {
        let Merged { replicator, io, snapshot, .. } = *self;
        let mut sums = vec![None; rows.len()];
        let are_adds_left_out = || replicator.members().into_iter().all(|store| io.folds_promptly(store));
        let are_few = rows.len() < replicator.settings.scan_counters_min;
        if are_few || !self.uses_mirror || self.accepts_overwrites || !are_adds_left_out() {
            return Ok(sums);
        }
        // A partition with a higher bound may have left out adds for a fold that the snapshot lacks (`overwritten.rs`).
        let bound_max = replicator.hooks().bound_of_shared_scan(snapshot.settled());
        // The scan may fail for a lost partition that has none of these counters. If it has one, that counter's read fails.
        let Ok(Some(stored)) = self.scan_stored_adds(rows, snapshot.read_pointer, bound_max).await else {
            return Ok(sums);
        };
        let table = Table::of_prefix(rows[0])?.with_adds();
        assert!(rows.iter().all(|row| table.holds(row)), "each table has a horizon of its own");
        let horizon = self.horizon(table.prefix()).await?;
        let found =
            self.sum_from_mirror(&table, rows, &stored, horizon, (snapshot.read_pointer, READ_ADDS_MAX)).await?;
        // A deleted counter has an empty value.
        let has_number = |plain: &Version| plain.value.as_ref().is_some_and(|value| !value.is_empty());
        for (sum, found) in sums.iter_mut().zip(found) {
            *sum = found.map(|(plain, folding)| folding.finish().or(plain.filter(has_number)));
        }
        Ok(sums)
    }

    /// The folds that the cache has. It has followed every transaction up to `up_to`, because the mirror has the whole snapshot.
    fn fold_cached(&self, rows: &[&[u8]], horizon: WritePointer, up_to: WritePointer) -> Vec<Option<Summed>> {
        let mut results = Vec::with_capacity(rows.len());
        for some in rows.chunks(COUNTERS_PER_LOCK) {
            let hashes = Vec::from_iter(some.iter().map(|row| RowHash::of(row)));
            let mirror = self.replicator.mirror();
            if mirror.covers(self.snapshot.id.boot, self.snapshot.csn).is_err() {
                break;
            }
            let (counters, hooks) = (&mirror.cache.counters, self.replicator.hooks());
            counters.prefetch(hashes.iter().copied());
            let folds = some.iter().map(|row| counters.fold(row, up_to, hooks).filter(|fold| fold.pointer > horizon));
            results.extend(folds.map(|fold| Some(Summed::Complete(Some(fold?)))));
        }
        results.resize_with(rows.len(), || None);
        results
    }

    /// Adds the mirror's visible adds up to `up_to` to the plain versions in the stores. A counter gets `None` if it may have
    /// stored adds, or has more than `adds_max`.
    async fn sum_from_mirror(
        &self,
        table: &Table,
        rows: &[&[u8]],
        stored: &StoredAdds,
        horizon: WritePointer,
        (up_to, adds_max): (WritePointer, usize),
    ) -> Result<Vec<Option<PlainAndSum>>, Error> {
        let mut results = Vec::from_iter(rows.iter().map(|_| None));
        let (places, passed): (Vec<_>, Vec<_>) =
            rows.iter().copied().enumerate().filter(|(_, row)| stored.has_passed(row)).unzip();
        let mut unsummed = places.into_iter().zip(self.read_visible(table, &passed).await?);
        while unsummed.len() > 0 {
            let mirror = self.replicator.mirror();
            let timeline = mirror.covers(self.snapshot.id.boot, self.snapshot.csn);
            if timeline != Ok(stored.reached.timeline) || mirror.start > stored.reached.csn {
                break;
            }
            let mut add_count = 0;
            for (place, plain) in unsummed.by_ref().take(COUNTERS_PER_LOCK) {
                let row = rows[place];
                let base = plain.as_ref().map_or(horizon, |plain| plain.pointer.max(horizon));
                let value = plain.as_ref().and_then(|plain| plain.value.as_deref());
                let folding = Folding::onto(row, base, value).filter(|_| !stored.has_add_above(row, base));
                let Some(mut folding) = folding else { continue };
                let adds = mirror.adds_between(row, base, up_to).inspect(|_| add_count += 1);
                let mut adds = adds.filter(|add| self.snapshot.is_visible(add.version));
                for add in adds.by_ref().take(adds_max) {
                    folding.add(add.version, add.value)?;
                }
                results[place] = (adds.take(1).count() == 0).then_some((plain, folding));
                if add_count >= ADDS_PER_LOCK {
                    break;
                }
            }
        }
        Ok(results)
    }

    /// Returns `None` if a partition is missing or has a bound above `bound_max`, or if the partitions are on different timelines.
    async fn scan_stored_adds(
        &self,
        rows: &[&[u8]],
        up_to: WritePointer,
        bound_max: WritePointer,
    ) -> Result<Option<StoredAdds>, Error> {
        let Some((first, last)) = rows.iter().min().zip(rows.iter().max()) else { return Ok(None) };
        let end = all_of(last).end;
        let mut unread = Some(beside(first));
        let mut newest = HashMap::default();
        let mut reached = None;
        for _ in 0..rows.len().div_ceil(COUNTERS_PER_PAGE) {
            let Some(start) = &unread else { break };
            let Scanned { headers, page } = self.replicator.scan_stores(self.io, start, &end, up_to, PAGE).await?;
            for header in headers {
                let Some(header) = header.filter(|header| header.bound <= bound_max) else { return Ok(None) };
                let lowest =
                    reached.get_or_insert(FeedPosition { timeline: header.timeline, csn: header.position.csn });
                if lowest.timeline != header.timeline {
                    return Ok(None);
                }
                lowest.csn = lowest.csn.min(header.position.csn);
            }
            // The adds of a counter sort newest first, so its first row is enough.
            let mut passed = Vec::new();
            for add in page.rows.iter().filter(|add| !add.versions.newest.is_empty()) {
                if let Some(counter) = key_row(&add.row).filter(|_| add.row >= passed) {
                    passed = all_of(&counter).end;
                    newest.insert(counter, add.versions.newest[0].pointer);
                }
            }
            unread = page.next.map(|next| next.max(passed)).filter(|next| *next < end);
        }
        Ok(reached.map(|reached| StoredAdds { reached, newest, unread }))
    }
}
