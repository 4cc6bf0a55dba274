//! What a transaction collects for its commit, and what the commit declares to the sequencer. Nothing here does I/O.
//!
//! | file | job |
//! |---|---|
//! | `touched.rs` | the read set, and the bundle of reads and writes that goes to the commit |
//! | `conditions.rs` | what keys must hold at the commit, and whether a value meets that |
//! | `numbers.rs`, `numbered.rs` | the total of an add and the key of an append, which are known only at the commit; enters them into the commit |
//! | `scanned.rs` | the parts of their ranges that a serializable transaction's scans have covered |
//! | `predicate.rs` | the key prefixes by which conflicts over ranges are named and queued |
//! | `expiry_marks.rs` | makes an expiry conflict with the serializable readers of the value |
//! | `kindless.rs` | deletes in a table without a stored kind, which decide nothing about that kind |
//! | `change_set.rs` | the hashed keys that the sequencer checks for conflicts |
//! | `retry.rs` | the limits of a transaction's retries |

pub(crate) mod change_set;
pub(crate) mod conditions;
pub(crate) mod expiry_marks;
pub(crate) mod kindless;
mod numbered;
pub(crate) mod numbers;
pub(crate) mod predicate;
pub(crate) mod retry;
pub(crate) mod scanned;
pub(crate) mod touched;
