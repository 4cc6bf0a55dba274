//! What the server observes beside the engine's counters.

pub(crate) mod catch_up;
pub(crate) mod process;
pub(crate) mod rejections;
pub(crate) mod saturation;
