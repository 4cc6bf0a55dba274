//! Blocks: the units in which the entries of a feed go to its history.
//!
//! A block has consecutive entries of one piece each, or one piece of a larger entry. So a reader never has to load more than
//! about a piece. For each piece, the payload has: its commit number and its time, each less that of the piece before; its
//! transaction; its label; its bytes. Fields are encoded as in [`crate::feed_record`].

use std::sync::Arc;

use crate::encoding::{EventError, take_varint};
use crate::event::PointerContext;
use crate::feed::FeedPiece;
use crate::feed_record::{put_bytes, put_label, put_varints, take_bytes, take_label};
use crate::feeds::Head;
use crate::pointer::CommitNumber;

/// Which entries of its feed a block has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BlockRange {
    /// The feed's entry before the block's first one, or 0. A history without gaps is a chain of such links.
    pub after: CommitNumber,
    /// The block's last entry.
    pub last: CommitNumber,
    /// The index of its pieces within their entries.
    pub index: u32,
    /// The number of pieces in each of its entries.
    pub count: u32,
}

impl BlockRange {
    /// Whether the block has the last piece of its last entry.
    pub fn ends_entry(&self) -> bool {
        self.index + 1 == self.count
    }
}

/// Encoded entries of one feed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryBlock {
    /// The entries.
    pub range: BlockRange,
    /// Their bytes.
    pub payload: Vec<u8>,
}

impl HistoryBlock {
    /// Decodes the pieces.
    ///
    /// # Errors
    /// If the payload is malformed, or does not fit the range.
    pub fn pieces(&self) -> Result<Vec<FeedPiece>, EventError> {
        let BlockRange { after, last, index, count } = self.range;
        let (mut csn, mut at_ms, mut context) = (after, 0u64, PointerContext::default());
        let (rest, mut pieces) = (&mut &self.payload[..], Vec::<FeedPiece>::new());
        while !rest.is_empty() {
            csn.0 = csn.0.checked_add(take_varint(rest)?).ok_or(EventError::OutOfRange)?;
            at_ms = at_ms.wrapping_add(take_varint(rest)?);
            let tx = context.take(rest)?;
            let label = take_label(rest)?.map(|label| match pieces.last().and_then(|before| before.label.as_ref()) {
                Some(same) if **same == *label => Arc::clone(same),
                _ => label.into(),
            });
            pieces.push(FeedPiece { csn, tx, at_ms, label, index, count, bytes: take_bytes(rest)?.to_vec() });
        }
        if csn == last { Ok(pieces) } else { Err(EventError::OutOfRange) }
    }

    /// The part of this block up to an entry; `None` if that is empty.
    ///
    /// # Errors
    /// As [`HistoryBlock::pieces`].
    pub fn up_to(&self, last: CommitNumber) -> Result<Option<HistoryBlock>, EventError> {
        let mut kept = OpenBlock::new(self.range);
        for piece in self.pieces()?.iter().take_while(|piece| piece.csn <= last) {
            let FeedPiece { csn, tx, at_ms, index, count, .. } = *piece;
            kept.push(&Head { csn, tx, at_ms, label: piece.label.as_deref(), index, count }, &piece.bytes);
        }
        Ok(Some(kept.block).filter(|block| !block.payload.is_empty()))
    }
}

/// A block that is being filled.
#[derive(Debug)]
pub(crate) struct OpenBlock {
    pub(crate) block: HistoryBlock,
    at_ms: u64,
    context: PointerContext,
}

impl OpenBlock {
    /// An empty block that starts where this range does.
    pub(crate) fn new(range: BlockRange) -> OpenBlock {
        let block = HistoryBlock { range: BlockRange { last: range.after, ..range }, payload: Vec::new() };
        OpenBlock { block, at_ms: 0, context: PointerContext::default() }
    }

    /// The queue of a history counts only the length of a payload, so a block that ends early gives its spare memory back.
    pub(crate) fn close(mut self) -> HistoryBlock {
        if self.block.payload.len() < self.block.payload.capacity() / 2 {
            self.block.payload.shrink_to_fit();
        }
        self.block
    }

    #[inline]
    pub(crate) fn push(&mut self, head: &Head<&str>, bytes: &[u8]) {
        let HistoryBlock { range, payload } = &mut self.block;
        put_varints(payload, [head.csn.0 - range.last.0, head.at_ms.wrapping_sub(self.at_ms)]);
        self.context.put(payload, head.tx);
        put_label(payload, head.label);
        put_bytes(payload, bytes);
        range.last = head.csn;
        self.at_ms = head.at_ms;
    }
}
