//! A sorted map of rows and their versions. The store in memory uses one map for each partition.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};

use seriatim_core::WritePointer;

use super::partitions::order::Order;
use super::{Budget, Page, PageLimits, Row, Version, Versions};

/// The versions of one row, newest first. A value of `None` is a tombstone.
type RowVersions = BTreeMap<Reverse<WritePointer>, Option<Vec<u8>>>;

/// Rows in ascending order, with their versions. A row is removed together with its last version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tree {
    rows: BTreeMap<Vec<u8>, RowVersions>,
}

impl Tree {
    /// The number of versions in all tables. Reserved rows, which start with `0xff`, are not counted.
    pub fn version_count(&self) -> usize {
        self.rows.range(..vec![0xff]).map(|(_, row)| row.len()).sum()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], WritePointer, Option<&[u8]>)> {
        self.rows.iter().flat_map(|(row, versions)| {
            versions.iter().map(|(Reverse(version), value)| (&row[..], *version, value.as_deref()))
        })
    }

    pub fn get(&self, row: &[u8], version: WritePointer) -> Option<&Option<Vec<u8>>> {
        self.rows.get(row)?.get(&Reverse(version))
    }

    pub fn put(&mut self, row: &[u8], version: WritePointer, value: Option<Vec<u8>>) {
        if let Some(versions) = self.rows.get_mut(row) {
            versions.insert(Reverse(version), value);
        } else {
            self.rows.insert(row.to_vec(), BTreeMap::from([(Reverse(version), value)]));
        }
    }

    /// Writes a version in place of the row's newest version, if the row has any.
    pub fn replace_newest(&mut self, row: &[u8], version: WritePointer, value: Vec<u8>) {
        if let Some(versions) = self.rows.get_mut(row) {
            versions.pop_first();
        }
        self.put(row, version, Some(value));
    }

    pub fn remove(&mut self, row: &[u8], range: RangeInclusive<WritePointer>) {
        if let Some(versions) = self.rows.get_mut(row) {
            versions.extract_if(Reverse(*range.end())..=Reverse(*range.start()), |_, _| true).for_each(drop);
            if versions.is_empty() {
                self.rows.remove(row);
            }
        }
    }

    pub fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize, mut budget: Budget) -> Versions {
        self.rows.get(row).map(|versions| newest(row, versions, at_most, limit, &mut budget)).unwrap_or_default()
    }

    pub fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        order: Order,
        at_most: WritePointer,
        limits: PageLimits,
        mut budget: Budget,
    ) -> Page {
        let mut page = Page::default();
        if start >= end {
            return page;
        }
        for (row, versions) in order.arrange(self.rows.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end))))
        {
            if page.rows.is_empty() && order.begins_at(start..end, row) {
                budget.admit_first();
            }
            let versions = newest(row, versions, at_most, limits.versions.max(1), &mut budget);
            if versions.newest.is_empty() && !versions.more {
                continue;
            }
            if versions.newest.is_empty() || page.rows.len() >= limits.rows.max(1) {
                page.next = Some(order.bound_before(row.clone()));
                break;
            }
            page.rows.push(Row { row: row.clone(), versions });
        }
        page
    }
}

/// Copies a row's newest versions at or below `at_most`, until it has `limit` versions or the next version exceeds the
/// budget.
fn newest(row: &[u8], versions: &RowVersions, at_most: WritePointer, limit: usize, budget: &mut Budget) -> Versions {
    let mut newest = Vec::new();
    for (pointer, value) in versions.range(Reverse(at_most)..) {
        if newest.len() == limit || !budget.take(row, value.as_ref().map_or(0, Vec::len)) {
            return Versions { newest, more: true };
        }
        newest.push(Version { pointer: pointer.0, value: value.clone() });
    }
    Versions { newest, more: false }
}
