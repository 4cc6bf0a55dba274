//! The integration tests that need no other program. They are one binary, to save build time.

mod baselines;
mod benchmarks;
mod common;
mod peers;
mod tx;
