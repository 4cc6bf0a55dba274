//! The entries of the feed, and the mirror that keeps the recent ones in memory.

pub(crate) mod entry;
pub(crate) mod follow;
pub(crate) mod mirror;
pub(crate) mod recent;
