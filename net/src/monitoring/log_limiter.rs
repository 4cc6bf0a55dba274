//! Lines of the log that would come too often: one in ten seconds, which counts the others.

use std::time::Duration;

/// At most one line in ten seconds.
const SAY_EVERY: Duration = Duration::from_secs(10);

/// When one kind of line was last said.
#[derive(Default, Debug)]
pub(crate) struct LogLimiter {
    said_at: Option<Duration>,
    unsaid: u64,
}

impl LogLimiter {
    /// It happened. If it is to be said: how often it has happened since the last line, this time not counted.
    pub(crate) fn happened(&mut self, now: Duration) -> Option<u64> {
        if self.said_at.is_some_and(|at| now.saturating_sub(at) < SAY_EVERY) {
            self.unsaid += 1;
            return None;
        }
        self.said_at = Some(now);
        Some(std::mem::take(&mut self.unsaid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_in_ten_seconds_and_the_next_counts_the_others() {
        let mut notice = LogLimiter::default();
        let said = [0, 1, 9_999, 10_000, 10_001, 30_000].map(|ms| notice.happened(Duration::from_millis(ms)));
        assert_eq!(said, [Some(0), None, None, Some(2), None, Some(1)]);
    }
}
