//! The versions of rows in memory, for a direct store and for a partition.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};

use seriatim_core::WritePointer;

use super::{Budget, Page, PageLimits, Row, Version, Versions};

/// Versions of one row: newest first.
type RowVersions = BTreeMap<Reverse<WritePointer>, Option<Vec<u8>>>;

/// Rows in order. Each has at least one version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tree(BTreeMap<Vec<u8>, RowVersions>);

impl Tree {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of versions in tables.
    pub fn version_count(&self) -> usize {
        self.0.range(..vec![0xff]).map(|(_, row)| row.len()).sum()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], WritePointer, Option<&[u8]>)> {
        self.0.iter().flat_map(|(row, all)| all.iter().map(|(version, value)| (&row[..], version.0, value.as_deref())))
    }

    pub fn get(&self, row: &[u8], version: WritePointer) -> Option<&Option<Vec<u8>>> {
        self.0.get(row)?.get(&Reverse(version))
    }

    pub fn put(&mut self, row: &[u8], version: WritePointer, value: Option<Vec<u8>>) {
        match self.0.get_mut(row) {
            Some(versions) => drop(versions.insert(Reverse(version), value)),
            None => drop(self.0.insert(row.to_vec(), BTreeMap::from([(Reverse(version), value)]))),
        }
    }

    pub fn remove(&mut self, row: &[u8], range: RangeInclusive<WritePointer>) {
        if let Some(versions) = self.0.get_mut(row) {
            versions.extract_if(Reverse(*range.end())..=Reverse(*range.start()), |_, _| true).for_each(drop);
            if versions.is_empty() {
                self.0.remove(row);
            }
        }
    }

    pub fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize, mut budget: Budget) -> Versions {
        self.0.get(row).map(|versions| newest(row, versions, at_most, limit, &mut budget)).unwrap_or_default()
    }

    pub fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        at_most: WritePointer,
        limits: PageLimits,
        mut budget: Budget,
    ) -> Page {
        let mut page = Page::default();
        if start >= end {
            return page;
        }
        for (row, versions) in self.0.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end))) {
            if page.rows.is_empty() && row == start {
                budget.admit_first();
            }
            let versions = newest(row, versions, at_most, limits.versions.max(1), &mut budget);
            if versions.newest.is_empty() && !versions.more {
                continue;
            }
            if versions.newest.is_empty() || page.rows.len() >= limits.rows.max(1) {
                page.next = Some(row.clone());
                break;
            }
            page.rows.push(Row { row: row.clone(), versions });
        }
        page
    }
}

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
