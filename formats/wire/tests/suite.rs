//! All integration tests of this crate in one binary, to save build time.

mod common;
mod hostile;
mod manager;
mod round_trip;
mod snapshots;
