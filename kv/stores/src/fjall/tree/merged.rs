//! Reads a range of keys from memtables and runs of tables, as a single sequence.
//!
//! `lsm-tree`'s own merge can be read from both ends. In the first table of each run, it therefore searches every block
//! for the end of the range, which decodes the entries a second time. This merge has one direction. If that is ascending,
//! the merge looks for the end only among its results.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::Bound;

use lsm_tree::{InternalValue, Slice, Table};

use super::super::rows::KeyBounds;
use super::failure::ReadFailure;
use super::memtable::Memtable;
use crate::partitions::Order;

/// The entries of a memtable or a run, in the order of the merge. A key may have several entries.
type Source<'a> = Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>> + 'a>;

/// The newest entry of each key that is not removed.
pub(super) struct Merged<'a> {
    order: Order,
    lower: Bound<Slice>,
    upper: Bound<Slice>,
    /// The sources from which nothing has been read yet.
    unread: Vec<Source<'a>>,
    heads: BinaryHeap<Head<'a>>,
}

/// A source with its next entry. The head whose key comes first in the merge is the greatest.
struct Head<'a> {
    entry: InternalValue,
    rest: Source<'a>,
    order: Order,
}

impl<'a> Merged<'a> {
    /// Reads no block yet.
    pub fn new(
        memtables: impl Iterator<Item = &'a Memtable>,
        runs: &'a [Vec<Table>],
        bounds @ (lower, upper): KeyBounds<'_>,
        order: Order,
    ) -> Merged<'a> {
        let (lower, upper) = (lower.map(Slice::from), upper.map(Slice::from));
        let mut merged = Merged { order, lower, upper, unread: Vec::new(), heads: BinaryHeap::new() };
        let of_memtables = memtables.map(|memtable| Box::new(memtable.range(bounds, order).map(Ok)) as Source<'a>);
        let of_runs = runs.iter().filter_map(|run| merged.entries_of_run(run));
        merged.unread = of_memtables.chain(of_runs).collect();
        merged.heads.reserve(merged.unread.len());
        merged
    }

    /// An ascending source may go on beyond the range. `None` if no table of the run has keys in the range.
    fn entries_of_run(&self, run: &'a [Table]) -> Option<Source<'a>> {
        let first = run.partition_point(|table| is_below(table.metadata.key_range.max(), &self.lower));
        let end = run.partition_point(|table| !is_above(table.metadata.key_range.min(), &self.upper));
        let tables = run.get(first..end).filter(|tables| !tables.is_empty())?;
        let order = self.order;
        let bounds =
            (self.lower.clone(), if order == Order::Ascending { Bound::Unbounded } else { self.upper.clone() });
        Some(Box::new(order.arrange(tables.iter()).flat_map(move |table| {
            let suspect_table = |error| ReadFailure::among(error, || vec![table.id()]).into();
            order.arrange(table.range(bounds.clone())).map(move |entry| entry.map_err(suspect_table))
        })))
    }

    pub fn next_entry(&mut self) -> lsm_tree::Result<Option<InternalValue>> {
        while let Some(mut rest) = self.unread.pop() {
            if let Some(entry) = rest.next().transpose()? {
                self.heads.push(Head { entry, rest, order: self.order });
            }
        }
        while let Some(mut newest) = take_first_if(&mut self.heads, |key| !is_above(key, &self.upper))? {
            while let Some(other) = take_first_if(&mut self.heads, |key| *key == newest.key.user_key)? {
                if other.key.seqno > newest.key.seqno {
                    newest = other;
                }
            }
            if !newest.is_tombstone() {
                return Ok(Some(newest));
            }
        }
        Ok(None)
    }
}

/// Takes the entry of the first head if its key is wanted, and reads the next entry of the same source in its place.
#[inline]
fn take_first_if(
    heads: &mut BinaryHeap<Head<'_>>,
    is_wanted: impl FnOnce(&Slice) -> bool,
) -> lsm_tree::Result<Option<InternalValue>> {
    let Some(mut first) = heads.peek_mut().filter(|head| is_wanted(&head.entry.key.user_key)) else { return Ok(None) };
    Ok(Some(match first.rest.next().transpose()? {
        Some(next) => std::mem::replace(&mut first.entry, next),
        None => PeekMut::pop(first).entry,
    }))
}

fn is_below(key: &[u8], lower: &Bound<Slice>) -> bool {
    match lower {
        Bound::Included(first) => key < &first[..],
        Bound::Excluded(before) => key <= &before[..],
        Bound::Unbounded => false,
    }
}

fn is_above(key: &[u8], upper: &Bound<Slice>) -> bool {
    match upper {
        Bound::Included(last) => key > &last[..],
        Bound::Excluded(end) => key >= &end[..],
        Bound::Unbounded => false,
    }
}

impl Ord for Head<'_> {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let by_key = self.entry.key.user_key[..].cmp(&other.entry.key.user_key[..]);
        if self.order == Order::Ascending { by_key.reverse() } else { by_key }
    }
}

impl PartialOrd for Head<'_> {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head<'_> {}
