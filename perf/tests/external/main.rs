//! The tests that need Redis or io_uring.

mod baselines;
#[path = "../common/mod.rs"]
mod common;
mod redis;
