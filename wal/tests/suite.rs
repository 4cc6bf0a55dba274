//! All integration tests of this crate in one binary, to save build time.

mod archive;
mod common;
mod conformance;
mod crash;
mod damage;
mod directory;
mod faults;
mod growth;
mod long_log;
mod overlap;
mod page_cache;
mod restarts;
mod torn;
