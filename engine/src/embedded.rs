//! A sequencer inside the process that uses it: the pipeline without sockets.
//!
//! Begins and commits are decided concurrently on the callers' threads. A caller that must wait for the disk becomes
//! the log writer if there is none: it writes the events of all callers and wakes those in its group. The group commit
//! thus needs no thread handoff. In between, a maintenance thread renews the pointer window, expires transactions and
//! closes the quiet log. On a slow volume it also writes the groups (`embedded/hand_over.rs`).
//!
//! Durability, refusals, snapshots and crash recovery are the same as in a server.
//!
//! The maintenance thread sleeps while callers commit. Waking it for each commit would move the log's state to another
//! core, which costs a third of the throughput.
//!
//! A database aborts the transactions of its previous process, because they would stop the short bound until
//! their deadlines. The log does not say whose a transaction is. So all transactions up to the pointer window of an
//! operator's last begin stay open.

pub(crate) mod admin;
mod bell;
mod commits;
mod feeds;
mod hand_over;
pub(crate) mod lending;
mod log_writer;
mod maintenance;
mod monitoring;
mod own_stores;
mod pointer_clock;
mod queues;
mod rest;
mod sliced;
pub(crate) mod statistics;
mod tracked;
mod wait_queue;

use std::hint::spin_loop;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError, TryLockError};
use std::thread::{JoinHandle, yield_now};
use std::time::{Duration, Instant};

use seriatim_core::{
    Admitted, BeginError, BeginOptions, Begun, ChangeId, ChangeSet, CommitError, CommitNumber, Full, InvalidCause,
    LabelId, Owner, PrefetchedCommits, Published, Scratch, Sequencer, SequencerTime, Snapshot, Status, Submission,
    Ticket, WritePointer, Writer,
};
use seriatim_quorum::Activity;
use seriatim_wal::{DiskOptions, DiskStorage, MemoryStorage, Storage};
use seriatim_wire::SequencerId;

use self::feeds::SharedFeeds;
use self::hand_over::HandOver;
use self::log_writer::{LogWriter, LogWriterGuard, Step};
use self::monitoring::SharedMonitoring;
use self::pointer_clock::PointerClock;
use self::queues::SharedQueues;
use self::wait_queue::WaitQueue;
use crate::append_guard::SHADOW_REPLAY;
use crate::clock::SystemClock;
use crate::decide::{self, Answer, Due, Progress};
use crate::failure::{Failure, StartError};
use crate::group_commit::GroupCommit;
use crate::monitoring::large_sets::LargeSets;
use crate::options::Options;
use crate::recovery::{Check, RecoveryReport, recover_if};
use crate::testing::{BatchBug, BugFlags};

/// How long a sync of a lossy log takes, like a disk's.
const LOSSY_SYNC: Duration = Duration::from_millis(2);
const MAINTENANCE_EVERY: Duration = Duration::from_millis(10);
/// Maximum time that a waiting thread sleeps before it checks again without being woken.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// Maximum time that a call waits for a log segment that cannot be created.
const SEGMENT_WAIT_MAX: Duration = Duration::from_secs(3);
/// Spins before a waiting thread sleeps, if the log is in memory. They take about as long as sleeping and waking would,
/// 27 µs. A group takes 2 to 10 µs.
const SPINS: u32 = 400;
/// Spins after which a waiting thread yields: the log writer may be waiting for this processor.
const YIELD_EVERY: u32 = 40;

/// A sequencer inside this process, with the guarantees of a server. Cheap to clone; dropping the last clone stops it
/// cleanly.
///
/// In a process made by `fork()`, every call that can fail returns [`Failure::Forked`].
#[derive(Clone)]
pub struct Embedded {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<Shared>,
    maintenance: Option<JoinHandle<()>>,
    own_stores: own_stores::OwnStores,
}

struct Shared {
    core: Arc<Sequencer>,
    sequencer_id: SequencerId,
    fork: forkguard::Guard,
    /// Sequencer time at a moment of this run.
    started: (Instant, SequencerTime),
    /// The newest transaction that was open when this run started; 0 if there was none.
    newest_survivor: WritePointer,
    /// Maximum age of a snapshot that is read without a transaction.
    snapshot_age: Duration,
    /// Tickets below this one are published. Written by the log writer, read by waiting threads.
    released_to: AtomicU64,
    /// The log cannot allocate another segment. New work is refused, to leave space for decisions already made.
    is_out_of_space: AtomicBool,
    pointer_clock: PointerClock,
    /// Whether the pointer window may have run out. Only the log writer changes this, and sets it a second before the
    /// window ends, so relaxed accesses are enough. A caller that misses it takes a pointer from the time of its call.
    is_resting: AtomicBool,
    /// A write is in flight. Relaxed: the maintenance thread only times it, and cannot take the lock while a caller
    /// waits for the disk.
    is_writing: AtomicBool,
    has_log: bool,
    writer: Mutex<LogWriter>,
    large_sets: Mutex<LargeSets>,
    /// Held by the one thread that commits a large set.
    large_commit: Mutex<()>,
    /// Spins before a waiting thread sleeps; 0 if the log writer waits for a disk.
    spins: u32,
    wait_queue: WaitQueue,
    hand_over: HandOver,
    queues: SharedQueues,
    feeds: SharedFeeds,
    monitoring: SharedMonitoring,
    /// Tells the maintenance thread to exit.
    stopping: Mutex<bool>,
    /// Wakes the maintenance thread, only for its exit. If it woke after every group it would become the log writer,
    /// and pull the group commit's cache lines away from the thread that needs them next.
    stop_signal: Condvar,
    batch_bug: Option<BatchBug>,
}

impl Embedded {
    /// Opens a durable sequencer in a directory, which is created if necessary.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn open(directory: impl Into<PathBuf>, options: &Options) -> Result<Embedded, StartError> {
        Embedded::open_if(directory, options, &|_, _| Ok(()))
    }

    /// As [`Embedded::open`], if `check` accepts the recovered state. It runs while the log is locked and unchanged.
    ///
    /// # Errors
    /// As [`Embedded::open`], or [`StartError::Rejected`].
    pub fn open_if(
        directory: impl Into<PathBuf>,
        options: &Options,
        check: &Check<'_>,
    ) -> Result<Embedded, StartError> {
        let storage = Box::new(match options.lossy_log {
            true => DiskStorage::lossy(directory.into(), LOSSY_SYNC),
            false => DiskStorage::growing(directory.into(), DiskOptions::default()),
        });
        let (embedded, report) = Embedded::start(Some(storage), options, check)?;
        report.notes.iter().for_each(|note| warn!("{note}"));
        Ok(embedded)
    }

    /// A sequencer without persistence, for tests and development. It writes no log.
    ///
    /// # Errors
    /// If the limits contradict each other.
    pub fn in_memory(options: &Options) -> Result<Embedded, StartError> {
        Embedded::start(None, options, &|_, _| Ok(())).map(|(embedded, _)| embedded)
    }

    /// Opens a sequencer over any storage, and also returns the recovery report.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn over(storage: Box<dyn Storage>, options: &Options) -> Result<(Embedded, RecoveryReport), StartError> {
        Embedded::start(Some(storage), options, &|_, _| Ok(()))
    }

    fn start(
        storage: Option<Box<dyn Storage>>,
        options: &Options,
        check: &Check<'_>,
    ) -> Result<(Embedded, RecoveryReport), StartError> {
        let (clock, has_log) = (SystemClock::default(), storage.is_some());
        // It gets only the start mark. A random seed gives each its own sequencer ID, by which stores tell sequencers apart.
        let storage =
            storage.unwrap_or_else(|| Box::new(MemoryStorage::with_seed(u64::from_le_bytes(crate::random::random()))));
        let mut ready = recover_if(storage, options, &clock, SHADOW_REPLAY, check)?;
        let (report, mut times) = ready.take_report_and_times();
        let started = (Instant::now(), times.look(&clock).sequencer);
        // No deltas are sent, so one snapshot is enough.
        let mut group_commit = GroupCommit::new(ready, options, 1);
        group_commit.batch_snapshots();
        group_commit.has_log = has_log;
        if group_commit.log().is_durable() {
            group_commit.allow_rest();
        }
        group_commit.inject_at_start(&BugFlags::default(), options.batch_plant);
        let spins = if group_commit.log().wake_fd().is_none() { SPINS } else { 0 };
        let feeds = SharedFeeds::new(group_commit.history.shared().cloned());
        feeds.update(group_commit.published());
        let mut newest_survivor = WritePointer(0);
        if group_commit.core().open_len() > 0 {
            group_commit.core().for_each_open(|open| newest_survivor = newest_survivor.max(open.tx));
        }
        let mut writer = LogWriter::new(group_commit, times, clock);
        let shared = Arc::new(Shared {
            core: writer.group_commit.core().clone(),
            sequencer_id: SequencerId(writer.group_commit.sequencer_id().0),
            fork: forkguard::new(),
            started,
            newest_survivor,
            snapshot_age: Duration::from_millis(u64::from(options.snapshot_age_ms)),
            released_to: AtomicU64::new(0),
            is_out_of_space: AtomicBool::new(false),
            pointer_clock: PointerClock::new(&mut writer),
            is_resting: AtomicBool::new(false),
            is_writing: AtomicBool::new(false),
            has_log,
            writer: Mutex::new(writer),
            large_sets: Mutex::default(),
            large_commit: Mutex::default(),
            spins,
            wait_queue: WaitQueue::default(),
            hand_over: HandOver::default(),
            queues: SharedQueues::default(),
            feeds,
            monitoring: SharedMonitoring::new(options),
            stopping: Mutex::default(),
            stop_signal: Condvar::new(),
            batch_bug: options.batch_plant,
        });
        let for_thread = shared.clone();
        let maintenance =
            std::thread::Builder::new().name("seriatim-maint".to_owned()).spawn(move || for_thread.maintain());
        let maintenance = maintenance.map_err(|source| StartError::Thread { source })?;
        Ok((
            Embedded {
                inner: Arc::new(Inner { shared, maintenance: Some(maintenance), own_stores: Default::default() }),
            },
            report,
        ))
    }

    /// Begins a transaction. Waits for the disk only if its timeout is longer than the default one of SHORT transactions,
    /// if a sequencer with a feed has been idle for seconds, or if the transaction is
    /// the first for a while whose stores may not be [registered](Embedded::begin_registered).
    ///
    /// # Errors
    /// See [`BeginError`].
    pub fn begin(&self, options: &BeginOptions) -> Result<Begun, EmbeddedError<BeginError>> {
        self.begin_many(options, 1)
    }

    /// Begins `count` transactions on one snapshot, with consecutive pointers, as [`Embedded::begin`] does.
    ///
    /// # Errors
    /// See [`BeginError`].
    pub fn begin_many(&self, options: &BeginOptions, count: u32) -> Result<Begun, EmbeddedError<BeginError>> {
        self.begin_for(options, self.writer(), count, Owner::default())
    }

    /// As [`Embedded::begin`], with a label: shown where it is listed, and where it wins a conflict.
    ///
    /// # Errors
    /// See [`BeginError`].
    pub fn begin_as(&self, options: &BeginOptions, label: &str) -> Result<Begun, EmbeddedError<BeginError>> {
        let label = self.inner.shared.check_process()?.core.label_id(label);
        self.begin_for(options, self.writer(), 1, Owner { session: 0, label })
    }

    /// Begins a transaction that writes only to stores that are [registered](Embedded::register_store) by then, in the
    /// [queue](Embedded::begin_queued) of a change ID if one is given. If it becomes invalid, it is forgotten as soon as the
    /// registered stores have cleaned it. The other calls make the same promise once the program has registered a store.
    ///
    /// # Errors
    /// See [`BeginError`].
    pub fn begin_registered(
        &self,
        options: &BeginOptions,
        label: Option<&str>,
        queue: Option<ChangeId>,
    ) -> Result<Begun, EmbeddedError<BeginError>> {
        match queue {
            Some(id) => self.begin_in_queue(options, Writer::Registered, label, id),
            None => self.begin_many_registered(options, label, 1),
        }
    }

    /// Begins `count` transactions on one snapshot, with consecutive pointers, as [`Embedded::begin_registered`] does.
    ///
    /// # Errors
    /// See [`BeginError`].
    #[doc(hidden)]
    pub fn begin_many_registered(
        &self,
        options: &BeginOptions,
        label: Option<&str>,
        count: u32,
    ) -> Result<Begun, EmbeddedError<BeginError>> {
        self.begin_for(options, Writer::Registered, count, self.inner.shared.check_process()?.owner(label))
    }

    fn begin_for(
        &self,
        options: &BeginOptions,
        writer: Writer,
        count: u32,
        owner: Owner,
    ) -> Result<Begun, EmbeddedError<BeginError>> {
        let shared = self.inner.shared.check_process()?;
        if shared.has_run_out_of_space() {
            return Err(shared.refuse_begin(BeginError::Overloaded(Full::Disk)));
        }
        let admit = || {
            shared.tick_if_behind().map_err(BeginError::Overloaded)?;
            shared.core.admit(shared.now(), options, writer, &[(count, owner)])
        };
        shared.wake()?;
        let admitted = match admit() {
            Err(BeginError::Overloaded(_)) => {
                // Maintenance is behind. Drain the ring here; if the retry fails too, the disk is the limit.
                shared.write_group(Step::Append)?;
                admit()
            }
            admitted => admitted,
        };
        Ok(shared.await_begin(admitted.map_err(|error| shared.refuse_begin(error))?)?)
    }

    /// Decides a transaction in one step, and waits until the decision is durable.
    ///
    /// # Errors
    /// A refusal of the commit, which is durable too, or the failure of the log.
    pub fn commit<'c>(
        &self,
        tx: WritePointer,
        submission: impl Into<Submission<'c>>,
    ) -> Result<CommitNumber, EmbeddedError<CommitError>> {
        self.inner.shared.check_process()?.commit_one(tx, submission.into())?.map_err(EmbeddedError::Refused)
    }

    /// Decides many transactions, then waits once until all decisions are durable. Outcomes come in the same order.
    ///
    /// # Errors
    /// If the log failed. The outcomes are then unknown.
    pub fn commit_many<'c, C: Into<Submission<'c>>>(
        &self,
        commits: impl IntoIterator<Item = (WritePointer, C)>,
        scratch: &mut Scratch,
    ) -> Result<Vec<Result<CommitNumber, CommitError>>, Failure> {
        let commits: Vec<_> = commits.into_iter().map(|(tx, submission)| (tx, submission.into())).collect();
        self.inner
            .shared
            .check_process()?
            .commit_all(&commits, &[], scratch, |_| unreachable!("only writes are refused by a feed"))
    }

    /// Checks whether these changes would commit now, and keeps the set for a commit that names it by its digest
    /// ([`seriatim_core::Changes::Checked`]). The result is advisory: nothing is reserved, and the commit is checked
    /// again.
    ///
    /// # Errors
    /// As a commit would; the transaction stays as it is. After a conflict the winner is visible.
    pub fn can_commit(&self, tx: WritePointer, changes: &ChangeSet) -> Result<(), EmbeddedError<CommitError>> {
        let shared = self.inner.shared.check_process()?;
        shared.note_large(tx, changes);
        let due = decide::checked(shared, tx, shared.can_commit(tx, changes));
        shared.block_on(due, decide::not_in_progress)?.map_err(EmbeddedError::Refused)
    }

    /// Takes checkpoint `number`, counted from 1: a new pointer for the transaction to write under. Waits until it is
    /// durable. Repeating a number returns the same pointer.
    ///
    /// # Errors
    /// If the transaction is not open, has fewer than `number - 1` checkpoints or too many, or the log failed or is
    /// full.
    pub fn checkpoint(&self, tx: WritePointer, number: u32) -> Result<WritePointer, EmbeddedError<CommitError>> {
        let shared = self.inner.shared.check_process()?;
        if shared.has_run_out_of_space() {
            return Err(EmbeddedError::Refused(CommitError::Overloaded(Full::Disk)));
        }
        let due = decide::checkpoint(shared, shared.now(), tx, number);
        let pointer = shared.block_on(due, |published, tx| decide::checkpoint_pointer(published, tx, number))?;
        pointer.map_err(EmbeddedError::Refused)
    }

    /// Yields the commits unchanged, and prefetches their memory. [`Embedded::commit_many`] does that by itself.
    pub fn turn<'c, I, C>(&self, commits: I) -> PrefetchedCommits<'_, I::IntoIter>
    where
        I: IntoIterator<Item = (WritePointer, C), IntoIter: Clone>,
        C: Into<Submission<'c>>,
    {
        self.inner.shared.core.turn(commits)
    }

    /// [Invalidates](Embedded::invalidate) a transaction, because a write may be left, and returns its final status.
    ///
    /// # Errors
    /// If the log failed or is full.
    pub fn abort(&self, tx: WritePointer) -> Result<Status, EmbeddedError<Full>> {
        self.invalidate(tx)?;
        self.settle(tx)
    }

    /// Aborts a transaction, and returns its final status. Waits until that is durable. You promise that no store holds any
    /// of its writes: a write that is left looks committed to every later reader.
    ///
    /// # Errors
    /// If the log failed or is full.
    pub fn abort_after_rollback(&self, tx: WritePointer) -> Result<Status, EmbeddedError<Full>> {
        let shared = self.inner.shared.check_process()?;
        let due = match decide::abort(&shared.core, tx).transpose() {
            Some(due) => due,
            None => shared.lock_writer()?.group_commit.abort_absent(tx),
        };
        Ok(shared.block_on(due.map_err(EmbeddedError::Refused)?, Published::status)?)
    }

    /// Ends a transaction whose writes may remain in stores; they stay excluded. Returns false if it had already ended.
    /// Waits until that is durable.
    ///
    /// # Errors
    /// If the log failed or is full.
    pub fn invalidate(&self, tx: WritePointer) -> Result<bool, EmbeddedError<Full>> {
        let shared = self.inner.shared.check_process()?;
        let due = decide::invalidate(&shared.core, tx).map_err(EmbeddedError::Refused)?;
        shared.wait_for(due.ticket)?;
        Ok(due.answer)
    }

    /// Settles an in-doubt transaction and returns its status. An open one becomes invalid, durably.
    ///
    /// # Errors
    /// If the log failed or is full.
    pub fn settle(&self, tx: WritePointer) -> Result<Status, EmbeddedError<Full>> {
        let shared = self.inner.shared.check_process()?;
        let due = decide::settle(shared, tx).map_err(EmbeddedError::Refused)?;
        Ok(shared.block_on(due, Published::status)?)
    }

    /// Whether an open transaction was begun before this sequencer was opened. Not a stable API.
    #[doc(hidden)]
    pub fn is_from_earlier_run(&self, tx: WritePointer) -> bool {
        tx <= self.inner.shared.newest_survivor
    }

    /// Aborts the deferred transactions that died with the process which had this sequencer before. Until their deadline,
    /// they would keep the stores from overwriting and removing old versions. Not a stable API.
    ///
    /// # Errors
    /// If the log failed.
    #[doc(hidden)]
    pub fn abort_own_survivors(&self) -> Result<(), Failure> {
        let shared = &self.inner.shared;
        let writer = shared.lock_writer()?;
        let published = writer.group_commit.published();
        let own = WritePointer(published.remote_begins_until().0 + 1)..=shared.newest_survivor;
        for open in published.iter_open().filter(|open| open.deferred && own.contains(&open.tx)) {
            // If the ring is full, the transaction expires at its deadline instead.
            let _ = shared.core.abort(open.tx);
        }
        Ok(())
    }

    /// Ends a transaction that its owner dropped, without waiting for the disk: as aborted if it wrote nothing,
    /// otherwise as invalid. If the sequencer is overloaded, the transaction expires at its deadline instead.
    pub fn abandon(&self, tx: WritePointer, may_have_written: bool) {
        let Ok(Shared { core, .. }) = self.inner.shared.check_process() else { return };
        // No caller waits for the result; the maintenance thread logs it.
        let _ = match may_have_written {
            true => core.invalidate(tx, InvalidCause::Asked),
            false => core.abort(tx),
        };
    }

    /// Checks that this process opened the sequencer. In a forked one, [`Embedded::status`] and [`Embedded::snapshot`] are stale.
    ///
    /// # Errors
    /// [`Failure::Forked`].
    pub fn check_process(&self) -> Result<(), Failure> {
        self.inner.shared.check_process().map(drop)
    }

    /// The status of a transaction.
    pub fn status(&self, tx: WritePointer) -> Status {
        self.inner.shared.status(tx)
    }

    /// The newest snapshot. It holds every commit that was acknowledged before this call.
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.inner.shared.core.snapshot()
    }

    /// Takes `count` consecutive timestamps. They are unique, increasing, and never used for transactions.
    ///
    /// # Errors
    /// See [`BeginError`].
    pub fn timestamps(&self, count: u32) -> Result<WritePointer, EmbeddedError<BeginError>> {
        let shared = self.inner.shared.check_process()?;
        if shared.has_run_out_of_space() {
            return Err(EmbeddedError::Refused(BeginError::Overloaded(Full::Disk)));
        }
        shared.wake()?;
        shared.tick_if_behind().map_err(|full| EmbeddedError::Refused(BeginError::Overloaded(full)))?;
        let (first, _) = shared.core.timestamps(count).map_err(EmbeddedError::Refused)?;
        if shared.monitoring.is_on() {
            shared.monitoring.counts.timestamps.add(count.into());
        }
        Ok(first)
    }
}

/// The error of a call to an embedded sequencer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum EmbeddedError<E: std::error::Error + 'static> {
    /// The sequencer refused the request.
    #[error(transparent)]
    Refused(E),
    /// The log failed, now or earlier; every later call that needs it fails too. Also returned for an invalid argument,
    /// in a forked process, and for a decision that finds no disk space.
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl Shared {
    /// Refuses a forked process: its copy would hand out the parent's pointers, and write over the parent's log.
    #[inline]
    fn check_process(&self) -> Result<&Shared, Failure> {
        // A guard reports a fork only once, so check a copy.
        if self.fork.clone().detected_fork() { Err(Failure::Forked) } else { Ok(self) }
    }

    fn owner(&self, label: Option<&str>) -> Owner {
        Owner { session: 0, label: label.map_or(LabelId::NONE, |label| self.core.label_id(label)) }
    }

    #[inline(always)]
    fn await_begin(&self, Admitted { begun, awaited }: Admitted) -> Result<Begun, Failure> {
        if awaited.is_some() {
            // The caller never learns the pointers, so it writes nothing.
            let pointers = (0..u64::from(begun.count)).map(|place| WritePointer(begun.first.0 + place));
            self.wait_for(awaited).inspect_err(|_| pointers.for_each(|tx| _ = self.core.abort(tx)))?;
        }
        Ok(begun)
    }

    #[cold]
    fn refuse_begin(&self, error: BeginError) -> EmbeddedError<BeginError> {
        self.monitoring.counts.begins_refused.add(1);
        EmbeddedError::Refused(error)
    }

    fn now(&self) -> SequencerTime {
        self.time_at(self.started.0.elapsed())
    }

    /// The sequencer's time when this run is `uptime` old.
    #[inline]
    fn time_at(&self, uptime: Duration) -> SequencerTime {
        self.started.1.plus_ms(uptime.as_millis() as u64)
    }

    fn note_large(&self, tx: WritePointer, changes: &ChangeSet) {
        let (limits, ids) = (self.core.limits(), changes.len());
        if LargeSets::is_large(limits, ids) {
            let mut large = self.large_sets.lock().unwrap_or_else(PoisonError::into_inner);
            large.note(limits, self.started.0.elapsed(), tx, ids);
        }
    }

    /// Becomes the log writer, waiting for the current one.
    fn lock_writer(&self) -> Result<LogWriterGuard<'_>, Failure> {
        self.check_process()?;
        let writer = LogWriterGuard::new(self, self.writer.lock());
        writer.check()?;
        Ok(writer)
    }

    /// Becomes the log writer if there is none, even after a failure of the log.
    fn try_lock_writer(&self) -> Option<LogWriterGuard<'_>> {
        match self.writer.try_lock() {
            Ok(writer) => Some(LogWriterGuard::new(self, Ok(writer))),
            Err(TryLockError::Poisoned(panicked)) => Some(LogWriterGuard::new(self, Err(panicked))),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// Becomes the log writer for one group.
    fn write_group(&self, step: Step) -> Result<(), Failure> {
        let mut writer = self.lock_writer()?;
        self.write_group_as(&mut writer, step)
    }

    fn write_group_as(&self, writer: &mut LogWriter, step: Step) -> Result<(), Failure> {
        if !self.has_log {
            let stepped = writer.step_unlogged(None);
            return self.release(writer, stepped);
        }
        if step == Step::Sync {
            self.is_writing.store(true, Ordering::Relaxed);
        }
        let stepped = writer.step(step);
        let group_commit = &writer.group_commit;
        self.is_writing.store(stepped.is_ok() && Activity::of_log(group_commit.log()).is_pending, Ordering::Relaxed);
        // Relaxed: a hint that may be one step late, which the log's reserve covers.
        self.is_out_of_space.store(group_commit.is_out_of_space(), Ordering::Relaxed);
        if group_commit.is_resting() {
            self.is_resting.store(true, Ordering::Relaxed);
        }
        self.hand_over.note_volume(group_commit.log().pace().slow_write.is_some());
        if step != Step::Paced && self.hand_over.is_on() {
            self.hand_over.ring();
        }
        self.release(writer, stepped)
    }

    /// Without a log, publishes what was decided by `now`, unless another thread is at it.
    #[inline]
    fn try_publish(&self, now: SequencerTime) {
        if !self.has_log
            && let Some(mut writer) = self.try_lock_writer()
            && writer.failure.is_none()
        {
            let stepped = writer.step_unlogged(Some(now));
            // A failure is kept, and the wait that follows reports it.
            _ = self.release(&mut writer, stepped);
        }
    }

    /// Shows the result of a step to other threads.
    #[inline]
    fn release(&self, writer: &mut LogWriter, stepped: Result<(), Failure>) -> Result<(), Failure> {
        let LogWriter { group_commit, failure, .. } = writer;
        if group_commit.released_to() != self.released_to.load(Ordering::Relaxed) {
            self.feeds.update(group_commit.published());
        }
        // Release, paired with the acquire in `released_to`: a thread that sees its ticket released also sees the outcome,
        // and the snapshot with its commit.
        self.released_to.store(group_commit.released_to(), Ordering::Release);
        if let Err(error) = &stepped {
            *failure = Some(error.clone());
        }
        self.advance_queues(writer);
        stepped
    }

    /// Waits until a ticket is published, as the log writer if there is none.
    #[inline]
    fn wait_for(&self, ticket: Option<Ticket>) -> Result<(), Failure> {
        ticket.filter(|ticket| !self.is_released(*ticket)).map_or(Ok(()), |ticket| self.wait_for_unreleased(ticket))
    }

    fn wait_for_unreleased(&self, ticket: Ticket) -> Result<(), Failure> {
        let is_waiting = || !self.is_released(ticket);
        let (mut spins, mut stuck_since) = (0u32, None);
        if self.is_writing.load(Ordering::Relaxed) {
            self.hand_over.note_crowded();
        }
        while is_waiting() {
            if self.hand_over.is_on() {
                self.hand_over.request(ticket);
                self.wait_queue.sleep(ticket, SLEEP_MAX, || is_waiting() && self.hand_over.is_on());
            } else if let Some(mut writer) = self.try_lock_writer() {
                writer.check()?;
                if self.spins == 0 {
                    self.wait_queue.yield_to_woken();
                }
                self.write_group_as(&mut writer, Step::Sync)?;
                let lacks_segment = !writer.group_commit.log().is_in_flight();
                drop(writer);
                // On a full disk there is no progress until the maintenance thread finds space.
                if self.is_out_of_space.load(Ordering::Relaxed) && is_waiting() {
                    // Leaving is like a lost reply: the event stays queued, in order.
                    if lacks_segment && stuck_since.get_or_insert_with(Instant::now).elapsed() >= SEGMENT_WAIT_MAX {
                        return Err(Failure::DiskFull);
                    }
                    self.wait_queue.sleep(ticket, MAINTENANCE_EVERY, is_waiting);
                }
            } else if spins < self.spins {
                spins += 1;
                if spins.is_multiple_of(YIELD_EVERY) { yield_now() } else { spin_loop() }
            } else {
                self.wait_queue
                    .sleep(ticket, SLEEP_MAX, || is_waiting() && !self.hand_over.is_on() && self.has_writer());
            }
        }
        Ok(())
    }

    /// Whether there is a log writer. The caller must hold the wait queue's lock, because the test may briefly take the
    /// writer's lock and releases it without waking any thread. A thread that lost the writer's lock to this test needs
    /// the queue's lock before it sleeps, and then checks again.
    fn has_writer(&self) -> bool {
        matches!(self.writer.try_lock(), Err(TryLockError::WouldBlock))
    }

    /// Waits until an answer is due, and looks it up if it is not known.
    fn block_on<T>(
        &self,
        due: Due<Answer<T>>,
        look_up: impl FnOnce(&Published, WritePointer) -> T,
    ) -> Result<T, Failure> {
        self.wait_for(due.ticket)?;
        Ok(match due.answer {
            Answer::Known(known) => known,
            Answer::Lookup(tx) => look_up(self.lock_writer()?.group_commit.published(), tx),
        })
    }
}

impl Progress for Shared {
    fn core(&self) -> &Arc<Sequencer> {
        &self.core
    }

    /// The status of any transaction; after a failure, from the decided state only.
    fn status(&self, tx: WritePointer) -> Status {
        match self.core.look(tx) {
            Some(decided) if decided != Status::Refused => decided,
            // Whether a refusal is durable is known to the published state alone.
            decided => {
                self.lock_writer().map_or(decided.unwrap_or(Status::Forgotten), |writer| writer.group_commit.status(tx))
            }
        }
    }

    /// Acquire, paired with the store in `release`.
    fn released_to(&self) -> u64 {
        self.released_to.load(Ordering::Acquire)
    }

    fn has_run_out_of_space(&self) -> bool {
        self.is_out_of_space.load(Ordering::Relaxed)
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if self.shared.check_process().is_err() {
            // The threads and the log are the parent's.
            return std::mem::forget((self.maintenance.take(), self.shared.clone()));
        }
        *self.shared.stopping.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.shared.stop_signal.notify_all();
        if let Some(maintenance) = self.maintenance.take() {
            let _ = maintenance.join();
        }
    }
}
