//! Metrics, alarms and rate-limited warnings. The admin port serves them.

pub(crate) mod alarms;
pub(crate) mod catch_up;
pub(crate) mod cleaning;
pub(crate) mod counts;
pub(crate) mod hot_spot;
pub(crate) mod large_sets;
pub(crate) mod log_limiter;
pub(crate) mod rejections;
pub(crate) mod tally;
