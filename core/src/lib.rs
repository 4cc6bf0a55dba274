//! Seriatim's transaction logic: write pointers, snapshots, conflict detection, and the decided and published states.
//!
//! This crate performs no I/O, reads no clock, starts no threads and uses no randomness. Time is passed as an argument,
//! so the same calls in the same order give the same results.
//!
//! The values that clients need too are in `seriatim-types`, and are re-exported here.
#![deny(unsafe_code)]

mod batch;
mod bulk;
mod conflict;
#[allow(unsafe_code)]
mod current;
mod doorbell;
mod entry_rows;
pub mod event;
mod feed_record;
mod feeds;
mod held_ids;
mod history_block;
mod history_record;
mod hot_ids;
mod image;
mod invalid;
mod label_id;
mod labels;
mod limits;
#[allow(unsafe_code)]
mod memory;
mod open_set;
mod outcomes;
mod owner_note;
mod pending;
mod pointers;
mod prefetched_commits;
mod published;
mod recent_commits;
mod recent_rows;
#[allow(unsafe_code)]
mod ring;
mod runs;
mod sequencer;
mod slice_record;
mod sliced_slot;
mod stores;
mod sync;
mod table;

// The harness refers to this crate by its external name.
#[cfg(test)]
extern crate self as seriatim_core;
#[cfg(test)]
#[path = "../tests/harness/mod.rs"]
mod harness;

use seriatim_types::{
    change_set, commit_list, encoding, pointer, pointer_page, pointer_set, snapshot, store, transaction,
};

pub use batch::{BATCH_LEASE_MS_MAX, Batch, BatchPart};
pub use bulk::{BulkEnds, Decided};
pub use conflict::Scratch;
#[doc(hidden)]
pub use doorbell::Doorbell;
pub use feed_record::{EncodedRecord, FeedChange, FeedRecord, HolderChange, LoggedEntry};
pub use feeds::{ContinuedFeed, Feeds};
pub use history_block::{BlockRange, HistoryBlock};
pub use history_record::{HistoryChange, HistoryRecord};
pub use hot_ids::HOT_IDS_MAX;
pub use image::ImageError;
pub use invalid::{InvalidTransaction, StillWriting, WRITES_WITHOUT_DEADLINE_MS};
pub use label_id::{LABEL_BYTES_MAX, LABELS_MAX, LabelId, LabelRetention};
pub use limits::{Limits, LimitsError};
#[doc(hidden)]
pub use memory::{prefetch, prefetch_all};
pub use outcomes::{OUTCOMES_MAX_DEFAULT, Outcomes};
#[doc(hidden)]
pub use owner_note::{OwnedBlock, OwnerNote};
pub use prefetched_commits::PrefetchedCommits;
pub use published::{
    Applied, ApplyError, Effect, FeedCounts, Published, Recorded, RecordedBatch, StartSample, Terms, Unregistered,
};
pub use ring::Ticket;
#[doc(hidden)]
pub use runs::{Runs, is_same_timeline};
#[doc(hidden)]
pub use sequencer::Reservation;
pub use sequencer::{
    Admitted, Advice, Begun, BulkCommitted, Checkpointing, Decision, End, LargeCommit, Owner, Publisher,
    RecoveredConflicts, Resume, Sequencer, resume, resume_with,
};
pub use seriatim_types::transaction::*;
pub use seriatim_types::{
    BOOKMARKS_MAX, CHANGE_IDS_MAX, CHANGE_IDS_WARN, ChangeId, ChangeIds, ChangeSet, Changes, ChunkWords, CleanBound,
    CommitList, CommitNumber, HotId, IN_MEMORY_SUFFIX, InvalidSet, POINTERS_PER_MS, PointerSet, Priority,
    RESERVED_IDS_MAX, RegisteredStore, STORE_NAME_BYTES_MAX, STORES_MAX, SequencerTime, Snapshot, SnapshotId,
    StoreName, StoreNameError, StoreRefusal, Submission, TABLES_PREFIX, TransactionView, UNREGISTERED_PARTICIPANTS,
    ViewGuard, Visibility, WritePointer, chunk_start, feed, text, tuple,
};
#[doc(hidden)]
pub use seriatim_types::{Contender, nesting, retry, yielding};
pub use slice_record::{SliceAssembler, SliceRecord};
pub use stores::Stores;
pub use table::{OpenView, Writer};
