//! Merges the pages that the stores have returned with each other, and with the versions from the feed.

use crate::store::partitions::Order;
use crate::store::{Page, Row, Version, Versions};

/// The versions in a page that answers a read of one row.
pub(super) fn only_row(page: Option<Page>) -> Versions {
    page.and_then(|mut page| page.rows.pop()).map(|found| found.versions).unwrap_or_default()
}

/// Adds a version from the feed to a partition's answer to a read of one row. The page is empty if the partition has no
/// version of the row.
pub(super) fn insert_in_page(page: &mut Page, version: Version) {
    if page.rows.is_empty() {
        page.rows.push(Row { row: Vec::new(), versions: Versions::default() });
    }
    insert(&mut page.rows[0].versions, version);
}

/// Inserts a version from the feed into the versions of a row that a partition has returned, newest first. The version
/// is left out if the list has it already. It is also left out if it is older than the whole list and the partition has
/// more versions, because it then belongs to a later page of versions.
pub(super) fn insert(versions: &mut Versions, version: Version) {
    if let Err(at) = versions.newest.binary_search_by(|other| version.pointer.cmp(&other.pointer))
        && (at < versions.newest.len() || !versions.more)
    {
        versions.newest.insert(at, version);
    }
}

/// Merges several pages of one range, which are all in this order, into one page of at most `rows_max` rows. The result
/// ends where the shortest page ends, because rows beyond that point may be missing. In `pages`, the stores' pages must
/// come before the page of rows from the feed.
pub(crate) fn merge(pages: Vec<Page>, rows_max: usize, order: Order) -> Page {
    let mut next = order.nearest(pages.iter().filter_map(|page| page.next.as_ref())).cloned();
    // Usually one store has all the rows, and the feed has none of them. That store's page is then taken as it is.
    let mut rows: Vec<Row> = Vec::new();
    let mut is_sorted = true;
    for mut page in pages {
        if let Some(next) = &next {
            let count = page.rows.partition_point(|found| order.is_before(&found.row, next));
            page.rows.truncate(count);
        }
        if rows.is_empty() {
            rows = page.rows;
        } else if !page.rows.is_empty() {
            rows.append(&mut page.rows);
            is_sorted = false;
        }
    }
    if !is_sorted {
        rows.sort_by(|left, right| order.compare(&left.row, &right.row));
        rows.dedup_by(|mirrored, stored| {
            let is_same = mirrored.row == stored.row;
            if is_same {
                for version in mirrored.versions.newest.drain(..) {
                    insert(&mut stored.versions, version);
                }
            }
            is_same
        });
    }
    if rows.len() > rows_max {
        next = rows.drain(rows_max..).next().map(|found| order.bound_before(found.row));
    }
    Page { rows, next }
}
