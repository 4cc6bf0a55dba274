//! The margin by which a client's short timeout is longer at the sequencer.
//!
//! The table server ends a transaction on time, and needs a moment to abort it. A transaction that expires at the
//! sequencer instead stays in every snapshot for minutes, as invalid.

use std::sync::atomic::{AtomicU64, Ordering};

use seriatim_core::SHORT_TIMEOUT_MS_DEFAULT;

const MARGIN_MS: u64 = 2_000;

/// Adds the margin as far as the sequencer allows.
pub(super) struct TimeoutMargin {
    /// No margin reaches beyond this timeout. Accesses are relaxed, because a stale value costs only a refused begin.
    limit_ms: AtomicU64,
}

impl Default for TimeoutMargin {
    fn default() -> Self {
        TimeoutMargin { limit_ms: SHORT_TIMEOUT_MS_DEFAULT.into() }
    }
}

impl TimeoutMargin {
    /// The timeout for the sequencer. Whole seconds let the begins of callers with different deadlines share a request.
    pub fn add_to(&self, timeout_ms: u64) -> u64 {
        let limit_ms = self.limit_ms.load(Ordering::Relaxed);
        if timeout_ms >= limit_ms { timeout_ms } else { (timeout_ms + MARGIN_MS).next_multiple_of(1_000).min(limit_ms) }
    }

    /// Records the longest timeout that the sequencer accepts.
    pub fn limit_to(&self, max_ms: u64) {
        self.limit_ms.fetch_min(max_ms, Ordering::Relaxed);
    }
}
