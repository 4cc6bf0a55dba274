//! Counters, alarms and rate-limited warnings. A server and an embedded sequencer share all of them.
//!
//! | file | job |
//! |---|---|
//! | `monitor.rs` | one periodic sample of everything below. Start reading here |
//! | `counts.rs`, `tally.rs` | the metrics, and the counts of logged events |
//! | `alarms.rs` | raises and clears alarms, and logs that |
//! | `cleaning.rs`, `feeds.rs` | the samples and alarms of cleaning, and of feeds with their holders and history |
//! | `syncs.rs`, `hot_spot.rs`, `large_sets.rs` | warnings of a slow disk, of many conflicts, and of large commits |
//! | `log_limiter.rs` | the rate limit of a warning |

pub mod alarms;
pub(crate) mod cleaning;
pub(crate) mod counts;
pub(crate) mod feeds;
mod hot_spot;
pub(crate) mod large_sets;
pub(crate) mod log_limiter;
pub(crate) mod monitor;
pub(crate) mod syncs;
pub(crate) mod tally;
