//! The read-only transactions with which a table server goes on while the sequencer's log has no space.
//!
//! The sequencer logs every begin, and so refuses begins on a full disk. But a remote client makes its scans, queries and
//! snapshots in transactions too, and does not say beforehand whether it will write. So the server then gives the client
//! a transaction that the sequencer does not know. Such a transaction reads as a [`View`](crate::View) does: it has a
//! hold, goes by this machine's clock, and lasts for at most the snapshot age. A commit with writes is refused as the
//! sequencer would refuse it, even if there is space again by then.
//!
//! The transaction's ID is a pointer that no sequencer issues. A client that asks for the outcome can therefore never get
//! the outcome of another transaction.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use seriatim_core::{BeginError, CommitError, Full, WritePointer};

use super::{Held, Host, ISSUED_POINTER_MIN, Start};
use crate::driver::holds::HeldSnapshot;
use crate::error::Error;
use crate::rows::expiry::machine_time;
use crate::sequencer::Begun;

/// In the protocol, the pointer 0 asks for a begin, and the pointer 1 marks a single read.
const IDS: Range<u64> = 2..ISSUED_POINTER_MIN;

/// Hands out the IDs of read-only transactions.
pub(super) struct ReadOnlyIds(AtomicU64);

impl ReadOnlyIds {
    /// The first ID is random, because a client that has lost its connection may still use an ID of another server.
    pub fn new() -> ReadOnlyIds {
        ReadOnlyIds(fastrand::u64(IDS).into())
    }

    fn next(&self) -> WritePointer {
        WritePointer(IDS.start + self.0.fetch_add(1, Ordering::Relaxed) % (IDS.end - IDS.start))
    }
}

#[inline]
pub(super) fn is_read_only(tx: WritePointer) -> bool {
    IDS.contains(&tx.0)
}

impl Host {
    /// Whether the sequencer has refused a begin because its log has no space, and this server can still read.
    pub fn can_read_despite(&self, refusal: &Error) -> bool {
        match refusal {
            Error::Begin(BeginError::Overloaded(Full::Disk)) => true,
            #[cfg(feature = "client")]
            Error::Transport(transport) => match transport.source.downcast_ref() {
                Some(seriatim_client::Error::Server(reply)) => match reply.code {
                    seriatim_wire::ErrorCode::DiskFull => true,
                    seriatim_wire::ErrorCode::Overloaded => reply.asked == Full::Disk as u64,
                    _ => false,
                },
                _ => false,
            },
            _ => false,
        }
    }

    /// Begins a read-only transaction in place of a begin that has failed with `refusal`. Returns that refusal unless the
    /// server [can still read](Host::can_read_despite).
    #[cold]
    pub(super) fn begin_read_only(&self, start: &Start, refusal: Error) -> Result<Held<'_>, Error> {
        if !self.can_read_despite(&refusal) {
            return Err(refusal);
        }
        self.note_error(&refusal);
        let driver = self.db.backend().existing("read on a full disk")?;
        let taken = Instant::now();
        let now = machine_time();
        let HeldSnapshot { snapshot, hold } = driver.held_snapshot()?;
        let begun = Begun { tx: self.read_only_ids.next(), snapshot };
        let is_queued = false;
        let (mut started, mut open) = self.beginning(start).start(begun, taken, is_queued)?;
        // The sequencer has nothing to abort.
        open.set_ended();
        started.holder.time = now.max(started.snapshot.read_pointer);
        let mut held = Held::new(self, (started, open), start.isolation);
        held.hold = hold;
        Held::prepare_reads([&mut held].into_iter());
        Ok(held)
    }
}

impl Held<'_> {
    /// Fails if this is a read-only transaction.
    pub(super) fn check_can_commit(&self) -> Result<(), Error> {
        if is_read_only(self.tx()) { Err(Error::Refused(CommitError::Overloaded(Full::Disk))) } else { Ok(()) }
    }
}
