//! Seriatim's transaction logic: write pointers, snapshots, conflict detection, and the decided and published states.
//!
//! This crate performs no I/O, reads no clock, starts no threads and uses no randomness. Time is passed as an argument,
//! so the same calls in the same order give the same results.
#![deny(unsafe_code)]

mod batch;
mod bulk;
mod change_set;
mod conflict;
#[allow(unsafe_code)]
mod current;
mod deprecated;
mod doorbell;
mod encoding;
pub mod event;
mod hot_ids;
mod image;
mod invalid;
mod labels;
mod large_slot;
mod limits;
#[allow(unsafe_code)]
mod memory;
mod open_set;
mod outcomes;
mod pending;
mod pointer;
mod pointer_page;
mod pointer_set;
mod pointers;
mod prefetched_commits;
mod published;
mod publisher;
mod recent_commits;
mod recovered_conflicts;
#[allow(unsafe_code)]
mod ring;
mod sequencer;
mod slice_record;
mod snapshot;
mod stores;
mod sync;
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
pub use conflict::Scratch;
#[doc(hidden)]
pub use deprecated::*;
#[doc(hidden)]
pub use doorbell::Doorbell;
pub use hot_ids::{HOT_IDS_MAX, HotId};
pub use image::ImageError;
pub use invalid::{InvalidTransaction, StillWriting, WRITES_WITHOUT_DEADLINE_MS};
pub use labels::{LABEL_BYTES_MAX, LABELS_MAX, LabelId, LabelRetention};
pub use limits::{Limits, LimitsError};
pub use outcomes::{OUTCOMES_MAX_DEFAULT, Outcomes};
pub use pointer::{CommitNumber, POINTERS_PER_MS, SequencerTime, WritePointer};
pub use pointer_page::{ChunkWords, chunk_start};
pub use pointer_set::PointerSet;
pub use prefetched_commits::PrefetchedCommits;
pub use published::{Applied, ApplyError, Effect, Published, RecordedBatch};
pub use publisher::Publisher;
pub use recovered_conflicts::RecoveredConflicts;
pub use ring::Ticket;
pub use sequencer::{
    Advice, Begun, BulkCommitted, Checkpointing, Decision, End, LargeCommit, Owner, Resume, Sequencer, resume,
    resume_with,
};
pub use slice_record::{SliceAssembler, SliceRecord};
pub use snapshot::{InvalidSet, Snapshot, SnapshotId};
pub use stores::{
    CleanBound, RegisteredStore, STORE_NAME_BYTES_MAX, STORES_MAX, StoreName, StoreNameError, StoreRefusal, Stores,
};
pub use table::{CHECKPOINTS_MAX, OpenView};
pub use transaction::*;
pub use view::{TransactionView, Visibility};
