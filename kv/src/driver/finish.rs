//! The end of a transaction.
//!
//! `commit.rs` sends a commit. [`conclude`] then turns the sequencer's
//! answer into a result. If the answer was lost, the commit is in doubt, and [`settle`] asks the sequencer for the
//! outcome. The outcome is never guessed.
//!
//! The guard [`Open`] aborts every transaction that does not commit. Nothing has to be rolled back, because no store gets a
//! write before its commit.

use std::borrow::Cow;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::feed::rows::RANGES_BYTES_MAX;
use seriatim_core::{BeginOptions, ChangeId, CommitError, CommitNumber, Snapshot, Status, WritePointer, retry};

use crate::commit::predicate::Predicate;
use crate::commit::retry::RetryPolicy;
use crate::commit::touched::Reads;
use crate::error::Error;
use crate::replication::generations::{clearing_id, tables_of};
use crate::rows::Buffer;
use crate::rows::counter::rows::key_row;
use crate::rows::row;
use crate::rows::row::Table;
use crate::sequencer::{CommitFailure, Coordinator, DEFERRED, TransportError};
use crate::store::fork::process_id;

/// The result of a successful commit.
pub(crate) struct End {
    /// The commit number. It is `None` if the transaction wrote nothing.
    pub csn: Option<CommitNumber>,
    /// True if the reply to the commit was lost and the outcome was resolved afterwards.
    pub settled: bool,
}

/// The guard of an open transaction, which makes sure that an error or a panic does not leave the transaction open.
/// Dropping the guard aborts the transaction.
pub(crate) struct Open<'a> {
    coordinator: &'a dyn Coordinator,
    tx: WritePointer,
    /// A time before the begin was sent. The transaction's timeout and the age of its snapshot are measured from this
    /// time.
    since: Instant,
    timeout: Duration,
    /// The end of the timeout, or `None` if it never ends. Comparing two instants is cheaper than subtracting them.
    deadline: Option<Instant>,
    /// The maximum snapshot age that applied when the transaction began. It is kept here because the sequencer may
    /// announce another age after a restart.
    pub age_max: Duration,
    /// The transaction has ended, or must not be ended by this client, so the guard does nothing.
    has_ended: bool,
    /// True if the abort of this transaction may be sent later, without waiting for a reply. That requires that no
    /// other transaction waits for the abort, and that no harm is done if a crash loses the abort.
    pub may_linger: bool,
    /// The ID of the process that began the transaction. A forked child inherits this guard, but must neither write for
    /// the transaction nor end it.
    pid: u32,
}

impl<'a> Open<'a> {
    pub fn new(coordinator: &'a dyn Coordinator, tx: WritePointer, since: Instant, timeout: Duration) -> Open<'a> {
        let age_max = coordinator.snapshot_age_max();
        Open {
            coordinator,
            tx,
            since,
            timeout,
            deadline: since.checked_add(timeout),
            age_max,
            has_ended: false,
            may_linger: false,
            pid: process_id(),
        }
    }

    /// Begins a transaction that this crate needs for its internal work, and returns its guard and its snapshot. The
    /// guard does not check the transaction's timeout; only the sequencer enforces it.
    pub fn begin(coordinator: &'a dyn Coordinator) -> Result<(Open<'a>, Arc<Snapshot>), Error> {
        Open::begin_with(coordinator, DEFERRED)
    }

    /// As [`Open::begin`], with other options.
    pub fn begin_with(
        coordinator: &'a dyn Coordinator,
        options: BeginOptions,
    ) -> Result<(Open<'a>, Arc<Snapshot>), Error> {
        assert!(options.deferred, "a failed transaction is aborted, and so must have written to no store");
        let since = Instant::now();
        let begun = coordinator.begin(options)?;
        Ok((Open::new(coordinator, begun.tx, since, Duration::MAX), begun.snapshot))
    }

    pub fn tx(&self) -> WritePointer {
        self.tx
    }

    pub fn coordinator(&self) -> &'a dyn Coordinator {
        self.coordinator
    }

    /// Makes dropping the guard do nothing. Call it when the transaction has ended, or must not be ended by this
    /// client.
    pub fn set_ended(&mut self) {
        self.has_ended = true;
    }

    /// Fails if the caller is a forked child of the process that began the transaction. The child's writes would be
    /// mixed with the parent's under one write pointer.
    pub fn check_process(&self) -> Result<(), Error> {
        if self.pid == process_id() {
            return Ok(());
        }
        let why = "the transaction began before fork(): only the parent process can commit it";
        Err(Error::Unknown { tx: self.tx, source: Some(TransportError::new(why, false)) })
    }

    /// Ends a transaction without writes, and fails unless the transaction was open until now. Success proves that no
    /// version of its snapshot was removed as garbage. The check is an empty commit, which the sequencer accepts only
    /// from an open transaction.
    pub fn confirm_snapshot(&mut self) -> Result<(), Error> {
        self.check_process()?;
        let tx = self.tx;
        self.coordinator.commit_empty(tx).map_err(|failure| match failure {
            CommitFailure::Refused(CommitError::NotInProgress { ended: Status::Invalid(cause), .. }) => {
                Error::Invalidated { tx, cause }
            }
            CommitFailure::Refused(CommitError::NotInProgress { ended: Status::Aborted, .. }) => {
                Error::AbortedByOther { tx }
            }
            CommitFailure::Refused(refusal) => Error::Refused(refusal),
            CommitFailure::Unknown(transport) | CommitFailure::Transport(transport) => Error::Transport(transport),
        })?;
        self.has_ended = true;
        Ok(())
    }

    /// Ends a transaction that has only read. Such a transaction needs no commit, so normally the guard just aborts it.
    /// But past the maximum snapshot age, the versions that it read were kept only if it stayed open, and the sequencer
    /// has to confirm that.
    pub fn end_without_writes(mut self) -> Result<End, Error> {
        if self.since.elapsed() > self.age_max {
            self.confirm_snapshot()?;
        }
        Ok(End { csn: None, settled: false })
    }

    pub fn time_left(&self) -> Duration {
        self.timeout.saturating_sub(self.since.elapsed())
    }

    /// The time at which the timeout is over. Panics for a guard from [`Open::begin`], which has no timeout.
    pub fn deadline(&self) -> Instant {
        self.deadline.unwrap_or_else(|| self.since + self.timeout)
    }

    /// Fails if the transaction's timeout has passed, by the clock of this process.
    pub fn check_deadline(&self) -> Result<(), Error> {
        match self.deadline {
            Some(deadline) if Instant::now() >= deadline => Err(CommitError::Expired { tx: self.tx }.into()),
            _ => Ok(()),
        }
    }
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        if self.has_ended || self.pid != process_id() {
            return;
        }
        // A request that fails here need not be repeated. The transaction then stays open until its deadline.
        if self.may_linger { self.coordinator.abandon(self.tx) } else { drop(self.coordinator.abort(self.tx)) }
    }
}

/// Turns the sequencer's answer to a commit into the transaction's result. If the answer leaves the outcome open, the
/// function asks the sequencer until the outcome is known.
///
/// `writes` and `reads` serve to name the key of a conflict.
pub(crate) fn conclude(
    mut open: Open<'_>,
    answer: Result<CommitNumber, CommitFailure>,
    writes: &Buffer,
    reads: &Reads,
    policy: &RetryPolicy,
) -> Result<End, Error> {
    let tx = open.tx;
    let mut settled = false;
    let status = match answer {
        Ok(csn) => Status::Committed(csn),
        // The transaction had already ended when this request arrived: by an earlier copy of the same commit request,
        // or because another client aborted or invalidated it.
        Err(CommitFailure::Refused(CommitError::NotInProgress { ended, .. })) => ended,
        Err(CommitFailure::Refused(refusal)) => return Err(refused(refusal, writes, reads)),
        Err(CommitFailure::Transport(transport)) => {
            return Err(Error::Transport(transport));
        }
        Err(CommitFailure::Unknown(_)) => Status::Deciding,
    };
    let status = match status {
        Status::Open | Status::Deciding => {
            settled = true;
            settle(&mut open, policy)?
        }
        known => known,
    };
    match status {
        Status::Committed(csn) => {
            open.has_ended = true;
            Ok(End { csn: Some(csn), settled })
        }
        Status::Invalid(cause) => Err(Error::Invalidated { tx, cause }),
        Status::Refused => Err(Error::RefusalLost { tx }),
        Status::Aborted => Err(Error::AbortedByOther { tx }),
        Status::Open | Status::Deciding | Status::Forgotten | Status::Recorded => {
            open.has_ended = true;
            Err(Error::Unknown { tx, source: None })
        }
    }
}

/// Finds out the outcome of a commit whose reply was lost. It asks the sequencer again and again, for as long as
/// `policy` allows, and then fails with [`Error::Unknown`].
pub(crate) fn settle(open: &mut Open<'_>, policy: &RetryPolicy) -> Result<Status, Error> {
    let started = Instant::now();
    let wait = |waits| {
        let pause = policy.limits().backoff.pause(waits, fastrand::u64(..));
        let may_wait = started.elapsed() < policy.settle_for;
        if may_wait {
            thread::sleep(pause);
        }
        may_wait
    };
    retry::settle(|| open.coordinator.settle(open.tx), |transport| transport.transient, wait).map_err(|source| {
        // The outcome is still unknown. Dropping the guard will try to abort the transaction, which has no effect if the
        // commit did arrive.
        open.may_linger = false;
        Error::Unknown { tx: open.tx, source }
    })
}

/// Converts the sequencer's refusal of a commit into an [`Error`]. The sequencer names a conflict only by a change ID,
/// which is a hash. So the function searches the transaction's writes and reads for the key or range with that ID.
pub(crate) fn refused(refusal: CommitError, writes: &Buffer, reads: &Reads) -> Error {
    let CommitError::Conflict { tx, change_id, csn, winner, ref label } = refusal else { return refusal.into() };
    let id = ChangeId(change_id);
    if let Some(row) = conflicting_row(id, writes, reads)
        && let Ok((table, key)) = row::split(&row)
    {
        return Error::Conflict { tx, table, key, csn, winner, label: label.clone() };
    }
    if let Some(table) = used_table(writes, reads, |table| clearing_id(table, tx) == id) {
        return Error::DropConflict { tx, table };
    }
    match conflicting_range(id, reads) {
        Some(Predicate { table, prefix, .. }) => {
            Error::RangeConflict { tx, table: table.name().to_owned(), prefix, csn, winner, label: label.clone() }
        }
        None => refusal.into(),
    }
}

/// Finds the row of the key that a transaction has written or read, and over which it lost a conflict with this change
/// ID.
fn conflicting_row<'t>(id: ChangeId, writes: &'t Buffer, reads: &'t Reads) -> Option<Cow<'t, [u8]>> {
    for row in writes.rows().chain(reads.rows.rows()) {
        let row = row_of_key(row);
        let row_id = row::change_id(&row);
        // A commit with an add also declares a second change ID, which stands for all adds to the counter. The
        // sequencer reports a conflict over that ID if another transaction has reserved it.
        if row_id == id || row_id.adds() == id {
            return Some(row);
        }
    }
    reads.adds.iter().find(|counter| row::change_id(counter).adds() == id).map(Cow::from)
}

/// Finds the name of a table that a transaction has used, and for which `is_wanted` holds.
fn used_table(writes: &Buffer, reads: &Reads, is_wanted: impl Fn(&Table) -> bool) -> Option<String> {
    let of_rows = tables_of(writes.rows().chain(reads.rows.rows()));
    let mut used = of_rows
        .iter()
        .chain(reads.scans.notes().map(|scan| &scan.asked).chain(reads.predicates.values()).map(|asked| &asked.table));
    used.find(|table| is_wanted(table)).map(|table| table.name().to_owned())
}

/// Finds the key prefix of the range over which a transaction lost a conflict with this change ID.
fn conflicting_range(id: ChangeId, reads: &Reads) -> Option<Predicate> {
    if let Some(read) = reads.predicates.get(&id) {
        return Some(read.clone());
    }
    let covered = reads.scans.covered(&[], RANGES_BYTES_MAX).ok()?;
    let range = covered.iter().find(|range| range.id() == id)?;
    reads.scans.asked_for(range.start).map(|scan| scan.asked.clone())
}

/// Maps the row of an add to the row of its counter. Any other row is returned unchanged.
fn row_of_key(row: &[u8]) -> Cow<'_, [u8]> {
    key_row(row).map_or(Cow::from(row), Cow::from)
}

#[cfg(all(test, feature = "embedded"))]
mod tests {
    use super::*;
    use crate::Db;
    use crate::commit::touched::Touched;

    #[test]
    fn forked_child_neither_commits_nor_ends_a_transaction() {
        let db = Db::in_memory().unwrap();
        let driver = db.backend().find_or_create().unwrap();
        let (mut inherited, snapshot) = Open::begin(driver.sequencer()).unwrap();
        let tx = inherited.tx();
        inherited.pid += 1;
        let row = Table::new("t").row(b"key").unwrap();
        let mut touched = Touched { writes: Buffer::from_iter([(row, None)]), ..Touched::default() };
        let end = driver.commit(inherited, &snapshot, &mut touched, &RetryPolicy::default());
        assert!(matches!(end, Err(Error::Unknown { .. })));
        assert_eq!(driver.sequencer().status(tx).unwrap(), Status::Open);
    }
}
