//! Helpers that depend on nothing else in this crate.

pub(crate) mod clock;
pub(crate) mod fork;
pub(crate) mod hot_key;
pub(crate) mod mutex;
pub(crate) mod panic;
pub(crate) mod random;
pub(crate) mod registrations;
pub(crate) mod slots;
pub(crate) mod warning;
pub(crate) mod withheld;
