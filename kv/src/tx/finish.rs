//! The end of a transaction, as far as logged and direct databases share it.
//!
//! [`changes_of`] builds the change set, which is the list of hashed keys that the sequencer checks for conflicts. The
//! commit itself is sent by `logged/blocking/commit.rs` or `direct/commit.rs`. [`conclude`] then turns the sequencer's
//! answer into a result. If the answer was lost, the commit is in doubt, and [`settle`] asks the sequencer for the
//! outcome. The outcome is never guessed.
//!
//! The guard [`Open`] ends every transaction that does not commit. It aborts the transaction only if no store can hold
//! one of its versions, because snapshots do not exclude an aborted transaction. Otherwise it invalidates the
//! transaction, which hides the versions from all snapshots.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::feed::rows::RANGES_BYTES_MAX;
use seriatim_core::{
    BeginOptions, CHANGE_IDS_MAX, ChangeId, ChangeSet, CommitError, CommitNumber, Snapshot, Status, WritePointer, retry,
};

use crate::counter::rows::key_row;
use crate::error::Error;
use crate::logged::generations::{clearing_id, tables_of};
use crate::read::Buffer;
use crate::read::row::{self, Table};
use crate::sequencer::{CommitFailure, Coordinator, TransportError};
use crate::store::fork::process_id;
use crate::tx::predicate::Predicate;
use crate::tx::retry::RetryPolicy;
use crate::tx::touched::Reads;

/// The result of a successful commit.
pub(crate) struct End {
    /// The commit number. It is `None` if the transaction wrote nothing, or is an atomic batch that is still pending.
    pub csn: Option<CommitNumber>,
    /// True if the reply to the commit was lost and the outcome was resolved afterwards.
    pub settled: bool,
    /// True for an atomic batch that is in the sequencer's log, but may not have been applied to all its stores yet.
    /// The batch commits once it is applied.
    pub pending: bool,
}

/// The guard of an open transaction, which makes sure that an error or a panic does not leave the transaction open.
/// Dropping the guard aborts the transaction, or invalidates it if a store may hold its writes.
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
    written: Written,
    /// True if the abort of this transaction may be sent later, without waiting for a reply. That requires that no
    /// other transaction waits for the abort, and that no harm is done if a crash loses the abort.
    pub may_linger: bool,
    /// The ID of the process that began the transaction. A forked child inherits this guard, but must neither write for
    /// the transaction nor end it.
    pid: u32,
}

/// Whether the stores may hold versions of a transaction. This decides how dropping its [`Open`] guard ends the
/// transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Written {
    /// No store holds a version of the transaction, so the guard aborts it.
    Nothing,
    /// A store may hold versions of the transaction, or its commit is in doubt, so the guard invalidates it.
    Perhaps,
    /// The transaction has ended, or must not be ended by this client, so the guard does nothing.
    Ended,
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
            written: Written::Nothing,
            may_linger: false,
            pid: process_id(),
        }
    }

    /// Begins a transaction that this crate needs for its internal work, and returns its guard and its snapshot. The
    /// guard does not check the transaction's timeout; only the sequencer enforces it.
    pub fn begin(coordinator: &'a dyn Coordinator, options: BeginOptions) -> Result<(Open<'a>, Arc<Snapshot>), Error> {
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
        self.written = Written::Ended;
    }

    /// Makes dropping the guard invalidate the transaction, which hides its writes from all snapshots. Call it before a
    /// write is sent to a store.
    pub fn set_perhaps_written(&mut self) {
        self.written = Written::Perhaps;
    }

    /// Makes dropping the guard abort the transaction. Call it only once all the transaction's versions are durably
    /// removed from the stores, and none can arrive later.
    pub fn set_nothing_written(&mut self) {
        self.written = Written::Nothing;
    }

    /// True if the transaction has not ended, and no store can hold one of its versions.
    pub fn has_nothing_written(&self) -> bool {
        self.written == Written::Nothing
    }

    /// Fails if the caller is a forked child of the process that began the transaction. The child's writes would be
    /// mixed with the parent's under one write pointer, and a rollback in the child would remove the parent's writes.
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
        self.coordinator.commit(tx, ChangeSet::default()).map_err(|failure| match failure {
            CommitFailure::Refused(CommitError::NotInProgress { ended: Status::Invalid(cause), .. }) => {
                Error::Invalidated { tx, cause }
            }
            CommitFailure::Refused(CommitError::NotInProgress { ended: Status::Aborted, .. }) => {
                Error::AbortedByOther { tx }
            }
            CommitFailure::Refused(refusal) => Error::Refused(refusal),
            CommitFailure::Unknown(transport) | CommitFailure::Transport(transport) => Error::Transport(transport),
        })?;
        self.written = Written::Ended;
        Ok(())
    }

    /// Ends a transaction that has only read. Such a transaction needs no commit, so normally the guard just aborts it.
    /// But past the maximum snapshot age, the versions that it read were kept only if it stayed open, and the sequencer
    /// has to confirm that.
    pub fn end_without_writes(mut self) -> Result<End, Error> {
        if self.since.elapsed() > self.age_max {
            self.confirm_snapshot()?;
        }
        Ok(End { csn: None, settled: false, pending: false })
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
        if self.pid != process_id() {
            return;
        }
        // A request that fails here need not be repeated. The transaction then stays open, so snapshots keep excluding
        // it, until the sequencer invalidates it at its deadline.
        match self.written {
            Written::Nothing if self.may_linger => self.coordinator.abandon(self.tx),
            Written::Nothing => drop(self.coordinator.abort(self.tx)),
            Written::Perhaps => drop(self.coordinator.invalidate(self.tx)),
            Written::Ended => {}
        }
    }
}

/// Turns the sequencer's answer to a commit into the transaction's result. If the answer leaves the outcome open, the
/// function asks the sequencer until the outcome is known.
///
/// `roll_back` is called, with the guard, only if the transaction has certainly not committed. `writes` and `reads`
/// serve to name the key of a conflict.
pub(crate) fn conclude<'a>(
    mut open: Open<'a>,
    answer: Result<CommitNumber, CommitFailure>,
    writes: &Buffer,
    reads: &Reads,
    policy: &RetryPolicy,
    roll_back: impl FnOnce(Open<'a>),
) -> Result<End, Error> {
    let tx = open.tx;
    let mut settled = false;
    let status = match answer {
        Ok(csn) => Status::Committed(csn),
        // The transaction had already ended when this request arrived: by an earlier copy of the same commit request,
        // or because another client aborted or invalidated it.
        Err(CommitFailure::Refused(CommitError::NotInProgress { ended, .. })) => ended,
        Err(CommitFailure::Refused(refusal)) => {
            let error = refused(refusal, writes, reads);
            roll_back(open);
            return Err(error);
        }
        Err(CommitFailure::Transport(transport)) => {
            roll_back(open);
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
            open.written = Written::Ended;
            Ok(End { csn: Some(csn), settled, pending: false })
        }
        Status::Invalid(cause) => {
            roll_back(open);
            Err(Error::Invalidated { tx, cause })
        }
        Status::Refused => {
            roll_back(open);
            Err(Error::RefusalLost { tx })
        }
        Status::Aborted => {
            // Another client aborted the transaction. In a direct database its versions are still in the stores, and
            // have to be removed.
            roll_back(open);
            Err(Error::AbortedByOther { tx })
        }
        Status::Open | Status::Deciding | Status::Forgotten | Status::Recorded => {
            open.written = Written::Ended;
            Err(Error::Unknown { tx, source: None })
        }
    }
}

/// Builds the change set of a transaction: the change IDs (hashes) of its writes, its reads and its `marks`, which the
/// sequencer checks for conflicts. `marks` are the change IDs of the prefixes of written keys. Fails if there are more
/// IDs than one commit may carry.
pub(crate) fn changes_of(writes: &Buffer, marks: &BTreeSet<ChangeId>, reads: &Reads) -> Result<ChangeSet, Error> {
    let mut changes = ChangeSet::default();
    if reads.has_any() || !marks.is_empty() {
        // A written row is checked anyway.
        changes.reads.extend(reads.rows.rows().filter(|row| !writes.contains(row)).map(row::change_id));
        changes.reads.extend(reads.predicates.keys().copied());
        changes.marks.extend(marks.iter().copied());
    }
    for row in writes.rows() {
        match key_row(row) {
            Some(counter) => changes.add(row::change_id(&counter)),
            None => changes.writes.push(row::change_id(row)),
        }
    }
    for counter in &reads.adds {
        changes.check_adds(row::change_id(counter));
    }
    let len = changes.len();
    if len > CHANGE_IDS_MAX {
        return Err(CommitError::ChangeSetTooLarge { len: len as u64, max: CHANGE_IDS_MAX as u64 }.into());
    }
    Ok(changes)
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
        // The outcome is still unknown. Dropping the guard will try to invalidate the transaction, which has no effect
        // if the commit did arrive.
        open.written = Written::Perhaps;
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
    match conflicting_range(id, writes, reads) {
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

/// Finds the key prefix over which a transaction lost a conflict with this change ID. Usually it stands for a range
/// that the transaction has scanned. It can also be a prefix of a written key, if another transaction has reserved that
/// prefix.
fn conflicting_range(id: ChangeId, writes: &Buffer, reads: &Reads) -> Option<Predicate> {
    if let Some(read) = reads.predicates.get(&id) {
        return Some(read.clone());
    }
    let covered = reads.scans.covered(&[], RANGES_BYTES_MAX).ok()?;
    if let Some(range) = covered.iter().find(|range| range.id() == id) {
        return reads.scans.asked_for(range.start).map(|scan| scan.asked.clone());
    }
    writes.rows().find_map(|row| {
        let (table, key) = row::split(&row_of_key(row)).ok()?;
        Predicate::of_mark(&Table::new(&table), &key, id)
    })
}

/// Maps the row of an add to the row of its counter. Any other row is returned unchanged.
fn row_of_key(row: &[u8]) -> Cow<'_, [u8]> {
    key_row(row).map_or(Cow::from(row), Cow::from)
}

#[cfg(all(test, feature = "embedded"))]
mod tests {
    use seriatim_core::StoreName;
    use seriatim_engine::{Embedded, Options};

    use super::*;
    use crate::db::backend::Mode;
    use crate::identity::shards::Shards;
    use crate::store::DynStore;
    use crate::store::memory::MemoryStore;
    use crate::tx::options::RunOptions;
    use crate::tx::touched::Touched;

    #[test]
    fn forked_child_neither_writes_nor_ends_a_transaction() {
        let sequencer = Arc::new(Embedded::in_memory(&Options::default()).unwrap());
        let shards = Shards::new(vec![(StoreName::new("a").unwrap(), MemoryStore::new().into())], sequencer);
        let sequencer = shards.sequencer();
        let tx = sequencer.begin(BeginOptions::default()).unwrap().tx;
        let options = RunOptions::default();
        let inherited = |written| {
            let mut open = Open::new(sequencer, tx, Instant::now(), Duration::MAX);
            open.written = written;
            open.pid += 1;
            open
        };
        let touched = || Touched { writes: Buffer::from_iter([(b"row".to_vec(), None)]), ..Touched::default() };
        drop(inherited(Written::Perhaps));
        let snapshot = sequencer.snapshot().unwrap();
        let [finished, recorded] = [false, true].map(|recorded| {
            let options = RunOptions { recorded, ..options };
            Mode::Direct(&shards).commit(inherited(Written::Nothing), &snapshot, &mut touched(), &options)
        });
        assert!(matches!((finished, recorded), (Err(Error::Unknown { .. }), Err(Error::Unknown { .. }))));
        assert!(shards.versions(b"row", tx, 1).unwrap().newest.is_empty());
        sequencer.commit(tx, ChangeSet::of_writes([b"row".as_slice()])).unwrap();
    }
}
