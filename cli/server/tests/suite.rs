//! All integration tests of this crate in one binary, to save build time.

mod binary;
mod feeds;
