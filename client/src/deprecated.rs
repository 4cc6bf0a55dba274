//! Former names of public items, for programs that use them.
//!
//! Re-exports cannot warn. They stand where a type alias would not do: for a trait, a tuple constructor or `use Enum::*`.

pub use crate::TransactionState as Standing;

/// Former name of [`crate::ExecuteError`].
#[deprecated(note = "renamed to `ExecuteError`")]
pub type GaveUp = crate::ExecuteError;

impl crate::ContextError {
    /// Former name of [`Self::state`].
    #[deprecated(note = "renamed to `state`")]
    pub fn standing(&self) -> Standing {
        self.state()
    }

    /// Former name of [`Self::ended_without_commit`].
    #[deprecated(note = "renamed to `ended_without_commit`")]
    pub fn has_come_to_nothing(&self) -> bool {
        self.ended_without_commit()
    }
}
