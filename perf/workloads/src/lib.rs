//! The benchmarks of `seriatim bench` that run inside the program: each measures tables in turn with a baseline, and verifies the
//! resulting data.
//!
//! Each caller runs one transaction at a time and adds up the effects of those that commit. At the end, the tables must match
//! these sums.
//!
//! | file | job |
//! |---|---|
//! | `transfer.rs` | transfers, beside the store's own transactions |
//! | `tpcc_full.rs` | all five transactions of TPC-C through a table server, beside PostgreSQL |
//! | `hot_readers.rs` | callers of a table server that read one row, beside plain retries |
//! | `rounds.rs`, `callers.rs` | alternating rounds; the threads of one turn, and their totals |
//! | `database.rs`, `host.rs` | a database that lasts for one run, and the servers of its stores |
//! | `table_server.rs`, `calls.rs` | a table server that lasts for one run; plain retries, and counts of attempts and failed calls |
//! | `rows.rs` | keys and values that consist of integers |
#![forbid(unsafe_code)]
// These macros panic on a closed or full stream; `seriatim_console::output` has the replacements.
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod callers;
mod calls;
mod database;
mod host;
pub mod hot_readers;
mod rounds;
mod rows;
mod table_server;
pub mod tpcc_full;
pub mod transfer;
