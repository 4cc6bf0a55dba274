//! Warns of large change sets, which occupy much of the conflict index and delay other requests.

use std::time::Duration;

use seriatim_core::{Limits, WritePointer};

use crate::monitoring::log_limiter::LogLimiter;

/// Rate limit of the warning.
#[derive(Default)]
pub struct LargeSets(LogLimiter);

impl LargeSets {
    /// Whether a set of `ids` change IDs counts as large.
    pub(crate) fn is_large(limits: &Limits, ids: usize) -> bool {
        ids >= limits.change_ids_warn
    }

    /// Warns if the set is large and the rate limit allows it. Returns whether it warned.
    pub fn note(&mut self, limits: &Limits, now: Duration, tx: WritePointer, ids: usize) -> bool {
        if !LargeSets::is_large(limits, ids) {
            return false;
        }
        let Some(suppressed) = self.0.happened(now) else { return false };
        let max = limits.change_ids_max;
        warn!(
            "transaction {tx} has {ids} change IDs of {max} allowed; {suppressed} more large sets since the last warning"
        );
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_set_warning_has_a_threshold_and_a_rate_limit() {
        let limits = Limits { change_ids_warn: 40, change_ids_max: 50, ..Limits::default() };
        assert!(LargeSets::is_large(&limits, 40) && !LargeSets::is_large(&limits, 39));
        let mut large = LargeSets::default();
        let logged = [(0, 39), (1, 45), (2, 45)]
            .map(|(ms, ids)| large.note(&limits, Duration::from_millis(ms), WritePointer(1), ids));
        assert_eq!(logged, [false, true, false]);
    }
}
