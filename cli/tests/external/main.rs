//! The tests that need Redis, PostgreSQL, Python, faketime or root.

mod benchmarks;
#[path = "../common/mod.rs"]
mod common;
mod fork;
mod owners;
mod tables;
