//! The history of feeds: their entries on disk, from which follows are served once the tail in memory has dropped them.
//!
//! ```text
//!  published state ─▶ blocks ─▶ queue ─▶ writer thread ─▶ files ─▶ expiry
//!                                 └──────────▶ reads ◀──────┘
//! ```
//!
//! | file | job |
//! |---|---|
//! | `settings.rs` | the limits, which are stored beside the files |
//! | `file.rs` | the names and the bytes of the files |
//! | `catalog.rs` | which entries the files and the queue have |
//! | `opening.rs` | the catalog of a folder, and its fit to the recovered state |
//! | `writer.rs`, `expiry.rs` | appending and syncing; removing |
//! | `read.rs` | pages for follows, and the detection of damage |
//! | `transfer.rs`, `front.rs` | older entries from the other members of a cluster |
//!
//! The history is derived from the log, and no commit waits for it. Every member writes its own. What the leader concludes from its
//! history is in `group_commit/history.rs`.
//!
//! **Concurrency.** The owner of the group commit appends blocks, the writer moves them to files, and any thread may read. All three
//! meet only in the catalog, whose mutex is never held during I/O. A block leaves the queue under the same lock under which its file
//! grows, so a reader finds it in one of the two. Files only grow while a reader may use them. A reader that misses a removed file asks
//! the catalog again. The writer's own mutex is taken first, and lets the owner sync at a stop. An image's thread only asks the writer
//! for a sync, and waits for a limited time, because that thread also prepares the log's segments.
//!
//! **Durability.** Files are synced when they are full, at a stop, and before each image. So whatever a crash takes from the history
//! is still in the log after the newest image, and replay records it again; only a sync that was too slow for the image can leave a gap. After a failed write the block stays in the queue. After a
//! failed sync, or damage, a checksum fails at the next read. The history then starts after that block, and is never served across a gap.
//!
//! **A read-only history** never runs its writer, so new blocks stay in the queue. Its sequencer saves no image, so
//! the next start records those entries again from the log, as after a crash. Only entries that the log does not have
//! are still cut from the files at the start, because a commit would reuse their numbers.
//!
//! **Time.** Ages are in sequencer time, which passes only while a sequencer runs. So neither a wrong clock nor a pause of a week
//! expires the entries that a store needs at the next start.
//!
//! **Files of its own.** Each entry is written twice, to the log and to the history. Keeping the log's segments instead
//! would reach back far less, because they also have begins, change IDs, padding to 4 KiB and a member's uncommitted
//! entries.

mod catalog;
mod expiry;
mod file;
mod front;
mod injected_bugs;
mod opening;
mod read;
mod settings;
#[cfg(feature = "cluster")]
mod transfer;
mod writer;

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use seriatim_core::feed::{FeedId, HolderKind, HolderLimits};
use seriatim_core::{CommitNumber, Published, Recorded, SequencerTime};
use seriatim_wal::HistoryFiles;

pub(crate) use self::catalog::{Catalog, LimitedConsumer, REPORTED_FOR_MS};
pub use self::read::HistoryRead;
pub(crate) use self::read::{Located, earliest, locate};
pub use self::settings::HistorySettings;
#[cfg(feature = "cluster")]
pub(crate) use self::transfer::Transfers;
use self::writer::Writer;

/// The longest pause of the writer, which also watches the age of the files and the space on the disk.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long an image waits for the sync of the history. The prepared segments last about that long under full load.
const IMAGE_WAIT_MAX: Duration = Duration::from_secs(1);

/// What the threads of a history share.
pub(crate) struct SharedHistory {
    files: Arc<dyn HistoryFiles>,
    catalog: Mutex<Catalog>,
    /// Wakes the writer's thread, which waits with the catalog's mutex.
    has_work: Condvar,
    /// Wakes an image's thread, which waits with the catalog's mutex.
    has_synced: Condvar,
    writer: Mutex<Writer>,
}

impl SharedHistory {
    pub(crate) fn catalog(&self) -> MutexGuard<'_, Catalog> {
        self.catalog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes the queue, and makes all files durable. A failure is reported and leaves the history shorter after a crash.
    fn sync(&self) {
        let mut writer = self.writer();
        writer.pass(self);
        writer.seal_all(self);
    }

    /// Has the writer sync, and waits for that unless the history's disk is slow or hangs.
    pub(crate) fn sync_for_image(&self) {
        if !self.files.blocks() {
            return self.sync();
        }
        let mut catalog = self.catalog();
        if catalog.feeds.is_empty() {
            return;
        }
        catalog.syncs_asked += 1;
        let asked = catalog.syncs_asked;
        self.has_work.notify_one();
        drop(self.has_synced.wait_timeout_while(catalog, IMAGE_WAIT_MAX, |catalog| catalog.syncs_done < asked));
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run_writer(&self) {
        loop {
            let sync_due = self.catalog().sync_due();
            if let Some(asked) = sync_due {
                self.sync();
                self.catalog().syncs_done = asked;
                self.has_synced.notify_all();
            } else {
                self.writer().pass(self);
            }
            let is_idle = |catalog: &mut Catalog| !catalog.is_stopping && !catalog.has_work();
            let waited = self.has_work.wait_timeout_while(self.catalog(), PAUSE_MAX, is_idle);
            if waited.unwrap_or_else(PoisonError::into_inner).0.is_stopping {
                return;
            }
        }
    }
}

/// The owner's side of a history. Drop it before the storage, whose lock protects the files.
#[derive(Default)]
pub(crate) struct History {
    /// `None` if the storage has no folder for a history.
    shared: Option<Arc<SharedHistory>>,
    /// Started with the first file, so a sequencer without feeds has no such thread.
    thread: Option<JoinHandle<()>>,
    settings: HistorySettings,
    is_read_only: bool,
}

impl History {
    /// Reads the folder, and changes nothing. The storage must be locked. No content of the folder makes this fail.
    pub fn open(files: Option<Arc<dyn HistoryFiles>>) -> History {
        let Some(files) = files else { return History::default() };
        let (catalog, next_serial) = opening::read_catalog(&*files);
        let settings = catalog.settings;
        let writer = Mutex::new(Writer::new(next_serial, settings));
        let (has_work, has_synced) = (Condvar::new(), Condvar::new());
        let shared = SharedHistory { files, catalog: Mutex::new(catalog), has_work, has_synced, writer };
        History { shared: Some(Arc::new(shared)), thread: None, settings, is_read_only: false }
    }

    /// Keeps the writer from ever running. Call it before any block is taken.
    pub fn make_read_only(&mut self) {
        self.is_read_only = true;
    }

    pub fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// The side for other threads; `None` if the storage has no folder for a history.
    pub fn shared(&self) -> Option<&Arc<SharedHistory>> {
        self.shared.as_ref()
    }

    pub fn settings(&self) -> HistorySettings {
        self.settings
    }

    pub fn is_on(&self) -> bool {
        self.shared.is_some() && self.settings.bytes_max > 0
    }

    /// Lets a state that was just loaded record the entries that the history lacks.
    pub fn attach(&self, published: &mut Published) {
        if let Some(shared) = self.shared.as_ref().filter(|_| self.is_on()) {
            published.start_recording(shared.catalog().last_entries());
        }
    }

    /// The last commit in the files, if that commit is on a current timeline and a recovered state lacks it. The files get only
    /// durable commits, so the log has then lost its end.
    pub fn last_beyond(&self, published: &Published) -> Option<CommitNumber> {
        let catalog = self.shared.as_ref()?.catalog();
        let files = catalog.feeds.values().flat_map(|feed| &feed.files);
        let current = files.filter(|file| published.feeds().timeline(file.id.feed) == Some(file.id.timeline));
        current.map(|file| file.last).max().filter(|last| *last > published.csn())
    }

    /// Ends a recovery: removes what does not belong to the recovered state, and takes what the replay has recorded.
    pub fn fit_to(&mut self, published: &mut Published) {
        let Some(shared) = self.shared.clone() else { return };
        self.cut_to(published);
        self.note_consumers(published);
        let ends = shared.catalog().last_entries();
        published.record_all_from_now();
        self.take_all_from(published);
        opening::report_gaps(&shared, published, &ends);
    }

    /// Removes what does not belong to this state. No block may have been taken yet.
    pub fn cut_to(&self, published: &Published) {
        if let Some(shared) = &self.shared {
            opening::fit(shared, published);
        }
    }

    /// Takes the blocks that are due. Call it after groups are applied, and before a follow is answered.
    #[inline]
    pub fn take_from(&mut self, published: &mut Published) {
        let recorded = published.take_recorded();
        if !recorded.is_empty() {
            self.append(recorded, published);
        }
    }

    /// Takes all that the state has recorded.
    pub fn take_all_from(&mut self, published: &mut Published) {
        self.append(published.take_all_recorded(), published);
    }

    fn append(&mut self, recorded: Vec<Recorded>, published: &Published) {
        let Some(shared) = self.shared.as_ref().filter(|_| !recorded.is_empty()) else { return };
        let mut catalog = shared.catalog();
        catalog.advance_time(published.time());
        for one in recorded {
            match one {
                Recorded::Block(feed, block) => {
                    // Without a timeline the feed has been removed since.
                    if let Some(timeline) = published.feeds().timeline(feed) {
                        catalog.append(feed, timeline, block);
                    }
                }
                Recorded::Removed(feed) => catalog.remove_feed(feed),
                _ => {}
            }
        }
        drop(catalog);
        self.wake_writer();
    }

    /// Lowers the size in `settings` to `fitted_bytes`. If the files exceed that already, the present limit is the floor.
    pub fn fitted(&self, settings: HistorySettings, fitted_bytes: u64) -> HistorySettings {
        let used_bytes = self.shared.as_ref().map_or(0, |shared| shared.catalog().bytes());
        let floor_bytes = if used_bytes > fitted_bytes { self.settings.bytes_max } else { 0 };
        HistorySettings { bytes_max: settings.bytes_max.min(fitted_bytes.max(floor_bytes)), ..settings }
    }

    /// Changes the settings, also for later runs. Turning the history off removes its files.
    pub fn set_settings(&mut self, settings: HistorySettings, published: &mut Published) {
        if settings == self.settings {
            return;
        }
        let was_on = self.is_on();
        self.settings = settings;
        let Some(shared) = &self.shared else { return };
        shared.catalog().set_settings(settings);
        if !self.is_on() {
            published.stop_recording();
        } else if !was_on {
            self.attach(published);
        }
        self.wake_writer();
    }

    /// Keeps the entries of consumers whose own limits are longer than the history's. Call it before the time advances.
    pub fn note_consumers(&self, published: &Published) {
        let Some(shared) = &self.shared else { return };
        let mut limited_consumers = Vec::new();
        for info in published.feeds().list(None, 0) {
            for holder in &info.holders {
                // A consumer without a limit of its own may be away for as long as the history lasts.
                if let HolderKind::Consumer(limits) = holder.kind
                    && limits.age_ms != HolderLimits::NONE.age_ms
                {
                    limited_consumers.push(LimitedConsumer {
                        feed: info.feed,
                        released: holder.released,
                        age_ms_max: limits.age_ms,
                    });
                }
            }
        }
        shared.catalog().limited_consumers = limited_consumers;
    }

    /// Tells the time, and the positions after which feeds must keep their entries for a repair.
    pub fn maintain(&mut self, now: SequencerTime, pins: BTreeMap<FeedId, CommitNumber>) {
        let Some(shared) = &self.shared else { return };
        let mut catalog = shared.catalog();
        catalog.advance_time(now);
        catalog.pins = pins;
        let is_empty = catalog.is_empty();
        drop(catalog);
        if self.is_read_only {
            return;
        }
        if !shared.files.blocks() {
            shared.writer().pass(shared);
        } else if !is_empty && self.thread.is_none() {
            self.wake_writer();
        }
    }

    /// Takes all that the state has recorded, and waits until it is durable.
    pub fn sync(&mut self, published: &mut Published) {
        self.take_all_from(published);
        if let Some(shared) = self.shared.as_ref().filter(|_| !self.is_read_only) {
            shared.sync();
        }
    }

    fn wake_writer(&mut self) {
        if self.is_read_only {
            return;
        }
        let Some(shared) = self.shared.as_ref().filter(|shared| shared.files.blocks()) else { return };
        if self.thread.is_some() {
            return shared.has_work.notify_one();
        }
        let for_thread = Arc::clone(shared);
        match std::thread::Builder::new().name("seriatim-history".to_owned()).spawn(move || for_thread.run_writer()) {
            Ok(thread) => self.thread = Some(thread),
            // The next maintenance tries again.
            Err(error) => shared.catalog().note_write_failure(&format!("cannot start its thread: {error}")),
        }
    }
}

impl Drop for History {
    fn drop(&mut self) {
        if let (Some(shared), Some(thread)) = (&self.shared, self.thread.take()) {
            shared.catalog().is_stopping = true;
            shared.has_work.notify_one();
            // A panic of the thread has been reported.
            drop(thread.join());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use seriatim_wal::MemoryHistory;

    use super::*;

    /// The thread that saves images also prepares the log's segments, so commits would stop with it.
    #[test]
    fn image_does_not_wait_for_a_writer_that_hangs() {
        let files = MemoryHistory::default();
        files.use_threads();
        let mut history = History::open(Some(Arc::new(files)));
        let shared = Arc::clone(history.shared().unwrap());
        shared.catalog().restart(FeedId(1), CommitNumber(0));
        let hanging = shared.writer();
        history.wake_writer();
        let (has_returned, returned) = mpsc::channel();
        let for_image = Arc::clone(&shared);
        std::thread::spawn(move || {
            for_image.sync_for_image();
            has_returned.send(())
        });
        let result = returned.recv_timeout(30 * IMAGE_WAIT_MAX);
        drop(hanging);
        assert_eq!(result, Ok(()));
    }
}
