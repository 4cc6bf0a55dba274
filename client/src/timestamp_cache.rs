//! Timestamps one at a time, out of blocks that are fetched ahead.
//!
//! A caller takes the next number under a lock that is held for nothing else. When less than half a block is left the next
//! one is fetched by the client's own thread, so only who comes first, or after a pause, waits for the server.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use seriatim_core::WritePointer;
use seriatim_wire::Block;

/// Numbers of one block, if the server gives so many at once.
pub(crate) const BLOCK: u32 = 4096;
/// Older blocks are thrown away, so that no number is much older than it looks.
const AGE_MAX: Duration = Duration::from_secs(1);

/// Numbers to be handed out, ascending.
#[derive(Debug, Default)]
pub(crate) struct TimestampCache {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// What is left of each block, and when it came.
    blocks: VecDeque<(Block, Instant)>,
    last: WritePointer,
    renewing: bool,
}

/// The next number, and whether its caller has to have a block fetched.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Taken {
    pub number: WritePointer,
    pub renew: bool,
}

impl TimestampCache {
    /// The next number; `None` if there is none that is young enough.
    pub fn take(&self, now: Instant) -> Option<Taken> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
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

    /// Takes in a block that came at this time; `None` if it could not be had. Were its age counted from when it was asked for, a
    /// slow network would bring none that is young enough.
    pub fn put(&self, block: Option<Block>, came: Instant) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.renewing = false;
        let newest = state.blocks.back().map_or(state.last, |(block, _)| block.first);
        // Several may have fetched one at once, and the answers may come in any order. What is late is never used.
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
    fn numbers_only_grow_whatever_blocks_come_in_which_order() {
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
    fn one_caller_has_a_block_fetched_when_half_a_block_is_left() {
        let (numbers, now) = (TimestampCache::default(), Instant::now());
        let renewals = |count: u32| (0..count).filter(|_| numbers.take(now).unwrap().renew).count();
        numbers.put(block(1, u64::from(BLOCK)), now);
        assert_eq!(renewals(BLOCK / 2 - 1), 0);
        assert_eq!(renewals(BLOCK / 2 - 1), 1);
        // It could not be had, so the next one tries again.
        numbers.put(None, now);
        assert_eq!(renewals(1), 1);
        numbers.put(block(10_000, u64::from(BLOCK)), now);
        assert_eq!(renewals(BLOCK / 2), 0);
    }

    #[test]
    fn a_block_is_thrown_away_when_it_is_old() {
        let (numbers, now) = (TimestampCache::default(), Instant::now());
        numbers.put(block(1, 10), now);
        assert!(numbers.take(now + AGE_MAX).is_some());
        assert_eq!(numbers.take(now + AGE_MAX + Duration::from_millis(1)), None);
    }
}
