//! The transaction handle of the blocking client.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use seriatim_types::{
    BeginOptions, ChangeSet, Changes, CommitError, CommitNumber, Kind, Snapshot, Status, Submission, WritePointer,
};
use seriatim_wire::Op;

use crate::blocking::lifetime::{Lifetime, Stage};
use crate::connection::background::Ending;
use crate::connection::call::{Call, Done};
use crate::connection::handle::Handle;
use crate::connection::link::Link;
use crate::error::{Error, Outcome};
use crate::util::fork::Creator;
use crate::util::mutex::lock;
use crate::util::withheld::withheld;

/// An open transaction. If it is dropped before it has ended:
///
/// - it is aborted if it is [`deferred`](BeginOptions::deferred) or its write pointer was never read, because no store
///   can hold its writes;
/// - otherwise it is invalidated, because its writes may not have been rolled back.
///
/// Dropping neither blocks nor panics: the end is queued and sent by another thread. A forked process can neither
/// change nor end it: see [`Error::Forked`].
pub struct Tx {
    connection: Handle,
    pointer: WritePointer,
    snapshot: Arc<Snapshot>,
    options: BeginOptions,
    /// The label of the begin, if it overrode the client's.
    label: Option<Arc<str>>,
    /// The write pointer was read, so stores may hold writes.
    dirty: AtomicBool,
    /// A caller got a withheld pointer, and so has removed no write under it.
    hidden: AtomicBool,
    lifetime: Lifetime,
    /// The transaction is known to have ended.
    ended: AtomicBool,
    /// The checkpoint pointers, ascending.
    checkpoints: Mutex<Vec<WritePointer>>,
    /// The highest number of a checkpoint that a task has asked for.
    #[cfg(feature = "tokio")]
    pub(crate) checkpoint_asked: std::sync::atomic::AtomicU32,
    /// Whether it was still open when a task ended it after the snapshot age.
    #[cfg(feature = "tokio")]
    pub(crate) stayed_open: std::sync::OnceLock<bool>,
    /// The closure of a run has it. Relaxed: it guards no other memory.
    #[cfg(feature = "tokio")]
    pub(crate) in_run: AtomicBool,
    /// The request that the server may have accepted: [`NOTHING`], [`PLAIN_COMMIT`] or the digest of an atomic
    /// batch. Relaxed: it guards no other memory.
    submitted: AtomicU64,
    creator: Creator,
}

const NOTHING: u64 = 0;
const PLAIN_COMMIT: u64 = 1;

impl Tx {
    pub(crate) fn new(
        connection: Handle,
        pointer: WritePointer,
        snapshot: Arc<Snapshot>,
        options: BeginOptions,
        asked: Instant,
    ) -> Tx {
        let lifetime = Lifetime::new(&options, asked, connection.link().snapshot_age());
        Tx {
            connection,
            pointer,
            snapshot,
            options,
            label: None,
            dirty: AtomicBool::new(false),
            hidden: AtomicBool::new(false),
            lifetime,
            ended: AtomicBool::new(false),
            checkpoints: Mutex::default(),
            #[cfg(feature = "tokio")]
            checkpoint_asked: 0.into(),
            #[cfg(feature = "tokio")]
            stayed_open: std::sync::OnceLock::new(),
            #[cfg(feature = "tokio")]
            in_run: false.into(),
            submitted: NOTHING.into(),
            creator: Creator::default(),
        }
    }

    pub(crate) fn from_reply(
        reply: Done,
        connection: &Handle,
        options: BeginOptions,
        label: Option<&Arc<str>>,
        asked: Instant,
    ) -> Result<Tx, Error> {
        let Done::Begun { pointer, snapshot } = reply else { return Err(reply.unexpected()) };
        let mut tx = Tx::new(connection.clone(), pointer, snapshot, options, asked);
        tx.label = label.cloned();
        Ok(tx)
    }

    /// The transaction in the reply to a begin with this one's options and label.
    pub(crate) fn successor(&self, reply: Done, asked: Instant) -> Result<Tx, Error> {
        Tx::from_reply(reply, &self.connection, self.options, self.label(), asked)
    }

    pub(crate) fn label(&self) -> Option<&Arc<str>> {
        self.label.as_ref()
    }

    /// The version to write under: the newest pointer. Calling this marks the transaction as having possibly written.
    ///
    /// After a commit, an abort, an invalidation or the deadline, a write could become visible unchecked. The result is
    /// then a version from 2^62 to `i64::MAX`, which no snapshot sees: name the transaction by its [`id`](Tx::id). A refused
    /// or recorded transaction keeps its pointer, to remove or apply the writes.
    pub fn write_pointer(&self) -> WritePointer {
        self.hand_out(self.newest_pointer())
    }

    pub(crate) fn hand_out(&self, pointer: WritePointer) -> WritePointer {
        if !self.lifetime.hands_out_pointer() {
            return self.withhold(self.pointer);
        }
        // Relaxed: the drop needs exclusive access, which orders it after this store.
        self.dirty.store(true, Ordering::Relaxed);
        pointer
    }

    fn withhold(&self, pointer: WritePointer) -> WritePointer {
        self.hidden.store(true, Ordering::Relaxed);
        let is_committed = self.lifetime.is(&[Stage::Committing]) && self.ended.load(Ordering::Relaxed);
        if self.has_unremoved_writes() && !is_committed {
            self.connection.unremoved().add(self.pointer);
        }
        withheld(pointer)
    }

    fn has_unremoved_writes(&self) -> bool {
        self.hidden.load(Ordering::Relaxed) && self.may_have_written()
    }

    fn newest_pointer(&self) -> WritePointer {
        self.checkpoints().last().copied().unwrap_or(self.pointer)
    }

    /// Takes a new write pointer for all further writes. Reads can distinguish earlier from later writes, and all
    /// commit or abort together. Durable when it returns. It counts as a call of [`write_pointer`](Tx::write_pointer).
    ///
    /// # Errors
    /// As [`Client::checkpoint`](crate::Client::checkpoint). After a lost reply it may be called again.
    pub fn checkpoint(&self) -> Result<WritePointer, Error> {
        self.check_process()?;
        // Held over the call: two checkpoints at once would ask for the same number.
        let mut checkpoints = self.checkpoints();
        let pointer =
            self.connection.ask(Call::Checkpoint(self.pointer, checkpoints.len() as u32 + 1))?.checkpoint()?;
        checkpoints.push(pointer);
        Ok(self.hand_out(pointer))
    }

    /// The checkpoint pointers, ascending. They are withheld whenever the [`write_pointer`](Tx::write_pointer) is.
    pub fn checkpoint_pointers(&self) -> Vec<WritePointer> {
        let mut pointers = self.checkpoints().clone();
        if !pointers.is_empty() && !self.lifetime.hands_out_pointer() {
            pointers.iter_mut().for_each(|pointer| *pointer = self.withhold(*pointer));
        }
        pointers
    }

    pub(crate) fn checkpoints(&self) -> MutexGuard<'_, Vec<WritePointer>> {
        lock(&self.checkpoints)
    }

    /// The transaction ID, for logs and [`Client::status`](crate::Client::status). For writing use [`write_pointer`](Tx::write_pointer), which
    /// records that there may be writes.
    pub fn id(&self) -> WritePointer {
        self.pointer
    }

    pub(crate) fn check_process(&self) -> Result<(), Error> {
        if self.creator.is_other_process() { Err(Error::Forked { tx: self.pointer }) } else { Ok(()) }
    }

    /// Sets the time limit for each later call of this transaction. It starts as that of the client that began it. The
    /// transaction's own deadline does not change.
    pub fn set_request_timeout(&self, timeout: Duration) {
        self.connection.set_timeout(timeout);
    }

    pub(crate) fn connection(&self) -> &Handle {
        &self.connection
    }

    pub(crate) fn link(&self) -> &Link {
        self.connection.link()
    }

    /// The commits that were visible at the begin.
    pub fn snapshot(&self) -> &Arc<Snapshot> {
        &self.snapshot
    }

    /// The options of the begin.
    pub fn options(&self) -> BeginOptions {
        self.options
    }

    /// True if the version is the transaction's own or in its snapshot. Call it after reading the store.
    ///
    /// # Errors
    /// [`Error::SnapshotTooOld`] if the transaction has ended or passed its deadline, and is older than a
    /// [`ReadSnapshot`](crate::ReadSnapshot) may be.
    pub fn sees(&self, version: WritePointer) -> Result<bool, Error> {
        if !self.lifetime.is(&[Stage::Open]) || self.lifetime.is_expired() {
            self.check_snapshot_age()?;
        }
        Ok(self.includes(version))
    }

    /// Confirms the reads so far. Call it before you act on them without a commit, and before the abort: an operator may
    /// have ended the transaction, which [`sees`](Tx::sees) cannot know. It asks the server only past the snapshot age.
    ///
    /// # Errors
    /// [`Error::SnapshotTooOld`] if it has outlived the snapshot age, and is not known to have stayed open.
    pub fn check_reads(&self) -> Result<(), Error> {
        self.check_snapshot_age().or_else(|too_old| {
            if stayed_open(self.connection.ask(Call::Name(Op::Status, &[self.pointer]))) {
                Ok(())
            } else {
                Err(too_old)
            }
        })
    }

    /// Fails once only the open transaction keeps its snapshot's versions from being cleaned.
    pub(crate) fn check_snapshot_age(&self) -> Result<(), Error> {
        let (age, max) = (self.lifetime.asked.elapsed(), self.lifetime.snapshot_age);
        if age > max { Err(Error::SnapshotTooOld { age, max }) } else { Ok(()) }
    }

    /// As [`sees`](Tx::sees), without an error.
    ///
    /// # Panics
    /// Where `sees` fails, because the answer could lead to a wrong value.
    pub fn is_visible(&self, version: WritePointer) -> bool {
        self.sees(version).unwrap_or_else(|too_old| panic!("{too_old}"))
    }

    /// Whether a run will end it, and then report a snapshot that may have been cleaned.
    #[cfg(feature = "tokio")]
    pub(crate) fn run_checks_reads(&self) -> bool {
        self.in_run.load(Ordering::Relaxed) && self.lifetime.is(&[Stage::Open, Stage::Lapsed])
    }

    pub(crate) fn includes(&self, version: WritePointer) -> bool {
        version == self.pointer
            || self.snapshot.is_visible(version)
            || self.checkpoints().binary_search(&version).is_ok()
    }

    /// Checks whether these changes could commit now. See [`Client::can_commit`](crate::Client::can_commit).
    ///
    /// # Errors
    /// As [`Client::can_commit`](crate::Client::can_commit).
    pub fn can_commit(&self, changes: &ChangeSet) -> Result<(), Error> {
        self.connection.ask(Call::CanCommit(self.pointer, changes))?.checked()
    }

    /// Commits; durable when it returns.
    ///
    /// After an error with [`Outcome::NotCommitted`] remove the writes, and call
    /// [`abort_after_rollback`](Tx::abort_after_rollback). After one with
    /// [`Outcome::Undecided`] it may be committed again.
    ///
    /// # Errors
    /// As [`Client::commit`](crate::Client::commit).
    pub fn commit(&self, changes: &ChangeSet) -> Result<CommitNumber, Error> {
        let result = self.connection.commit(self.pointer, self.submission(changes)?, None);
        self.learn_outcome(&result);
        result
    }

    pub(crate) fn check_committable(&self) -> Result<(), Error> {
        self.check_process()?;
        if self.lifetime.is(&[Stage::Lapsed]) { Err(CommitError::Expired { tx: self.pointer }.into()) } else { Ok(()) }
    }

    /// The contents of the commit request.
    pub(crate) fn submission<'c>(&self, changes: &'c ChangeSet) -> Result<Submission<'c>, Error> {
        self.check_committable()?;
        if self.options.kind == Kind::Long && !changes.is_empty() {
            return Err(Error::Commit(CommitError::LongWithChanges { tx: self.pointer }));
        }
        self.lifetime.go(&[Stage::Open], Stage::Committing);
        self.check_committable()?; // Another thread may have found the deadline passed.
        Ok(Submission { changes: Changes::Given(changes), checkpoints: self.checkpoints().len() as u32 })
    }

    /// Runs `record`, unless the server may have accepted other writes than those with this digest. Once a batch is committed
    /// the server no longer knows its writes, and answers any repetition with the commit. `record` sets its argument if an attempt
    /// had no answer.
    pub(crate) fn record_once<T>(
        &self,
        digest: u64,
        record: impl FnOnce(&mut bool) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let digest = digest.max(PLAIN_COMMIT + 1);
        let claimed = self.submitted.compare_exchange(NOTHING, digest, Ordering::Relaxed, Ordering::Relaxed);
        if claimed.is_err_and(|earlier| earlier != digest) {
            return Err(Error::OtherWrites { tx: self.pointer });
        }
        let mut was_sent_before = claimed.is_err();
        let result = record(&mut was_sent_before);
        let is_others = |error: &Error| match error {
            Error::Commit(CommitError::NotInProgress { ended: Status::Recorded, .. }) => true,
            error => !was_sent_before && matches!(error.outcome(), Outcome::Committed(_)),
        };
        if result.as_ref().is_err_and(is_others) {
            self.submitted.store(PLAIN_COMMIT, Ordering::Relaxed);
            return Err(Error::OtherWrites { tx: self.pointer });
        }
        if claimed.is_ok() && !may_have_committed(&result) {
            self.submitted.store(NOTHING, Ordering::Relaxed);
        }
        result
    }

    /// Updates the local state from the result of a commit.
    pub(crate) fn learn_outcome(&self, result: &Result<CommitNumber, Error>) {
        if may_have_committed(result) {
            self.submitted.fetch_max(PLAIN_COMMIT, Ordering::Relaxed);
        }
        match result.as_ref().map_err(Error::outcome) {
            Err(Outcome::NotCommitted) => self.lifetime.go(&[Stage::Open, Stage::Committing], Stage::Refused),
            Err(Outcome::Undecided) if self.submitted.load(Ordering::Relaxed) == NOTHING => {
                self.lifetime.go(&[Stage::Committing], Stage::Open);
            }
            _ => {}
        }
        match result {
            Ok(_) => self.set_ended(),
            Err(error) => match (error.outcome(), error) {
                (Outcome::Committed(_), _) => self.set_ended(),
                // An expired transaction is invalid, and an ended one may be. An abort can still report the rollback,
                // but a drop has nothing to add.
                (_, Error::Commit(CommitError::Expired { .. })) => self.set_ended(),
                (
                    Outcome::NotCommitted,
                    Error::NotCommitted { ended, .. } | Error::Commit(CommitError::NotInProgress { ended, .. }),
                ) if *ended != Status::Refused => self.set_ended(),
                _ => {}
            },
        }
    }

    /// Ends the transaction as dropping it does, and returns the final status: it is aborted if no store can hold its writes,
    /// and otherwise invalidated. An abort does not confirm the reads: see [`check_reads`](Tx::check_reads).
    ///
    /// # Errors
    /// As [`Client::abort`](crate::Client::abort).
    pub fn abort(&self) -> Result<Status, Error> {
        if self.may_have_written() {
            self.invalidate()?;
            return self.connection.ask(Call::Name(Op::Status, &[self.pointer]))?.status();
        }
        self.abort_after_rollback()
    }

    pub(crate) fn may_have_written(&self) -> bool {
        self.dirty.load(Ordering::Relaxed) && !self.options.deferred
    }

    /// Aborts, and returns the final status. You promise that no store holds any of the writes, and that none can still
    /// arrive: **a write that is left looks committed to every later reader.**
    ///
    /// `Committed` means that the abort came too late, so never roll back while a commit is in doubt. If
    /// [`write_pointer`](Tx::write_pointer) has withheld the pointer, the caller may have missed writes, and the transaction is
    /// invalidated instead.
    ///
    /// # Errors
    /// As [`Client::abort_after_rollback`](crate::Client::abort_after_rollback).
    pub fn abort_after_rollback(&self) -> Result<Status, Error> {
        self.check_process()?;
        let status = self.connection.ask(Call::Name(self.start_abort(), &[self.pointer]))?.status()?;
        self.learn_status(status);
        Ok(status)
    }

    /// The request for an abort. Settling invalidates an open transaction.
    pub(crate) fn start_abort(&self) -> Op {
        self.leave();
        if self.has_unremoved_writes() { Op::Settle } else { Op::Abort }
    }

    pub(crate) fn leave(&self) {
        self.lifetime.go(&[Stage::Open, Stage::Committing, Stage::Refused], Stage::Left);
    }

    /// Updates the local state from the result of an abort.
    pub(crate) fn learn_status(&self, status: Status) {
        if !matches!(status, Status::Open | Status::Deciding | Status::Refused) {
            self.set_ended();
        }
    }

    /// Ends the transaction although writes may remain: every snapshot keeps excluding it. Returns false if it had
    /// already ended.
    ///
    /// # Errors
    /// As [`Client::invalidate`](crate::Client::invalidate).
    pub fn invalidate(&self) -> Result<bool, Error> {
        self.check_process()?;
        self.leave();
        let ended = self.connection.ask(Call::Name(Op::Invalidate, &[self.pointer]))?.ended()?;
        self.set_ended();
        Ok(ended)
    }

    /// Releases the handle and leaves the transaction open. End it by its pointer, for example with [`Client::commit`](crate::Client::commit)
    /// or [`Client::abort`](crate::Client::abort). The caller must then track whether it wrote, and its deadline. After an
    /// end, or once [`write_pointer`](Tx::write_pointer) has withheld the pointer, this withholds it too.
    pub fn leave_open(self) -> WritePointer {
        self.release()
    }

    pub(crate) fn release(&self) -> WritePointer {
        // The caller may repeat a commit that is in doubt.
        let is_in_doubt = self.lifetime.is(&[Stage::Committing]) && !self.ended.load(Ordering::Relaxed);
        if is_in_doubt || self.lifetime.is(&[Stage::Open]) || self.lifetime.hands_out_pointer() {
            return self.hand_over();
        }
        let pointer = self.withhold(self.pointer);
        self.set_ended();
        pointer
    }

    /// Leaves the pointer usable, and returns it.
    pub(crate) fn hand_over(&self) -> WritePointer {
        // A clone of an async transaction may still abort it.
        self.dirty.store(true, Ordering::Relaxed);
        self.set_ended();
        self.lifetime.go(&[Stage::Open], Stage::HandedOver);
        self.newest_pointer()
    }

    pub(crate) fn set_ended(&self) {
        // Relaxed: as in `write_pointer`.
        self.ended.store(true, Ordering::Relaxed);
    }
}

/// Whether the reply to a status request shows that the transaction has kept its versions from being cleaned.
pub(crate) fn stayed_open(reply: Result<Done, Error>) -> bool {
    matches!(reply.and_then(Done::status), Ok(Status::Open | Status::Refused))
}

fn may_have_committed<T>(result: &Result<T, Error>) -> bool {
    !result.as_ref().is_err_and(|error| matches!(error.outcome(), Outcome::Undecided | Outcome::NotCommitted))
}

impl Drop for Tx {
    fn drop(&mut self) {
        if !*self.ended.get_mut() && !self.creator.is_other_process() {
            let ending = if self.may_have_written() { Ending::Invalidate } else { Ending::Abort };
            self.link().background().push(self.pointer, ending);
        }
    }
}

impl fmt::Debug for Tx {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tx")
            .field("pointer", &self.pointer)
            .field("snapshot", &self.snapshot.id)
            .field("options", &self.options)
            .field("dirty", &self.dirty)
            .field("ended", &self.ended)
            .finish_non_exhaustive()
    }
}
