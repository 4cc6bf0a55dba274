//! The keys of a store, in an LSM tree of `lsm-tree` whose flushes and compactions this store schedules.
//!
//! A write goes only to the *active* memtable. The sequencer's log has the same commits, so the tree needs no journal.
//! One background thread, the *worker*, *seals* the active memtable, *flushes* it to a table file, and compacts tables.
//!
//! # What a crash leaves
//!
//! All changes of a batch have one sequence number, and go to one memtable. Memtables are flushed in order, and a flush
//! or a compaction takes effect when a manifest that lists its tables is durable. So a crash leaves all batches up to
//! some point, and none after it. A *position* is one more than the sequence number of a batch.
//!
//! A failed flush or compaction changes nothing, and is tried again. Reads go on meanwhile, and so do writes until the
//! memtables are full.
//!
//! # Threads
//!
//! `lsm-tree` syncs files while it holds the lock of its list of tables. So only the worker calls the library's tree,
//! and then publishes a [`View`] for all other threads.
//!
//! | state | changed by | read by |
//! |---|---|---|
//! | the view | the worker, and the calls about losses, under `next_number` | readers, without a lock; writers, under `next_number` |
//! | the active memtable | writers, under `next_number` and its own lock | readers, under its own lock |
//! | [`Requests`] | all threads, under its mutex | all threads, under its mutex |
//!
//! A thread that waits checks its condition under the mutex of the requests. A thread that makes such a condition true
//! locks that mutex afterwards, and then notifies. No thread holds `next_number` and that mutex at once.
//!
//! | file in `tree/` | job |
//! |---|---|
//! | `view.rs` | the memtables and tables that a reader sees |
//! | `merged.rs` | reading a range of keys from a view |
//! | `failure.rs` | why a read has failed, and which tables it suspects |
//! | `requests.rs` | what other threads ask of the worker, and what the worker reports |
//! | `worker.rs` | the worker's jobs |
//! | `files.rs` | opening the library's tree, and cleaning up after a failed job |
//! | `memtable.rs` | the unflushed writes |
//! | `flush_size.rs` | the room that a flush takes |
//! | `filter.rs` | calling the worker in the middle of a compaction |
//! | `purge.rs` | freeing space without room for a compaction |
//! | `scrub.rs` | verifying the tables in the background |
//! | `schedule.rs` | choosing the next compaction, and the delay of a write |
//! | `pace.rs` | spreading a compaction over time |
//! | `output.rs` | syncing a new table while it grows |
//! | `disposal.rs` | freeing the space of deleted tables gradually |

mod disposal;
mod failure;
mod files;
mod filter;
mod flush_size;
mod memtable;
mod merged;
mod output;
mod pace;
mod purge;
mod requests;
mod schedule;
mod scrub;
pub(super) mod view;
mod worker;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use lsm_tree::{MemtableId, SeqNo, Slice, TableId};

pub(super) use self::failure::ReadFailure;
pub(super) use self::memtable::KeyChange;
use self::requests::Requests;
use self::schedule::{Admission, admission};
pub(super) use self::view::{View, value_of};
pub(super) use self::worker::FlushListener;
use self::worker::Worker;
use super::damage::loss::{Loss, Losses};
use super::memory::Sizes;
use super::rows::{Entries, KeyBounds, Rows};
use super::space::Space;
use crate::partitions::Order;
use crate::{BoxError, lock};

/// How often a thread that waits for a rewrite asks its caller whether to go on waiting.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// For how long a thread waits for a flush that lacks room. The purge that frees room reads the whole store. The thread
/// may be committing, and its client would not learn the outcome after a longer wait.
const ROOM_WAIT_MAX: Duration = Duration::from_millis(500);

pub(super) struct Tree {
    shared: Arc<Shared>,
    worker: Option<JoinHandle<()>>,
}

/// What the worker shares with all other threads.
struct Shared {
    directory: PathBuf,
    sizes: Sizes,
    space: Arc<Space>,
    view: ArcSwap<View>,
    /// How often the worker has replaced tables whose files a reader of an earlier view may miss.
    replacements: AtomicU64,
    /// The sequence number of the next batch.
    next_number: Mutex<SeqNo>,
    requests: Mutex<Requests>,
    has_changed: Condvar,
}

impl Shared {
    /// Publishes a changed copy of the view while no batch is written. Returns the earlier view.
    fn change_view(&self, change: impl FnOnce(&mut View)) -> Arc<View> {
        let _no_writer = lock(&self.next_number);
        let mut view = View::clone(&self.view.load());
        change(&mut view);
        self.view.swap(Arc::new(view))
    }

    /// Changes the requests, and wakes the threads that wait for such a change or for a new view.
    fn announce<T>(&self, change: impl FnOnce(&mut Requests) -> T) -> T {
        let result = change(&mut lock(&self.requests));
        self.has_changed.notify_all();
        result
    }

    fn wait<'a>(&self, requests: MutexGuard<'a, Requests>, time_max: Option<Duration>) -> MutexGuard<'a, Requests> {
        match time_max {
            Some(time) => self.has_changed.wait_timeout(requests, time).unwrap_or_else(PoisonError::into_inner).0,
            None => self.has_changed.wait(requests).unwrap_or_else(PoisonError::into_inner),
        }
    }

    /// Waits for a change, for a thread that has needed a flush or a compaction `since` this time. Fails instead if the
    /// flush lacks room for long.
    fn wait_for_worker<'a>(
        &self,
        requests: MutexGuard<'a, Requests>,
        since: Instant,
    ) -> io::Result<MutexGuard<'a, Requests>> {
        if requests.does_flush_lack_room && since.elapsed() >= ROOM_WAIT_MAX {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "it is freeing space: try again later"));
        }
        Ok(self.wait(requests, Some(ROOM_WAIT_MAX)))
    }
}

impl Tree {
    /// Opens the tree in the folder of a keyspace, whose manifest the caller has verified. This deletes the tables that
    /// the manifest does not list, and needs no free space.
    pub fn open(directory: &Path, sizes: Sizes, space: Arc<Space>, on_flush: FlushListener) -> Result<Tree, BoxError> {
        let worker = Worker::open(directory, sizes, space, on_flush)?;
        let shared = worker.shared();
        let worker = thread::Builder::new().name("seriatim-store".into()).spawn(move || worker.run())?;
        Ok(Tree { shared, worker: Some(worker) })
    }

    pub fn view(&self) -> arc_swap::Guard<Arc<View>> {
        self.shared.view.load()
    }

    /// The keys as they are stored, for a writer. Unlike a read of the tree itself, a read of these ignores losses.
    pub fn unchecked(&self) -> Unchecked<'_> {
        Unchecked(self)
    }

    pub fn space(&self) -> &Space {
        &self.shared.space
    }

    /// Whether the tables are probably too large for the page cache, which shares the memory with the process.
    pub fn exceeds_memory(&self) -> bool {
        self.view().tables.bytes > self.shared.sizes.machine_bytes / 2
    }

    /// Puts a batch from a journal into the memtable. This must precede all writes.
    pub fn replay(&self, number: SeqNo, batch: impl IntoIterator<Item = KeyChange>) {
        let next_number = std::mem::replace(&mut *lock(&self.shared.next_number), number);
        assert!(number >= next_number, "a replayed batch is newer than the tables and than the batches before it");
        self.insert(batch);
    }

    /// Delays a writer of this many bytes while the worker is behind. The caller must hold no lock that a reader needs.
    ///
    /// # Errors
    /// If the writer is stopped, and the last flush has failed or the next flush lacks room for long.
    pub fn admit(&self, bytes: u64) -> io::Result<()> {
        // Committing threads learn from this measurement that the volume is full.
        self.shared.space.recent();
        let mut requests = lock(&self.shared.requests);
        if requests.note_write(bytes) {
            self.shared.has_changed.notify_all();
        }
        let mut stopped_at = None;
        loop {
            match admission(&self.view(), self.shared.sizes, &requests, self.space().is_purging(), bytes) {
                Admission::After(delay) => {
                    drop(requests);
                    if !delay.is_zero() {
                        thread::sleep(delay);
                    }
                    return Ok(());
                }
                Admission::Stopped => {
                    requests.flush_result()?;
                    requests = self.shared.wait_for_worker(requests, *stopped_at.get_or_insert_with(Instant::now))?;
                }
            }
        }
    }

    /// Writes a batch that was [admitted](Tree::admit), and returns the memtable that has it. Readers may see a part of
    /// the batch meanwhile.
    ///
    /// The batch must have an insert. A compaction drops removals, so without an insert the highest sequence number in
    /// the tables could fall, which the next opening would take for lost data.
    pub fn write(&self, batch: impl IntoIterator<Item = KeyChange>) -> MemtableId {
        let memtable = self.insert(batch);
        if self.view().active.size() >= self.shared.sizes.memtable_bytes {
            self.shared.announce(|_| ());
        }
        memtable
    }

    fn insert(&self, batch: impl IntoIterator<Item = KeyChange>) -> MemtableId {
        let mut next_number = lock(&self.shared.next_number);
        let view = self.view();
        view.active.insert(*next_number, batch);
        *next_number += 1;
        view.active.id()
    }

    /// Waits until every write that has returned is durable.
    ///
    /// # Errors
    /// If an attempt to flush fails meanwhile, or the flush lacks room for long.
    pub fn flush(&self) -> io::Result<()> {
        let position = *lock(&self.shared.next_number);
        let mut requests = lock(&self.shared.requests);
        let (failures, began) = (requests.failed_flushes(), Instant::now());
        while !requests.is_flushed_to(position) {
            if requests.failed_flushes() > failures || requests.has_worker_ended() {
                requests.flush_result()?;
            }
            if requests.ask_for_flush(position) {
                self.shared.has_changed.notify_all();
            }
            requests = self.shared.wait_for_worker(requests, began)?;
        }
        Ok(())
    }

    /// Has the worker flush the writes so far, if its last flush was long ago. Does not wait for the flush.
    ///
    /// # Errors
    /// If the last flush has failed.
    pub fn flush_if_overdue(&self) -> io::Result<()> {
        let position = *lock(&self.shared.next_number);
        let mut requests = lock(&self.shared.requests);
        if requests.is_flush_overdue() && requests.ask_for_flush(position) {
            self.shared.has_changed.notify_all();
        }
        requests.flush_result()
    }

    /// Whether the worker has ended, so that no flush will succeed any more.
    pub fn has_failed_for_good(&self) -> bool {
        lock(&self.shared.requests).has_worker_ended()
    }

    /// Has the worker flush the memtable, and then rewrite all tables without the removed keys.
    pub fn begin_rewrite(&self) {
        self.shared.announce(Requests::ask_for_rewrite);
    }

    /// Whether a rewrite is under way, or the last rewrite has failed.
    pub fn is_rewrite_pointless(&self) -> bool {
        let requests = lock(&self.shared.requests);
        requests.is_rewriting() || requests.has_rewrite_failed()
    }

    /// Waits for the end of the requested rewrites, or until `is_stopping` returns true. Returns whether they have
    /// ended.
    pub fn await_rewrite(&self, is_stopping: &mut dyn FnMut() -> bool) -> bool {
        loop {
            let requests = lock(&self.shared.requests);
            let waited = self.shared.has_changed.wait_timeout_while(requests, ASK_EVERY, |it| it.is_rewriting());
            let is_rewriting = waited.unwrap_or_else(PoisonError::into_inner).0.is_rewriting();
            if !is_rewriting || is_stopping() {
                return !is_rewriting;
            }
        }
    }
}

/// The calls about [damage](super::damage).
impl Tree {
    /// A count that rises whenever tables are replaced whose files a reader of an earlier view may then miss.
    #[inline]
    pub fn replacements(&self) -> u64 {
        self.shared.replacements.load(Ordering::Acquire)
    }

    /// Has the worker examine the tables that a failed read suspects, and waits for that. `before` is the count of
    /// [replacements](Tree::replacements) before the read. Returns whether the read may succeed now.
    pub fn await_replacement(&self, suspects: &[TableId], before: u64) -> bool {
        let mut requests = lock(&self.shared.requests);
        if self.replacements() == before && requests.suspect(suspects) {
            self.shared.has_changed.notify_all();
        }
        while self.replacements() == before && requests.is_examining() {
            requests = self.shared.wait(requests, None);
        }
        self.replacements() != before
    }

    /// Has the worker examine every table, and waits for that.
    pub fn verify(&self) -> io::Result<()> {
        let ids = self.view().tables.ids();
        for id in ids {
            // The replacement of another table ends the wait before this table's turn.
            while self.await_replacement(&[id], self.replacements()) {}
            lock(&self.shared.requests).examination_result()?;
        }
        Ok(())
    }

    pub fn damage_found_at(&self) -> Option<Instant> {
        lock(&self.shared.requests).damage_found_at
    }

    pub fn losses(&self) -> Arc<Losses> {
        Arc::clone(&self.view().losses)
    }

    /// Lets the reads succeed that this loss has failed.
    pub fn end_loss(&self, loss: &Loss) -> io::Result<()> {
        loss.delete(&self.shared.directory)?;
        self.shared.change_view(|view| Arc::make_mut(&mut view.losses).0.retain(|it| !std::ptr::eq(&**it, loss)));
        Ok(())
    }
}

impl Rows for Tree {
    fn get(&self, key: &[u8]) -> lsm_tree::Result<Option<Slice>> {
        let view = self.view();
        view.trusted(key, view.entry(key)?)
    }

    fn range_in(&self, order: Order, bounds: KeyBounds<'_>) -> Entries {
        let view = self.shared.view.load_full();
        let barrier = view.losses.barrier(bounds);
        view.range(bounds, order, barrier)
    }
}

/// See [`Tree::unchecked`].
#[derive(Clone, Copy)]
pub(super) struct Unchecked<'a>(&'a Tree);

impl Rows for Unchecked<'_> {
    fn get(&self, key: &[u8]) -> lsm_tree::Result<Option<Slice>> {
        self.0.view().entry(key).map(value_of)
    }

    fn range_in(&self, order: Order, bounds: KeyBounds<'_>) -> Entries {
        self.0.shared.view.load_full().range(bounds, order, None)
    }
}

impl Drop for Tree {
    /// Gives up a compaction that is under way, and tries once to flush what this process has written.
    fn drop(&mut self) {
        let position = *lock(&self.shared.next_number);
        self.shared.announce(|requests| requests.close(position));
        if let Some(worker) = self.worker.take() {
            worker.join().ok();
        }
    }
}

#[cfg(test)]
mod tests;
