//! Folds many counters whose adds are all in the mirror, without a search of the stores for each counter.
//!
//! A cached counter usually has its fold among its sums (`sums.rs`). For the others, one scan of the stores shows which counters have stored adds. An add that a partition has applied, and that this scan
//! lacks, is covered by a version that every open transaction sees. So all other adds above the counter's plain version are after
//! the partition's position, where the mirror has them.

use foldhash::HashMap;
use seriatim_core::WritePointer;
use seriatim_core::feed::FeedPosition;

use super::Merged;
use crate::error::Error;
use crate::replication::io::Io;
use crate::rows::Source;
use crate::rows::counter::fold::{Folding, Summed};
use crate::rows::counter::rows::{all_of, beside, key_row};
use crate::rows::row::Table;
use crate::store::PageLimits;
use crate::store::partitions::Scanned;

const PAGE: PageLimits = PageLimits { rows: 256, versions: 1 };
/// The scan reads one page for this many counters, so that it costs less than the searches that it spares.
const COUNTERS_PER_PAGE: usize = 64;
/// The mirror's lock, which all readers need, is given up after this many counters.
const COUNTERS_PER_LOCK: usize = 128;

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
    fn may_be_above(&self, counter: &[u8], pointer: WritePointer) -> bool {
        self.newest.get(counter).is_some_and(|newest| *newest > pointer)
            || self.unread.as_ref().is_some_and(|unread| all_of(counter).end > *unread)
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
        let of_uncached = self.fold_from_mirror(table, &uncached, horizon, up_to).await?;
        for (result, summed) in results.iter_mut().filter(|result| result.is_none()).zip(of_uncached) {
            *result = summed;
        }
        Ok(results)
    }

    /// The folds that the cache has. It has followed every transaction up to `up_to`, because the mirror has the whole snapshot.
    fn fold_cached(&self, rows: &[&[u8]], horizon: WritePointer, up_to: WritePointer) -> Vec<Option<Summed>> {
        let mut results = Vec::with_capacity(rows.len());
        for some in rows.chunks(COUNTERS_PER_LOCK) {
            let mirror = self.replicator.mirror();
            if mirror.covers(self.snapshot.id.boot, self.snapshot.csn).is_err() {
                break;
            }
            let folds = some.iter().map(|row| mirror.cache.fold(row, up_to).filter(|fold| fold.pointer > horizon));
            results.extend(folds.map(|fold| Some(Summed::Complete(Some(fold?)))));
        }
        results.resize_with(rows.len(), || None);
        results
    }

    /// Adds the adds in the mirror to the plain versions in the stores. The result may end before `rows` does.
    async fn fold_from_mirror(
        &self,
        table: &Table,
        rows: &[&[u8]],
        horizon: WritePointer,
        up_to: WritePointer,
    ) -> Result<Vec<Option<Summed>>, Error> {
        let mut plain_versions = self.read_visible(table, rows).await?.into_iter();
        let mut results = Vec::with_capacity(rows.len());
        if let Some(stored) = self.scan_stored_adds(rows, up_to).await? {
            for some in rows.chunks(COUNTERS_PER_LOCK) {
                let mirror = self.replicator.mirror();
                let timeline = mirror.covers(self.snapshot.id.boot, self.snapshot.csn);
                if timeline != Ok(stored.reached.timeline) || mirror.start > stored.reached.csn {
                    break;
                }
                for (row, plain) in some.iter().zip(&mut plain_versions) {
                    let base = plain.as_ref().map_or(horizon, |plain| plain.pointer.max(horizon));
                    let value = plain.as_ref().and_then(|plain| plain.value.as_deref());
                    let mut folding = Folding::onto(row, base, value).filter(|_| !stored.may_be_above(row, base));
                    if let Some(folding) = &mut folding {
                        for add in mirror.adds_between(row, base, up_to) {
                            folding.add(add.version, add.value)?;
                        }
                    }
                    results.push(folding.map(|folding| Summed::Complete(folding.finish())));
                }
            }
        }
        Ok(results)
    }

    /// Returns `None` if a partition is missing, or the partitions are on different timelines.
    async fn scan_stored_adds(&self, rows: &[&[u8]], up_to: WritePointer) -> Result<Option<StoredAdds>, Error> {
        let Some((first, last)) = rows.first().zip(rows.last()) else { return Ok(None) };
        let end = all_of(last).end;
        let mut unread = Some(beside(first));
        let mut newest = HashMap::default();
        let mut reached = None;
        for _ in 0..rows.len().div_ceil(COUNTERS_PER_PAGE) {
            let Some(start) = &unread else { break };
            let Scanned { headers, page } = self.replicator.scan_stores(self.io, start, &end, up_to, PAGE).await?;
            for header in headers {
                let Some(header) = header else { return Ok(None) };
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
