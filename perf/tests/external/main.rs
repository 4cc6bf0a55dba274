//! The tests that need Redis, PostgreSQL or io_uring.

mod baselines;
#[path = "../common/mod.rs"]
mod common;
mod postgres;
mod redis;
