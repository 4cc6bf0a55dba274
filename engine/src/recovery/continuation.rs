//! Creates the data directory of a sequencer whose feed continues that of a lost sequencer.
//!
//! The entries that the feed's readers have not processed may be far more than a tail holds. So they go through the
//! state into the history, as those of a running sequencer do. The history is synced before the first image is saved.

use seriatim_core::feed::{FeedPiece, HolderKind};
use seriatim_core::{ContinuedFeed, Published};
use seriatim_wal::Storage;
use seriatim_wire::SequencerId;

use super::restoration::{close_log, open_new_log, save_first_image};
use super::saved_state::SavedState;
use crate::history::{History, HistorySettings};

/// The history is written after this many bytes of entries, which limits the memory of its queue.
const QUEUED_BYTES_MAX: usize = 8 << 20;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

impl SavedState {
    /// As [`SavedState::create_with_id`], with one further feed. `read_entries` passes that feed's whole entries to its
    /// argument, in order, and `entries_bytes` is at least their size. Not a stable API.
    ///
    /// # Errors
    /// If a write or `read_entries` fails, or if the history cannot keep a reader's entries. The directory is then unusable.
    #[doc(hidden)]
    pub fn create_with_feed(
        storage: impl Storage,
        (mut state, id): (Published, Option<SequencerId>),
        (continued, entries_bytes): (&ContinuedFeed, u64),
        read_entries: impl FnOnce(&mut dyn FnMut(&FeedPiece)) -> Result<(), AnyError>,
        now_ms: u64,
    ) -> Result<(), AnyError> {
        state.continue_feed(continued);
        let history_files = storage.history();
        let (mut log, stamp) = open_new_log(storage, &state, id, now_ms, now_ms)?;
        let mut history = History::open(history_files);
        let usual = HistorySettings::default();
        // The original may have had a larger history than the default.
        history
            .set_settings(HistorySettings { bytes_max: usual.bytes_max.max(2 * entries_bytes), ..usual }, &mut state);
        history.attach(&mut state);
        let mut queued_bytes = 0;
        read_entries(&mut |entry| {
            state.add_restored_entry(continued.feed, entry);
            queued_bytes += entry.bytes.len();
            if queued_bytes >= QUEUED_BYTES_MAX {
                history.sync(&mut state);
                queued_bytes = 0;
            }
        })?;
        history.sync(&mut state);
        check_readers_are_served(&history, &state)?;
        drop(history);
        save_first_image(&mut log, &state, now_ms)?;
        Ok(close_log(&mut log, &stamp)?)
    }
}

/// A history fails no call. It keeps the entries queued after a failed write, and gives them up on a nearly full disk.
fn check_readers_are_served(history: &History, state: &Published) -> Result<(), String> {
    for feed in state.feeds().list(None, 0) {
        let catalog = history.shared().map(|shared| shared.catalog());
        let written = catalog.filter(|catalog| catalog.has_written_all());
        let start = written.map_or(feed.start, |catalog| catalog.start(feed.feed, feed.start));
        let mut readers = feed.holders.iter().filter(|holder| matches!(holder.kind, HolderKind::Consumer(_)));
        if let Some(reader) = readers.find(|reader| reader.released < start) {
            return Err(format!(
                "the history cannot keep the commits that the holder {} has not processed: it needs a disk that can \
                 be written, and of which a quarter, or 2 GiB, stays free",
                seriatim_core::text::quote(reader.name.as_str())
            ));
        }
    }
    Ok(())
}
