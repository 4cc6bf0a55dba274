//! Reads of a logged database.

pub(crate) mod cache;
pub(crate) mod merged;
pub(crate) mod overflow;
pub(crate) mod totals;
