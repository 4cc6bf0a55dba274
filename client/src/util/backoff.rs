//! Exponential backoff with jitter, and the client's source of random numbers.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

/// The first pause that is not zero.
const PAUSE_MIN: Duration = Duration::from_millis(5);
/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// 64 random bits. The standard library gives each hasher new random keys. Forked processes inherit the keys, so the
/// process ID and the time are hashed in.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one((std::process::id(), Instant::now()))
}

/// The pause after consecutive `failures`: none after the first, then doubling up to one second. Jitter keeps the
/// clients of a failed server from reconnecting in step.
pub(crate) fn pause(failures: u32, random: u64) -> Duration {
    let Some(doublings) = failures.checked_sub(2) else { return Duration::ZERO };
    growing(PAUSE_MIN, PAUSE_MAX, doublings, random)
}

/// Doubles `first` `doublings` times, up to `longest`, and returns a random 50 to 100 % of that.
pub(crate) fn growing(first: Duration, longest: Duration, doublings: u32, random: u64) -> Duration {
    let full = first.saturating_mul(1 << doublings.min(20)).min(longest);
    let share = random as f64 / u64::MAX as f64;
    full.mul_f64(0.5 + share / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_start_at_zero_and_double_up_to_a_second() {
        assert_eq!(pause(0, 7), Duration::ZERO);
        assert_eq!(pause(1, 7), Duration::ZERO);
        assert_eq!(pause(2, u64::MAX), PAUSE_MIN);
        assert_eq!(pause(2, 0), PAUSE_MIN / 2);
        assert_eq!(pause(4, u64::MAX), PAUSE_MIN * 4);
        assert_eq!(pause(u32::MAX, u64::MAX), PAUSE_MAX);
        assert_ne!(random(), random());
    }
}
