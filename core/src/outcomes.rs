//! The outcomes of the most recently ended transactions.
//!
//! Outcomes are appended in the order in which transactions end, to shared chunks, so an image can be written from a
//! clone. Each chunk records its pointer range. Transactions end nearly in pointer order, so a lookup scans one or two
//! chunks. Lookups are rare (after a lost reply) and appends are frequent: an append writes 16 bytes, for
//! one transaction or for up to 64 neighbours that ended alike.
//!
//! An invalid transaction gets its outcome, aborted, when it is pruned: until then the invalid set answers for it. A pruned
//! interval, whose begins a crash has lost, is too long to list. It is three aborted outcomes instead: its first pointer, its
//! last, and its first again. No other pointer occurs twice.
//!
//! By default the last 2^20 outcomes are kept, whatever their age, and an older outcome is reported as `Forgotten`. A
//! limit by age would cost too much: ten minutes at a million transactions a second take 10 GB.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use crate::pointer::{CommitNumber, WritePointer};
use crate::transaction::Status;

/// Outcomes kept by default: 2^20, at most 16 MiB.
pub const OUTCOMES_MAX_DEFAULT: usize = 1 << 20;
/// Outcomes in one chunk, unless there are few in all.
const CHUNK: usize = 1024;

/// The word of an aborted transaction; every other word is a commit number, and commit numbers start at 1.
pub(crate) const ABORTED: u64 = 0;

/// Low bits of [`Span::packed`], which hold the number of transactions less one.
const COUNT_BITS: u32 = 6;
/// The greatest word that fits beside them.
pub(crate) const WORD_MAX: u64 = u64::MAX >> COUNT_BITS;

/// Consecutive transactions that all aborted, or committed under consecutive numbers.
#[derive(Clone, Copy, Debug)]
struct Span {
    first: u64,
    /// The first transaction's word, and the count.
    packed: u64,
}

impl Span {
    fn pointers(self) -> Range<u64> {
        self.first..self.first + self.packed % (1 << COUNT_BITS) + 1
    }

    fn word_of(self, tx: u64) -> u64 {
        advance(self.packed >> COUNT_BITS, tx - self.first)
    }
}

/// The word of the transaction that is `steps` further on in a span.
fn advance(word: u64, steps: u64) -> u64 {
    if word == ABORTED { ABORTED } else { word + steps }
}

#[derive(Clone, Debug)]
struct Chunk {
    /// Covers all of its spans.
    pointers: Range<u64>,
    spans: Arc<[Span]>,
}

/// The last outcomes, in the order of the ends. Cloning shares all full chunks.
#[derive(Clone, Debug)]
pub struct Outcomes {
    chunks: VecDeque<Chunk>,
    /// The chunk that is being filled, and its number of outcomes.
    newest: Vec<Span>,
    newest_len: usize,
    max: usize,
    /// Outcomes in one chunk.
    chunk: usize,
    /// The number of outcomes that were dropped.
    dropped: usize,
    /// The intervals among the outcomes, oldest first.
    intervals: VecDeque<Interval>,
}

/// Pointers of which none has committed.
#[derive(Clone, Debug)]
struct Interval {
    pointers: Range<u64>,
    /// The number of outcomes before it, the dropped ones included.
    place: usize,
}

impl Outcomes {
    /// Keeps at least `max` outcomes and less than 1024 more.
    pub fn new(max: usize) -> Outcomes {
        // A small limit gets small chunks, so that eviction stays proportionate.
        let chunk = (max / 4).clamp(16, CHUNK);
        Outcomes {
            chunks: VecDeque::new(),
            newest: Vec::new(),
            newest_len: 0,
            max,
            chunk,
            dropped: 0,
            intervals: VecDeque::new(),
        }
    }

    /// Notes that a transaction committed.
    pub fn committed(&mut self, tx: WritePointer, csn: CommitNumber) {
        debug_assert_ne!(csn.0, ABORTED);
        self.push(tx.0, csn.0);
    }

    /// Notes that a transaction was rolled back.
    pub fn aborted(&mut self, tx: WritePointer) {
        self.push(tx.0, ABORTED);
    }

    /// Notes that no transaction with one of these pointers has committed, or left any writes. There is at least one pointer.
    pub(crate) fn aborted_interval(&mut self, pointers: Range<u64>) {
        let (first, last) = (pointers.start, pointers.end - 1);
        self.intervals.push_back(Interval { pointers, place: self.dropped + self.len() });
        [first, last, first].into_iter().for_each(|tx| self.push(tx, ABORTED));
    }

    /// Finds the intervals among outcomes that were loaded from an image.
    pub(crate) fn find_intervals(&mut self) {
        let (mut intervals, mut before) = (VecDeque::new(), [None; 2]);
        for ((tx, word), place) in self.words().zip(self.dropped..) {
            let aborted = (word == ABORTED).then_some(tx);
            if let [Some(first), Some(last)] = before
                && aborted == Some(first)
            {
                intervals.push_back(Interval { pointers: first..last + 1, place: place - 2 });
            }
            before = [before[1], aborted];
        }
        self.intervals = intervals;
    }

    /// A transaction's latest outcome: [`Status::Committed`] or [`Status::Aborted`].
    pub fn get(&self, tx: WritePointer) -> Option<Status> {
        let chunks = self.chunks.iter().filter(|chunk| chunk.pointers.contains(&tx.0));
        let mut spans = chunks.flat_map(|chunk| chunk.spans.iter()).chain(&self.newest);
        let Some(span) = spans.rfind(|span| span.pointers().contains(&tx.0)) else {
            return self.intervals.iter().any(|interval| interval.pointers.contains(&tx.0)).then_some(Status::Aborted);
        };
        let word = span.word_of(tx.0);
        Some(if word == ABORTED { Status::Aborted } else { Status::Committed(CommitNumber(word)) })
    }

    /// Whether no outcome is kept.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Number of outcomes kept.
    pub fn len(&self) -> usize {
        self.chunks.len() * self.chunk + self.newest_len
    }

    /// Drops everything.
    pub fn clear(&mut self) {
        *self = Outcomes::new(self.max);
    }

    /// The outcomes in the order of the ends, as pointer and word.
    pub(crate) fn words(&self) -> impl Iterator<Item = (u64, u64)> + Clone + '_ {
        let spans = self.chunks.iter().flat_map(|chunk| chunk.spans.iter()).chain(&self.newest);
        spans.flat_map(|span| span.pointers().map(|tx| (tx, span.word_of(tx))))
    }

    /// Appends an outcome by its word.
    pub(crate) fn push(&mut self, tx: u64, word: u64) {
        self.push_range(tx..tx + 1, word);
    }

    /// Appends the outcomes of at most 64 consecutive transactions, by the word of the first.
    #[inline]
    pub(crate) fn push_range(&mut self, mut pointers: Range<u64>, mut word: u64) {
        debug_assert!(pointers.end - pointers.start <= 1 << COUNT_BITS);
        while !pointers.is_empty() {
            if self.newest_len == self.chunk {
                self.seal();
            }
            let count = (pointers.end - pointers.start).min((self.chunk - self.newest_len) as u64);
            self.newest.push(Span { first: pointers.start, packed: word << COUNT_BITS | (count - 1) });
            self.newest_len += count as usize;
            (pointers.start, word) = (pointers.start + count, advance(word, count));
        }
    }

    /// Starts a new chunk, and drops the oldest if enough outcomes remain.
    fn seal(&mut self) {
        let cover = |all: Range<u64>, one: Range<u64>| all.start.min(one.start)..all.end.max(one.end);
        let pointers = self.newest.iter().map(|span| span.pointers()).reduce(cover).unwrap_or_default();
        self.chunks.push_back(Chunk { pointers, spans: self.newest.as_slice().into() });
        self.newest.clear();
        self.newest_len = 0;
        if self.chunks.len() * self.chunk >= self.max + self.chunk {
            self.chunks.pop_front();
            self.dropped += self.chunk;
            self.intervals.retain(|interval| interval.place >= self.dropped);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_outcomes_are_kept_and_older_ones_unknown() {
        let mut outcomes = Outcomes::new(4 * CHUNK);
        for n in 1..=20_000u64 {
            // Ends come nearly in pointer order: neighbours swap.
            let tx = WritePointer(n ^ 1);
            if n % 3 == 0 { outcomes.aborted(tx) } else { outcomes.committed(tx, CommitNumber(n)) }
        }
        assert!(outcomes.len() >= 4 * CHUNK && outcomes.len() <= 5 * CHUNK, "{}", outcomes.len());
        for n in 20_000 - 4 * CHUNK as u64 + 1..=20_000 {
            let expected = if n % 3 == 0 { Status::Aborted } else { Status::Committed(CommitNumber(n)) };
            assert_eq!(outcomes.get(WritePointer(n ^ 1)), Some(expected));
        }
        assert_eq!(outcomes.get(WritePointer(17)), None);
        assert_eq!(outcomes.get(WritePointer(30_000)), None);
    }

    #[test]
    fn interval_is_dropped_in_its_turn() {
        let mut outcomes = Outcomes::new(64);
        outcomes.aborted_interval(1_000..2_000);
        let mut commit = |txs: Range<u64>| {
            txs.for_each(|tx| outcomes.committed(WritePointer(tx), CommitNumber(tx)));
            [999, 1_500, 2_000].map(|tx| outcomes.get(WritePointer(tx)))
        };
        assert_eq!(commit(1..62), [None, Some(Status::Aborted), None]);
        assert_eq!(commit(62..100), [None; 3]);
    }

    #[test]
    fn latest_outcome_wins() {
        let mut outcomes = Outcomes::new(CHUNK);
        outcomes.committed(WritePointer(5), CommitNumber(1));
        outcomes.aborted(WritePointer(5));
        assert_eq!(outcomes.get(WritePointer(5)), Some(Status::Aborted));
    }
}
