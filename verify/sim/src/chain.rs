//! The check of a chained begin's snapshot.

use seriatim_core::{CommitError, CommitNumber, Snapshot};

use crate::invariants;
use crate::violation::{CheckResult, ensure};

/// The replies to a commit and to the chained begin that was sent with it. They may arrive in either order.
#[derive(Default)]
pub(crate) struct ChainCheck {
    /// The number of the commit, or of the winner of its conflict.
    decided: Option<CommitNumber>,
    snapshot: Option<CommitNumber>,
}

impl ChainCheck {
    pub fn commit_answered(&mut self, outcome: &Result<CommitNumber, CommitError>) -> CheckResult {
        if let Ok(csn) | Err(CommitError::Conflict { csn, .. }) = outcome {
            self.decided = Some(*csn);
        }
        self.check()
    }

    pub fn begun(&mut self, snapshot: &Snapshot) -> CheckResult {
        self.snapshot = Some(snapshot.csn);
        self.check()
    }

    /// Compares only the numbers: the checkers verify that every snapshot is exactly the commits up to its number.
    fn check(&self) -> CheckResult {
        let (Some(decided), Some(snapshot)) = (self.decided, self.snapshot) else { return Ok(()) };
        ensure(decided <= snapshot, invariants::CHAINED, || {
            format!("a chained begin's snapshot ends with commit {snapshot}, but it followed commit {decided}")
        })
    }
}
