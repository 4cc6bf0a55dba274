//! The tail of a feed: its pieces in commit order, in pages that clones share.
//!
//! Only the last page changes, so a clone costs one reference for each page, and the next push copies at most one page. A piece's
//! *offset* is the size of all pieces before it, so the size of any range is a difference. Offsets are not stored in images.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use crate::feed::{FeedPiece, PIECE_OVERHEAD_BYTES};
use crate::pointer::{CommitNumber, WritePointer};

/// The size of the pieces that share a page. A larger piece has its own.
const PAGE_BYTES: u64 = 64 << 10;

/// The size of a piece of this length, for every limit.
pub(crate) fn piece_size(len: usize) -> u64 {
    (len + PIECE_OVERHEAD_BYTES) as u64
}

/// What a piece says of itself and its entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Head<Label> {
    pub(crate) csn: CommitNumber,
    pub(crate) tx: WritePointer,
    pub(crate) at_ms: u64,
    pub(crate) label: Option<Label>,
    pub(crate) index: u32,
    pub(crate) count: u32,
}

#[derive(Clone, Debug)]
struct Slot {
    head: Head<Arc<str>>,
    offset: u64,
    /// The place of its bytes in the page.
    start: u32,
    end: u32,
}

/// At least one piece.
#[derive(Debug)]
struct Page {
    slots: Vec<Slot>,
    bytes: Vec<u8>,
}

/// A page is cloned only to add pieces while a reader shares the page. The clone keeps the spare capacity, because the
/// next piece would otherwise make it grow, and so copy it a second time.
impl Clone for Page {
    fn clone(&self) -> Page {
        let mut slots = Vec::with_capacity(self.slots.capacity());
        let mut bytes = Vec::with_capacity(self.bytes.capacity());
        slots.extend_from_slice(&self.slots);
        bytes.extend_from_slice(&self.bytes);
        Page { slots, bytes }
    }
}

impl Page {
    /// Entries of one feed are usually alike, so a page that follows a full page of small pieces gets the same room at once.
    /// Growing step by step would copy every piece again.
    fn reserve_like(&mut self, full: &Page) {
        if full.slots.len() > 1 {
            self.slots.reserve_exact(full.slots.len());
            self.bytes.reserve_exact(full.bytes.len().saturating_sub(self.bytes.len()));
        }
    }
}

/// A piece in a tail.
pub(super) struct Piece<'t> {
    pub(super) head: &'t Head<Arc<str>>,
    pub(super) offset: u64,
    pub(super) bytes: &'t [u8],
}

impl Piece<'_> {
    pub(super) fn copy(&self) -> FeedPiece {
        let Head { csn, tx, at_ms, label, index, count } = self.head.clone();
        FeedPiece { csn, tx, at_ms, label, index, count, bytes: self.bytes.to_vec() }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Tail {
    /// The first page may begin with dropped pieces.
    pages: VecDeque<Arc<Page>>,
    /// The last entry that was dropped.
    pub(super) start: CommitNumber,
    pub(super) last: CommitNumber,
    start_offset: u64,
    pub(super) end_offset: u64,
    /// The offsets of each entry that is larger than all later ones, in order.
    peaks: VecDeque<Range<u64>>,
}

impl Tail {
    /// An empty tail whose entries up to `start` are dropped.
    pub(super) fn after(start: CommitNumber) -> Tail {
        Tail { start, last: start, ..Tail::default() }
    }

    pub(super) fn size(&self) -> u64 {
        self.end_offset - self.start_offset
    }

    /// Adds the next piece. Owned bytes become a page, so that the commit of a large entry copies only its last piece.
    #[inline(always)]
    pub(super) fn push(&mut self, head: Head<&str>, bytes: Cow<'_, [u8]>) {
        let Head { csn, tx, at_ms, label, index, count } = head;
        let label = label.map(|label| {
            let before = self.pages.back().and_then(|page| page.slots.last()?.head.label.as_ref());
            before.filter(|before| ***before == *label).cloned().unwrap_or_else(|| label.into())
        });
        let (offset, len) = (self.end_offset, bytes.len() as u32);
        (self.last, self.end_offset) = (csn, offset + piece_size(bytes.len()));
        self.note_peak(offset, index);
        let has_room = self.pages.back().is_some_and(|page| self.end_offset - page.slots[0].offset <= PAGE_BYTES);
        let page = match self.pages.back_mut() {
            Some(page) if has_room => {
                let page = Arc::make_mut(page);
                page.bytes.extend_from_slice(&bytes);
                page
            }
            _ => self.begin_page(bytes.into_owned()),
        };
        let end = page.bytes.len() as u32;
        page.slots.push(Slot { head: Head { csn, tx, at_ms, label, index, count }, offset, start: end - len, end });
    }

    /// Adds a page with the bytes of its first piece. The caller adds that piece's slot.
    #[cold]
    fn begin_page(&mut self, bytes: Vec<u8>) -> &mut Page {
        let mut page = Page { slots: Vec::with_capacity(1), bytes };
        if let Some(full) = self.pages.back_mut() {
            page.reserve_like(full);
            if let Some(full) = Arc::get_mut(full) {
                full.slots.shrink_to_fit();
                full.bytes.shrink_to_fit();
            }
        }
        self.pages.push_back(Arc::new(page));
        Arc::make_mut(self.pages.back_mut().expect("it was just added"))
    }

    /// Notes the newest piece. The newest entry is always the last peak.
    fn note_peak(&mut self, offset: u64, index: u32) {
        let start = self.peaks.pop_back_if(|_| index > 0).map_or(offset, |entry| entry.start);
        while self.peaks.pop_back_if(|peak| peak.end - peak.start <= self.end_offset - start).is_some() {}
        self.peaks.push_back(start..self.end_offset);
    }

    /// The size of the largest entry from an offset on.
    pub(super) fn largest_from(&self, offset: u64) -> u64 {
        let first = self.peaks.partition_point(|peak| peak.start < offset);
        self.peaks.get(first).map_or(0, |peak| peak.end - peak.start)
    }

    /// The pieces of the entries after a number that is at least `start`. Finds the first by two binary searches.
    pub(super) fn pieces_after(&self, csn: CommitNumber) -> impl Iterator<Item = Piece<'_>> {
        let is_before = move |slot: &Slot| slot.head.csn <= csn;
        let first = self.pages.partition_point(|page| page.slots.last().is_some_and(is_before));
        self.pages.range(first..).flat_map(move |page| {
            page.slots[page.slots.partition_point(is_before)..].iter().map(|slot| Piece {
                head: &slot.head,
                offset: slot.offset,
                bytes: &page.bytes[slot.start as usize..slot.end as usize],
            })
        })
    }

    /// Drops the entries before an offset, which is that of an entry or the end.
    pub(super) fn drop_before(&mut self, offset: u64) {
        while self.peaks.pop_front_if(|peak| peak.start < offset).is_some() {}
        while self.start_offset < offset {
            let slots = &self.pages[0].slots;
            let dropped = slots.partition_point(|slot| slot.offset < offset);
            let last = &slots[dropped - 1];
            self.start = last.head.csn;
            self.start_offset = last.offset + piece_size((last.end - last.start) as usize);
            if dropped == slots.len() {
                self.pages.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(tail: &mut Tail, csn: u64, len: usize) {
        let head = Head { csn: CommitNumber(csn), tx: WritePointer(csn), at_ms: 0, label: None, index: 0, count: 1 };
        tail.push(head, vec![csn as u8; len].into());
    }

    #[test]
    fn overhead_covers_a_slot() {
        assert!(size_of::<Slot>() <= PIECE_OVERHEAD_BYTES);
    }

    #[test]
    fn clone_shares_all_pages_but_the_last() {
        let mut tail = Tail::default();
        (1..=2_000).for_each(|csn| push(&mut tail, csn, 100));
        let clone = tail.clone();
        push(&mut tail, 2_001, 100);
        let shared = std::iter::zip(&tail.pages, &clone.pages).filter(|(a, b)| Arc::ptr_eq(a, b)).count();
        assert_eq!((tail.pages.len(), shared), (6, 5));
        tail.drop_before(tail.end_offset);
        assert_eq!((tail.pages.len(), tail.size(), tail.start), (0, 0, CommitNumber(2_001)));
        assert_eq!(clone.pieces_after(CommitNumber(0)).count(), 2_000);
    }
}
