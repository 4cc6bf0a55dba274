//! The commit protocol of a direct database: write to the store, commit, and roll back on failure. A logged one shares its end.
//!
//! Each request to the sequencer makes a claim about the store's contents, so the order matters:
//!
//! 1. Put every write under the write pointer, and flush: a durable commit must never lack its writes.
//! 2. Commit in one step.
//! 3. After a refusal, remove the versions, flush, and only then abort. Snapshots do not exclude an aborted
//!    transaction, so versions that came back after a power failure would be visible.
//! 4. If any version may remain or arrive later, invalidate instead of aborting.
//! 5. Without a reply, settle. Never guess the outcome.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::{
    BeginOptions, CHANGE_IDS_MAX, ChangeId, ChangeSet, CommitError, CommitNumber, Snapshot, Status, WritePointer, retry,
};

use crate::counter::rows::key_row;
use crate::db::fork::process_id;
use crate::error::Error;
use crate::identity::shards::Shards;
use crate::read::Buffer;
use crate::read::row;
use crate::sequencer::{CommitFailure, Coordinator, TransportError};
use crate::store::{DynStore, ROWS_PER_DEADLINE_CHECK, RowVersion, StoreError, Write};
use crate::tx::predicate::Predicate;
use crate::tx::retry::RetryPolicy;
use crate::tx::touched::{Reads, Touched};

/// The result of a successful commit.
pub(crate) struct End {
    /// `None` if there was nothing to commit.
    pub csn: Option<CommitNumber>,
    /// True if the reply to the commit was lost and the outcome was resolved afterwards.
    pub settled: bool,
    /// True for an atomic batch that is not applied yet.
    pub pending: bool,
}

/// Guard of an open transaction. If an error or a panic drops it, it aborts, or invalidates if there may be writes.
pub(crate) struct Open<'a> {
    coordinator: &'a dyn Coordinator,
    tx: WritePointer,
    /// A time before the begin was sent.
    since: Instant,
    timeout: Duration,
    /// The maximum age of its snapshot. A later run of the sequencer may announce another.
    pub age_max: Duration,
    written: Written,
    /// Whether nobody needs its abort at once, nor is harmed if a crash loses it.
    pub may_linger: bool,
    /// The process that began the transaction. Only that one may write or end it.
    pid: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Written {
    /// No store holds any of its versions.
    Nothing,
    /// Versions of it may be in the store.
    Perhaps,
    /// It has ended, or must not be ended from here.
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
            age_max,
            written: Written::Nothing,
            may_linger: false,
            pid: process_id(),
        }
    }

    /// Begins a transaction of the database's own, whose deadline only the sequencer checks.
    pub fn begin(coordinator: &'a dyn Coordinator, options: BeginOptions) -> Result<(Open<'a>, Arc<Snapshot>), Error> {
        let (since, begun) = (Instant::now(), coordinator.begin(options)?);
        Ok((Open::new(coordinator, begun.tx, since, Duration::MAX), begun.snapshot))
    }

    pub fn tx(&self) -> WritePointer {
        self.tx
    }

    pub fn coordinator(&self) -> &'a dyn Coordinator {
        self.coordinator
    }

    /// It has ended, or must not be ended from here.
    pub fn set_ended(&mut self) {
        self.written = Written::Ended;
    }

    /// Fails in a forked child. Its writes would be mixed with the parent's, and its rollback would remove them.
    pub fn check_process(&self) -> Result<(), Error> {
        if self.pid == process_id() {
            return Ok(());
        }
        let why = "the transaction began before fork(): only the parent process can commit it";
        Err(Error::Unknown { tx: self.tx, source: Some(TransportError::new(why, false)) })
    }

    /// Ends a transaction without writes, and fails unless it was open until now. An empty commit verifies that.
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

    /// Ends a read-only transaction. It needs no commit; dropping it aborts. But past the maximum snapshot age, its versions were kept
    /// only if it stayed open.
    pub fn end_without_writes(mut self) -> Result<End, Error> {
        if self.since.elapsed() > self.age_max {
            self.confirm_snapshot()?;
        }
        Ok(End { csn: None, settled: false, pending: false })
    }

    pub fn time_left(&self) -> Duration {
        self.timeout.saturating_sub(self.since.elapsed())
    }

    /// Fails once its deadline has passed.
    pub fn check_deadline(&self) -> Result<(), Error> {
        if self.since.elapsed() < self.timeout { Ok(()) } else { Err(CommitError::Expired { tx: self.tx }.into()) }
    }
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        if self.pid != process_id() {
            return;
        }
        // No retry is needed: after a failure the transaction stays open and excluded, until its deadline invalidates
        // it.
        match self.written {
            Written::Nothing if self.may_linger => self.coordinator.abandon(self.tx),
            Written::Nothing => drop(self.coordinator.abort(self.tx)),
            Written::Perhaps => drop(self.coordinator.invalidate(self.tx)),
            Written::Ended => {}
        }
    }
}

/// Writes the buffer to the store and commits it.
pub(crate) fn finish(mut open: Open<'_>, store: &Shards, touched: Touched, policy: &RetryPolicy) -> Result<End, Error> {
    let Touched { writes, marks, reads, .. } = touched;
    let changes = changes_of(&writes, marks, &reads)?;
    if let Err(failure) = write(&mut open, store, &writes) {
        roll_back(open, store, &writes, failure.is_final);
        return Err(failure.error);
    }
    let answer = open.coordinator.commit(open.tx, changes);
    conclude(open, answer, &writes, &reads, policy, |open| roll_back(open, store, &writes, true))
}

/// Turns the answer to a commit into its outcome, and settles one that is in doubt. `roll_back` gets a transaction that has
/// certainly not committed.
pub(crate) fn conclude<'a>(
    mut open: Open<'a>,
    answer: Result<CommitNumber, CommitFailure>,
    writes: &Buffer,
    reads: &Reads,
    policy: &RetryPolicy,
    roll_back: impl FnOnce(Open<'a>),
) -> Result<End, Error> {
    let (tx, mut settled) = (open.tx, false);
    let status = match answer {
        Ok(csn) => Status::Committed(csn),
        // An earlier attempt of this commit came first, or another client's abort or invalidation.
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
            // Another client aborted it while its versions were still in the store.
            roll_back(open);
            Err(Error::AbortedByOther { tx })
        }
        Status::Open | Status::Deciding | Status::Forgotten | Status::Recorded => {
            open.written = Written::Ended;
            Err(Error::Unknown { tx, source: None })
        }
    }
}

/// The change set for the conflict check.
pub(crate) fn changes_of(writes: &Buffer, marks: BTreeSet<ChangeId>, reads: &Reads) -> Result<ChangeSet, Error> {
    let mut changes = ChangeSet {
        reads: reads.rows.iter().map(|row| row::change_id(row)).chain(reads.ranges.keys().copied()).collect(),
        marks: marks.into_iter().collect(),
        ..ChangeSet::default()
    };
    for row in writes.keys() {
        match key_row(row) {
            Some(counter) => changes.add(row::change_id(&counter)),
            None => changes.writes.push(row::change_id(row)),
        }
    }
    reads.adds.iter().for_each(|row| changes.check_adds(row::change_id(row)));
    match changes.len() {
        len if len > CHANGE_IDS_MAX => {
            Err(CommitError::ChangeSetTooLarge { len: len as u64, max: CHANGE_IDS_MAX as u64 }.into())
        }
        _ => Ok(changes),
    }
}

struct WriteFailure {
    error: Error,
    /// True if every put has either been done or never will be.
    is_final: bool,
}

fn write(open: &mut Open<'_>, store: &Shards, writes: &Buffer) -> Result<(), WriteFailure> {
    let failed = |error: StoreError| WriteFailure { is_final: error.is_final(), error: error.into() };
    let writes: Vec<Write<'_>> = writes.iter().map(|(row, value)| (&row[..], value.as_deref())).collect();
    let mut put = |store: &dyn DynStore, some: &[Write<'_>]| {
        // An invalid transaction is forgotten some time after its deadline. A later write would look committed.
        open.check_deadline().map_err(|error| WriteFailure { error, is_final: true })?;
        open.written = Written::Perhaps;
        store.put_all(open.tx, some).map_err(failed)
    };
    store.by_store(
        &writes,
        |(row, _)| row,
        |store, part| part.chunks(ROWS_PER_DEADLINE_CHECK).try_for_each(|some| put(store, some)),
    )?;
    store.flush().map_err(|error| WriteFailure { error: error.into(), is_final: true })
}

/// Removes every version that may have been written. Aborts if they are certainly gone, and otherwise invalidates.
fn roll_back(mut open: Open<'_>, store: &dyn DynStore, writes: &Buffer, is_final: bool) {
    if open.written == Written::Nothing {
        return;
    }
    let versions: Vec<RowVersion<'_>> = writes.keys().map(|row| (&row[..], open.tx)).collect();
    let removed = store.remove_all(&versions).and_then(|()| store.flush());
    if removed.is_ok() && is_final {
        open.written = Written::Nothing;
    }
}

/// Settles an in-doubt commit, retrying as long as the policy allows.
pub(crate) fn settle(open: &mut Open<'_>, policy: &RetryPolicy) -> Result<Status, Error> {
    let started = Instant::now();
    let wait = |waits| {
        let pause = policy.limits().backoff.pause(waits, fastrand::u64(..));
        (started.elapsed() < policy.settle_for).then(|| thread::sleep(pause)).is_some()
    };
    retry::settle(|| open.coordinator.settle(open.tx), |transport| transport.transient, wait).map_err(|source| {
        // The drop tries to invalidate, which has no effect if the commit did arrive.
        open.written = Written::Perhaps;
        Error::Unknown { tx: open.tx, source }
    })
}

/// Converts a refusal, and maps a conflict's change ID back to its key or range.
pub(crate) fn refused(refusal: CommitError, writes: &Buffer, reads: &Reads) -> Error {
    let CommitError::Conflict { tx, change_id, csn, winner, ref label } = refusal else { return refusal.into() };
    let mut rows = writes.keys().chain(&reads.rows).map(|row| key_row(row).map_or(Cow::from(row), Cow::from));
    // A reservation also refuses marks: that of an add, and those of the ranges that hold a written key.
    let row = rows.find(|row| [row::change_id(row), row::change_id(row).adds()].contains(&ChangeId(change_id)));
    let row = row.or_else(|| reads.adds.iter().find(|row| row::change_id(row).adds().0 == change_id).map(Cow::from));
    if let Some(Ok((table, key))) = row.map(|row| row::split(&row)) {
        return Error::Conflict { tx, table, key, csn, winner, label: label.clone() };
    }
    let marked = |row: &Vec<u8>| {
        let (table, key) = row::split(&key_row(row).map_or(Cow::from(row), Cow::from)).ok()?;
        Predicate::of_mark(&row::Table::new(&table), &key, ChangeId(change_id))
    };
    match reads.ranges.get(&ChangeId(change_id)).cloned().or_else(|| writes.keys().find_map(marked)) {
        Some(Predicate { table, prefix }) => {
            let (table, label) = (table.name().to_owned(), label.clone());
            Error::RangeConflict { tx, table, prefix, csn, winner, label }
        }
        None => refusal.into(),
    }
}

#[cfg(all(test, feature = "embedded"))]
mod tests {
    use seriatim_core::StoreName;
    use seriatim_engine::{Embedded, Options};

    use super::*;
    use crate::db::backend::Mode;
    use crate::store::memory::MemoryStore;
    use crate::tx::options::RunOptions;

    #[test]
    fn forked_child_neither_writes_nor_ends_a_transaction() {
        let sequencer = Arc::new(Embedded::in_memory(&Options::default()).unwrap());
        let shards = Shards::new(vec![(StoreName::new("a").unwrap(), MemoryStore::new().into())], sequencer);
        let sequencer = shards.sequencer();
        let (tx, options) = (sequencer.begin(BeginOptions::default()).unwrap().tx, RunOptions::default());
        let inherited = |written| {
            let mut open = Open::new(sequencer, tx, Instant::now(), Duration::MAX);
            (open.written, open.pid) = (written, open.pid + 1);
            open
        };
        let touched = || Touched { writes: [(b"row".to_vec(), None)].into(), ..Touched::default() };
        drop(inherited(Written::Perhaps));
        let snapshot = sequencer.snapshot().unwrap();
        let [finished, recorded] = [false, true].map(|recorded| {
            let options = RunOptions { recorded, ..options };
            Mode::Direct(&shards).commit(inherited(Written::Nothing), &snapshot, touched(), &options)
        });
        assert!(matches!((finished, recorded), (Err(Error::Unknown { .. }), Err(Error::Unknown { .. }))));
        assert!(shards.versions(b"row", tx, 1).unwrap().newest.is_empty());
        sequencer.commit(tx, ChangeSet::of_writes([b"row".as_slice()])).unwrap();
    }
}
