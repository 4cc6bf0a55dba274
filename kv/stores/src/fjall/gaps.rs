//! Remembers *gaps*: ranges without any key, which were costly for a scan to cross.
//!
//! The tree's iterators step over each removed key until a compaction drops it, so the head of a queue would get slower
//! with every removal. They also cannot return a key without reading its value. A gap spares the next scan both costs:
//! the scan jumps to the gap's end, and if a large value is stored there, learns its size without reading it.
//!
//! Gaps only save work, and may be forgotten at any time. They stay true because of the lock that guards them. A scan
//! notes a gap while it shares that lock, and a writer reports each key that it changes while it holds the lock
//! exclusively.

use std::collections::BTreeMap;
use std::ops::Bound;

/// The most memory for the gaps under one lock. All gaps are forgotten before a new gap would exceed it.
const BYTES_MAX: usize = 64 << 10;

/// The known gaps among the keys that one lock guards. No two gaps overlap.
#[derive(Default)]
pub(super) struct Gaps {
    by_start: BTreeMap<Vec<u8>, Gap>,
    bytes: usize,
}

/// A range without keys. Its start is its key in [`Gaps::by_start`].
struct Gap {
    /// The first key that is not part of the gap.
    end: Vec<u8>,
    /// The length of the value at `end`, if that key is known to exist and to have a large value.
    large_bytes: Option<usize>,
    origin: Origin,
}

/// How a gap came about. A put into a gap splits it, and it is unknown in which part the removed keys are. Keeping both
/// parts every time would leave a gap for each put, so a part that lies between two puts is forgotten.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Scan,
    BeforePut,
    AfterPut,
}

/// What is known about the keys that a scan meets next, in its direction.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Ahead {
    /// The next key is `key`, and its value is large.
    Large { key: Vec<u8>, value_bytes: usize },
    /// There is no key between the scan's position and the bound `end`.
    Gap { end: Vec<u8> },
    /// Nothing is known up to the bound `next_gap`, or at all if no gap follows.
    Unknown { next_gap: Option<Vec<u8>> },
}

/// The lowest key that is greater than `key`.
pub(super) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

fn memory_of(start: &[u8], gap: &Gap) -> usize {
    start.len() + gap.end.len() + size_of::<Vec<u8>>() + size_of::<Gap>()
}

impl Gaps {
    /// What an ascending scan meets from the key `position` on.
    pub fn ahead(&self, position: &[u8]) -> Ahead {
        match self.touching(position) {
            Some((_, Gap { end, large_bytes: Some(value_bytes), .. })) => {
                Ahead::Large { key: end.clone(), value_bytes: *value_bytes }
            }
            Some((_, Gap { end, .. })) if position < end.as_slice() => Ahead::Gap { end: end.clone() },
            _ => {
                let mut later = self.by_start.range::<[u8], _>((Bound::Excluded(position), Bound::Unbounded));
                Ahead::Unknown { next_gap: later.next().map(|(start, _)| start.clone()) }
            }
        }
    }

    /// What a descending scan meets below the key `position`.
    pub fn below(&self, position: &[u8]) -> Ahead {
        let mut lower = self.by_start.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(position)));
        match lower.next_back() {
            None => Ahead::Unknown { next_gap: None },
            Some((start, gap)) if position <= gap.end.as_slice() => Ahead::Gap { end: start.clone() },
            Some((_, Gap { end, large_bytes: None, .. })) => Ahead::Unknown { next_gap: Some(end.clone()) },
            Some((_, Gap { end, large_bytes: Some(value_bytes), .. })) => match successor(end) {
                above_large if above_large == position => Ahead::Large { key: end.clone(), value_bytes: *value_bytes },
                above_large => Ahead::Unknown { next_gap: Some(above_large) },
            },
        }
    }

    /// Notes that `start..end` has no key, and joins the gaps that touch this range. `large_bytes` is the length of the
    /// value at `end`, if there is a large value.
    pub fn note_gap(&mut self, start: &[u8], end: &[u8], large_bytes: Option<usize>) {
        let start = self.touching(start).map_or(start, |(earlier, _)| earlier.as_slice()).to_vec();
        let mut joined = Gap { end: end.to_vec(), large_bytes, origin: Origin::Scan };
        while let Some(other) = self.take_first_in(&start, &joined.end) {
            if (&other.end, other.large_bytes) > (&joined.end, joined.large_bytes) {
                joined = Gap { origin: Origin::Scan, ..other };
            }
        }
        self.insert(start, joined);
    }

    /// Notes that `key` is about to be written. The gaps stay true even if the write then fails.
    pub fn note_put(&mut self, key: &[u8]) {
        if self.by_start.is_empty() {
            return;
        }
        let Some((start, gap)) = self.take_touching(key) else { return };
        if gap.end == key {
            self.insert(start, Gap { large_bytes: None, ..gap });
            return;
        }
        if gap.origin != Origin::AfterPut {
            self.insert(start, Gap { end: key.to_vec(), large_bytes: None, origin: Origin::BeforePut });
        }
        if gap.origin != Origin::BeforePut {
            self.insert(successor(key), Gap { origin: Origin::AfterPut, ..gap });
        }
    }

    /// Notes that `key` is about to be removed. The gaps stay true even if the removal then fails.
    pub fn note_removal(&mut self, key: &[u8]) {
        let mut earlier = self.by_start.range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        if let Some((_, gap)) = earlier.next_back()
            && gap.end == key
        {
            gap.large_bytes = None;
        }
    }

    /// The gap that contains `key` or ends at it, with its start.
    fn touching(&self, key: &[u8]) -> Option<(&Vec<u8>, &Gap)> {
        let mut earlier = self.by_start.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        earlier.next_back().filter(|(_, gap)| key <= gap.end.as_slice())
    }

    fn take_touching(&mut self, key: &[u8]) -> Option<(Vec<u8>, Gap)> {
        let start = self.touching(key)?.0.clone();
        let gap = self.take(&start)?;
        Some((start, gap))
    }

    /// Removes and returns the first gap that starts in `lowest..=highest`.
    fn take_first_in(&mut self, lowest: &[u8], highest: &[u8]) -> Option<Gap> {
        let mut within = self.by_start.range::<[u8], _>((Bound::Included(lowest), Bound::Included(highest)));
        let start = within.next()?.0.clone();
        self.take(&start)
    }

    fn take(&mut self, start: &[u8]) -> Option<Gap> {
        let gap = self.by_start.remove(start)?;
        self.bytes -= memory_of(start, &gap);
        Some(gap)
    }

    fn insert(&mut self, start: Vec<u8>, gap: Gap) {
        let bytes = memory_of(&start, &gap);
        if self.bytes + bytes > BYTES_MAX {
            *self = Gaps::default();
        }
        self.bytes += bytes;
        self.by_start.insert(start, gap);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_that_touch_are_joined() {
        let mut gaps = Gaps::default();
        gaps.note_gap(b"b", b"d", None);
        gaps.note_gap(b"f", b"h", Some(7));
        assert_eq!(gaps.ahead(b"a"), Ahead::Unknown { next_gap: Some(b"b".to_vec()) });
        assert_eq!(gaps.ahead(b"c"), Ahead::Gap { end: b"d".to_vec() });
        assert_eq!(gaps.ahead(b"d"), Ahead::Unknown { next_gap: Some(b"f".to_vec()) });
        gaps.note_gap(b"d", b"g", None);
        assert_eq!(gaps.ahead(b"b"), Ahead::Large { key: b"h".to_vec(), value_bytes: 7 });
        gaps.note_removal(b"h");
        assert_eq!(gaps.ahead(b"b"), Ahead::Gap { end: b"h".to_vec() });
    }

    #[test]
    fn puts_into_a_gap_leave_only_its_two_ends() {
        let mut gaps = Gaps::default();
        gaps.note_gap(&[0], &[200], None);
        for key in (100..150).chain((50..100).rev()) {
            gaps.note_put(&[key]);
        }
        assert_eq!(gaps.by_start.len(), 2);
        assert_eq!(gaps.ahead(&[0]), Ahead::Gap { end: vec![50] });
        assert_eq!(gaps.ahead(&[50]), Ahead::Unknown { next_gap: Some(vec![149, 0]) });
    }

    #[test]
    fn memory_is_bounded() {
        let mut gaps = Gaps::default();
        for number in 0..2_000_u32 {
            gaps.note_gap(&(2 * number).to_be_bytes(), &(2 * number + 1).to_be_bytes(), None);
        }
        let bytes: usize = gaps.by_start.iter().map(|(start, gap)| memory_of(start, gap)).sum();
        assert_eq!(bytes, gaps.bytes);
        assert!(bytes <= BYTES_MAX);
    }
}
