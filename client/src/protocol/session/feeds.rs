//! A session's commits with writes and requests about feeds.

use seriatim_types::feed::{
    FeedError, FeedId, FeedLimit, FeedReply, FeedRequest, FeedWrites, HOLDERS_MAX, PIECE_BYTES_MAX,
};
use seriatim_types::{ChangeSet, Changes, CommitNumber, Submission, WritePointer};
use seriatim_wire::feed::{self, FeedOp, Outcomes};
use seriatim_wire::tables::TableOp;
use seriatim_wire::{BODY_BYTES_MAX, HelloLimits};

use super::{Answer, ProtocolError, Session, check_count};
use crate::protocol::requests::{AnswerPlace, AnyOp};

/// The reply to any request, those about feeds included.
#[derive(Debug)]
#[non_exhaustive]
#[allow(clippy::large_enum_variant, reason = "a box would cost every plain reply an allocation")]
pub enum AnyAnswer<'a> {
    /// The reply to another request, or the rejection of any.
    Plain(Answer<'a>),
    /// The outcomes of [`Session::commit_with_writes`].
    CommittedWithWrites(Outcomes<'a>),
    /// The reply to [`Session::feed`].
    Feed(Result<FeedReply, FeedError>),
    /// The body of a table server's reply. Its layout depends on the request, so the caller decodes it. The reply to a commit
    /// may bring a spare.
    #[doc(hidden)]
    Table(TableOp, &'a [u8], Option<WritePointer>),
}

impl Session {
    /// As [`Session::commit`], and logs the writes as an entry of their feed if it passes. Take the reply with
    /// [`Session::next_any_answer`].
    ///
    /// # Errors
    /// If the change set or the piece is too large. Nothing is sent.
    pub fn commit_with_writes<'c>(
        &mut self,
        tx: WritePointer,
        submission: impl Into<Submission<'c>>,
        writes: &FeedWrites<'_>,
    ) -> Result<AnswerPlace, FeedError> {
        let submission = submission.into();
        if let Changes::Given(changes) = submission.changes {
            self.check_len(changes)?;
        }
        let (piece, validation) = writes.without_validation().ok_or(FeedError::MalformedValidation)?;
        let piece_max = frame_room(&self.limits, submission).saturating_sub(validation.len()).min(PIECE_BYTES_MAX);
        check_limit(FeedLimit::PieceBytes, piece.bytes.len(), piece_max)?;
        Ok(self.requests.commit_with_writes(tx, submission, writes, &self.limits))
    }

    /// Sends a request about feeds. Take the reply with [`Session::next_any_answer`].
    ///
    /// # Errors
    /// [`FeedError::OverLimit`]. Nothing is sent.
    pub fn feed(&mut self, request: &FeedRequest) -> Result<AnswerPlace, FeedError> {
        match request {
            FeedRequest::Create { stores, .. } => check_limit(FeedLimit::Holders, stores.len(), HOLDERS_MAX)?,
            FeedRequest::Stage { bytes, .. } => {
                let max = piece_bytes_max(&self.limits, (&ChangeSet::default()).into());
                check_limit(FeedLimit::PieceBytes, bytes.len(), max)?;
            }
            _ => {}
        }
        Ok(self.requests.alone(AnyOp::Feed(FeedOp::Request), |out, id| feed::request(out, id, request)))
    }
}

/// The size of the largest piece that fits into a frame with this submission. A request to stage it is no larger.
pub(crate) fn piece_bytes_max(limits: &HelloLimits, submission: Submission<'_>) -> usize {
    frame_room(limits, submission).min(PIECE_BYTES_MAX)
}

/// The bytes that a frame with this submission has left.
fn frame_room(limits: &HelloLimits, submission: Submission<'_>) -> usize {
    let rest = feed::commit_item_bytes(submission, &FeedWrites { feed: FeedId(0), staged: 0, bytes: &[] });
    (limits.body_bytes.min(BODY_BYTES_MAX) as usize).saturating_sub(rest)
}

fn check_limit(what: FeedLimit, value: usize, max: usize) -> Result<(), FeedError> {
    if value <= max { Ok(()) } else { Err(FeedError::OverLimit { what, value: value as u64, max: max as u64 }) }
}

/// Decodes the reply to a request with this many items, and raises `greatest` to its commit numbers.
pub(super) fn decode<'a>(
    id: u64,
    op: FeedOp,
    body: &'a [u8],
    items: u64,
    greatest: &mut CommitNumber,
) -> Result<AnyAnswer<'a>, ProtocolError> {
    if op != FeedOp::Commit {
        return Ok(AnyAnswer::Feed(feed::decode_reply(body)?));
    }
    let outcomes = Outcomes::decode(body)?;
    check_count(id, items, outcomes.len() as u64)?;
    *greatest = outcomes.clone().flatten().fold(*greatest, Ord::max);
    Ok(AnyAnswer::CommittedWithWrites(outcomes))
}
