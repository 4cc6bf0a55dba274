//! Client connections that the server refuses or closes: counted by reason, and logged at a limited rate.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use seriatim_engine::Count;
use seriatim_engine::driver::LogLimiter;

#[derive(Clone, Copy)]
pub(crate) enum Rejection {
    /// The connection limit is reached.
    Limit,
    /// The token is missing, unknown or revoked.
    Unauthorized,
    /// No hello arrived in time.
    HelloTimeout,
    /// A malformed frame, another protocol or version, or a hello for another sequencer.
    Protocol,
    /// The client does not read its replies, or sends a large frame too slowly.
    Slow,
    /// A TLS handshake or record failed.
    #[cfg(feature = "tls")]
    Tls,
}

/// Values of the metric's label, in the order of [`Rejection`].
pub(crate) const REASONS: [&str; 6] = ["limit", "unauthorized", "hello_timeout", "protocol", "slow", "tls"];

pub(crate) type RejectionCounts = Arc<[Count; REASONS.len()]>;

#[derive(Default)]
pub(crate) struct Rejections {
    pub counts: RejectionCounts,
    logged: [LogLimiter; REASONS.len()],
}

impl Rejections {
    pub fn note(&mut self, rejection: Rejection, now: Duration, why: impl Display) {
        let index = rejection as usize;
        self.counts[index].add(1);
        if let Some(others) = self.logged[index].happened(now) {
            tracing::warn!(reason = REASONS[index], others, "rejected a connection: {why}");
        }
    }
}
