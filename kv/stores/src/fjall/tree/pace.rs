//! Spreads a compaction over time, so that callers always find about the same share of the processors and of the disk.
//!
//! At full speed, a compaction would halve the rate of commits for seconds, and then leave the machine alone. Instead,
//! the bytes that writers add *earn* portions of a compaction. After a portion that was not earned, the compaction rests.

use std::time::Duration;

use super::output::PORTION_BYTES;

/// The bytes of compaction that a written byte earns, for each level below level 0. Compactions need about as many.
const EARNED_PER_LEVEL: u64 = 3;
/// The most written bytes that are saved up. Writes come in bursts, of which this covers a few.
const SAVED_BYTES_MAX: u64 = 2 << 20;
/// A rest lasts this many times as long as its portion, so a compaction also gets on without any writer.
const REST_PER_WORK: u32 = 3;
/// The longest rest, which follows a portion that had to wait for the disk.
const REST_MAX: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Pace {
    /// How many of the store's written bytes are spent on earlier portions, or are forfeited.
    spent_bytes: u64,
}

impl Pace {
    /// The rest after a portion that took the time `work`. `written_bytes` counts all writes since the opening.
    pub fn rest_after(&mut self, work: Duration, written_bytes: u64, lower_levels: usize) -> Duration {
        let price_bytes = PORTION_BYTES / (EARNED_PER_LEVEL * lower_levels as u64);
        self.spent_bytes = self.spent_bytes.max(written_bytes.saturating_sub(SAVED_BYTES_MAX));
        if self.spent_bytes + price_bytes > written_bytes {
            return (REST_PER_WORK * work).min(REST_MAX);
        }
        self.spent_bytes += price_bytes;
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_earn_portions_but_cannot_be_saved_up_for_long() {
        let mut pace = Pace::default();
        let work = Duration::from_millis(5);
        let mut portions_without_rest = |written_bytes, lower_levels| {
            (0..).take_while(|_| pace.rest_after(work, written_bytes, lower_levels).is_zero()).count()
        };
        assert_eq!(portions_without_rest(0, 1), 0);
        assert_eq!(portions_without_rest(1 << 20, 1), 3);
        assert_eq!(portions_without_rest(2 << 20, 2), 6);
        assert_eq!(portions_without_rest(1 << 30, 2), 12);
        assert_eq!(pace.rest_after(work, 1 << 30, 2), Duration::from_millis(15));
        assert_eq!(pace.rest_after(Duration::from_secs(9), 1 << 30, 2), REST_MAX);
    }
}
