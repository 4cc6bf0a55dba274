//! What the server observes beside the engine's counters.

pub(crate) mod catch_up;
pub(crate) mod feeds;
pub(crate) mod hot_spot;
pub(crate) mod rejections;
pub(crate) mod syncs;
