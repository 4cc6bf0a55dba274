//! Former names of public items, for programs that use them.
//!
//! Re-exports cannot warn. They are used where a type alias would not work: for a trait, a tuple constructor or `use
//! Enum::*`.

pub use crate::SequencerId as StoreId;

/// Former name of [`crate::DetachedGroup`].
#[deprecated(note = "renamed to `DetachedGroup`")]
pub type LooseGroup = crate::DetachedGroup;

/// Former name of [`crate::LogRange`].
#[deprecated(note = "renamed to `LogRange`")]
pub type Stretch = crate::LogRange;
