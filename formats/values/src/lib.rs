//! Times, sizes and bytes, as the commands read and print them.
//!
//! They are no part of `seriatim-console`, because `serve` would then have to build the time zones.
#![forbid(unsafe_code)]
// Only the binaries of Seriatim use this crate.
#![doc(hidden)]

pub mod bytes;
pub mod format;
pub mod time_arg;
