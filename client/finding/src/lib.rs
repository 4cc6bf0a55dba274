//! Name lookups and rounds of candidates, for every part of Seriatim that connects to a server.
//!
//! "Finding a server" in `PROTOCOL.md` has the rules. This crate opens no connection and never blocks.
#![forbid(unsafe_code)]

mod candidates;
mod name;

pub use candidates::{Candidate, Candidates};
pub use name::{Resolver, is_host_and_port};
