//! The `serve` command: settings, startup, signals and cluster membership around [`seriatim_net::Server`].
//!
//! It is a crate of its own so that a server can be built without the stores, checks and load generators.
#![forbid(unsafe_code)]
// These macros panic on a closed or full stream; `seriatim_console::output` has the replacements.
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

pub mod entry;
pub mod serve;
pub mod settings;

/// The Git commit of the build, or `unknown`.
pub const REVISION: &str = env!("BUILT_FROM_REVISION");
/// The output of `--version`.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("BUILT_FROM_REVISION"), ")");
