//! The direction of a scan, and the few rules in which the two directions differ.
//!
//! A range is `start..end` in both directions, with the start included and the end excluded. The `next` of a page is a
//! *bound* that cuts the range in two. The page has all rows on one side of the bound, and the scan goes on with the
//! other side:
//!
//! ```text
//!              the page covers    the rest of the scan
//! ascending    start..next        next..end
//! descending   next..end          start..next
//! ```
//!
//! The direction is a parameter of every store's driver. So both directions take one path, and no store reads a range
//! forwards to reverse it.

use std::cmp::Ordering;
use std::ops::Range;

/// The suffix that turns a row into a bound just above the row. No row is a prefix of another, so no row lies between
/// the two. The bound is also above the keys in which a store has appended a version of 8 bytes to the row.
const ABOVE: [u8; 9] = [0xff; 9];

/// The order in which a scan returns its rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    /// From the start of the range upwards.
    #[default]
    Ascending,
    /// From the end of the range downwards.
    Descending,
}

impl Order {
    /// Compares two rows, or two bounds. The one that a scan meets first is the lesser.
    #[inline]
    pub fn compare(self, left: &[u8], right: &[u8]) -> Ordering {
        match self {
            Order::Ascending => left.cmp(right),
            Order::Descending => right.cmp(left),
        }
    }

    /// The bound that a scan meets first, which is where the shortest of several pages ends.
    pub fn nearest<B: Ord>(self, bounds: impl IntoIterator<Item = B>) -> Option<B> {
        match self {
            Order::Ascending => bounds.into_iter().min(),
            Order::Descending => bounds.into_iter().max(),
        }
    }

    /// Whether a scan meets `row` before it crosses `bound`.
    #[inline]
    pub fn is_before(self, row: &[u8], bound: &[u8]) -> bool {
        (row < bound) == (self == Order::Ascending)
    }

    /// The bound of a page that ends just before `row`, so that the next page begins with that row.
    pub fn bound_before(self, mut row: Vec<u8>) -> Vec<u8> {
        if self == Order::Descending {
            row.extend_from_slice(&ABOVE);
        }
        row
    }

    /// Whether a scan of `range` begins right at `row`, as it does after [`Order::bound_before`]. A page must take that
    /// row however large it is, or the scan would never advance.
    pub fn begins_at(self, range: Range<&[u8]>, row: &[u8]) -> bool {
        match self {
            Order::Ascending => row == range.start,
            Order::Descending => range.end.starts_with(row),
        }
    }

    /// The bound of `range` at which a scan begins.
    pub fn origin<B>(self, range: Range<B>) -> B {
        match self {
            Order::Ascending => range.start,
            Order::Descending => range.end,
        }
    }

    /// The bound of `range` at which a scan finishes.
    pub fn finish<B>(self, range: Range<B>) -> B {
        match self {
            Order::Ascending => range.end,
            Order::Descending => range.start,
        }
    }

    /// The part of `range` that a page with this `next` covers.
    pub fn covered<'a>(self, range: Range<&'a [u8]>, next: Option<&'a [u8]>) -> Range<&'a [u8]> {
        let Some(next) = next.map(|next| next.min(range.end).max(range.start)) else { return range };
        match self {
            Order::Ascending => range.start..next,
            Order::Descending => next..range.end,
        }
    }

    /// The part of `range` that is left for a scan that has come as far as the bound `next`.
    pub fn rest<B>(self, range: Range<B>, next: B) -> Range<B> {
        match self {
            Order::Ascending => next..range.end,
            Order::Descending => range.start..next,
        }
    }

    /// Takes the item that comes next in this order from an ascending iterator.
    #[inline]
    pub fn next_of<I: DoubleEndedIterator>(self, ascending: &mut I) -> Option<I::Item> {
        match self {
            Order::Ascending => ascending.next(),
            Order::Descending => ascending.next_back(),
        }
    }

    /// Puts the items of an ascending iterator into this order. It also puts items that are in this order back into
    /// ascending order.
    #[inline]
    pub fn arrange<I: DoubleEndedIterator>(self, items: I) -> Arranged<I> {
        Arranged { items, order: self }
    }
}

/// The iterator that [`Order::arrange`] returns.
#[derive(Clone)]
pub struct Arranged<I> {
    items: I,
    order: Order,
}

impl<I: DoubleEndedIterator> Iterator for Arranged<I> {
    type Item = I::Item;

    #[inline]
    fn next(&mut self) -> Option<I::Item> {
        self.order.next_of(&mut self.items)
    }
}
