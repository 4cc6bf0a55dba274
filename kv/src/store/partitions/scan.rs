//! A scan of the rows of tables across the partitions of one store.

use seriatim_core::WritePointer;

use super::{Answer, Header, Partition, Query, Read};
use crate::store::{Page, PageLimits, StoreError};

/// A request for one page of the rows that several partitions of a store have in a range. The range has no reserved
/// rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreScan<'a> {
    /// The partitions. The rows of any other partition in the store, such as a draft, are left out.
    pub partitions: &'a [Partition],
    /// The first row.
    pub start: &'a [u8],
    /// The first row beyond the range.
    pub end: &'a [u8],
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
    /// The rows. The page may be short or empty and still have a `next`, which is then above the scan's start.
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

impl StoreScan<'_> {
    /// One range read for each partition.
    pub fn reads(&self) -> Vec<Read> {
        let query = self.query();
        self.partitions.iter().map(|&partition| Read { partition, query: query.clone() }).collect()
    }

    /// The query that each of [`StoreScan::reads`] has.
    pub(crate) fn query(&self) -> Query {
        // The merged page ends where the shortest of the pages ends, so each partition is asked for somewhat more than
        // its even share of the rows.
        let count = self.partitions.len().max(1);
        let rows_max = self.limits.rows.max(1);
        let limits = PageLimits { rows: rows_max.min(rows_max.div_ceil(count) * 3 / 2 + 2), ..self.limits };
        let (start, end, share) = (self.start.to_vec(), self.end.to_vec(), Some(self.bytes / count));
        Query::Range { start, end, at_most: self.at_most, limits, share }
    }

    /// Merges the answers to [`StoreScan::reads`].
    pub fn merge(&self, answers: Vec<Answer>) -> Scanned {
        let headers = answers.iter().map(|answer| answer.header).collect();
        let mut next = answers.iter().filter_map(|answer| answer.page.next.as_ref()).min().cloned();
        let all = answers.into_iter().flat_map(|answer| answer.page.rows);
        let mut rows: Vec<_> = all.filter(|found| next.as_ref().is_none_or(|next| found.row < *next)).collect();
        rows.sort_unstable_by(|left, right| left.row.cmp(&right.row));
        let rows_max = self.limits.rows.max(1);
        if rows.len() > rows_max {
            next = rows.drain(rows_max..).next().map(|found| found.row);
        }
        Scanned { headers, page: Page { rows, next } }
    }
}
