//! Lends the group commit to a server's request handler, which answers remote clients of an embedded sequencer.
//!
//! The borrower is the log writer for the length of the loan. It only decides: callers on other threads go on with their
//! begins and commits, as the workers of a server do, and the usual writers make all decisions durable afterwards.

use replace_with::replace_with_or_abort_and_return;
use seriatim_core::Ticket;
use seriatim_wal::Storage;

use super::Embedded;
use crate::clock::Now;
use crate::decide::Progress;
use crate::failure::Failure;
use crate::group_commit::GroupCommit;

/// The group commit of an embedded sequencer.
pub type EmbeddedLog = GroupCommit<Box<dyn Storage>>;

impl Embedded {
    /// Becomes the log writer, and passes the group commit to `decide`, which has to give it back. It is passed by
    /// value because a request handler owns its log. A panic in `decide` ends the process, since the log is then lost.
    ///
    /// `decide` must neither append, submit, publish nor reset, and must not call this sequencer.
    #[doc(hidden)]
    pub fn lend_log<T>(&self, decide: impl FnOnce(EmbeddedLog, Now) -> (T, EmbeddedLog)) -> Result<T, Failure> {
        let mut writer = self.inner.shared.lock_writer()?;
        let now = writer.now();
        Ok(replace_with_or_abort_and_return(&mut *writer.group_commit, |log| decide(log, now)))
    }

    /// Makes sure that a borrower of the log finds pointers of the present. This may wait for one sync.
    #[doc(hidden)]
    pub fn wake(&self) -> Result<(), Failure> {
        self.inner.shared.wake()
    }

    /// Waits until all decisions so far are durable and published. Fails at once while the disk is full.
    #[doc(hidden)]
    pub fn publish_decided(&self) -> Result<(), Failure> {
        let shared = self.inner.shared.check_process()?;
        if shared.has_run_out_of_space() {
            return Err(Failure::DiskFull);
        }
        let last = shared.core.next_ticket().0.checked_sub(1).map(Ticket);
        shared.wait_for(last)
    }
}
