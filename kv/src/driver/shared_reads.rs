//! Lets concurrent readers share their round trips to a store. Reads of single rows share with each other, and so do
//! short scans.
//!
//! Only a few callers at a time have a *turn*, which is the right to call the store. The other callers queue, and the
//! next caller that gets a turn takes all their reads along. So a lone caller never waits, and under load the requests
//! grow while the connections stay few. If the shared call is slow or has failed, a queued caller makes a call of its
//! own, so it sees the same errors and timeouts as without sharing.
//!
//! A single scan can make a shared call fail, for example by timing out in a range with many deleted rows. So after
//! such a failure every scan is repeated alone, including that of the caller with the turn.
//!
//! A caller that has several scans of its own does not queue, and sends them together.
//!
//! **Concurrency.** A caller takes the queued reads before its call begins, so no answer is older than its read. The
//! mutex guards the queues, and is never held during a call to a store. Turns and answers travel through each caller's
//! own channel.

use std::collections::VecDeque;
use std::num::NonZero;
use std::sync::mpsc::{SendError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use seriatim_core::WritePointer;

use crate::lock;
use crate::store::partitions::{Answer, Order, Partition, Query, Read, Scanned, Store, StoreScan};
use crate::store::{PageLimits, StoreError};

/// The most shared calls for single rows that run against one store at a time.
const TURNS: usize = 2;
/// A caller with more reads than this makes a call of its own, and does not queue.
const CALLER_READS_MAX: usize = 16;
/// A scan for more rows than this makes a call of its own, and does not queue.
const SCAN_ROWS_MAX: usize = 128;
/// The same limit for the bytes that a scan accepts. A shared call thus returns no more than the largest single scan.
const SCAN_BYTES_MAX: usize = 2 << 20;
/// A queued caller that has got neither its answers nor a turn to call the store after this time makes a call of its
/// own.
const WAIT_MAX: Duration = Duration::from_millis(if cfg!(test) { 2_000 } else { 250 });

/// A kind of read that can share a call with others of its kind.
pub(super) trait Shareable: Clone {
    type Answer;
    /// A shared call takes no further queued callers along once it has this many of their reads.
    const PER_CALL_MAX: usize;
}

impl Shareable for Read {
    type Answer = Answer;
    const PER_CALL_MAX: usize = 256;
}

/// A copy of a [`StoreScan`], which another thread can take along.
#[derive(Clone)]
pub(super) struct QueuedScan {
    partitions: Vec<Partition>,
    start: Vec<u8>,
    end: Vec<u8>,
    order: Order,
    at_most: WritePointer,
    limits: PageLimits,
    bytes: usize,
}

impl QueuedScan {
    fn of(scan: &StoreScan<'_>) -> QueuedScan {
        let StoreScan { partitions, start, end, order, at_most, limits, bytes } = *scan;
        QueuedScan {
            partitions: partitions.to_vec(),
            start: start.to_vec(),
            end: end.to_vec(),
            order,
            at_most,
            limits,
            bytes,
        }
    }

    fn as_scan(&self) -> StoreScan<'_> {
        let QueuedScan { partitions, start, end, order, at_most, limits, bytes } = self;
        StoreScan { partitions, start, end, order: *order, at_most: *at_most, limits: *limits, bytes: *bytes }
    }
}

impl Shareable for QueuedScan {
    /// `None` if the scan needs a call of its own.
    type Answer = Option<Scanned>;
    const PER_CALL_MAX: usize = 7;
}

/// The readers of one process that wait to share a call to a store, for reads of the kind `R`.
pub(super) struct SharedReads<R: Shareable> {
    /// The most shared calls that run against one store at a time.
    turns_max: usize,
    /// The queue of each store, indexed by the store's number.
    queues: Mutex<Vec<Queue<R>>>,
}

struct Queue<R: Shareable> {
    /// The number of callers that now have the right to call this store.
    turns: usize,
    waiting: VecDeque<Waiter<R>>,
}

/// A queued caller, with the reads that it needs.
struct Waiter<R: Shareable> {
    reads: Vec<R>,
    sender: SyncSender<Message<R>>,
}

/// A caller whose reads another caller has taken along in a shared call.
struct Passenger<R: Shareable> {
    read_count: usize,
    sender: SyncSender<Message<R>>,
}

/// The message that ends the wait of a queued caller.
enum Message<R: Shareable> {
    /// The caller is to make the next shared call itself.
    Turn(Turn<R>),
    /// Another caller has done this caller's reads, with these results.
    Answers(Vec<R::Answer>),
}

/// The right to make a shared call to a store. Dropping a turn passes it to the next queued caller. That also happens
/// if the turn is dropped unread, with the channel of a caller that has stopped waiting.
struct Turn<R: Shareable> {
    /// The queues to which the turn returns. `None` once the turn has been passed on.
    shared: Option<Arc<SharedReads<R>>>,
    store: usize,
}

impl<R: Shareable> Drop for Turn<R> {
    fn drop(&mut self) {
        while let Some(shared) = self.shared.take() {
            let mut queues = shared.lock();
            let Some(next) = queues[self.store].waiting.pop_front() else {
                queues[self.store].turns -= 1;
                return;
            };
            drop(queues);
            let turn = Turn { shared: Some(shared), store: self.store };
            // If that caller has stopped waiting, this loop takes the turn back and tries the next caller. Dropping the
            // refused turn would do the same, but by recursion.
            if let Err(SendError(Message::Turn(mut refused))) = next.sender.send(Message::Turn(turn)) {
                self.shared = refused.shared.take();
            }
        }
    }
}

impl SharedReads<Read> {
    pub fn for_rows() -> Arc<Self> {
        Arc::new(SharedReads { turns_max: TURNS, queues: Mutex::default() })
    }

    /// Returns the answers to `reads` from the store with this number. `call` does one round trip to that store. Either
    /// this thread calls it, perhaps with the reads of other threads added, or another thread does these reads in its
    /// own call.
    pub fn read(
        self: &Arc<Self>,
        store: usize,
        reads: &[Read],
        call: impl Fn(&[Read]) -> Result<Vec<Answer>, StoreError>,
    ) -> Result<Vec<Answer>, StoreError> {
        if reads.len() > CALLER_READS_MAX || !reads.iter().all(|read| matches!(read.query, Query::Row { .. })) {
            return call(reads);
        }
        self.share(store, reads, call)
    }
}

impl SharedReads<QueuedScan> {
    /// A scan takes a store ten times as long as a single row, and a store works on one call with one processor. So a
    /// larger machine gets more turns, or sharing would limit its rate of scans.
    pub fn for_scans() -> Arc<Self> {
        let processors = thread::available_parallelism().map_or(1, NonZero::get);
        Arc::new(SharedReads { turns_max: processors.max(TURNS), queues: Mutex::default() })
    }

    /// Returns the answer to `scan` from `partitions`, which is the store with the number `store`.
    pub fn scan(
        self: &Arc<Self>,
        store: usize,
        partitions: &dyn Store,
        scan: &StoreScan<'_>,
    ) -> Result<Scanned, StoreError> {
        let is_short = scan.limits.rows <= SCAN_ROWS_MAX && scan.bytes <= SCAN_BYTES_MAX;
        if !is_short || !partitions.shares_scans() {
            return partitions.scan_partitions(scan);
        }
        let call = |all: &[QueuedScan]| match all {
            [only] => partitions.scan_partitions(&only.as_scan()).map(|scanned| vec![Some(scanned)]),
            _ => {
                let answers = partitions.scan_together(&Vec::from_iter(all.iter().map(QueuedScan::as_scan)));
                Ok(answers.unwrap_or_else(|_| vec![None; all.len()]))
            }
        };
        match self.share(store, &[QueuedScan::of(scan)], call)?.pop().flatten() {
            Some(scanned) => Ok(scanned),
            None => partitions.scan_partitions(scan),
        }
    }

    /// Returns the answers to one caller's scans, with as few round trips as the store can manage.
    pub fn scan_many(
        self: &Arc<Self>,
        store: usize,
        partitions: &dyn Store,
        scans: &[StoreScan<'_>],
    ) -> Result<Vec<Scanned>, StoreError> {
        if let [only] = scans {
            return Ok(vec![self.scan(store, partitions, only)?]);
        }
        let shared = partitions.scan_together(scans)?.into_iter().zip(scans);
        shared.map(|(scanned, scan)| scanned.map_or_else(|| partitions.scan_partitions(scan), Ok)).collect()
    }
}

impl<R: Shareable> SharedReads<R> {
    /// Gets the answers to `reads` from this thread's call of `call`, or from another thread's.
    fn share(
        self: &Arc<Self>,
        store: usize,
        reads: &[R],
        call: impl Fn(&[R]) -> Result<Vec<R::Answer>, StoreError>,
    ) -> Result<Vec<R::Answer>, StoreError> {
        let turn = match self.wait(store, reads) {
            Some(Message::Turn(turn)) => turn,
            Some(Message::Answers(answers)) => return Ok(answers),
            None => return call(reads),
        };
        let mut all = Vec::new();
        let mut passengers = Vec::new();
        let mut queues = self.lock();
        while all.len() < R::PER_CALL_MAX
            && let Some(waiter) = queues[store].waiting.pop_front()
        {
            passengers.push(Passenger { read_count: waiter.reads.len(), sender: waiter.sender });
            all.extend(waiter.reads);
        }
        drop(queues);
        if passengers.is_empty() {
            return call(reads);
        }
        all.extend_from_slice(reads);
        let answers = call(&all);
        drop(turn);
        let mut answers = match answers {
            // The corrupt row may belong to another caller's read, so this caller repeats its own reads alone.
            Err(StoreError::Corrupt { .. }) => return call(reads),
            answers => answers?.into_iter(),
        };
        for Passenger { read_count, sender } in passengers {
            let own_answers = answers.by_ref().take(read_count).collect();
            // The send fails if that caller has stopped waiting, and makes a call of its own.
            drop(sender.send(Message::Answers(own_answers)));
        }
        Ok(answers.collect())
    }

    /// Takes a free turn to call the store, or else queues until a turn or the answers arrive. Returns `None` if the
    /// wait has timed out or the shared call has failed; the caller then has to make a call of its own.
    fn wait(self: &Arc<Self>, store: usize, reads: &[R]) -> Option<Message<R>> {
        let mut queues = self.lock();
        if queues.len() <= store {
            queues.resize_with(store + 1, || Queue { turns: 0, waiting: VecDeque::new() });
        }
        if queues[store].turns < self.turns_max {
            queues[store].turns += 1;
            return Some(Message::Turn(Turn { shared: Some(Arc::clone(self)), store }));
        }
        let (sender, receiver) = sync_channel(1);
        queues[store].waiting.push_back(Waiter { reads: reads.to_vec(), sender });
        drop(queues);
        receiver.recv_timeout(WAIT_MAX).ok()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Queue<R>>> {
        lock(&self.queues)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;
    use crate::store::Page;
    use crate::store::partitions::{Confirmation, Header, Step, Wait};

    fn read(number: u8) -> [Read; 1] {
        [Read { partition: 0, query: Query::Row { row: vec![number], at_most: WritePointer::MAX, limit: 1 } }]
    }

    fn answer(read: &Read) -> Answer {
        let Query::Row { row, .. } = &read.query else { unreachable!() };
        Answer { header: None, page: Page { rows: Vec::new(), next: Some(row.clone()) } }
    }

    fn wait_until(is_reached: impl Fn() -> bool) {
        while !is_reached() {
            thread::yield_now();
        }
    }

    /// Queues five readers and then lets one of them call the store. Returns the number of reads in each call to the
    /// store, and the number of readers that got an error. With `fails`, every shared call fails.
    fn calls_of_queued(fails: bool) -> (Vec<usize>, usize) {
        let shared = &SharedReads::for_rows();
        let sizes = &Mutex::new(Vec::new());
        let call = |reads: &[Read]| {
            sizes.lock().unwrap().push(reads.len());
            if fails && reads.len() > 1 {
                Err(StoreError::refused("read", "down"))
            } else {
                Ok(reads.iter().map(answer).collect())
            }
        };
        let mut turns = Vec::from_iter((0..TURNS).map(|_| shared.wait(1, &[])));
        let start = &Barrier::new(5);
        let failures = thread::scope(|scope| {
            let reader = |number| {
                start.wait();
                shared.read(1, &read(number), call).map(|answers| assert_eq!(answers, [answer(&read(number)[0])]))
            };
            let readers = Vec::from_iter((0..5).map(|number| scope.spawn(move || reader(number))));
            wait_until(|| shared.lock()[1].waiting.len() == 5);
            turns.pop();
            readers.into_iter().filter_map(|reader| reader.join().unwrap().err()).count()
        });
        drop(turns);
        assert_eq!(shared.lock()[1].turns, 0);
        (sizes.lock().unwrap().clone(), failures)
    }

    #[test]
    fn queued_readers_share_a_call_but_not_its_failure() {
        assert_eq!(calls_of_queued(false), (vec![5], 0));
        assert_eq!(calls_of_queued(true), (vec![5, 1, 1, 1, 1], 1));
    }

    #[test]
    fn reader_goes_on_alone_while_all_turns_are_slow() {
        let shared = SharedReads::for_rows();
        let turns = Vec::from_iter((0..TURNS).map(|_| shared.wait(0, &[])));
        assert!(shared.wait(0, &read(1)).is_none());
        drop(turns);
        assert_eq!((shared.lock()[0].turns), 0);
    }

    /// A store that only scans. The `next` of each page is the scan's start, followed by the number of the call.
    #[derive(Default)]
    struct ScanStore {
        /// The number of scans in each call so far.
        calls: Mutex<Vec<usize>>,
        /// A call has its answers before it takes this lock, and returns them afterwards.
        replying: Mutex<()>,
    }

    impl ScanStore {
        /// Fails if one of the scans starts at `bad`.
        fn call(&self, scans: &[StoreScan<'_>]) -> Result<Vec<Scanned>, StoreError> {
            let mut calls = lock(&self.calls);
            calls.push(scans.len());
            let number = calls.len();
            drop(calls);
            drop(lock(&self.replying));
            if scans.iter().any(|scan| scan.start == b"bad") {
                return Err(StoreError::doubtful("read", "timed out"));
            }
            let scanned = |scan: &StoreScan<'_>| {
                let next = format!("{} {number}", String::from_utf8_lossy(scan.start));
                Scanned { headers: Vec::new(), page: Page { rows: Vec::new(), next: Some(next.into_bytes()) } }
            };
            Ok(scans.iter().map(scanned).collect())
        }
    }

    impl Store for ScanStore {
        fn scan_partitions(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
            Ok(self.call(&[*scan])?.remove(0))
        }

        fn shares_scans(&self) -> bool {
            true
        }

        /// Leaves a scan that starts at `hard` to a call of its own.
        fn scan_together(&self, scans: &[StoreScan<'_>]) -> Result<Vec<Option<Scanned>>, StoreError> {
            let answers = self.call(scans)?.into_iter().zip(scans);
            Ok(answers.map(|(scanned, scan)| (scan.start != b"hard").then_some(scanned)).collect())
        }

        fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
            unreachable!()
        }

        fn check_creation(&self) -> Result<String, StoreError> {
            unreachable!()
        }

        fn create(&self, _: &[u8], _: &[Partition], _: Header) -> Result<Vec<u8>, StoreError> {
            unreachable!()
        }

        fn location(&self) -> crate::Location {
            unreachable!()
        }

        fn row_bytes_max(&self) -> usize {
            unreachable!()
        }

        fn add(&self, _: Partition, _: Header) -> Result<Option<Header>, StoreError> {
            unreachable!()
        }

        fn read(&self, _: &[Read]) -> Result<Vec<Answer>, StoreError> {
            unreachable!()
        }

        fn apply(&self, _: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
            unreachable!()
        }

        fn replace_header(&self, _: Partition, _: Header, _: Header) -> Result<Option<Header>, StoreError> {
            unreachable!()
        }

        fn confirm(&self, _: &[Partition], _: u32, _: Wait<'_>) -> Result<Confirmation, StoreError> {
            unreachable!()
        }
    }

    fn starting_at(start: &str) -> StoreScan<'_> {
        StoreScan {
            partitions: &[0],
            start: start.as_bytes(),
            end: b"z",
            order: Order::Ascending,
            at_most: WritePointer::MAX,
            limits: PageLimits { rows: 1, versions: 1 },
            bytes: 1,
        }
    }

    #[test]
    fn scans_of_one_caller_share_a_call() {
        let store = ScanStore::default();
        let answers = SharedReads::for_scans().scan_many(0, &store, &["a", "hard", "b"].map(starting_at)).unwrap();
        let ends = Vec::from_iter(answers.into_iter().map(|scanned| scanned.page.next.unwrap()));
        assert_eq!(ends, ["a 1", "hard 2", "b 1"].map(str::as_bytes));
        assert_eq!(*lock(&store.calls), [3, 1]);
    }

    /// Scans from each of `starts` on a thread of its own, with only one turn. The first scan calls the store, and the
    /// others queue in their order while its reply is under way. Returns the `next` of each scan's page, or `error`.
    fn scan_concurrently(store: &ScanStore, starts: &[&str]) -> Vec<String> {
        let shared = &Arc::new(SharedReads::<QueuedScan> { turns_max: 1, queues: Mutex::default() });
        let scan_from = |start: &str| match shared.scan(0, store, &starting_at(start)) {
            Ok(scanned) => String::from_utf8(scanned.page.next.unwrap()).unwrap(),
            Err(_) => "error".to_owned(),
        };
        let outcomes = thread::scope(|scope| {
            let replying = lock(&store.replying);
            let mut scanners = Vec::new();
            for (queued, &start) in starts.iter().enumerate() {
                scanners.push(scope.spawn(move || scan_from(start)));
                wait_until(|| {
                    let has_called = !lock(&store.calls).is_empty();
                    has_called && shared.lock()[0].waiting.len() == queued
                });
            }
            drop(replying);
            Vec::from_iter(scanners.into_iter().map(|scanner| scanner.join().unwrap()))
        });
        assert_eq!(shared.lock()[0].turns, 0);
        outcomes
    }

    #[test]
    fn queued_scans_share_a_call_that_begins_after_them() {
        let store = ScanStore::default();
        let outcomes = scan_concurrently(&store, &["a", "a", "b", "hard", "c"]);
        assert_eq!(outcomes, ["a 1", "a 2", "b 2", "hard 3", "c 2"]);
        assert_eq!(*lock(&store.calls), [1, 4, 1]);
    }

    #[test]
    fn failing_scan_fails_no_scan_that_shares_its_call() {
        for starts in [["a", "b", "bad", "c"], ["a", "bad", "b", "c"]] {
            let outcomes = scan_concurrently(&ScanStore::default(), &starts);
            for (start, outcome) in starts.into_iter().zip(outcomes) {
                let expected = if start == "bad" { "error" } else { start };
                assert_eq!(outcome.split(' ').next(), Some(expected));
            }
        }
    }
}
