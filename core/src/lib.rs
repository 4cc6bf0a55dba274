//! Seriatim's transaction logic: write pointers, snapshots, conflict detection, and the decided and published states.
//!
//! This crate performs no I/O, reads no clock, starts no threads and uses no randomness. Time is passed as an argument,
//! so the same calls in the same order give the same results.
//!
//! The default feature `sequencer` is the deciding side. Without it, the crate has the types that clients need, and fewer
//! dependencies.
#![deny(unsafe_code)]
// The shared types have private methods that only the sequencer calls.
#![cfg_attr(not(feature = "sequencer"), allow(dead_code))]

mod batch;
mod bulk;
mod change_set;
#[cfg(feature = "sequencer")]
mod conflict;
#[cfg(feature = "sequencer")]
#[allow(unsafe_code)]
mod current;
#[cfg(feature = "sequencer")]
mod deprecated;
#[cfg(feature = "sequencer")]
mod doorbell;
mod encoding;
pub mod event;
#[cfg(feature = "sequencer")]
mod held_ids;
mod hot_ids;
mod image;
mod invalid;
mod label_id;
#[cfg(feature = "sequencer")]
mod labels;
#[cfg(feature = "sequencer")]
mod large_slot;
mod limits;
#[cfg(feature = "sequencer")]
#[allow(unsafe_code)]
mod memory;
mod open_set;
mod outcomes;
#[cfg(feature = "sequencer")]
mod pending;
mod pointer;
mod pointer_page;
mod pointer_set;
#[cfg(feature = "sequencer")]
mod pointers;
#[cfg(feature = "sequencer")]
mod prefetched_commits;
mod priority;
mod published;
#[cfg(feature = "sequencer")]
mod publisher;
#[cfg(feature = "sequencer")]
mod recent_commits;
#[cfg(feature = "sequencer")]
mod recovered_conflicts;
#[doc(hidden)]
pub mod retry;
#[cfg(feature = "sequencer")]
#[allow(unsafe_code)]
mod ring;
#[cfg(feature = "sequencer")]
mod sequencer;
mod slice_record;
mod snapshot;
mod stores;
#[cfg(feature = "sequencer")]
mod sync;
#[cfg(feature = "sequencer")]
mod table;
pub mod text;
mod transaction;
mod view;

// The harness refers to this crate by its external name.
#[cfg(test)]
extern crate self as seriatim_core;
#[cfg(test)]
#[path = "../tests/harness/mod.rs"]
mod harness;

pub use batch::{BATCH_LEASE_MS_MAX, BATCH_PARTS_MAX, Batch, BatchPart, all_parts};
pub use bulk::{BulkEnds, CommitList, Decided};
pub use change_set::{CHANGE_IDS_MAX, CHANGE_IDS_WARN, ChangeId, ChangeIds, ChangeSet, Changes, Submission};
#[cfg(feature = "sequencer")]
pub use conflict::Scratch;
#[cfg(feature = "sequencer")]
#[doc(hidden)]
pub use deprecated::*;
#[cfg(feature = "sequencer")]
#[doc(hidden)]
pub use doorbell::Doorbell;
pub use hot_ids::{HOT_IDS_MAX, HotId};
pub use image::ImageError;
pub use invalid::{InvalidTransaction, StillWriting, WRITES_WITHOUT_DEADLINE_MS};
pub use label_id::{LABEL_BYTES_MAX, LABELS_MAX, LabelId, LabelRetention};
pub use limits::{Limits, LimitsError};
pub use outcomes::{OUTCOMES_MAX_DEFAULT, Outcomes};
pub use pointer::{CommitNumber, POINTERS_PER_MS, SequencerTime, WritePointer};
pub use pointer_page::{ChunkWords, chunk_start};
pub use pointer_set::PointerSet;
#[cfg(feature = "sequencer")]
pub use prefetched_commits::PrefetchedCommits;
#[doc(hidden)]
pub use priority::Contender;
pub use priority::{Priority, RESERVED_IDS_MAX};
pub use published::{
    Applied, ApplyError, Effect, Published, RecordedBatch, Terms, UNREGISTERED_PARTICIPANTS, Unregistered,
};
#[cfg(feature = "sequencer")]
pub use publisher::Publisher;
#[cfg(feature = "sequencer")]
pub use recovered_conflicts::RecoveredConflicts;
#[cfg(feature = "sequencer")]
pub use ring::Ticket;
#[cfg(feature = "sequencer")]
#[doc(hidden)]
pub use sequencer::Reservation;
#[cfg(feature = "sequencer")]
pub use sequencer::{
    Admitted, Advice, Begun, BulkCommitted, Checkpointing, Decision, End, LargeCommit, Owner, Resume, Sequencer,
    Writer, resume, resume_with,
};
pub use slice_record::{SliceAssembler, SliceRecord};
pub use snapshot::{InvalidSet, Snapshot, SnapshotId};
pub use stores::{
    BOOKMARKS_MAX, CleanBound, IN_MEMORY_SUFFIX, RegisteredStore, STORE_NAME_BYTES_MAX, STORES_MAX, StoreName,
    StoreNameError, StoreRefusal, Stores, TABLES_PREFIX,
};
#[cfg(feature = "sequencer")]
pub use table::{CHECKPOINTS_MAX, OpenView};
pub use transaction::*;
pub use view::{TransactionView, ViewGuard, Visibility};
