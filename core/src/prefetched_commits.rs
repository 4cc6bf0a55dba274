//! The commits of a turn: the memory of each is asked for while those before it are decided.
//!
//! Where a commit looks its ids up is as good as random in a table far larger than the processor's caches, so deciding one is
//! mostly waiting for memory. Asked for some commits ahead, a turn waits for all of it together.

use crate::change_set::{Changes, Submission};
use crate::conflict::ids;
use crate::pointer::WritePointer;
use crate::sequencer::Sequencer;

/// Commits ahead of the one being decided whose memory is asked for. With 4 ids each the processor then waits for some twenty
/// lines at once, which is about as many as it can.
const AHEAD: usize = 4;

/// See the head of this file; made by [`Sequencer::turn`].
#[derive(Clone)]
pub struct PrefetchedCommits<'s, I> {
    sequencer: &'s Sequencer,
    commits: I,
    /// The same, some commits further.
    ahead: I,
}

impl Sequencer {
    /// Yields these commits as they are, each some time after its memory was asked for: decide them as they come.
    pub fn turn<'c, I, C>(&self, commits: I) -> PrefetchedCommits<'_, I::IntoIter>
    where
        I: IntoIterator<Item = (WritePointer, C), IntoIter: Clone>,
        C: Into<Submission<'c>>,
    {
        let commits = commits.into_iter();
        let mut turn = PrefetchedCommits { sequencer: self, ahead: commits.clone(), commits };
        (0..AHEAD).for_each(|_| turn.ask());
        turn
    }

    /// Asks for the memory that a commit will need. Worth it where there is something else to do before.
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
    fn ask(&mut self) {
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
        self.ask();
        Some(commit)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.commits.size_hint()
    }
}
