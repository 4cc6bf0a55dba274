//! Reads every version in a partition, in one order that does not depend on the store's layout.

use std::collections::VecDeque;

use seriatim_core::WritePointer;

use crate::logged::draft::END;
use crate::read::catalog;
use crate::store::partitions::convertible::Size;
use crate::store::partitions::{Header, Partition, Partitions, Query, Read};
use crate::store::{PageLimits, Row, StoreError, Version};

/// The limits of a page. A row's further versions are read with calls of their own.
const PAGE: PageLimits = PageLimits { rows: 1024, versions: 8 };
/// The most versions of one row that such a further call reads.
const OLDER_VERSIONS: usize = 1024;

/// One version of one row.
#[derive(PartialEq, Eq)]
pub(super) struct Stored {
    pub row: Vec<u8>,
    pub version: Version,
}

impl Stored {
    pub fn size(&self) -> Size {
        let value_bytes = self.version.value.as_ref().map_or(0, Vec::len);
        Size { rows: 1, key_bytes: self.row.len() as u64, value_bytes: value_bytes as u64 }
    }
}

/// Reads a whole partition, and returns its size. Each version counts as a row.
pub(super) fn size_of_partition(store: &dyn Partitions, partition: Partition) -> Result<Size, StoreError> {
    let mut size = Size::default();
    let mut walk = Walk::new(store, partition);
    while let Some(stored) = walk.advance()? {
        size += stored.size();
    }
    Ok(size)
}

/// A pass over a partition: the rows in ascending order, and the versions of each row from the newest to the oldest.
pub(super) struct Walk<'a> {
    store: &'a dyn Partitions,
    partition: Partition,
    /// The header that each answer of the store must have, or `None` if the partition may change during the walk.
    pub expected: Option<Header>,
    /// Whether the walk has ended early, at an answer with another header than `expected`.
    pub is_cut: bool,
    /// The work that is left, of which the front comes first.
    pending: VecDeque<Pending>,
}

enum Pending {
    Found(Stored),
    Unread(Query),
}

fn range(start: Vec<u8>, end: Vec<u8>) -> Pending {
    Pending::Unread(Query::Range { start, end, at_most: WritePointer::MAX, limits: PAGE, share: None })
}

impl<'a> Walk<'a> {
    pub fn new(store: &'a dyn Partitions, partition: Partition) -> Walk<'a> {
        let tables = range(Vec::new(), catalog::END.to_vec());
        let reserved = range(catalog::END.to_vec(), END.to_vec());
        Walk { store, partition, expected: None, is_cut: false, pending: [tables, reserved].into() }
    }

    /// Returns the next version, or `None` at the end.
    pub fn advance(&mut self) -> Result<Option<Stored>, StoreError> {
        while let Some(pending) = self.pending.pop_front() {
            match pending {
                Pending::Found(stored) => return Ok(Some(stored)),
                Pending::Unread(query) => self.read(query)?,
            }
        }
        Ok(None)
    }

    /// Puts the answer to a query in front of the other work, with the queries for all that the answer has left out.
    fn read(&mut self, query: Query) -> Result<(), StoreError> {
        let reads = [Read { partition: self.partition, query }];
        let answer = self.store.read(&reads)?.remove(0);
        if self.expected.is_some() && answer.header != self.expected {
            self.is_cut = true;
            self.pending.clear();
            return Ok(());
        }
        if let [Read { query: Query::Range { end, .. }, .. }] = reads
            && let Some(next) = answer.page.next
        {
            self.pending.push_front(range(next, end));
        }
        for Row { row, versions } in answer.page.rows.into_iter().rev() {
            if versions.more
                && let Some(oldest) = versions.newest.last()
                && let Some(below) = oldest.pointer.0.checked_sub(1)
            {
                let older = Query::Row { row: row.clone(), at_most: WritePointer(below), limit: OLDER_VERSIONS };
                self.pending.push_front(Pending::Unread(older));
            }
            for version in versions.newest.into_iter().rev() {
                self.pending.push_front(Pending::Found(Stored { row: row.clone(), version }));
            }
        }
        Ok(())
    }
}
