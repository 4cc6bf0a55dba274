//! The keys of the reserved rows, in which a database keeps facts about itself, and the random numbers that identify
//! databases and attempts.

use std::hash::{BuildHasher, RandomState};
use std::time::SystemTime;

use crate::store::RESERVED;

/// Builds the key of a reserved row from its `tag`, which says what the row holds, and the `rest` of the key. With an
/// empty `rest`, the result is the lower bound for a scan of all rows with that tag.
pub(crate) fn row(tag: u8, rest: &[u8]) -> Vec<u8> {
    [&RESERVED[..], &[tag], rest].concat()
}

/// A random number that differs between threads and between forked processes. A forked child inherits the state of
/// every random generator, so the process ID and the time are mixed in.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one((std::process::id(), SystemTime::now()))
}
