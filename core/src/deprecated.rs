//! Former names of public items, for programs that use them.

/// Former name of [`crate::RecoveredConflicts`].
#[deprecated(note = "renamed to `RecoveredConflicts`")]
pub type History = crate::RecoveredConflicts;

/// Former name of [`crate::PrefetchedCommits`].
#[deprecated(note = "renamed to `PrefetchedCommits`")]
pub type Turn<'s, I> = crate::PrefetchedCommits<'s, I>;

impl crate::Published {
    /// Does nothing.
    #[deprecated(note = "applying events needs no prefetching")]
    pub fn prefetch<'e>(
        &self,
        _events: impl Iterator<Item = &'e crate::event::Event<crate::event::IdBytes<'e>>> + Clone,
    ) {
    }
}
