//! Calls about feeds that may take several requests, for blocking and async callers.
//!
//! A follow waits in *rounds*, each well within the time after which a silent server counts as dead. So the link needs no
//! exception for it, and a connection that dies during a long wait is noticed as during any other call.

use std::slice::Chunks;
use std::time::{Duration, Instant};

use seriatim_types::feed::{
    FeedError, FeedId, FeedLimit, FeedPage, FeedReply, FeedRequest, FeedWrites, Follow, PIECE_BYTES_MAX,
};
use seriatim_types::{CommitError, CommitNumber, Submission, WritePointer};
use seriatim_wire::feed::FOLLOW_WAIT_MS_MAX;

use crate::connection::call::{Call, Done};
use crate::connection::call_retry::{self, Caller, not_connected};
use crate::connection::handle::Handle;
use crate::error::Error;
use crate::protocol::session::feeds::piece_bytes_max;
use crate::util::clock::Deadline;

/// Commits with writes of any size.
pub(crate) async fn commit(
    caller: &impl Caller,
    tx: WritePointer,
    submission: Submission<'_>,
    feed: FeedId,
    writes: &[u8],
    deadline: Deadline,
) -> Result<CommitNumber, Error> {
    let piece_bytes = match piece_bytes_max(&caller.link().hello().limits, submission) {
        // The change set alone is too large, which the session reports.
        0 => PIECE_BYTES_MAX,
        bytes => bytes,
    };
    match commit_in_pieces(caller, tx, submission, FeedWrites::split(feed, writes, piece_bytes)?, deadline).await {
        // A log with small segments takes smaller pieces.
        Err(Error::Feed(FeedError::OverLimit { what: FeedLimit::PieceBytes, max, .. })) if max > 0 => {
            commit_in_pieces(caller, tx, submission, FeedWrites::split(feed, writes, max as usize)?, deadline).await
        }
        outcome => outcome,
    }
}

/// Stages all pieces but the last, and commits with that.
async fn commit_in_pieces(
    caller: &impl Caller,
    tx: WritePointer,
    submission: Submission<'_>,
    (pieces, last): (Chunks<'_, u8>, FeedWrites<'_>),
    deadline: Deadline,
) -> Result<CommitNumber, Error> {
    for (piece, index) in pieces.zip(0..) {
        let stage = FeedRequest::Stage { tx, feed: last.feed, index, bytes: piece.to_vec() };
        // Whatever became of the piece, the commit was not sent and is not in doubt.
        once(caller, &stage, deadline).await.map_err(|error| match error {
            Error::TimedOut { after, .. } => Error::TimedOut { after, sent: false },
            Error::Lost(cause) => not_connected(caller.link(), cause),
            Error::Feed(FeedError::Overloaded(full)) => CommitError::Overloaded(full).into(),
            error => error,
        })?;
    }
    call_retry::commit(caller, tx, submission, Some(&last), None, deadline, None).await
}

/// Makes a request within the handle's time limit, which a follow extends by its wait.
pub(crate) async fn ask(caller: &impl Caller, handle: &Handle, request: &FeedRequest) -> Result<FeedReply, Error> {
    let FeedRequest::Follow(follow) = request else { return once(caller, request, handle.deadline()).await };
    let mut left = Duration::from_millis(follow.wait_ms.into());
    loop {
        let round_max = handle.wait_max().min(handle.link().options().request_timeout / 2);
        let round =
            left.min(round_max.clamp(Duration::from_millis(1), Duration::from_millis(FOLLOW_WAIT_MS_MAX.into())));
        let (asked, request) = (Instant::now(), Follow { wait_ms: round.as_millis() as u32, ..*follow });
        let reply = once(caller, &FeedRequest::Follow(request), Deadline::after(handle.timeout() + round)).await?;
        left = left.saturating_sub(asked.elapsed().max(round));
        if left.is_zero() || !matches!(&reply, FeedReply::Page(page) if is_early(page, follow)) {
            return Ok(reply);
        }
    }
}

/// True if the server sent this page only because the round was over.
fn is_early(page: &FeedPage, follow: &Follow) -> bool {
    page.pieces.is_empty() && follow.needs.map_or(follow.after.is_some(), |needs| page.complete_to < needs)
}

async fn once(caller: &impl Caller, request: &FeedRequest, deadline: Deadline) -> Result<FeedReply, Error> {
    call_retry::ask(caller, Call::Feed(request), deadline, None).await.and_then(Done::feed)
}
