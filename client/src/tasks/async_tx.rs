//! The transaction handle of the async client.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seriatim_types::{BeginOptions, ChangeSet, CommitNumber, Snapshot, Status, WritePointer};
use seriatim_wire::Op;

use crate::blocking::chained::Chained;
use crate::blocking::tx::{Tx, stayed_open};
use crate::connection::call::{Call, Done};
use crate::error::Error;
use crate::tasks::async_caller::AsyncCaller;

/// An open transaction, for async callers. Clones share it. Dropping the last clone ends it like a [`Tx`], without
/// blocking or panicking.
///
/// The server may still decide a commit whose future was dropped. [`AsyncClient::settle`](crate::AsyncClient::settle) returns the outcome.
#[derive(Clone, Debug)]
pub struct AsyncTx {
    tx: Arc<Tx>,
}

impl AsyncTx {
    pub(crate) fn new(tx: Tx) -> AsyncTx {
        AsyncTx { tx: Arc::new(tx) }
    }

    fn caller(&self) -> AsyncCaller<'_> {
        AsyncCaller(self.tx.connection())
    }

    pub(crate) fn inner(&self) -> &Tx {
        &self.tx
    }

    /// As [`Tx::write_pointer`].
    pub fn write_pointer(&self) -> WritePointer {
        self.tx.write_pointer()
    }

    /// As [`Tx::id`].
    pub fn id(&self) -> WritePointer {
        self.tx.id()
    }

    /// As [`Tx::snapshot`].
    pub fn snapshot(&self) -> &Arc<Snapshot> {
        self.tx.snapshot()
    }

    /// As [`Tx::options`].
    pub fn options(&self) -> BeginOptions {
        self.tx.options()
    }

    /// As [`Tx::set_request_timeout`], for all clones.
    pub fn set_request_timeout(&self, timeout: Duration) {
        self.tx.set_request_timeout(timeout);
    }

    /// As [`Tx::sees`].
    ///
    /// # Errors
    /// As [`Tx::sees`].
    pub fn sees(&self, version: WritePointer) -> Result<bool, Error> {
        self.tx.sees(version)
    }

    /// As [`Tx::is_visible`].
    ///
    /// # Panics
    /// As [`Tx::is_visible`], but not while the closure of a [`run`](crate::AsyncClient::run) leaves the transaction open:
    /// the run fails instead.
    pub fn is_visible(&self, version: WritePointer) -> bool {
        if self.tx.run_checks_reads() { self.tx.includes(version) } else { self.tx.is_visible(version) }
    }

    /// Awaits the closure of a run.
    pub(crate) async fn run<Fut: Future>(&self, closure: impl FnOnce(AsyncTx) -> Fut) -> Fut::Output {
        /// A clone may outlive the run, also a cancelled one.
        struct InRun<'a>(&'a Tx);
        impl Drop for InRun<'_> {
            fn drop(&mut self) {
                self.0.in_run.store(false, Ordering::Relaxed);
            }
        }
        self.tx.in_run.store(true, Ordering::Relaxed);
        let _in_run = InRun(&self.tx);
        closure(self.clone()).await
    }

    /// As [`Tx::checkpoint_pointers`].
    pub fn checkpoint_pointers(&self) -> Vec<WritePointer> {
        self.tx.checkpoint_pointers()
    }

    /// As [`Tx::checkpoint`].
    ///
    /// # Errors
    /// As [`Tx::checkpoint`].
    pub async fn checkpoint(&self) -> Result<WritePointer, Error> {
        self.tx.check_process()?;
        loop {
            let known = self.tx.checkpoints().len();
            // Relaxed: a commit that has to see this is ordered after it by whatever dropped this future.
            self.tx.checkpoint_asked.fetch_max(known as u32 + 1, Ordering::Relaxed);
            let pointer = self.caller().ask(Call::Checkpoint(self.id(), known as u32 + 1)).await?.checkpoint()?;
            let mut checkpoints = self.tx.checkpoints();
            // Another task may have requested the same number and received this pointer first. Then take the next.
            if checkpoints.len() == known {
                checkpoints.push(pointer);
                return Ok(self.tx.hand_out(pointer));
            }
        }
    }

    /// Completes a checkpoint whose future was dropped: the server may have counted it, and would refuse the commit.
    pub(crate) async fn finish_checkpoint(&self) {
        let asked = self.tx.checkpoint_asked.load(Ordering::Relaxed) as usize;
        if asked > 0 && asked > self.tx.checkpoints().len() {
            // The commit reports what is wrong.
            let _ = Box::pin(self.checkpoint()).await;
        }
    }

    /// As [`Tx::can_commit`].
    ///
    /// # Errors
    /// As [`Tx::can_commit`].
    pub async fn can_commit(&self, changes: &ChangeSet) -> Result<(), Error> {
        self.caller().ask(Call::CanCommit(self.id(), changes)).await?.checked()
    }

    /// As [`Tx::commit`].
    ///
    /// # Errors
    /// As [`Tx::commit`].
    pub async fn commit(&self, changes: &ChangeSet) -> Result<CommitNumber, Error> {
        self.finish_checkpoint().await;
        let submission = self.tx.submission(changes)?;
        let result = self.caller().commit(self.id(), submission).await;
        self.tx.learn_outcome(&result);
        result
    }

    /// As [`Tx::commit_and_begin`]. If the future is dropped, the next transaction is aborted, and the commit may still
    /// succeed.
    ///
    /// # Errors
    /// As [`Tx::commit`].
    pub async fn commit_and_begin(&self, changes: &ChangeSet) -> Result<Chained<AsyncTx>, Error> {
        self.finish_checkpoint().await;
        let Chained { csn, next } = self.tx.commit_and_begin_by(&self.caller(), changes).await?;
        Ok(Chained { csn, next: next.map(AsyncTx::new) })
    }

    /// As [`Tx::check_reads`].
    ///
    /// # Errors
    /// As [`Tx::check_reads`].
    pub async fn check_reads(&self) -> Result<(), Error> {
        let Err(too_old) = self.tx.check_snapshot_age() else { return Ok(()) };
        if stayed_open(self.caller().ask(Call::Name(Op::Status, &[self.id()])).await) { Ok(()) } else { Err(too_old) }
    }

    /// As [`check_reads`](AsyncTx::check_reads), but a commit counts too, and the first answer stands.
    pub(crate) async fn check_reads_at_end(&self) -> Result<(), Error> {
        let Err(too_old) = self.tx.check_snapshot_age() else { return Ok(()) };
        if self.tx.stayed_open.get().is_none() {
            let status = self.caller().ask(Call::Name(Op::Status, &[self.id()])).await.and_then(Done::status);
            let _ =
                self.tx.stayed_open.set(matches!(status, Ok(Status::Open | Status::Refused | Status::Committed(_))));
        }
        if self.tx.stayed_open.get() == Some(&true) { Ok(()) } else { Err(too_old) }
    }

    /// As [`Tx::abort`].
    ///
    /// # Errors
    /// As [`Tx::abort`].
    pub async fn abort(&self) -> Result<Status, Error> {
        if self.tx.may_have_written() {
            self.invalidate().await?;
            return self.caller().ask(Call::Name(Op::Status, &[self.id()])).await?.status();
        }
        self.abort_after_rollback().await
    }

    /// As [`Tx::abort_after_rollback`].
    ///
    /// # Errors
    /// As [`Tx::abort_after_rollback`].
    pub async fn abort_after_rollback(&self) -> Result<Status, Error> {
        self.tx.check_process()?;
        let op = self.tx.start_abort();
        let _ = self.check_reads_at_end().await; // For `run`: afterwards the server could not tell.
        let status = self.caller().ask(Call::Name(op, &[self.id()])).await?.status()?;
        self.tx.learn_status(status);
        Ok(status)
    }

    /// As [`Tx::invalidate`].
    ///
    /// # Errors
    /// As [`Tx::invalidate`].
    pub async fn invalidate(&self) -> Result<bool, Error> {
        self.tx.check_process()?;
        self.tx.leave();
        let _ = self.check_reads_at_end().await; // As in `abort_after_rollback`.
        let ended = self.caller().ask(Call::Name(Op::Invalidate, &[self.id()])).await?.ended()?;
        self.tx.set_ended();
        Ok(ended)
    }

    /// As [`Tx::leave_open`], for all clones.
    pub fn leave_open(self) -> WritePointer {
        self.tx.release()
    }
}
