//! Encoding of Apache Tephra's Thrift service (versions 0.6 to 0.16) and of its snapshot files. No sockets.
//!
//! ```text
//! bytes ──▶ next_frame ──▶ Message::decode ──▶ …the server decides… ──▶ Envelope::reply ──▶ bytes
//! ```
//!
//! `formats/tephra/PROTOCOL.md` describes the bytes. The codec is written by hand because Thrift's generated code copies each list
//! element by element, and every start, abort and checkpoint carries the whole invalid list. Here a list is borrowed from
//! its frame, and encoded once for many replies.
//!
//! All input is untrusted: every read is bounds-checked, and no allocation is based on a count alone.
#![forbid(unsafe_code)]

mod call;
mod frame;
mod lists;
mod method;
mod reply;
mod snapshot;
mod thrift;

pub use call::{Call, Message, Start};
pub use frame::{FrameError, REPLY_BYTES_MAX, announced, next_frame};
pub use lists::{Keys, PointerList, Pointers, printable};
pub use method::Method;
pub use reply::{Envelope, Reply, Transaction};
pub use snapshot::{InProgress, InProgressKind, SnapshotError, SnapshotFile};
pub use thrift::DecodeError;
