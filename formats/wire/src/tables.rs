//! The messages of a table server, which has [`Features::TABLES`](crate::Features::TABLES). `formats/wire/TABLES.md` specifies them.
//!
//! | file | job |
//! |---|---|
//! | `requests.rs` | [`Call`], the request of an application's client, and the steps of a transaction |
//! | `writes.rs`, `query.rs`, `claim.rs`, `manage.rs` | the writes and the larger actions of a step |
//! | `conditions.rs` | the conditions among the writes, and the report of one that has failed |
//! | `operands.rs`, `results.rs` | what several kinds of request, or of reply, have in common |
//! | `follow.rs`, `filter.rs` | the requests of the feed's readers |
//! | `replies.rs`, `failure.rs` | the replies to a call |
//! | `spare.rs` | the transaction that a commit begins for the next one |
//! | `jobs.rs` | the actions on a job queue, and the requests of its workers |
//! | `store_calls.rs` | an operator's calls to the stores |

mod claim;
mod conditions;
mod failure;
mod filter;
mod follow;
pub mod jobs;
mod manage;
mod operands;
mod query;
pub mod replies;
mod requests;
mod results;
pub mod spare;
#[doc(hidden)]
pub mod store_calls;
mod writes;

pub use claim::{Claim, Fingerprint, IDEMPOTENCY_KEY_BYTES_MAX, RESULT_BYTES_MAX};
pub use conditions::{Bounds, Condition, Expected, FOUND_BYTES_MAX, FailedCondition};
pub use failure::{Conflict, Failure, FailureKind, FeedReason};
pub use filter::{Filter, SELECTORS_MAX, Selector};
pub use follow::{Consume, Follow, FollowAction, Watch};
pub use manage::{Manage, ManageAction};
pub use operands::{Begin, Keys, Range, SpareKeys};
pub use query::{EncodedItems, PARTS_MAX, Part, PartResult, Selection};
pub use requests::{Action, Call, Step, Target};
pub use writes::{Timing, Write, WriteCounts, Writes};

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
    /// A step that [is extended](Step::is_extended).
    ExtendedTransaction = 42,
    /// A follow with a [`Filter`].
    ExtendedFollow = 43,
    /// An extended step with an enqueue or a [`JobStep`](jobs::JobStep).
    JobTransaction = 44,
    /// A [`WorkerCall`](jobs::WorkerCall). It is no [`Call`].
    Worker = 45,
}

impl TableOp {
    /// The operation of a request with this code.
    #[inline]
    pub fn from_u8(code: u8) -> Option<TableOp> {
        Some(match code {
            36 => TableOp::Transaction,
            37 => TableOp::Follow,
            38 => TableOp::Tables,
            39 => TableOp::Store,
            41 => TableOp::Overview,
            42 => TableOp::ExtendedTransaction,
            43 => TableOp::ExtendedFollow,
            44 => TableOp::JobTransaction,
            45 => TableOp::Worker,
            _ => return None,
        })
    }

    /// Whether the operation is the extended form of a step or a follow, which has further writes, actions and results.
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
