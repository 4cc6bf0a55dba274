//! A request of either set of operations, as admission and scheduling see it.

use seriatim_core::WritePointer;
use seriatim_core::feed::FeedRequest;
use seriatim_wire::feed::{self, Call, FeedOp};
use seriatim_wire::{BatchRequest, DecodeError, Frame, Request};

/// A decoded request.
pub(crate) enum AnyRequest<'a> {
    Plain(Request<'a>),
    CommitWithWrites(feed::CommitItems<'a>),
    Feed(FeedRequest),
}

impl<'a> AnyRequest<'a> {
    #[inline]
    pub fn decode(frame: &Frame<'a>) -> Result<AnyRequest<'a>, DecodeError> {
        if FeedOp::from_u8(frame.op).is_none() {
            return Request::decode(frame).map(AnyRequest::Plain);
        }
        match Call::decode(frame)? {
            Call::Commit(items) => Ok(AnyRequest::CommitWithWrites(items)),
            Call::Request(request) => Ok(AnyRequest::Feed(request)),
            _ => Err(DecodeError::UnknownOp(frame.op)),
        }
    }

    /// Whether it names a transaction for which `matches` holds.
    pub fn names_any(&self, mut matches: impl FnMut(WritePointer) -> bool) -> bool {
        let request = match self {
            AnyRequest::Plain(request) => request,
            AnyRequest::CommitWithWrites(items) => return items.clone().any(|(item, _)| matches(item.tx)),
            AnyRequest::Feed(request) => return matches!(request, FeedRequest::Stage { tx, .. } if matches(*tx)),
        };
        match request {
            Request::Commit(items) | Request::CanCommit(items) => items.clone().any(|item| matches(item.tx)),
            Request::Checkpoint(items) => items.clone().any(|(tx, _)| matches(tx)),
            Request::Abort(all)
            | Request::Invalidate(all)
            | Request::Settle(all)
            | Request::Status(all)
            | Request::Truncate(all) => all.iter().any(matches),
            Request::Batch(BatchRequest::Record(record)) => matches(record.tx),
            _ => false,
        }
    }

    /// Whether it would change a transaction for which `matches` holds.
    pub fn changes_any(&self, matches: impl FnMut(WritePointer) -> bool) -> bool {
        !matches!(self, AnyRequest::Plain(Request::Status(_))) && self.names_any(matches)
    }
}
