//! A commit and the next begin in one round trip.

use std::time::Instant;

use seriatim_types::{ChangeSet, CommitNumber, Kind};

use crate::blocking::tx::Tx;
use crate::connection::call::{Call, Done, Failure};
use crate::connection::call_retry::{self, Caller, poll_once};
use crate::error::Error;

/// A durable commit, and the transaction that began after it. See [`Tx::commit_and_begin`].
#[derive(Debug)]
#[must_use = "dropping it aborts the next transaction; `commit` begins none"]
pub struct Chained<T> {
    /// The commit number.
    pub csn: CommitNumber,
    /// The next transaction, or [`Error::NextBegin`]. The commit has succeeded in both cases.
    pub next: Result<T, Error>,
}

impl Tx {
    /// Commits, and begins a transaction with the same options and label, whose snapshot includes the commit.
    ///
    /// This takes one round trip. It takes two if the commit has to be resent, if the transaction is LONG, or if the
    /// server has no chained begins. The snapshot is taken and the timeout starts during this call, so use it only if
    /// the next transaction's work is ready.
    ///
    /// # Errors
    /// Exactly those of [`Tx::commit`], and they are handled alike. A next transaction that has begun is then aborted
    /// in the background. A failed begin is reported in [`Chained::next`].
    pub fn commit_and_begin(&self, changes: &ChangeSet) -> Result<Chained<Tx>, Error> {
        poll_once(self.commit_and_begin_by(self.link(), changes))
    }

    pub(crate) async fn commit_and_begin_by(
        &self,
        caller: &impl Caller,
        changes: &ChangeSet,
    ) -> Result<Chained<Tx>, Error> {
        let submission = self.submission(changes)?;
        let (tx, options, deadline) = (self.id(), self.options(), self.connection().deadline());
        let asked = Instant::now();
        let (mut commit, mut next, mut timed_out) = (None, None, None);
        // After a refusal the next transaction is aborted, which would leave a LONG one invalid.
        if options.kind != Kind::Long && caller.link().has_chained_begins() {
            // Both are queued under one hold of the link's lock, so any writer sends both, in this order.
            let calls =
                [Call::Commit(tx, submission), Call::ChainedBegin(self.connection().declare(options), self.label())];
            let mut answers = caller.call_all(&calls, deadline).await.into_iter();
            commit = answers.next();
            match answers.next() {
                // Guarded before the next await, so that cancellation cannot leak it.
                Some(Ok(begun @ Done::Begun { .. })) => next = self.successor(begun, asked).ok(),
                Some(late @ Err(Failure::TimedOut { .. })) => timed_out = Some(late),
                // A plain begin follows the commit, and reports a failure that persists.
                _ => {}
            }
        }
        // The begin is of use only if this very attempt committed, and the server made the begin wait for it.
        let next = next.filter(|next| matches!(commit, Some(Ok(Done::Outcome(Ok(csn)))) if csn <= next.snapshot().csn));
        let outcome = call_retry::commit(caller, tx, submission, None, None, deadline, commit).await;
        self.learn_outcome(&outcome);
        let csn = outcome?;
        let next = match next {
            Some(next) => Ok(next),
            None => {
                let asked = Instant::now();
                call_retry::ask(
                    caller,
                    Call::Begin(self.connection().declare(options), self.label()),
                    deadline,
                    timed_out,
                )
                .await
                .and_then(|reply| self.successor(reply, asked))
                .map_err(|cause| Error::NextBegin { tx, csn, cause: cause.into() })
            }
        };
        Ok(Chained { csn, next })
    }
}
