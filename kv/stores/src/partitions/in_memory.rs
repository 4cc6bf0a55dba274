//! A partition in memory.

use std::convert::Infallible;
use std::ops::RangeInclusive;

use seriatim_core::WritePointer;

use super::{Answer, Header, Put, Query, Step, StepRows, row_page};
use crate::tree::Tree;
use crate::{Budget, Page};

/// A partition of a [`MemoryStore`](crate::memory::MemoryStore). A test can keep a clone of the partition to model a replica,
/// or the state to which a crash returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemoryPartition {
    /// The partition's header, with its position in the feed.
    pub header: Header,
    rows: Tree,
}

impl MemoryPartition {
    /// A partition without rows.
    pub fn new(header: Header) -> MemoryPartition {
        MemoryPartition { header, rows: Tree::default() }
    }

    /// Answers a read.
    pub fn read(&self, query: &Query) -> Answer {
        let page = match query {
            Query::Header => Page::default(),
            Query::Row { row, at_most, limit } => {
                row_page(row, self.rows.versions(row, *at_most, (*limit).max(1), Budget::page()))
            }
            Query::Range { start, end, at_most, limits, share }
            | Query::ReverseRange { start, end, at_most, limits, share } => {
                self.rows.scan(start, end, query.order(), *at_most, *limits, Budget::of_share(*share))
            }
        };
        Answer { header: Some(self.header), page }
    }

    /// Applies one atomic change to this partition, and returns the header afterwards. `step.partition` is ignored, so
    /// the caller must pick the right partition.
    pub fn apply(&mut self, step: &Step<'_>) -> Header {
        let Ok(header) = step.run(self.header, &mut self.rows);
        self.header = header;
        header
    }

    /// Replaces the header if it is `old`, and returns the header afterwards.
    pub fn replace_header(&mut self, old: Header, new: Header) -> Header {
        if self.header == old {
            self.header = new;
        }
        self.header
    }

    /// All versions, in the order of their rows and newest first.
    pub fn versions(&self) -> impl Iterator<Item = Put<'_>> {
        self.rows.iter().map(|(row, version, value)| Put { row, version, value })
    }

    pub(crate) fn version_count(&self) -> usize {
        self.rows.version_count()
    }
}

impl StepRows for Tree {
    type Error = Infallible;

    fn put(&mut self, put: &Put<'_>) -> Result<(), Infallible> {
        Tree::put(self, put.row, put.version, put.value.map(<[u8]>::to_vec));
        Ok(())
    }

    fn overwrite(&mut self, overwrites: &[Put<'_>]) -> Result<(), Infallible> {
        for &Put { row, version, value } in overwrites {
            match value {
                Some(value) => self.replace_newest(row, version, value.to_vec()),
                None => Tree::remove(self, row, WritePointer(0)..=WritePointer::MAX),
            }
        }
        Ok(())
    }

    fn is_tombstone(&self, row: &[u8], version: WritePointer) -> Result<Option<bool>, Infallible> {
        Ok(self.get(row, version).map(Option::is_none))
    }

    fn remove(&mut self, row: &[u8], versions: RangeInclusive<WritePointer>) -> Result<(), Infallible> {
        Tree::remove(self, row, versions);
        Ok(())
    }
}
