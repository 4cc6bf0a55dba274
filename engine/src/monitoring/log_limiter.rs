//! Rate limit for log messages: one per ten seconds, with a count of the suppressed ones.

use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(10);

/// The rate limit of one kind of message.
#[derive(Default, Debug)]
pub struct LogLimiter {
    logged_at: Option<Duration>,
    suppressed: u64,
}

impl LogLimiter {
    /// Records an occurrence. If it should be logged, returns the number suppressed since the last message.
    pub fn happened(&mut self, now: Duration) -> Option<u64> {
        if self.logged_at.is_some_and(|at| now.saturating_sub(at) < INTERVAL) {
            self.suppressed += 1;
            return None;
        }
        self.logged_at = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_every_ten_seconds_and_counts_suppressed_lines() {
        let mut limiter = LogLimiter::default();
        let logged = [0, 1, 9_999, 10_000, 10_001, 30_000].map(|ms| limiter.happened(Duration::from_millis(ms)));
        assert_eq!(logged, [Some(0), None, None, Some(2), None, Some(1)]);
    }
}
