//! Warnings about what no call can return as an error.

use std::fmt::Arguments;
use std::io::{self, Write};

/// The client has no logger, so a warning goes to standard error.
pub(crate) fn warn(warning: Arguments<'_>) {
    let _ = writeln!(io::stderr(), "seriatim: warning: {warning}");
}
