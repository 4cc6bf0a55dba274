//! Former names of public items, for programs that use them.
//!
//! Re-exports cannot warn. They stand where a type alias would not do: for a trait, a tuple constructor or `use Enum::*`.

pub use crate::Term as Token;
