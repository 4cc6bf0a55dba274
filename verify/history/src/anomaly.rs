//! Anomalies: their kinds and their evidence.

use std::fmt;

use serde::Serialize;

/// The kind of an anomaly. Names in parentheses are those used in the literature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// Two transactions have the same write pointer.
    DuplicatePointer,
    /// Two transactions have the same commit number.
    DuplicateCsn,
    /// A transaction's own numbers contradict each other: its write pointer is not above its read pointer, or its
    /// commit number not above its snapshot's.
    BadNumbers,
    /// A version was read that no row has written, or a counter's value that is not the sum in the snapshot. Or a scan
    /// returned a key outside its range, or out of order.
    UnwrittenRead,
    /// A version of a transaction that did not commit was read (G1a).
    AbortedRead,
    /// A read returned a version that its own writer later overwrote (G1b).
    IntermediateRead,
    /// A version was read that was not in the snapshot: it was committed later, or not yet committed (G-SIa).
    DirtyRead,
    /// A read returned an older version than the newest in its snapshot (G-SIb), or an expired value. Or a scan or a
    /// range delete disagrees with its snapshot about the keys of its range.
    StaleRead,
    /// Two concurrent transactions both committed a write to the same key, which violates first-committer-wins.
    /// For a counter, only an add without a read may miss another add. Also a write into a range that was cleared
    /// after the writer's snapshot.
    BothCommitted,
    /// Of two versions of a key the one committed later has the smaller write pointer.
    PointerOrder,
    /// A commit was acknowledged before a begin was sent, and is not in its snapshot.
    StaleSnapshot,
    /// A snapshot contains a commit that was requested only after the snapshot was returned.
    EarlySnapshot,
    /// A snapshot is older than a snapshot returned before it was requested, or than an earlier snapshot of its
    /// session.
    SnapshotBack,
    /// A write pointer is smaller than a pointer returned before it was requested.
    PointerBack,
    /// A commit has a smaller number than a commit acknowledged before it was requested.
    CommitBack,
    /// A transaction has committed although one of its conditions did not hold then, or was told a wrong total.
    BrokenCondition,
    /// A transaction was refused for a condition that held at every moment of its call.
    UntrueRefusal,
    /// An appended key has a number that is not above that of an earlier commit.
    AppendOrder,
    /// A cycle of write-write dependencies (G0).
    WriteCycle,
    /// A cycle of write-read and write-write dependencies (G1c).
    CircularFlow,
    /// A transaction read a key and overwrote it, although another transaction had overwritten it in between.
    LostUpdate,
    /// A transaction saw one part of another's effects and missed the other (G-single).
    ReadSkew,
    /// Two transactions saw two others in opposite orders (G-nonadjacent).
    LongFork,
    /// A cycle of serializable transactions with consecutive anti-dependencies (G2-item, or G2 with a phantom).
    /// Allowed under snapshot isolation.
    WriteSkew,
}

impl Kind {
    /// All kinds, in the order in which they are reported.
    pub const ALL: [Kind; 24] = [
        Kind::DuplicatePointer,
        Kind::DuplicateCsn,
        Kind::BadNumbers,
        Kind::UnwrittenRead,
        Kind::AbortedRead,
        Kind::IntermediateRead,
        Kind::DirtyRead,
        Kind::StaleRead,
        Kind::BothCommitted,
        Kind::PointerOrder,
        Kind::StaleSnapshot,
        Kind::EarlySnapshot,
        Kind::SnapshotBack,
        Kind::PointerBack,
        Kind::CommitBack,
        Kind::BrokenCondition,
        Kind::UntrueRefusal,
        Kind::AppendOrder,
        Kind::WriteCycle,
        Kind::CircularFlow,
        Kind::LostUpdate,
        Kind::ReadSkew,
        Kind::LongFork,
        Kind::WriteSkew,
    ];

    /// The name used in JSON and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Kind::DuplicatePointer => "duplicate-pointer",
            Kind::DuplicateCsn => "duplicate-csn",
            Kind::BadNumbers => "bad-numbers",
            Kind::UnwrittenRead => "unwritten-read",
            Kind::AbortedRead => "aborted-read",
            Kind::IntermediateRead => "intermediate-read",
            Kind::DirtyRead => "dirty-read",
            Kind::StaleRead => "stale-read",
            Kind::BothCommitted => "both-committed",
            Kind::PointerOrder => "pointer-order",
            Kind::StaleSnapshot => "stale-snapshot",
            Kind::EarlySnapshot => "early-snapshot",
            Kind::SnapshotBack => "snapshot-back",
            Kind::PointerBack => "pointer-back",
            Kind::CommitBack => "commit-back",
            Kind::BrokenCondition => "broken-condition",
            Kind::UntrueRefusal => "untrue-refusal",
            Kind::AppendOrder => "append-order",
            Kind::WriteCycle => "write-cycle",
            Kind::CircularFlow => "circular-flow",
            Kind::LostUpdate => "lost-update",
            Kind::ReadSkew => "read-skew",
            Kind::LongFork => "long-fork",
            Kind::WriteSkew => "write-skew",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// A transaction involved in an anomaly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Member {
    /// Row number, from 1. Equals the line number if the file has no blank lines.
    pub row: u32,
    /// Its write pointer, if it has one.
    pub tx: Option<u64>,
    /// Its label, if it has one.
    pub label: Option<String>,
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.label.as_deref().map(str::escape_debug), self.tx) {
            (Some(label), Some(tx)) => write!(f, "{label} ({tx})"),
            (Some(label), None) => write!(f, "{label} (row {})", self.row),
            (None, Some(tx)) => write!(f, "{tx}"),
            (None, None) => write!(f, "row {}", self.row),
        }
    }
}

/// A violation found in a history, with its evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Anomaly {
    /// The kind of violation.
    pub kind: Kind,
    /// The transactions involved; for a cycle, in cycle order.
    pub members: Vec<Member>,
    /// The keys involved; for a cycle, in cycle order.
    pub keys: Vec<String>,
    /// A one-sentence explanation.
    pub why: String,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind, self.why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_name_matches_its_json_value() {
        for kind in Kind::ALL {
            assert_eq!(serde_json::to_value(kind).unwrap(), kind.name());
        }
        assert!(Kind::ALL.is_sorted() && Kind::ALL.len() == Kind::WriteSkew as usize + 1);
    }
}
