//! Counters, alarms and rate-limited warnings.

pub mod alarms;
pub(crate) mod cleaning;
pub(crate) mod counts;
pub(crate) mod large_sets;
pub(crate) mod log_limiter;
pub(crate) mod tally;
