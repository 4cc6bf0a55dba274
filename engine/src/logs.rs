//! The log macros of this crate. Their target lies below `seriatim_net`, which is what operators and programs filter on.

macro_rules! at_level {
    ($level:ident, $($line:tt)*) => { tracing::$level!(target: "seriatim_net::engine", $($line)*) };
}

macro_rules! debug { ($($line:tt)*) => { at_level!(debug, $($line)*) }; }
macro_rules! info { ($($line:tt)*) => { at_level!(info, $($line)*) }; }
macro_rules! warn { ($($line:tt)*) => { at_level!(warn, $($line)*) }; }
macro_rules! error { ($($line:tt)*) => { at_level!(error, $($line)*) }; }
