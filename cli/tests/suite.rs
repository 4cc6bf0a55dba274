//! The integration tests that need no other program. They are one binary, so that their helpers are compiled and linked once.

mod admin;
mod backup;
mod batches;
mod chained;
mod cluster;
mod common;
mod config;
mod finding;
mod guarded;
mod history;
mod hostile;
mod manage;
mod pictures;
mod process;
mod records;
mod remedies;
mod tables;
mod tephra;
mod tidy;
mod times;
mod wal;
