//! The client's source of random numbers.

use std::hash::{BuildHasher, RandomState};
use std::time::Instant;

/// 64 random bits. The standard library gives each hasher new random keys. Forked processes inherit the keys, so the
/// process ID and the time are hashed in.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one((std::process::id(), Instant::now()))
}

#[cfg(test)]
mod tests {
    #[test]
    fn numbers_differ() {
        assert_ne!(super::random(), super::random());
    }
}
