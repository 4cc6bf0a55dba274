//! A hash map from write pointers to array indexes that supports prefetching.
//!
//! Open addressing by cache line: four consecutive pointers hash to the same line. If that line is full, the pointer
//! overflows to the next. Each line counts the entries that overflowed past it, so a search knows where to stop and a
//! removal moves nothing.

use crate::memory::prefetch;
use crate::pointer::WritePointer;

/// Entries per cache line.
pub(crate) const WIDTH: usize = 4;
const WIDTH_BITS: u32 = WIDTH.trailing_zeros();
/// Marks a free entry. It is not a valid pointer, but a client can still send it in a lookup.
const FREE: u64 = u64::MAX;
/// 2^64 by the golden ratio, for Fibonacci hashing (Knuth, volume 3, 6.4).
const RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

#[derive(Clone, Debug)]
#[repr(align(64))]
struct Line {
    pointers: [u64; WIDTH],
    places: [u32; WIDTH],
    /// Number of entries that overflowed past this line.
    passed: u32,
}

const EMPTY: Line = Line { pointers: [FREE; WIDTH], places: [0; WIDTH], passed: 0 };

#[derive(Clone, Debug)]
pub(crate) struct PointerMap {
    /// The length is a power of two; at most half of the entries are used.
    lines: Vec<Line>,
    len: usize,
}

impl Default for PointerMap {
    fn default() -> PointerMap {
        PointerMap { lines: vec![EMPTY; 1], len: 0 }
    }
}

impl PointerMap {
    /// Number of entries.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Prefetches a pointer's home line.
    pub(crate) fn prefetch(&self, tx: WritePointer) {
        prefetch(&self.lines[self.home(tx)]);
    }

    pub(crate) fn get(&self, tx: WritePointer) -> Option<u32> {
        self.find(tx).map(|(line, entry)| self.lines[line].places[entry])
    }

    /// All values, in no order.
    pub(crate) fn places(&self) -> impl Iterator<Item = u32> {
        self.lines.iter().flat_map(|line| {
            let entries = line.pointers.iter().zip(line.places);
            entries.filter(|(pointer, _)| **pointer != FREE).map(|(_, place)| place)
        })
    }

    /// Inserts a pointer, which must not be in the map.
    pub(crate) fn insert(&mut self, tx: WritePointer, place: u32) {
        if 2 * (self.len + 1) > WIDTH * self.lines.len() {
            self.grow();
        }
        self.len += 1;
        self.enter(tx, place);
    }

    pub(crate) fn remove(&mut self, tx: WritePointer) -> Option<u32> {
        let (found, entry) = self.find(tx)?;
        let mut line = self.home(tx);
        while line != found {
            self.lines[line].passed -= 1;
            line = self.next(line);
        }
        self.len -= 1;
        self.lines[found].pointers[entry] = FREE;
        Some(self.lines[found].places[entry])
    }

    fn grow(&mut self) {
        let larger = vec![EMPTY; 2 * self.lines.len()];
        for line in std::mem::replace(&mut self.lines, larger) {
            for (pointer, place) in line.pointers.into_iter().zip(line.places).filter(|(pointer, _)| *pointer != FREE) {
                self.enter(WritePointer(pointer), place);
            }
        }
    }

    fn enter(&mut self, tx: WritePointer, place: u32) {
        debug_assert!(tx.0 != FREE && self.find(tx).is_none(), "{tx} is invalid or already in the map");
        let mut at = self.home(tx);
        loop {
            let line = &mut self.lines[at];
            if let Some(entry) = entries(tx).find(|entry| line.pointers[*entry] == FREE) {
                (line.pointers[entry], line.places[entry]) = (tx.0, place);
                return;
            }
            line.passed += 1;
            at = self.next(at);
        }
    }

    /// Line and entry of a pointer.
    fn find(&self, tx: WritePointer) -> Option<(usize, usize)> {
        if tx.0 == FREE {
            return None;
        }
        let mut at = self.home(tx);
        loop {
            let line = &self.lines[at];
            if let Some(entry) = entries(tx).find(|entry| line.pointers[*entry] == tx.0) {
                return Some((at, entry));
            }
            if line.passed == 0 {
                return None;
            }
            at = self.next(at);
        }
    }

    fn home(&self, tx: WritePointer) -> usize {
        let hash = (tx.0 >> WIDTH_BITS).wrapping_mul(RATIO);
        (hash >> 32) as usize & (self.lines.len() - 1)
    }

    fn next(&self, line: usize) -> usize {
        (line + 1) & (self.lines.len() - 1)
    }
}

/// The entries of a line, the pointer's own first.
fn entries(tx: WritePointer) -> impl Iterator<Item = usize> {
    (0..WIDTH).map(move |step| (tx.0 as usize ^ step) & (WIDTH - 1))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn free_marker_is_never_found() {
        let mut map = PointerMap::default();
        map.insert(WritePointer(3), 7);
        assert_eq!((map.get(WritePointer(FREE)), map.remove(WritePointer(FREE)), map.len()), (None, None, 1));
    }

    #[test]
    fn behaves_like_a_map() {
        for seed in 1..=40u64 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut map, mut model) = (PointerMap::default(), BTreeMap::new());
            // Neighbours, pointers of many milliseconds, and pointers that all have few homes.
            let spread: fn(u64) -> u64 = [|n| n, |n| n / 7 * 1_000_000 + n % 7, |n| n << 40][(seed % 3) as usize];
            for step in 0..4_000u32 {
                let tx = WritePointer(spread(rng.u64(..600)));
                match rng.u8(..3) {
                    0 => assert_eq!(map.remove(tx), model.remove(&tx), "seed {seed} step {step}"),
                    _ if !model.contains_key(&tx) => {
                        map.insert(tx, step);
                        model.insert(tx, step);
                    }
                    _ => assert_eq!(map.get(tx), model.get(&tx).copied(), "seed {seed} step {step}"),
                }
                assert_eq!(map.len(), model.len());
            }
            let mut places: Vec<u32> = map.places().collect();
            let mut expected: Vec<u32> = model.values().copied().collect();
            places.sort();
            expected.sort();
            assert_eq!(places, expected, "seed {seed}");
            model.keys().for_each(|tx| assert!(map.remove(*tx).is_some()));
            assert!(map.lines.iter().all(|line| line.passed == 0 && line.pointers == [FREE; WIDTH]), "seed {seed}");
        }
    }
}
