//! The tests that need Redis, PostgreSQL, an S3 server, Python, faketime, io_uring or root.

mod benchmarks;
#[path = "../common/mod.rs"]
mod common;
mod fork;
mod io_uring;
mod owners;
mod tables;
