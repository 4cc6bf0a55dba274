//! Direct databases, whose transactions write to the stores before they commit.

pub(crate) mod clean;
pub(crate) mod recorded;
