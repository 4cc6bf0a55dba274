//! A cache of prefetched timestamp blocks.
//!
//! Callers take single timestamps under a dedicated lock. When half a block is left, the background thread fetches the
//! next. Only the first caller, or the first after an idle period, waits for the server.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use seriatim_types::WritePointer;
use seriatim_wire::Block;

use crate::util::mutex::lock;

/// Timestamps in one block, unless the server's limit is lower.
pub(crate) const BLOCK: u32 = 4096;
/// Older blocks are discarded, which limits how stale a timestamp can be.
const AGE_MAX: Duration = Duration::from_secs(1);

/// Unused timestamps, ascending.
#[derive(Debug, Default)]
pub(crate) struct TimestampCache {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The rest of each block, and its arrival time.
    blocks: VecDeque<(Block, Instant)>,
    last: WritePointer,
    renewing: bool,
}

/// A timestamp, and whether the caller must start a prefetch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Taken {
    pub number: WritePointer,
    pub renew: bool,
}

impl TimestampCache {
    /// The next timestamp; `None` if no fresh block is left.
    pub fn take(&self, now: Instant) -> Option<Taken> {
        let mut state = lock(&self.state);
        while state.blocks.front().is_some_and(|(_, came)| now.saturating_duration_since(*came) > AGE_MAX) {
            state.blocks.pop_front();
        }
        let (block, _) = state.blocks.front_mut()?;
        let number = block.first;
        (block.first.0, block.count) = (block.first.0 + 1, block.count - 1);
        if block.count == 0 {
            state.blocks.pop_front();
        }
        state.last = number;
        let left: u64 = state.blocks.iter().map(|(block, _)| block.count).sum();
        let renew = !state.renewing && left <= u64::from(BLOCK) / 2;
        state.renewing |= renew;
        Some(Taken { number, renew })
    }

    /// Adds a block, or records a failed fetch with `None`. Age counts from the arrival: counted from the request,
    /// every block could be stale on a slow network.
    pub fn put(&self, block: Option<Block>, came: Instant) {
        let mut state = lock(&self.state);
        state.renewing = false;
        let newest = state.blocks.back().map_or(state.last, |(block, _)| block.first);
        // Concurrent fetches may finish in any order. An overtaken block is discarded.
        if let Some(block) = block.filter(|block| block.first > newest) {
            state.blocks.push_back((block, came));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(first: u64, count: u64) -> Option<Block> {
        Some(Block { first: WritePointer(first), count })
    }

    #[test]
    fn timestamps_increase_when_blocks_are_reordered() {
        let (numbers, now) = (TimestampCache::default(), Instant::now());
        assert_eq!(numbers.take(now), None);
        for (first, count) in [(100, 2), (50, 9), (300, 1), (200, 5)] {
            numbers.put(block(first, count), now);
        }
        let taken: Vec<u64> = std::iter::from_fn(|| numbers.take(now)).map(|taken| taken.number.0).collect();
        assert_eq!(taken, [100, 101, 300]);
        numbers.put(block(250, 5), now);
        assert_eq!(numbers.take(now), None);
    }

    #[test]
    fn one_prefetch_starts_when_half_a_block_is_left() {
        let (numbers, now) = (TimestampCache::default(), Instant::now());
        let renewals = |count: u32| (0..count).filter(|_| numbers.take(now).unwrap().renew).count();
        numbers.put(block(1, u64::from(BLOCK)), now);
        assert_eq!(renewals(BLOCK / 2 - 1), 0);
        assert_eq!(renewals(BLOCK / 2 - 1), 1);
        // The fetch failed, so the next caller tries again.
        numbers.put(None, now);
        assert_eq!(renewals(1), 1);
        numbers.put(block(10_000, u64::from(BLOCK)), now);
        assert_eq!(renewals(BLOCK / 2), 0);
    }

    #[test]
    fn old_block_is_discarded() {
        let (numbers, now) = (TimestampCache::default(), Instant::now());
        numbers.put(block(1, 10), now);
        assert!(numbers.take(now + AGE_MAX).is_some());
        assert_eq!(numbers.take(now + AGE_MAX + Duration::from_millis(1)), None);
    }
}
