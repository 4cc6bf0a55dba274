//! The transactions that a table server runs for its remote clients. Not a stable API.
//!
//! A local transaction is a closure that keeps one thread from its begin to its commit. A remote transaction arrives as
//! separate requests, and a server has too many of them to give each a thread. Here a transaction is therefore only
//! data, without a thread, between two requests, and many transactions begin or commit in one round trip to the
//! sequencer.
//!
//! The server wraps its database in a [`Host`]. [`Host::begin_all`] returns a [`Held`] for each new transaction. A
//! `Held` owns an ordinary [`Tx`](crate::Tx), so remote and local programs follow the same rules.
//! [`Host::commit_all`] ends the transactions. The client does the retries, and a [`Run`] carries the history of
//! conflicts from one attempt to the next. A read outside a transaction needs only a snapshot, a [`SingleRead`].
//!
//! In a database, each read is first tried from memory, which never waits. [`Host::fetch`] then reads the rows
//! that many requests have missed from a store together. Only what is large or rare needs a thread of its own.
//!
//! Changes to what a remote request does to its transaction, to the size of its result, and to how the server finds out
//! whether it still reaches the sequencer and the stores belong here. Connections, threads, batching and the server's
//! limits are in the crate `seriatim-tables`. Rules that hold for local transactions too are in `tx/` and `rows/`.
//!
//! | file | job |
//! |---|---|
//! | `hosted.rs` | begins, commits, the probe of the sequencer, and periodic maintenance |
//! | `hosted/run.rs` | the conflicts of a remote client's attempts at one transaction, and the queue of its next attempt |
//! | `hosted/held.rs` | one open transaction, with its reads and writes |
//! | `hosted/query.rs`, `hosted/cursor.rs` | reads of several tables and range deletes in one request; the cursors of pages |
//! | `hosted/query/ahead.rs`, `hosted/part_ahead.rs` | reads the parts of a query from the stores together; keeps each part's result |
//! | `hosted/manage.rs` | creates, empties and drops a table |
//! | `hosted/idempotency.rs` | idempotency keys |
//! | `hosted/numbers.rs` | finds the totals and the numbers of appends for a commit whose reply was lost |
//! | `hosted/jobs.rs`, `hosted/jobs/` | runs the rules of job queues, in clients' transactions and for waiting workers |
//! | `hosted/audience.rs` | the part of the feed that a consumer has selected and may read |
//! | `hosted/consumer.rs` | consumers whose position commits with their effects, and their first copy |
//! | `hosted/rebuilt.rs` | refuses the writes of a consumer that its rebuild would repeat |
//! | `hosted/single.rs` | reads without a transaction |
//! | `hosted/spare.rs` | begins a transaction with a commit, for the next one, and keeps its age from shortening a time to live |
//! | `hosted/read_only.rs` | transactions that can only read, while the sequencer's log has no space |
//! | `hosted/preparation.rs` | fetches the commits that a new transaction needs for reads from memory |
//! | `hosted/memory.rs` | answers reads from memory, and keeps the rows that a request has missed |
//! | `hosted/counters.rs` | answers reads of counters from memory |
//! | `hosted/kinds.rs` | guesses at table kinds (plain, counters, expiring), for a database without a catalog |
//! | `hosted/sizes.rs` | counts or estimates the rows and bytes of a table; recognises a queue, and finds its oldest due job |
//! | `hosted/store_calls.rs` | calls the stores on behalf of an operator's command |
//! | `hosted/timeout_margin.rs` | lengthens a short timeout at the sequencer, so that the server can abort in time |
//! | `hosted/watch.rs` | decides whether the server reaches enough of its stores to be ready |

mod audience;
mod consumer;
mod counters;
mod cursor;
mod held;
mod idempotency;
mod jobs;
mod kinds;
mod manage;
mod memory;
mod numbers;
mod part_ahead;
mod preparation;
mod query;
mod read_only;
mod rebuilt;
mod run;
mod single;
mod sizes;
mod spare;
mod store_calls;
mod timeout_margin;
mod watch;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use seriatim_core::feed::{FeedError, FeedPosition, Follow};
use seriatim_core::{
    BeginError, BeginOptions, CommitError, CommitNumber, Full, Isolation, Status, StoreName, WritePointer,
};
use seriatim_wire::SequencerId;
use seriatim_wire::tables::Keys;

pub use self::audience::{Audience, FeedRights};
use self::consumer::Consumers;
pub use self::consumer::{ConsumerWork, HOLDER_SUFFIX, WorkRequest, has_lost_position};
pub use self::counters::RecalledCounters;
pub use self::held::{Held, Patience};
pub use self::idempotency::{KeyOwner, Lookup};
pub use self::jobs::FailureCounts;
use self::jobs::Queues;
use self::kinds::KnownKinds;
use self::memory::Memory;
pub use self::memory::{Misses, ReadContext, Recalled};
use self::read_only::{ReadOnlyIds, is_read_only};
pub use self::run::{Run, Turn};
pub use self::single::SingleRead;
pub use self::sizes::{Accuracy, QueueSize, TableContent, TableSize};
pub use self::spare::Spares;
use self::timeout_margin::TimeoutMargin;
pub use self::watch::{Reach, StoreTrouble, StoreWatch, Usage};
use crate::admin::transfer;
use crate::commit::retry::RetryPolicy;
use crate::db::Db;
use crate::driver::Driver;
pub use crate::driver::Postponed;
use crate::driver::finish::End;
use crate::driver::{Setback, ToCommit};
use crate::error::Error;
use crate::error::Mismatch;
use crate::follower;
use crate::follower::Follower;
use crate::identity::served_id;
pub use crate::rows::internal::{ORDER, is_internal_table};
use crate::rows::row::Table;
use crate::sequencer::{BeginFailure, TransportError};
use crate::sequencer::{Coordinator, DEFERRED};
pub use crate::store::calls::encoding::Unreadable;
use crate::tx::attempt::Beginning;
use crate::tx::decide;
pub use crate::tx::decide::round::{Decided, Lost, Member};

/// A smaller pointer would be from the first second of 1970, so no sequencer issues such a pointer.
const ISSUED_POINTER_MIN: u64 = 1_000_000_000;

/// A database, with the calls that a table server needs to run transactions for remote clients.
pub struct Host {
    db: Db,
    id: SequencerId,
    consumers: Consumers,
    kinds: KnownKinds,
    queues: Queues,
    /// Whether the sequencer runs in this process, so that a snapshot takes no waiting.
    has_local_sequencer: bool,
    /// Set when a request has failed in a way that a full disk at the sequencer may have caused, and cleared when
    /// [`Host::probe`] succeeds with a begin. Accesses are relaxed, because the flag only asks for that check.
    lacks_space: AtomicBool,
    read_only_ids: ReadOnlyIds,
    timeout_margin: TimeoutMargin,
}

/// The options with which a remote client begins a transaction.
#[derive(Clone, Debug, Default)]
pub struct Start {
    /// The isolation level, as in [`crate::RunOptions`].
    pub isolation: Isolation,
    /// The transaction's timeout in milliseconds, as in [`crate::RunOptions`]. `None` means the default.
    pub timeout_ms: Option<u64>,
    /// The name by which operators and conflict errors identify the transaction, as with [`Db::with_label`].
    pub label: Option<Arc<str>>,
}

/// The results of [`Host::commit_all`].
pub struct Committed<'h> {
    /// The commit number of each transaction, in their order. A transaction without writes gets the number 0.
    pub outcomes: Vec<Result<CommitNumber, Error>>,
    /// The commits that need [`Host::commit_postponed`], each with its index. Their outcomes above have no meaning.
    pub postponed: Vec<(usize, Box<Postponed<'h>>)>,
}

/// Whether an error says that the sequencer has an older state than it has already shown to this process, as after a
/// restore from a backup. The sequencer's client library refuses such a sequencer for good, so only a new process can
/// go on.
pub fn has_gone_back(error: &Error) -> bool {
    match error {
        #[cfg(feature = "client")]
        Error::Transport(transport) => {
            use seriatim_client::{Cause, Error, ProtocolError};
            let Some(Error::Lost(Cause::Protocol(broken)) | Error::Connect { cause: Cause::Protocol(broken), .. }) =
                transport.source.downcast_ref()
            else {
                return false;
            };
            matches!(broken, ProtocolError::SnapshotWentBack { .. } | ProtocolError::PointerWentBack { .. })
        }
        _ => false,
    }
}

/// The policy of a commit that reports its doubt at once. The client then asks for the outcome.
fn never_settling() -> RetryPolicy {
    RetryPolicy { settle_for: Duration::ZERO, ..RetryPolicy::default() }
}

impl Host {
    /// Prepares the database for remote transactions, and creates it if the stores are empty. Fails if the sequencer does
    /// not answer or does not match the stores. A table server has to start even while a store is down, so the call does
    /// not verify that all stores answer.
    pub fn new(db: Db) -> Result<Host, Error> {
        let driver = db.backend().find_or_create()?;
        db.check_snapshot()?;
        // If this fails, `maintain` repeats it, and requests ask the stores for table kinds until then.
        drop(driver.keep_catalog());
        // Only a rebuild after the loss of all stores needs this record, and it can be told the number instead.
        drop(driver.record_partitions());
        let id = served_id(driver.sequencer().id(), driver.identity()?.database);
        let has_local_sequencer = driver.sequencer().is_local();
        Ok(Host {
            db,
            id,
            consumers: Consumers::default(),
            kinds: KnownKinds::default(),
            has_local_sequencer,
            lacks_space: false.into(),
            read_only_ids: ReadOnlyIds::new(),
            timeout_margin: TimeoutMargin::default(),
            queues: Queues::new(),
        })
    }

    /// The database on which this host runs the remote clients' transactions.
    pub fn db(&self) -> &Db {
        &self.db
    }

    /// An ID that all table servers of this database share, and servers of other databases do not. It combines the
    /// sequencer's ID with the database's.
    pub fn id(&self) -> SequencerId {
        self.id
    }

    /// Whether the sequencer and the store run inside this process. They then do not recover from a failure until the
    /// process is restarted.
    pub fn is_embedded(&self) -> bool {
        self.db.stores().owns_sequencer
    }

    /// Whether the database has a store outside this process. An embedded database may have moved to such stores.
    pub fn has_external_stores(&self) -> bool {
        !self.is_embedded() || self.driver().has_further_stores()
    }

    /// The reason why the store inside this process accepts no more writes, if it has failed. Commits do not show that
    /// failure at first: they succeed until the sequencer's buffer of unapplied writes (the tail) is full.
    pub fn embedded_failure(&self) -> Option<&str> {
        let driver = self.driver();
        driver.store_failure().filter(|_| self.is_embedded())
    }

    /// The database's sequencer, if it runs inside this process.
    #[cfg(feature = "embedded")]
    pub fn embedded_sequencer(&self) -> Option<&seriatim_engine::Embedded> {
        self.sequencer().embedded()
    }

    /// The database's client of its sequencer, if that is a server or a cluster.
    #[cfg(feature = "client")]
    pub fn sequencer_client(&self) -> Option<&seriatim_client::Client> {
        self.sequencer().client()
    }

    #[inline]
    fn driver(&self) -> &Driver {
        self.db.backend().opened().expect("`Host::new` has opened the database")
    }

    #[inline]
    fn sequencer(&self) -> &dyn Coordinator {
        &*self.db.backend().coordinator
    }

    /// Fails unless the sequencer answers. If an earlier error suggests that the sequencer's disk is full, it also
    /// fails unless a transaction can begin.
    pub fn probe(&self) -> Result<(), Error> {
        self.db.backend().coordinator.clean_bound().map_err(Error::Transport)?;
        // The threads that also follow the feed may be waiting for a store. A failure here says nothing new about the
        // sequencer, and those threads report it.
        drop(self.driver().follow_feed());
        if self.lacks_space.load(Ordering::Relaxed) {
            self.begin_unqueued(&Start::default())?;
            self.lacks_space.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Makes the next [`Host::probe`] check for disk space, if a full disk at the sequencer may have caused this error.
    /// Transport errors count too, because a sequencer server reports a full disk as a failed request.
    /// A lost partition is remembered too, for [`rebuild::take_suspicion`](crate::admin::rebuild::take_suspicion).
    pub fn note_error(&self, error: &Error) {
        self.db.stores().losses.note(error);
        if let Error::Transport(_)
        | Error::Begin(BeginError::Overloaded(Full::Disk))
        | Error::Refused(CommitError::Overloaded(Full::Disk))
        | Error::Feed(FeedError::Overloaded(Full::Disk)) = error
        {
            self.lacks_space.store(true, Ordering::Relaxed);
        }
    }

    /// Does the work that other clients of the database may have left undone: applies their commits to the stores,
    /// and removes old versions. The table server calls this every few seconds.
    pub fn maintain(&self) -> Result<(), Error> {
        self.kinds.age();
        self.consumers.forget_unused();
        self.driver().keep_up();
        self.driver().keep_catalog()?;
        self.forget_unused_queues();
        self.sweep_job_records()
    }

    /// Whether another attempt may succeed after this error.
    pub fn is_retryable(&self, error: &Error) -> bool {
        // A wrong table kind is final for a local program, but not here. The server has only guessed the table kind,
        // and the next attempt uses the table kind that is stored by then.
        error.is_retryable() || matches!(error.mismatch(), Some(Mismatch::TableKind { .. }))
    }

    /// Lists the tables. While partitions are lost, the list lacks the rare tables without a stored kind, because only
    /// a search of all partitions finds those.
    pub fn tables(&self) -> Result<Vec<Table>, Error> {
        match transfer::all_tables(&self.db) {
            Err(loss) if self.db.stores().losses.excuse(&loss) => {
                self.note_error(&loss);
                self.db.tables()
            }
            listed => listed,
        }
    }

    /// Whether the error reports a missing partition or damaged rows that this server is about to rebuild by itself, so that the client
    /// should ask again shortly.
    pub fn may_heal(&self, error: &Error) -> bool {
        self.db.stores().losses.may_heal(error)
    }

    /// Translates a remote client's options into the form with which a local transaction begins.
    fn beginning<'h, 's>(&'h self, start: &'s Start) -> Beginning<'h, 's> {
        let with_margin = |timeout_ms| self.timeout_margin.add_to(timeout_ms);
        let timeout_ms = start.timeout_ms.map(with_margin);
        Beginning {
            backend: self.db.backend(),
            driver: self.driver(),
            options: BeginOptions { timeout_ms, ..DEFERRED },
            timeout_ms: start.timeout_ms,
            label: start.label.as_deref(),
        }
    }

    /// Begins the next attempt at a transaction. If `run`, the history of its attempts, names a contended key, this
    /// waits for a turn in that key's queue at the sequencer. On a full disk the transaction can only read.
    pub fn begin(&self, start: &Start, run: &mut Run) -> Result<Held<'_>, Error> {
        self.begin_at_sequencer(start, run).or_else(|refusal| self.begin_read_only(start, refusal))
    }

    fn begin_at_sequencer(&self, start: &Start, run: &mut Run) -> Result<Held<'_>, Error> {
        let mut begin = || self.beginning(start).begin(&mut run.contest, None);
        let begun = match begin() {
            Err(Error::Begin(BeginError::TimeoutTooLong { max_ms, .. })) => {
                self.timeout_margin.limit_to(max_ms);
                begin()?
            }
            begun => begun?,
        };
        let mut held = Held::new(self, begun, start.isolation);
        Held::prepare_reads([&mut held].into_iter());
        Ok(held)
    }

    /// Begins a single transaction that has no history of conflicts, and so does not wait in the queue of a contended
    /// key. Fails on a full disk.
    fn begin_unqueued(&self, start: &Start) -> Result<Held<'_>, Error> {
        self.begin_at_sequencer(start, &mut Run::default())
    }

    /// Begins several transactions in one round trip to the sequencer. None of them waits in the queue of a hot key.
    /// The results are in the order of `starts`.
    pub fn begin_all(&self, starts: &[Start]) -> Vec<Result<Box<Held<'_>>, Error>> {
        if starts.is_empty() {
            return Vec::new();
        }
        let requests: Vec<_> =
            starts.iter().map(|start| (self.beginning(start).options, start.label.clone())).collect();
        let sent_at = Instant::now();
        let answers = self.sequencer().begin_all(&requests);
        let transactions = starts.iter().zip(answers).map(|(start, answer)| {
            let begun = match answer {
                Ok(begun) => begun,
                // The margin may be the cause, which a single begin finds out.
                Err(BeginFailure::Refused(BeginError::TimeoutTooLong { .. })) => {
                    return self.begin_unqueued(start).map(Box::new);
                }
                Err(refusal) => return self.begin_read_only(start, refusal.into()).map(Box::new),
            };
            let is_queued = false;
            let begun = self.beginning(start).start(begun, sent_at, is_queued)?;
            Ok(Box::new(Held::new(self, begun, start.isolation)))
        });
        let mut transactions: Vec<_> = transactions.collect();
        Held::prepare_reads(transactions.iter_mut().flatten().map(Box::as_mut));
        transactions
    }

    /// Whether a read of these keys outside a transaction can probably do without a transaction. Never waits.
    pub fn suits_single_read(&self, Keys { table, keys }: &Keys<'_>) -> bool {
        let driver = self.driver();
        if keys.len() > memory::KEYS_MAX {
            return false;
        }
        // With a local sequencer, a failed try costs no more than the check below, which only saves a round trip.
        if self.has_local_sequencer {
            return true;
        }
        let Some(mirror) = driver.lock_mirror(false) else { return true };
        mirror.catalog().and_then(|catalog| catalog.get(table)).is_some_and(|known| !known.table.expires())
    }

    /// Takes a snapshot for a single read, if that needs no waiting. `arrived` is the time at which the request was read.
    pub fn single_read_at_once(&self, arrived: Instant) -> Option<SingleRead<'_>> {
        let driver = self.driver();
        if !self.has_local_sequencer {
            return None;
        }
        let coordinator = &self.db.backend().coordinator;
        let memory = Memory::at(driver, coordinator.snapshot().ok()?, false)?;
        Some(SingleRead { memory, taken: arrived, age_max: coordinator.snapshot_age_max() })
    }

    /// Takes one snapshot for all single reads whose requests have arrived, and may wait for the sequencer. Returns
    /// `None` if these reads need transactions.
    pub fn single_read(&self) -> Result<Option<SingleRead<'_>>, Error> {
        let driver = self.driver();
        let coordinator = &self.db.backend().coordinator;
        let taken = Instant::now();
        let snapshot = driver.admitted_snapshot(taken)?;
        driver.prepare_reads(&snapshot);
        let age_max = coordinator.snapshot_age_max();
        Ok(Memory::at(driver, snapshot, true).map(|memory| SingleRead { memory, taken, age_max }))
    }

    /// Reads the rows that any of these requests has missed in the cache and needs from `store`, in one call to that
    /// store. An error concerns all the requests.
    pub fn fetch(&self, store: usize, all: &mut [&mut Misses]) -> Result<(), Error> {
        Misses::fetch_all(self.db.backend().existing("read from memory")?, store, all)
    }

    /// Commits transactions.
    ///
    /// If every transaction [can share](Held::can_share_commit) a round trip to the sequencer and has no conditions, all go in
    /// one round trip. Otherwise they commit one after the other. This call does not wait to resolve a commit in doubt: use
    /// [`Host::settle`] for that. The `spares` begin only in a shared round trip.
    pub fn commit_all<'h>(&'h self, all: Vec<(Box<Held<'h>>, &mut Run)>, spares: &mut Spares) -> Committed<'h> {
        let can_share = all.iter().all(|(held, _)| held.can_share_commit() && !held.has_conditions());
        let mut postponed = Vec::new();
        let ends: Vec<Result<End, Error>> = if can_share && !all.is_empty() {
            let (all, mut runs): (Vec<_>, Vec<_>) = all.into_iter().unzip();
            let commits = all.into_iter().zip(&mut runs).map(|(held, run)| run.prepare_commit(held));
            let mut lost = Vec::new();
            let ends = self.driver().commit_all(commits, &mut spares.chained, |index, setback| match setback {
                Setback::Lost(touched) => lost.push((index, touched)),
                Setback::Postponed(commit) => postponed.push((index, commit)),
                Setback::Stale(_) => unreachable!("these commits have no basis"),
            });
            for (index, touched) in lost {
                runs[index].failed_commit = Some(touched);
            }
            ends
        } else {
            let commit_alone = |(held, run): (Box<Held<'_>>, &mut Run)| {
                if held.tx.has_writes() {
                    held.check_can_commit()?;
                }
                let ToCommit { open, snapshot, mut touched, .. } = run.prepare_commit(held);
                let decided = match touched.conditions {
                    Some(_) => decide::alone(self.beginning(&Start::default()), &open, &snapshot, &mut touched),
                    None => Ok(()),
                };
                let end = decided.and_then(|()| self.driver().commit(open, &snapshot, &mut touched, &never_settling()));
                run.failed_commit = end.is_err().then_some(touched);
                end
            };
            all.into_iter().map(commit_alone).collect()
        };
        Committed { outcomes: ends.into_iter().map(|end| Ok(end?.csn.unwrap_or_default())).collect(), postponed }
    }

    /// Decides the conditions of transactions together, and commits those that pass. Returns the results in the same order. A
    /// transaction becomes a member by [`Run::member`]. May wait for the stores.
    pub fn decide_all<'h>(&'h self, members: Vec<Member<'h>>, spares: &mut Spares) -> Vec<Decided<'h>> {
        decide::round::run(self.beginning(&Start::default()), members, &mut spares.chained)
    }

    /// Finishes a commit that [`Host::commit_all`] has postponed. It may read all of the feed since the transaction's snapshot.
    pub fn commit_postponed(&self, commit: Box<Postponed<'_>>, run: &mut Run) -> Result<CommitNumber, Error> {
        let (end, touched) =
            self.db.backend().existing("validate a commit")?.commit_postponed(*commit, &never_settling());
        run.failed_commit = end.is_err().then_some(touched);
        Ok(end?.csn.unwrap_or_default())
    }

    /// Asks the sequencer for the status of a transaction, to resolve a commit in doubt. With `may_end`, a transaction
    /// that is still open is ended first, if the sequencer permits that.
    pub fn settle(&self, tx: WritePointer, may_end: bool) -> Result<Status, TransportError> {
        if is_read_only(tx) {
            return Ok(Status::Refused);
        }
        match self.sequencer().status(tx)? {
            open @ (Status::Open | Status::Deciding) if may_end => {
                Ok(self.db.backend().coordinator.settle(tx).unwrap_or(open))
            }
            status => Ok(status),
        }
    }

    /// Rebuilds a follower of the change feed from the [cursor](Follower::cursor) that a client has sent back. Returns
    /// `None` if the bytes are not a valid cursor. `holder` is the name under which the sequencer keeps entries for
    /// this consumer.
    pub fn follower(&self, holder: Option<StoreName>, cursor: &[u8]) -> Result<Option<Follower>, Error> {
        Ok(Follower::at_cursor(self.db.clone(), self.db.feed("follow the feed")?, holder, cursor))
    }

    /// A follower without a holder that goes on after `position`.
    pub fn follower_after(&self, position: FeedPosition) -> Result<Follower, Error> {
        Follower::after(self.db.clone(), position)
    }

    /// The position in the feed of a commit that this server has just made.
    pub fn position_of(&self, csn: CommitNumber) -> FeedPosition {
        self.marked(self.driver().position_of(csn))
    }

    /// A position as clients get it, with the mark of the run that has made its commit.
    pub fn marked(&self, position: FeedPosition) -> FeedPosition {
        self.db.marked(position)
    }

    /// The position in the feed of a commit whose outcome the sequencer has just reported. This server may have had no
    /// snapshot since a restore of the sequencer, so the call asks for the feed's timeline.
    pub fn position_of_settled(&self, csn: CommitNumber) -> Result<FeedPosition, Error> {
        let end = follower::end(self.db.stores().sequencer(), self.db.feed("find a commit's position")?)?;
        Ok(self.marked(FeedPosition { csn, ..end }))
    }

    /// The committed value of a key, and the position in the feed as of which the key has that value.
    pub fn value_and_position(&self, table: &str, key: &[u8]) -> Result<(Option<Vec<u8>>, FeedPosition), Error> {
        let driver = self.db.backend().existing("wait for a change")?;
        let held = self.begin(&Start::default(), &mut Run::default())?;
        let value = held.read(table, |tx, known| tx.get(&known.table, key))?;
        Ok((value, driver.position_of(held.csn())))
    }

    /// Begins a transaction in which a consumer can copy the tables, and moves the follower to that transaction's
    /// snapshot. This is [`Follower::first_copy`] for a remote client, which reads through a transaction instead of a
    /// view.
    pub fn first_copy(&self, follower: &mut Follower, start: &Start) -> Result<Held<'_>, Error> {
        follower.first_copy_by(|_| {
            let held = self.begin_unqueued(start)?;
            Ok((held.csn(), held))
        })
    }

    /// Waits for at most `wait` until the change feed has an entry after a position. Returns false only if there is
    /// certainly no such entry. After an error it returns true, so that the caller reads the feed and meets the error
    /// itself.
    pub fn await_entry(&self, after: FeedPosition, wait: Duration) -> bool {
        let Ok(feed) = self.db.feed("follow the feed") else { return true };
        let wait_ms = wait.as_millis() as u32;
        let follow = Follow { feed, after: Some(after), skip: 0, needs: None, wait_ms, bytes_max: 1 };
        match follower::page(self.db.stores().sequencer(), follow) {
            Ok(page) => !seriatim_core::is_same_timeline(page.timeline, after.timeline) || page.last > after.csn,
            Err(_) => true,
        }
    }
}
