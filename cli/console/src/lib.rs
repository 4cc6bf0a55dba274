//! The parts that all commands share: output, logging and the flags that name a server.
#![forbid(unsafe_code)]
// These macros panic on a closed or full stream; `output` has the replacements.
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

pub mod logs;
pub mod open_files;
pub mod output;
pub mod small_file;
pub mod target;
#[doc(hidden)]
pub mod token;
