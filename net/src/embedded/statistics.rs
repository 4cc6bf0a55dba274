//! What an embedded sequencer tells of itself.
//!
//! Its callers begin and commit side by side, and a counter that all of them wrote would be one cache line that all of them
//! wait for. So nothing is counted there:
//!
//! | number | where it comes from |
//! |---|---|
//! | commits, invalid, excluded, outcomes | the published state, which has one owner: whoever leads |
//! | begun, refused, aborted, invalidated, expired | events, as whoever leads takes them from the ring to the log |
//! | groups and bytes, sync times | the log, in the same hands |
//! | open, checked sets | the decided state, which has to know them anyway |
//!
//! Refusals are events without a reason, so they are one number. What changes nothing, such as a begin for which there was no
//! room, is no event, and is not counted.

use seriatim_wal::Storage;

use crate::group_commit::GroupCommit;
use crate::monitoring::counts::Histogram;

/// How an embedded sequencer is; see the head of this file. What is not said otherwise counts from its start.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct EmbeddedStatistics {
    /// Transactions begun.
    pub begun: u64,
    /// Commits in the store, those of earlier runs included.
    pub commits: u64,
    /// Commits refused for a conflict, or because they began before what is remembered.
    /// [`Embedded::hot_ids`](super::Embedded::hot_ids) says what the conflicts were about.
    pub refused: u64,
    /// Transactions aborted, those included that were invalid before.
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

    /// Groups of records that were written and synced together.
    pub groups: u64,
    /// Their records.
    pub group_records: u64,
    /// Their bytes, without heads and padding.
    pub group_bytes: u64,
    /// Bytes written to the log, heads and padding included.
    pub log_written_bytes: u64,
    /// From the turn that handed a group to the disk until it was seen to be durable, in microseconds. Empty where nothing
    /// is durable.
    pub sync_time: Histogram,
}

pub(super) fn statistics<S: Storage>(half: &GroupCommit<S>) -> EmbeddedStatistics {
    let (core, published, tally) = (half.core(), half.published(), &half.tally);
    let log = half.log().stats();
    EmbeddedStatistics {
        begun: tally.begun,
        commits: published.csn().0,
        refused: tally.refused,
        aborted: tally.aborted,
        invalidated: tally.invalidated,
        expired: tally.expired,
        open: core.open_len(),
        invalid: published.invalid_len(),
        excluded: half.snapshot().excluded_len(),
        checked_sets: core.pending_len() as u64,
        outcomes: published.outcomes_len() as u64,
        groups: log.groups,
        group_records: log.records,
        group_bytes: log.payload_bytes,
        log_written_bytes: log.written_bytes,
        sync_time: tally.sync_time.clone(),
    }
}
