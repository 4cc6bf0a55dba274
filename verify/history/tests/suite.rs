//! All integration tests of this crate in one binary, to save build time.

mod anomalies;
mod common;
mod conditions;
mod counters;
mod generated;
mod ranges;
