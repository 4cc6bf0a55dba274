//! Direct databases, whose transactions write to the stores before they commit.
//!
//! A direct database works over any [`Store`](crate::Store), and its sequencer sees only hashes of keys. The price is
//! that the stores also hold versions of transactions that have not committed, and perhaps never will. Snapshots hide
//! those versions, and this folder makes sure that none becomes visible by mistake.
//!
//! [`Mode`](crate::db::backend::Mode) calls into this folder. An ordinary commit puts the transaction's versions into
//! the stores, flushes them, and only then asks the sequencer to commit. If the commit is refused, the client removes
//! the versions again. If the client dies or cannot remove them, the transaction becomes *invalid*, and every snapshot
//! excludes it until a cleaning pass has removed its versions. An *atomic batch* reverses the order: the sequencer logs
//! the writes first, and any client can then apply them to the stores.
//!
//! Change this folder for the order of store writes, flushes and rollbacks in a direct commit, for atomic batches, and
//! for the removal of garbage from a direct database. The handling of the sequencer's answer is shared with logged
//! databases, in `tx/finish.rs`. Reads are in `read/`, the placement of rows in shards is in `identity/`, and the
//! conversion to a logged database is in `admin/`. New features are built only for logged databases, in `logged/`.
//!
//! | file | job |
//! |---|---|
//! | `commit.rs` | an ordinary commit: write to the stores, commit, and roll back on failure |
//! | `recorded.rs` | atomic batches: recording one, and applying the batches that other clients have left |
//! | `clean.rs` | a cleaning pass, which removes invalid and obsolete versions, and folds counters |

pub(crate) mod clean;
pub(crate) mod commit;
pub(crate) mod recorded;
