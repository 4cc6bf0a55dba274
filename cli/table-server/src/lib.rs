//! A database as the commands open it and serve it: all of `seriatim tables serve`, and the parts of that
//! command which the other `tables` commands share.
//!
//! It is a crate of its own so that a table server can be built without the importer, the checks and `top`.
#![deny(unsafe_code)]
// These macros panic on a closed or full stream; `seriatim_console::output` has the replacements.
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]
// Only the binaries of Seriatim use this crate, and so it may choose their allocator.
#![doc(hidden)]

#[allow(unsafe_code)]
mod allocator;
pub mod clock;
pub mod directory;
pub mod progress;
pub mod rebuild;
pub mod running;
pub mod serve;
pub mod stores;
