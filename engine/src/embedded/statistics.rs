//! Statistics of an embedded sequencer.
//!
//! Callers begin and commit concurrently, and a shared counter would be a contended cache line. So they count nothing:
//!
//! | number | source |
//! |---|---|
//! | commits, invalid, excluded, outcomes | the published state, which the log writer owns |
//! | begun, refused, aborted, invalidated, expired | events, as the log writer appends them |
//! | groups and bytes, sync times | the log, which the log writer owns |
//! | open, checked sets | the decided state, which tracks them anyway |
//!
//! A table server turns on the fuller metrics of `monitoring.rs` instead.
//!
//! Refusal events carry no reason, so there is one number for all. A request that changes nothing, such as a begin
//! refused for overload, has no event and is not counted.

use super::log_writer::LogWriter;
use crate::monitoring::counts::Histogram;

/// Statistics of an embedded sequencer. Counters start when it is opened, unless noted otherwise.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct EmbeddedStatistics {
    /// Transactions begun.
    pub begun: u64,
    /// Commits, including those of earlier runs.
    pub commits: u64,
    /// Commits refused for a conflict, or as too old to check. [`Embedded::hot_ids`](super::Embedded::hot_ids) lists
    /// the conflicting change IDs.
    pub refused: u64,
    /// Transactions aborted, including those that were invalid before.
    pub aborted: u64,
    /// Transactions that became invalid, for whatever cause.
    pub invalidated: u64,
    /// Those of them whose deadline had passed.
    pub expired: u64,

    /// Open transactions, now.
    pub open: u64,
    /// Invalid transactions, now; an interval counts once.
    pub invalid: u64,
    /// Pointers that the newest snapshot excludes.
    pub excluded: u64,
    /// Change sets that were checked and wait for their commit.
    pub checked_sets: u64,
    /// Ended transactions whose outcome is known.
    pub outcomes: u64,

    /// Groups of records that were written and synced together, or [in memory](super::Embedded::in_memory) published together.
    pub groups: u64,
    /// Their records.
    pub group_records: u64,
    /// Their bytes, without headers and padding. In memory, only the start encodes and writes any.
    pub group_bytes: u64,
    /// Bytes written to the log, including headers and padding.
    pub log_written_bytes: u64,
    /// Time from submitting a group until it was seen to be durable, in microseconds. Empty for a log in memory.
    pub sync_time: Histogram,
}

pub(super) fn statistics(LogWriter { group_commit, sync_time, .. }: &LogWriter) -> EmbeddedStatistics {
    let (core, published, tally) = (group_commit.core(), group_commit.published(), group_commit.tally());
    let log = group_commit.log().stats();
    EmbeddedStatistics {
        begun: tally.begun,
        commits: published.csn().0,
        refused: tally.refused,
        aborted: tally.aborted,
        invalidated: tally.invalidated,
        expired: tally.expired,
        open: core.open_len(),
        invalid: published.invalid_len(),
        excluded: group_commit.snapshot().excluded_len(),
        checked_sets: core.pending_len() as u64,
        outcomes: published.outcomes_len() as u64,
        groups: log.groups,
        group_records: log.records,
        group_bytes: log.payload_bytes,
        log_written_bytes: log.written_bytes,
        sync_time: sync_time.clone(),
    }
}
