//! Checks the [`Basis`] of a commit with writes: that each counter whose total its client has computed was last added to by the
//! commit that the client expects.
//!
//! A client reads a counter at a snapshot, and then sends several commits that add to it. The first link says that no commit after
//! the snapshot has added to the counter, and each further link names the commit before it. By induction, a commit whose link holds
//! follows exactly the adds that its client has counted.
//!
//! **Concurrency.** Every add is a commit with writes, and such a commit takes its number and stores its IDs under the ledger's mutex.
//! Only a large commit stores its IDs later, and the check sees those in their slot. The caller holds the mutex from this check until
//! the commit has its number, so no add can come between the two.
//!
//! **Durability.** Nothing here is logged. A commit follows the commits that it links to in the log, so a crash or a change of
//! leader that takes one of those back takes this commit back too.

use super::{Sequencer, check};
use crate::change_set::ChangeSet;
use crate::conflict::{Scratch, Verdict};
use crate::feed::FeedError;
use crate::feed::validation::{Basis, Link};
use crate::pointer::CommitNumber;

impl Sequencer {
    /// Fails with [`FeedError::StaleBasis`] unless every link holds. The caller holds the ledger.
    pub(super) fn check_basis(&self, basis: &Basis, scratch: &mut Scratch) -> Result<(), FeedError> {
        for link in &basis.links {
            self.check_link(link, basis.read_at, scratch)
                .map_err(|csn| FeedError::StaleBasis { change_id: link.id.0, csn })?;
        }
        Ok(())
    }

    /// The error is the commit that a snapshot must include to show why the link does not hold, or 0.
    fn check_link(&self, link: &Link, read_at: CommitNumber, scratch: &mut Scratch) -> Result<(), CommitNumber> {
        let mut changes = ChangeSet::default();
        changes.reads.push(link.id);
        let claims = self.index.claim(&changes, scratch);
        let large = self.large.under_way();
        let changed_since = |csn| match check(&claims, large.as_deref(), csn, &changes) {
            Ok(()) => Ok(None),
            Err(Verdict::Conflict { csn, .. }) => Ok(Some(csn)),
            Err(Verdict::TooOld { mark }) => Err(mark),
            Err(Verdict::Held { .. } | Verdict::Reserved { .. }) => unreachable!("the index knows only commits"),
        };
        let winner_of = |csn| self.winners.get(csn, || self.ring.last_commit()).map(|(tx, _)| tx);
        match (changed_since(read_at)?, link.after) {
            (None, None) => Ok(()),
            (None, Some(_)) => Err(CommitNumber(0)),
            // The index may not have a later, large commit yet.
            (Some(csn), Some(expected)) if winner_of(csn) == Some(expected) => changed_since(csn)?.map_or(Ok(()), Err),
            (Some(csn), _) => Err(csn),
        }
    }
}
