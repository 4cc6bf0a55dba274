//! Former names of public items, for programs that use them.
//!
//! Re-exports cannot warn. They are used where a type alias would not work: for a trait, a tuple constructor or `use
//! Enum::*`.

pub use crate::SequencerId as StoreId;
