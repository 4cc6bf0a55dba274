//! The messages of a table server, which has [`Features::TABLES`](crate::Features::TABLES). `formats/wire/TABLES.md` specifies them.

pub mod extended;
mod failure;
pub mod jobs;
pub mod replies;
mod requests;
#[doc(hidden)]
pub mod store_calls;
mod writes;

pub use failure::{Conflict, Failure, FailureKind, FeedReason};
pub use requests::{Action, Begin, Call, Follow, FollowAction, Keys, Range, SpareKeys, Step, Target};
pub use writes::{Write, Writes};

use crate::frame::{FrameWriter, Op};

/// The most writes, and the most keys, in one request.
pub const ITEMS_MAX: usize = 4096;
/// The size from which a result takes no further value, and a request should take no further write.
pub const PAGE_BYTES: usize = 1 << 20;

/// An operation of a table server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
#[repr(u8)]
pub enum TableOp {
    /// A [`Step`] of a transaction.
    Transaction = 36,
    /// A [`Follow`].
    Follow = 37,
    /// Lists the tables.
    Tables = 38,
    /// An admin's call to one of the server's stores. It is no [`Call`].
    Store = 39,
    /// An admin's request for the server's reports. It is no [`Call`].
    Overview = 41,
    /// A step as an [`ExtendedCall`](extended::ExtendedCall).
    ExtendedTransaction = 42,
    /// A follow as an [`ExtendedCall`](extended::ExtendedCall).
    ExtendedFollow = 43,
    /// A step as an [`ExtendedCall`](extended::ExtendedCall), with a [`JobStep`](jobs::JobStep) or a job that has an ID.
    JobTransaction = 44,
    /// A [`WorkerCall`](jobs::WorkerCall). It is no [`Call`].
    Worker = 45,
}

impl TableOp {
    /// The operation of a request with this code.
    pub fn from_u8(code: u8) -> Option<TableOp> {
        use TableOp::{
            ExtendedFollow, ExtendedTransaction, Follow, JobTransaction, Overview, Store, Tables, Transaction, Worker,
        };
        [Transaction, Follow, Tables, Store, Overview, ExtendedTransaction, ExtendedFollow, JobTransaction, Worker]
            .into_iter()
            .find(|op| *op as u8 == code)
    }

    /// Whether a request with this operation is an [`ExtendedCall`](extended::ExtendedCall).
    pub fn is_extended(self) -> bool {
        matches!(self, TableOp::ExtendedTransaction | TableOp::ExtendedFollow | TableOp::JobTransaction)
    }

    /// Opens a request.
    pub fn request(self, out: &mut Vec<u8>, id: u64) -> FrameWriter<'_> {
        FrameWriter::open(out, self as u8, id)
    }

    /// Opens its reply.
    pub fn reply(self, out: &mut Vec<u8>, id: u64) -> FrameWriter<'_> {
        FrameWriter::open(out, self as u8 | Op::REPLY, id)
    }
}
