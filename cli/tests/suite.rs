//! The integration tests in one binary, so that their helpers are compiled and linked once.

mod admin;
mod anomalies;
mod backup;
mod bank;
mod batches;
mod benchmarks;
mod chained;
mod cluster;
mod common;
mod config;
mod finding;
mod guarded;
mod history;
mod hostile;
mod hot;
mod kills;
mod manage;
mod mistakes;
mod outcomes;
mod pictures;
mod process;
mod records;
mod tables;
mod tephra;
mod tidy;
mod wal;
