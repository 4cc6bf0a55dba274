//! A warning for change sets that are large, for whoever runs the server: such a one claims much of the conflict index and
//! delays whoever is behind it.

use std::time::Duration;

use seriatim_core::{Limits, WritePointer};

use crate::monitoring::log_limiter::LogLimiter;

/// How many have been seen.
#[derive(Default)]
pub(crate) struct LargeSets(LogLimiter);

impl LargeSets {
    /// Whether a set of so many ids is one of them.
    pub(crate) fn is_large(limits: &Limits, ids: usize) -> bool {
        ids >= limits.change_ids_warn
    }

    /// Notes a set if it is one of them, and says so if there was no warning for a while; true then.
    pub(crate) fn note(&mut self, limits: &Limits, now: Duration, tx: WritePointer, ids: usize) -> bool {
        if !LargeSets::is_large(limits, ids) {
            return false;
        }
        let Some(unsaid) = self.0.happened(now) else { return false };
        let max = limits.change_ids_max;
        tracing::warn!(
            "transaction {tx} brings {ids} change ids of {max} allowed; {unsaid} such since the last warning"
        );
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_is_large_from_the_limit_on_and_said_once_in_a_while() {
        let limits = Limits { change_ids_warn: 40, change_ids_max: 50, ..Limits::default() };
        assert!(LargeSets::is_large(&limits, 40) && !LargeSets::is_large(&limits, 39));
        let mut large = LargeSets::default();
        let said = [(0, 39), (1, 45), (2, 45)]
            .map(|(ms, ids)| large.note(&limits, Duration::from_millis(ms), WritePointer(1), ids));
        assert_eq!(said, [false, true, false]);
    }
}
