//! Checks transaction histories for violations of snapshot isolation or serializability.
//!
//! A history has one row for each transaction: the versions it read, the keys it wrote, its outcome and, if the store
//! reports them, its snapshot, commit number and times. `FORMAT.md` specifies the JSON lines format.
//!
//! ```text
//!  lines ──▶ Row ──▶ History ──▶ ranges: scans, range deletes, clears and expiry become reads and writes of keys
//!                                  │
//!                                versions of each key, in their order
//!                                  ├──▶ reads       each version read was written and committed
//!                                  ├──▶ snapshots   each read matches its snapshot; first committer wins
//!                                  ├──▶ real_time   numbers agree with the order of replies and requests
//!                                  ├──▶ counters    adds pass only each other; each read is its snapshot's sum
//!                                  ├──▶ conditions  each held at its commit, or failed within its call
//!                                  └──▶ cycles      the dependency graph has no forbidden cycle
//!                                            └──▶ Report
//! ```
//!
//! ```
//! use seriatim_history::{History, Kind};
//!
//! // Both read the version of 1, and both overwrite it.
//! let lines = r#"
//!     {"tx":1,"writes":["balance"],"outcome":"committed"}
//!     {"tx":2,"reads":[{"key":"balance","writer":1}],"writes":["balance"],"outcome":"committed"}
//!     {"tx":3,"reads":[{"key":"balance","writer":1}],"writes":["balance"],"outcome":"committed"}
//! "#;
//! let report = History::read(lines.as_bytes(), |_| ())?.check(10);
//! assert_eq!(report.counts[&Kind::LostUpdate], 1);
//! # Ok::<(), seriatim_history::ReadError>(())
//! ```
//!
//! # Trade-offs
//!
//! - The whole history is held in memory; see [`History`].
//! - Versions are identified by writer, not by value, so the recorder must know the writer of each version it reads.
//!   Multi-version stores provide that.
//! - The search for cycles is bounded in each strongly connected component. Whether a history has any anomaly is
//!   decided exactly, but counts of cycles are lower bounds.
//!
//! # Limitations
//!
//! LONG transactions are exempt from conflict detection, so a history that contains them is reported as anomalous.
#![forbid(unsafe_code)]

mod anomaly;
mod conditions;
mod counters;
mod cycles;
mod findings;
mod graph;
mod history;
mod number;
mod ranges;
mod reader;
mod reads;
mod real_time;
mod report;
mod row;
mod snapshots;
mod versions;

pub use anomaly::{Anomaly, Kind, Member};
pub use history::{COUNT_MAX, History, RowError};
pub use ranges::Conflicts;
pub use reader::{LINE_BYTES_MAX, ReadError};
pub use report::{Order, Report};
pub use row::{
    Append, Condition, CounterUse, Expiry, Interval, Isolation, KeyRange, Outcome, Overwrite, RangeDelete, Read, Row,
    Scan, SnapshotPoint,
};
