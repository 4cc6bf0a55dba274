//! A scan of the rows of tables across the partitions of one store.

use seriatim_core::WritePointer;

use super::{Answer, Header, Order, Partition, Query, Read};
use crate::{Page, PageLimits, StoreError};

/// A request for one page of the rows that several partitions of a store have in a range. The range has no reserved
/// rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreScan<'a> {
    /// The partitions. The rows of any other partition in the store, such as a draft, are left out.
    pub partitions: &'a [Partition],
    /// The lowest row.
    pub start: &'a [u8],
    /// The first row above the range.
    pub end: &'a [u8],
    /// The order of the rows, which also decides at which end of the range the page begins.
    pub order: Order,
    /// The newest version to return.
    pub at_most: WritePointer,
    /// The most rows in the page, and the most versions of each row. A store may return fewer versions and set `more`,
    /// but returns at least the newest version up to `at_most`.
    pub limits: PageLimits,
    /// The most bytes in the page, apart from one larger version of the page's first row.
    pub bytes: usize,
}

/// The answer to a [`StoreScan`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scanned {
    /// For each requested partition, the header that it had at the moment of its rows in the page. `None` if the store
    /// lacks the partition or a part of it.
    pub headers: Vec<Option<Header>>,
    /// The rows. The page may be short or empty and still have a `next`, which then leaves a smaller range.
    pub page: Page,
}

/// Answers a scan with one range read for each partition, all in one call of `read`, and merges the pages.
///
/// # Errors
/// Those of `read`.
pub fn scan_each_partition(
    scan: &StoreScan<'_>,
    read: impl FnOnce(&[Read]) -> Result<Vec<Answer>, StoreError>,
) -> Result<Scanned, StoreError> {
    Ok(scan.merge(read(&scan.reads())?))
}

#[cfg(any(feature = "fjall", feature = "postgres"))]
impl Read {
    /// The scan that answers this read, if it is a [`Query::ReverseRange`]. A store that keeps the rows of all
    /// partitions in one order needs no other code for such a read.
    pub(crate) fn as_reverse_scan(&self) -> Option<StoreScan<'_>> {
        let Query::ReverseRange { start, end, at_most, limits, share } = &self.query else { return None };
        let partitions = std::slice::from_ref(&self.partition);
        let bytes = crate::Budget::of_share(*share).left;
        Some(StoreScan { partitions, start, end, order: Order::Descending, at_most: *at_most, limits: *limits, bytes })
    }
}

#[cfg(any(feature = "fjall", feature = "postgres"))]
impl Scanned {
    /// Turns the answer to [`Read::as_reverse_scan`] into the answer to that read.
    pub(crate) fn into_answer(self) -> Answer {
        match self.headers[..] {
            [Some(header)] => Answer { header: Some(header), page: self.page },
            _ => Answer::default(),
        }
    }
}

impl StoreScan<'_> {
    /// One range read for each partition.
    pub fn reads(&self) -> Vec<Read> {
        let query = self.query();
        self.partitions.iter().map(|&partition| Read { partition, query: query.clone() }).collect()
    }

    /// The query that each of [`StoreScan::reads`] has.
    pub fn query(&self) -> Query {
        // The merged page ends where the shortest of the pages ends, so each partition is asked for somewhat more than
        // its even share of the rows.
        let count = self.partitions.len().max(1);
        let rows_max = self.limits.rows.max(1);
        let limits = PageLimits { rows: rows_max.min(rows_max.div_ceil(count) * 3 / 2 + 2), ..self.limits };
        Query::range(self.start..self.end, self.order, self.at_most, limits, Some(self.bytes / count))
    }

    /// Merges the answers to [`StoreScan::reads`].
    pub fn merge(&self, answers: Vec<Answer>) -> Scanned {
        let headers = answers.iter().map(|answer| answer.header).collect();
        let order = self.order;
        let mut next = order.nearest(answers.iter().filter_map(|answer| answer.page.next.as_ref())).cloned();
        let all = answers.into_iter().flat_map(|answer| answer.page.rows);
        let mut rows: Vec<_> =
            all.filter(|found| next.as_ref().is_none_or(|next| order.is_before(&found.row, next))).collect();
        rows.sort_unstable_by(|left, right| order.compare(&left.row, &right.row));
        let rows_max = self.limits.rows.max(1);
        if rows.len() > rows_max {
            next = rows.drain(rows_max..).next().map(|found| order.bound_before(found.row));
        }
        Scanned { headers, page: Page { rows, next } }
    }
}
