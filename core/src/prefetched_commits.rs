//! An iterator that prefetches the memory of upcoming commits while earlier ones are decided.
//!
//! A commit reads random buckets of a table far larger than the CPU caches, so most of its time goes to cache misses.
//! Prefetching a few commits ahead overlaps those misses.

use crate::change_set::{Changes, Submission};
use crate::conflict::ids;
use crate::pointer::WritePointer;
use crate::sequencer::Sequencer;

/// Prefetch distance, in commits. With 4 IDs each, about twenty cache lines are in flight, which is close to the CPU's
/// limit.
const AHEAD: usize = 4;

/// An iterator over commits that prefetches a few commits ahead; created by [`Sequencer::turn`].
#[derive(Clone)]
pub struct PrefetchedCommits<'s, I> {
    sequencer: &'s Sequencer,
    commits: I,
    /// The same iterator, a few commits ahead.
    ahead: I,
}

impl Sequencer {
    /// Yields the commits unchanged, each shortly after its memory was prefetched. Decide each as it is yielded.
    pub fn turn<'c, I, C>(&self, commits: I) -> PrefetchedCommits<'_, I::IntoIter>
    where
        I: IntoIterator<Item = (WritePointer, C), IntoIter: Clone>,
        C: Into<Submission<'c>>,
    {
        let commits = commits.into_iter();
        let mut turn = PrefetchedCommits { sequencer: self, ahead: commits.clone(), commits };
        (0..AHEAD).for_each(|_| turn.prefetch_next());
        turn
    }

    /// Prefetches the memory that a commit will need. Useful only if other work comes before the commit.
    #[inline]
    pub fn prefetch(&self, tx: WritePointer, changes: Changes<'_>) {
        self.table.prefetch(tx);
        if let Changes::Given(changes) = changes {
            self.index.prefetch(ids(changes));
        }
    }
}

impl<'c, I, C> PrefetchedCommits<'_, I>
where
    I: Iterator<Item = (WritePointer, C)>,
    C: Into<Submission<'c>>,
{
    fn prefetch_next(&mut self) {
        let Some((tx, submission)) = self.ahead.next() else { return };
        self.sequencer.prefetch(tx, submission.into().changes);
    }
}

impl<'c, I, C> Iterator for PrefetchedCommits<'_, I>
where
    I: Iterator<Item = (WritePointer, C)>,
    C: Into<Submission<'c>>,
{
    type Item = (WritePointer, C);

    fn next(&mut self) -> Option<(WritePointer, C)> {
        let commit = self.commits.next()?;
        self.prefetch_next();
        Some(commit)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.commits.size_hint()
    }
}
