//! A process that maintains a database on a clock that the test moves.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::feed::{FeedReply, FeedRequest, FeedWrites};
use seriatim_core::{ChangeIds, CleanBound, CommitNumber, Snapshot, StoreName, WritePointer};
use seriatim_kv::logged::{Io, Logged, Settings, ready};
use seriatim_kv::store::partitions::{Answer, Confirmation, Header, Layout, Partition, Partitions, Read, Step};
use seriatim_kv::{Begun, Coordinator, Db, Error, StoreError, Table};

use super::Node;
use crate::support::{Sequencer, name};

pub const HOUR: u64 = 3_600;

/// The world of one process that only maintains the database. Other processes commit.
pub struct Observer {
    pub sequencer: Arc<Sequencer>,
    pub node: Node,
    pub now: Cell<Duration>,
    /// The time that a call with removals takes.
    pub removal_time: Cell<Duration>,
    /// The reads of each call to the store. This sequencer keeps no history, so the store's replicas are counted all
    /// the time, and these calls are left out.
    calls: RefCell<Vec<Vec<Read>>>,
    /// The clean bounds that the process has reported to the sequencer.
    pub reports: RefCell<Vec<WritePointer>>,
}

impl Observer {
    pub fn start() -> (Observer, Logged) {
        let observer = Observer {
            sequencer: Arc::default(),
            node: Node::default(),
            now: Cell::default(),
            removal_time: Cell::default(),
            calls: RefCell::default(),
            reports: RefCell::default(),
        };
        observer.node.stop_appliers();
        observer.other_process().init_logged_with(2).unwrap();
        let opened = ready(Logged::open(&observer, &[name("a")], None, Settings::default()));
        (observer, opened.unwrap().unwrap())
    }

    /// A process that commits, and ends without having written to the store.
    pub fn other_process(&self) -> Db {
        Db::sharded([(name("a"), self.node.clone())], Arc::clone(&self.sequencer))
    }

    /// Takes a turn every 10 s for this long, and returns the calls that read from the store.
    pub fn maintain_for(&self, db: &Logged, seconds: u64) -> Vec<Vec<Read>> {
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

impl Io for Observer {
    async fn feed(&self, request: FeedRequest) -> Result<FeedReply, Error> {
        Ok(Coordinator::feed(&*self.sequencer, request)?)
    }

    async fn snapshot(&self) -> Result<Arc<Snapshot>, Error> {
        Coordinator::snapshot(&*self.sequencer).map_err(Error::Transport)
    }

    async fn clean_bound(&self) -> Result<CleanBound, Error> {
        Coordinator::clean_bound(&*self.sequencer).map_err(Error::Transport)
    }

    async fn is_registered(&self, _: &StoreName) -> Result<bool, Error> {
        Ok(true)
    }

    async fn manifest(&self, _: usize) -> Result<Option<Vec<u8>>, StoreError> {
        self.node.manifest()
    }

    async fn layout(&self, _: usize) -> Result<Option<Layout>, StoreError> {
        self.node.layout()
    }

    async fn read(&self, _: usize, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        self.calls.borrow_mut().push(reads.to_vec());
        self.node.read(reads)
    }

    async fn apply(&self, _: usize, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        if steps.iter().any(|step| !step.removals.is_empty()) {
            self.now.set(self.now.get() + self.removal_time.get());
        }
        self.node.apply(steps)
    }

    async fn confirm(
        &self,
        _: usize,
        of: &[Partition],
        replicas: u32,
        _: Duration,
    ) -> Result<Confirmation, StoreError> {
        self.node.confirm(of, replicas, &|| Duration::ZERO)
    }

    fn now(&self) -> Duration {
        self.now.get()
    }

    // The maintenance of plain tables needs none of the calls below.

    async fn begin(&self) -> Result<Begun, Error> {
        unreachable!()
    }

    async fn commit(&self, _: WritePointer, _: ChangeIds, _: FeedWrites<'_>) -> Result<CommitNumber, Error> {
        unreachable!()
    }

    async fn commit_changes(
        &self,
        _: WritePointer,
        _: seriatim_core::ChangeSet,
        _: FeedWrites<'_>,
    ) -> Result<CommitNumber, Error> {
        unreachable!()
    }

    async fn commit_marker(&self, _: WritePointer, _: FeedWrites<'_>) -> Result<CommitNumber, Error> {
        unreachable!()
    }

    async fn abort(&self, _: WritePointer) -> Result<(), Error> {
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

    async fn create(&self, _: usize, _: Layout, _: &[u8], _: &[Partition], _: Header) -> Result<Vec<u8>, StoreError> {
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
