//! Encoding and decoding of the client protocol: frames, requests and replies. No sockets.
//!
//! `formats/wire/PROTOCOL.md` specifies every byte. Both the server and the client use this crate, whose only dependency in the
//! workspace is `core`.
//!
//! ```text
//! server:  bytes ──▶ FrameBuffer ──▶ Frame ──▶ Request::decode ──▶ …decides… ──▶ reply::* ──▶ bytes
//! client:  request::* ──▶ bytes ──▶ … ──▶ bytes ──▶ FrameBuffer ──▶ Frame ──▶ Reply::decode
//! ```
//!
//! - All input is untrusted. Every read is bounds-checked, and no allocation is based on a length or count alone. A
//!   frame is validated completely before its first item is returned, so a malformed frame has no effect.
//! - Decoding a request allocates nothing: items are borrowed from the frame. Batches and a [`feed::Call::Request`] are
//!   the exception, and allocate in proportion to their size.
//!
//! **Not goals**: no encryption, no compression beyond what [`encode_snapshot`] does, no versions before 1.
#![forbid(unsafe_code)]

mod admin;
mod alarm;
mod batches;
mod bytes;
mod constants;
mod error;
mod error_reply;
pub mod feed;
mod frame;
mod frame_buffer;
mod hello;
mod items;
mod members;
mod outcome;
pub mod reply;
pub mod request;
mod role;
#[cfg(feature = "samples")]
pub mod samples;
mod snapshot;
mod state;
mod stores;
pub mod tables;
mod writes;

pub use admin::{Fenced, IMAGE_PAGE_BYTES_MAX, ImagePage, ImageRequest, Truncated};
pub use alarm::{Alarm, AlarmInfo, Alarms};
pub use batches::{BatchAction, BatchInfo, BatchReply, BatchRequest, PartInfo, RecordRequest, Recorded};
pub use constants::{BLOCK_MAX_DEFAULT, BODY_BYTES_MAX, HEADER_BYTES, HELLO_BYTES_MAX, MAGIC, VERSION};
pub use error::{DecodeError, ErrorCode};
pub use error_reply::ErrorReply;
pub use frame::{
    FLAG_CHAINED, FLAG_DEFER_SYNC, FLAG_MORE, FLAG_PRIORITY, FLAG_QUEUED, FLAG_READS, FLAG_REGISTERED, FLAG_REGISTRY,
    Frame, FrameWriter, Frames, Op,
};
pub use frame_buffer::FrameBuffer;
pub use hello::{Features, Hello, HelloLimits, HelloReply, SequencerId};
pub use items::{
    Checkpoints, CommitItem, CommitItems, Pointers, commit_item_bytes, put_checkpoint_item, put_commit_item,
};
pub use members::{
    MEMBER_TEXT_BYTES_MAX, MEMBERS_MAX, MemberInfo, MemberRole, Members, MembersChange, MembersRefusal,
    is_member_address,
};
pub use outcome::{Bools, Outcomes, Results, Statuses};
pub use reply::{Block, Reply};
pub use request::{BeginRequest, Queue, Request};
pub use role::Role;
pub use seriatim_types::{CleanBound, StoreRefusal};
pub use snapshot::{SnapshotBytes, decode_snapshot, encode_snapshot};
pub use state::{ListKind, ListRequest, Listing, State, TransactionInfo};
pub use stores::{CleanHolder, PruneReport, StoreReply, StoreRequest};
pub use writes::{Writes, put_write};
