//! All integration tests of this crate in one binary, to save build time.

mod clusters;
mod common;
mod hot_keys;
mod known_seeds;
mod logged;
mod seeds;
