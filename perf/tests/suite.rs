//! All integration tests of this crate in one binary, to save build time.

mod baselines;
mod benchmarks;
mod peers;
mod tx;
