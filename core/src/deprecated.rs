//! Former names of public items, for programs that use them.

/// Former name of [`crate::RecoveredConflicts`].
#[deprecated(note = "renamed to `RecoveredConflicts`")]
pub type History = crate::RecoveredConflicts;

/// Former name of [`crate::PrefetchedCommits`].
#[deprecated(note = "renamed to `PrefetchedCommits`")]
pub type Turn<'s, I> = crate::PrefetchedCommits<'s, I>;
