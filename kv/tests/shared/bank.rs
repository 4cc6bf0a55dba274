//! A database in stores that a test can stop, fill and replace.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::WritePointer;
use seriatim_kv::store::partitions::{
    Answer, Confirmation, Header, Partition, Position, Put, Query, Read, Scanned, Step, Store, StoreScan, Wait,
};
use seriatim_kv::{Db, Location, MemoryStore, Page, PageLimits, StoreError};
use seriatim_net::{Embedded, FeedSettings};

use crate::support::accounts::sharded;
use crate::support::is_applier;
use crate::support::serving::embedded;

/// A store's address. Clones share it, and the rows behind it can be replaced.
#[derive(Clone, Default)]
pub struct Node(pub Arc<NodeState>);

#[derive(Default)]
pub struct NodeState {
    pub rows: Mutex<Arc<MemoryStore>>,
    pub is_down: AtomicBool,
    /// Background threads cannot reach it, as if every process ended before its own had run.
    pub is_down_for_appliers: AtomicBool,
    /// No replica is connected to it, so it knows of none.
    pub has_no_replica: AtomicBool,
    /// Its replica is away, so nothing is released.
    pub is_unconfirmed: AtomicBool,
    /// What the store says about that replica.
    pub why_unconfirmed: Mutex<Option<String>>,
    /// A confirmation then takes all the time that it may.
    pub waits_for_replica: AtomicBool,
    /// The confirmations that failed outside the background threads, and those that are waiting in any thread.
    pub unconfirmed_calls: AtomicUsize,
    pub waiting: AtomicUsize,
    /// The bytes of the values that reads have returned outside the background threads.
    pub bytes_read: AtomicUsize,
    /// The number of those values.
    pub versions_read: AtomicUsize,
    /// The most bytes in one call.
    pub largest_read: AtomicUsize,
    /// The calls that have read outside the background threads.
    pub read_calls: AtomicUsize,
    /// The reads outside the background threads that begin a search through all rows of a partition.
    pub searches: AtomicUsize,
    /// A scan that does not start at a row gets an empty page, which ends at the store's next row.
    pub scans_haltingly: AtomicBool,
    /// An ascending read of a range gets one row at a time.
    pub has_short_pages: AtomicBool,
    pub removals: AtomicUsize,
    pub syncs_slowly: AtomicBool,
    /// A replica that takes over just before the next confirmation.
    pub successor: Mutex<Option<Arc<MemoryStore>>>,
    /// The number of new partitions that a failover takes away again before their header is read.
    pub lost_adds: AtomicUsize,
    pub refuses_steps: AtomicBool,
    /// It refuses only the steps that apply entries.
    pub is_full: AtomicBool,
    /// Another primary, which gets the steps and the new headers.
    pub rival: Mutex<Option<Arc<MemoryStore>>>,
    /// What happens while the next new header is on its way.
    pub before_header: Hook,
    /// The same for the next read outside the background threads, and for the next step with entries from such a thread.
    pub before_read: Hook,
    pub before_background_step: Hook,
}

pub type Hook = Mutex<Option<Box<dyn FnOnce() + Send>>>;

/// Runs a hook once. It may call the store itself.
pub fn run_hook(hook: &Hook) {
    let taken = hook.lock().unwrap().take();
    taken.into_iter().for_each(|act| act());
}

impl Node {
    pub fn rows(&self) -> Result<Arc<MemoryStore>, StoreError> {
        match self.0.is_down.load(Ordering::SeqCst)
            || is_applier() && self.0.is_down_for_appliers.load(Ordering::SeqCst)
        {
            true => Err(StoreError::refused("answer", "injected")),
            false => Ok(Arc::clone(&self.0.rows.lock().unwrap())),
        }
    }

    pub fn call<T>(&self, call: impl FnOnce(&dyn Store) -> Result<T, StoreError>) -> Result<T, StoreError> {
        call(&*self.rows()?)
    }

    pub fn write<T>(&self, call: impl FnOnce(&dyn Store) -> Result<T, StoreError>) -> Result<T, StoreError> {
        let rival = self.0.rival.lock().unwrap().clone();
        call(&*rival.unwrap_or(self.rows()?))
    }

    /// A background thread reads at times of its own, even while the store refuses it, and would take the hook from the test.
    fn run_read_hook(&self) {
        if !is_applier() {
            run_hook(&self.0.before_read);
        }
    }

    /// Counts one call that has returned these pages.
    pub fn count_read<'a>(&self, pages: impl Iterator<Item = &'a Page>) {
        let versions = pages.flat_map(|page| &page.rows).flat_map(|row| &row.versions.newest);
        let values = Vec::from_iter(versions.filter(|_| !is_applier()).flat_map(|version| &version.value));
        let bytes = values.iter().map(|value| value.len()).sum();
        self.0.versions_read.fetch_add(values.len(), Ordering::SeqCst);
        self.0.read_calls.fetch_add(usize::from(!is_applier()), Ordering::SeqCst);
        self.0.bytes_read.fetch_add(bytes, Ordering::SeqCst);
        self.0.largest_read.fetch_max(bytes, Ordering::SeqCst);
    }

    pub fn set_down(&self, is_down: bool) {
        self.0.is_down.store(is_down, Ordering::SeqCst);
    }

    pub fn set_unconfirmed(&self, is_unconfirmed: bool) {
        self.0.is_unconfirmed.store(is_unconfirmed, Ordering::SeqCst);
    }

    pub fn stop_appliers(&self) {
        self.0.is_down_for_appliers.store(true, Ordering::SeqCst);
    }

    /// Puts other rows behind the address, and returns those that were there.
    pub fn replace(&self, rows: Arc<MemoryStore>) -> Arc<MemoryStore> {
        std::mem::replace(&mut self.0.rows.lock().unwrap(), rows)
    }

    /// A replica that stops following now.
    pub fn replica(&self) -> Arc<MemoryStore> {
        let limits = PageLimits { rows: 1 << 20, versions: 1 << 20 };
        let query =
            Query::Range { start: Vec::new(), end: vec![0xff; 16], at_most: WritePointer::MAX, limits, share: None };
        let reads: Vec<_> = (0..16).map(|partition| Read { partition, query: query.clone() }).collect();
        let answers = (0..).zip(self.call(|rows| rows.read(&reads)).unwrap());
        let held: Vec<_> = answers.filter_map(|(number, answer)| Some((number, answer.header?, answer.page))).collect();
        let (replica, numbers) = (MemoryStore::new(), held.iter().map(|(number, ..)| *number).collect::<Vec<_>>());
        let empty = Header { position: Position::default(), bound: WritePointer(0), ..held[0].1 };
        replica.create(&self.manifest().unwrap().unwrap(), &numbers, empty).unwrap();
        for (partition, Header { timeline, position, bound, .. }, page) in held {
            assert_eq!(page.next, None);
            let versions =
                page.rows.iter().flat_map(|row| row.versions.newest.iter().map(|version| (&row.row, version)));
            let puts = versions.map(|(row, it)| Put { row, version: it.pointer, value: it.value.as_deref() }).collect();
            let step = Step {
                partition,
                timeline,
                from: empty.position,
                to: position,
                puts,
                overwrites: vec![],
                removals: vec![],
                bound,
            };
            replica.apply(&[step]).unwrap();
        }
        Arc::new(replica)
    }
}

impl Store for Node {
    fn location(&self) -> Location {
        Location::At(format!("{:p}", self.0))
    }

    fn row_bytes_max(&self) -> usize {
        usize::MAX
    }

    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.call(|rows| rows.manifest())
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        self.call(|rows| rows.check_creation())
    }

    fn create(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<Vec<u8>, StoreError> {
        self.call(|rows| rows.create(manifest, partitions, header))
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        if self.0.lost_adds.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_ok() {
            return Ok(None);
        }
        self.call(|rows| rows.add(partition, header))
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        self.run_read_hook();
        let mut answers = self.call(|rows| rows.read(reads))?;
        for Answer { page, .. } in &mut answers {
            if self.0.has_short_pages.load(Ordering::SeqCst) && page.rows.len() > 1 {
                page.next = page.rows.drain(1..).next().map(|second| second.row);
            }
        }
        let is_search = |read: &&Read| match &read.query {
            Query::Range { start, end, .. } => start.is_empty() && end[..] == [0xff; 9],
            _ => false,
        };
        if !is_applier() {
            self.0.searches.fetch_add(reads.iter().filter(is_search).count(), Ordering::SeqCst);
        }
        self.count_read(answers.iter().map(|answer| &answer.page));
        Ok(answers)
    }

    fn scan_partitions(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        self.run_read_hook();
        let mut scanned = self.call(|rows| rows.scan_partitions(scan))?;
        if self.0.scans_haltingly.load(Ordering::SeqCst)
            && let Some(first) = scanned.page.rows.first()
            && !scan.order.begins_at(scan.start..scan.end, &first.row)
        {
            scanned.page = Page { rows: Vec::new(), next: Some(scan.order.bound_before(first.row.clone())) };
        }
        self.count_read([&scanned.page].into_iter());
        Ok(scanned)
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        let has_entries = steps.iter().any(|step| step.from < step.to);
        if has_entries && is_applier() {
            run_hook(&self.0.before_background_step);
        }
        let lacks_room = has_entries && self.0.is_full.load(Ordering::SeqCst);
        if lacks_room || self.0.refuses_steps.load(Ordering::SeqCst) {
            return Err(StoreError::refused("write", "injected"));
        }
        self.0.removals.fetch_add(steps.iter().map(|step| step.removals.len()).sum(), Ordering::SeqCst);
        self.write(|rows| rows.apply(steps))
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        run_hook(&self.0.before_header);
        self.write(|rows| rows.replace_header(partition, old, new))
    }

    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError> {
        if let Some(successor) = self.0.successor.lock().unwrap().take() {
            self.replace(successor);
        }
        if self.0.has_no_replica.load(Ordering::SeqCst) {
            return self.call(|rows| rows.confirm(partitions, replicas, wait));
        }
        let confirmed = u32::from(!self.0.is_unconfirmed.load(Ordering::SeqCst));
        self.0.unconfirmed_calls.fetch_add(usize::from(confirmed == 0 && !is_applier()), Ordering::SeqCst);
        if confirmed == 0 && self.0.waits_for_replica.load(Ordering::SeqCst) {
            let began = Instant::now();
            self.0.waiting.fetch_add(1, Ordering::SeqCst);
            while began.elapsed() < wait() {
                thread::sleep(Duration::from_millis(10));
            }
            self.0.waiting.fetch_sub(1, Ordering::SeqCst);
        }
        Ok(Confirmation { replicas: 1, confirmed, ..self.call(|rows| rows.confirm(partitions, replicas, wait))? })
    }

    fn why_unconfirmed(&self) -> Option<String> {
        self.0.why_unconfirmed.lock().unwrap().clone()
    }

    fn syncs_slowly(&self) -> bool {
        self.0.syncs_slowly.load(Ordering::SeqCst)
    }
}

/// A database in the stores `a` and `b`.
pub struct Bank {
    pub sequencer: Embedded,
    pub a: Node,
    pub b: Node,
}

impl Bank {
    pub fn new() -> Bank {
        Bank::on(embedded())
    }

    /// Stores that have no database yet.
    pub fn empty() -> Bank {
        Bank { sequencer: embedded(), a: Node::default(), b: Node::default() }
    }

    pub fn on(sequencer: Embedded) -> Bank {
        let bank = Bank { sequencer, a: Node::default(), b: Node::default() };
        bank.open().init_logged().unwrap();
        bank
    }

    pub fn stop_appliers(&self) {
        self.a.stop_appliers();
        self.b.stop_appliers();
    }

    pub fn limit_tail(&self, bytes: u64) {
        let mut settings = FeedSettings::default();
        settings.tail_bytes_max = bytes;
        self.sequencer.set_feed_settings(settings).unwrap();
    }

    /// As a new process opens it.
    pub fn open(&self) -> Db {
        sharded(&self.sequencer, &[("a", &self.a), ("b", &self.b)])
    }
}

/// The size of the feed's tail.
pub fn tail_bytes(db: &Db) -> u64 {
    db.feed_report().unwrap().feed.bytes
}

/// The number of partitions in each store.
pub fn shares(db: &Db) -> Vec<(String, usize)> {
    let report = db.feed_report().unwrap();
    assert!(report.is_sound(), "{report:?}");
    report.stores.iter().map(|store| (store.name.to_string(), store.partitions.len())).collect()
}
