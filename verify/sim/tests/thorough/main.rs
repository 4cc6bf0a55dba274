//! Campaigns over many seeds, and the searches for injected bugs.

mod clusters;
#[path = "../common/mod.rs"]
mod common;
mod hot_keys;
mod jobs;
mod known_seeds;
mod logged;
mod seeds;
