//! A process that maintains a database on a clock that the test moves.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::feed::{FeedReply, FeedRequest, FeedWrites};
use seriatim_core::{
    BeginOptions, ChangeIds, ChangeSet, CleanBound, CommitError, CommitNumber, InvalidCause, Snapshot, Status,
    StoreName, WritePointer,
};
use seriatim_kv::replication::{Io, Replicator, Settings, ready};
use seriatim_kv::store::partitions::{Answer, Confirmation, Header, Partition, Read, Scanned, Step, Store, StoreScan};
use seriatim_kv::{Begun, Coordinator, Db, Error, StoreError, Table, TransportError};

use super::bank::{Hook, Node, run_hook};
use crate::support::{Sequencer, name};

pub const HOUR: u64 = 3_600;

/// The tag of a reserved row.
pub fn tag_of(row: &[u8]) -> Option<u8> {
    row.strip_prefix(&[0xff; 8]).map(|rest| rest[0])
}

/// The world of one process that only maintains the database. Other processes commit.
pub struct Observer<S = Node> {
    pub sequencer: Arc<Sequencer>,
    pub node: S,
    pub now: Cell<Duration>,
    /// The time that a call with removals takes.
    pub removal_time: Cell<Duration>,
    /// The time that a read takes for each row that it returns.
    pub row_time: Cell<Duration>,
    /// The time after which this process's transactions expire.
    pub timeout: Cell<Duration>,
    /// Whether the sequencer has ended an expired transaction before its commit arrives.
    pub expires_before_commit: Cell<bool>,
    /// The time from which this process is ending.
    pub ends_at: Cell<Duration>,
    /// At first no commit has passed this bound, so every write becomes a version.
    pub short_bound: Cell<WritePointer>,
    /// Whether the store counts as an embedded store of this process.
    pub is_embedded: Cell<bool>,
    /// The time at which this process has last begun a transaction.
    began: Cell<Duration>,
    /// The reads of each call to the store. This sequencer keeps no history, so the store's replicas are counted all
    /// the time, and these calls are left out.
    calls: RefCell<Vec<Vec<Read>>>,
    /// The number of pieces of entries that the process has fetched from the feed.
    pub fetched: Cell<usize>,
    /// The clean bounds that the process has reported to the sequencer.
    pub reports: RefCell<Vec<WritePointer>>,
    /// What happens while the next step that removes an ordinary garbage record is on its way.
    pub before_record_goes: Hook,
}

impl Observer {
    pub fn start() -> (Observer, Replicator) {
        let node = Node::default();
        node.stop_appliers();
        Observer::start_on(node)
    }
}

impl<S: Store + Clone> Observer<S> {
    pub fn start_on(node: S) -> (Observer<S>, Replicator) {
        let observer = Observer {
            sequencer: Arc::default(),
            node,
            now: Cell::default(),
            removal_time: Cell::default(),
            row_time: Cell::default(),
            timeout: Cell::new(Duration::MAX),
            expires_before_commit: Cell::default(),
            ends_at: Cell::new(Duration::MAX),
            short_bound: Cell::default(),
            is_embedded: Cell::default(),
            began: Cell::default(),
            calls: RefCell::default(),
            fetched: Cell::default(),
            reports: RefCell::default(),
            before_record_goes: Hook::default(),
        };
        observer.other_process().init_logged_with(2).unwrap();
        let opened = ready(Replicator::open(&observer, &[name("a")], None, Settings::default()));
        (observer, opened.unwrap().unwrap())
    }

    pub fn store(&self) -> &dyn Store {
        &self.node
    }

    /// A process that commits, and ends without having written to the store.
    pub fn other_process(&self) -> Db {
        Db::sharded([(name("a"), self.node.clone())], Arc::clone(&self.sequencer))
    }

    /// Takes a turn every 10 s for this long, and returns the calls that read from the store.
    pub fn maintain_for(&self, db: &Replicator, seconds: u64) -> Vec<Vec<Read>> {
        self.calls.take();
        for _ in 0..seconds / 10 {
            self.now.set(self.now.get() + Duration::from_secs(10));
            ready(db.maintain(self)).unwrap();
        }
        self.calls.take()
    }

    /// Lets time pass at the sequencer, and ends a transaction, so that the visibility bound follows.
    pub fn pass_at_sequencer(&self, seconds: u64) {
        self.sequencer.pass_ms(1_000 * seconds);
        self.other_process().run(|tx| tx.get(&Table::new("unwritten"), b"")).unwrap();
    }
}

impl<S: Store + Clone> Io for Observer<S> {
    async fn feed(&self, request: FeedRequest) -> Result<FeedReply, Error> {
        let reply = Coordinator::feed(&*self.sequencer, request)?;
        if let FeedReply::Page(page) = &reply {
            self.fetched.set(self.fetched.get() + page.pieces.len());
        }
        Ok(reply)
    }

    async fn snapshot(&self) -> Result<Arc<Snapshot>, Error> {
        Coordinator::snapshot(&*self.sequencer).map_err(Error::Transport)
    }

    async fn clean_bound(&self) -> Result<CleanBound, Error> {
        Coordinator::clean_bound(&*self.sequencer).map_err(Error::Transport)
    }

    async fn short_bound(&self) -> Result<WritePointer, Error> {
        Ok(self.short_bound.get())
    }

    fn is_embedded(&self, _: usize) -> bool {
        self.is_embedded.get()
    }

    fn folds_promptly(&self, _: usize) -> bool {
        self.is_embedded.get()
    }

    async fn is_open(&self, _: WritePointer) -> Result<bool, Error> {
        Ok(false)
    }

    async fn is_registered(&self, _: &StoreName) -> Result<bool, Error> {
        Ok(true)
    }

    async fn manifest(&self, _: usize) -> Result<Option<Vec<u8>>, StoreError> {
        self.store().manifest()
    }

    async fn read(&self, _: usize, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        self.calls.borrow_mut().push(reads.to_vec());
        let answers = self.store().read(reads)?;
        let rows = answers.iter().map(|answer| answer.page.rows.len() as u32).sum::<u32>();
        self.now.set(self.now.get() + rows * self.row_time.get());
        Ok(answers)
    }

    async fn scan(&self, _: usize, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        self.calls.borrow_mut().push(scan.reads());
        self.store().scan_partitions(scan)
    }

    async fn apply(&self, _: usize, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        if steps.iter().any(|step| !step.removals.is_empty()) {
            self.now.set(self.now.get() + self.removal_time.get());
        }
        if steps.iter().flat_map(|step| &step.removals).any(|removal| tag_of(removal.row) == Some(b'g')) {
            run_hook(&self.before_record_goes);
        }
        self.store().apply(steps)
    }

    async fn confirm(
        &self,
        _: usize,
        of: &[Partition],
        replicas: u32,
        _: Duration,
    ) -> Result<Confirmation, StoreError> {
        self.store().confirm(of, replicas, &|| Duration::ZERO)
    }

    fn now(&self) -> Duration {
        self.now.get()
    }

    fn is_ending(&self) -> bool {
        self.now.get() >= self.ends_at.get()
    }

    async fn begin(&self) -> Result<Begun, Error> {
        self.began.set(self.now.get());
        Ok(Coordinator::begin(&*self.sequencer, BeginOptions { deferred: true, ..BeginOptions::default() })?)
    }

    async fn commit(&self, tx: WritePointer, reads: ChangeIds, writes: FeedWrites<'_>) -> Result<CommitNumber, Error> {
        self.commit_changes(tx, ChangeSet { reads, ..ChangeSet::default() }, writes).await
    }

    async fn commit_changes(
        &self,
        tx: WritePointer,
        changes: ChangeSet,
        writes: FeedWrites<'_>,
    ) -> Result<CommitNumber, Error> {
        if self.now.get() - self.began.get() > self.timeout.get() {
            // These are the two errors of a `Db`'s internal commits.
            let ended = CommitError::NotInProgress { tx, ended: Status::Invalid(InvalidCause::Expired) };
            return Err(match self.expires_before_commit.get() {
                true => Error::Transport(TransportError::new(ended, true)),
                false => CommitError::Expired { tx }.into(),
            });
        }
        Ok(Coordinator::commit_to_feed(&*self.sequencer, tx, &changes, writes.feed, writes.bytes, None).unwrap())
    }

    async fn abort(&self, tx: WritePointer) -> Result<(), Error> {
        Coordinator::abort(&*self.sequencer, tx).map(drop).map_err(Error::Transport)
    }

    async fn commit_marker(&self, _: WritePointer, _: FeedWrites<'_>) -> Result<CommitNumber, Error> {
        unreachable!()
    }

    async fn register(&self, _: &StoreName) -> Result<(), Error> {
        unreachable!()
    }

    async fn report_cleaned(&self, _: &StoreName, bound: WritePointer) -> Result<(), Error> {
        self.reports.borrow_mut().push(bound);
        Ok(())
    }

    fn unlisted(&self, _: &StoreName) -> usize {
        unreachable!()
    }

    async fn create(&self, _: usize, _: &[u8], _: &[Partition], _: Header) -> Result<Vec<u8>, StoreError> {
        unreachable!()
    }

    async fn add(&self, _: usize, _: Partition, _: Header) -> Result<Option<Header>, StoreError> {
        unreachable!()
    }

    async fn replace_header(&self, _: usize, _: Partition, _: Header, _: Header) -> Result<Option<Header>, StoreError> {
        unreachable!()
    }

    fn random(&self) -> u64 {
        unreachable!()
    }

    async fn pause(&self, _: Duration) {}
}
