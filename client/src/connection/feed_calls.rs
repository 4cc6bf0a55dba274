//! Calls about feeds that may take several requests, for blocking and async callers.
//!
//! A follow waits in *rounds*, each well within the time after which a silent server counts as dead. So the link needs no
//! exception for it, and a connection that dies during a long wait is noticed as during any other call.

use std::time::{Duration, Instant};

use seriatim_types::feed::validation::Validation;
use seriatim_types::feed::{FeedError, FeedId, FeedLimit, FeedPage, FeedReply, FeedRequest, FeedWrites, Follow};
use seriatim_types::{ChangeSet, CommitError, CommitNumber, Submission, WritePointer};
use seriatim_wire::feed::FOLLOW_WAIT_MS_MAX;

use crate::connection::call::{Call, Done};
use crate::connection::call_retry::{self, Caller, not_connected};
use crate::connection::handle::Handle;
use crate::error::Error;
use crate::protocol::session::feeds::piece_bytes_max;
use crate::util::clock::Deadline;

/// Commits with writes of any size. With a `validation`, the commit is a validating commit.
pub(crate) async fn commit(
    caller: &impl Caller,
    tx: WritePointer,
    submission: Submission<'_>,
    feed: FeedId,
    writes: &[u8],
    validation: Option<&Validation>,
    deadline: Deadline,
) -> Result<CommitNumber, Error> {
    // The change set has no part in the first size, so that a repeated call stages the same pieces.
    let mut piece_bytes = piece_bytes_max(&caller.link().hello().limits, (&ChangeSet::default()).into());
    let mut rest = FeedWrites { feed, staged: 0, bytes: writes };
    loop {
        match commit_in_pieces(caller, tx, submission, &mut rest, validation, piece_bytes, deadline).await {
            // Small log segments, or many change IDs, leave less room. What is staged stays.
            Err(Error::Feed(FeedError::OverLimit { what: FeedLimit::PieceBytes, max, .. }))
                if (1..piece_bytes as u64).contains(&max) =>
            {
                piece_bytes = max as usize;
            }
            outcome => return outcome,
        }
    }
}

/// Stages all pieces of `rest` but the last, and commits with that.
async fn commit_in_pieces(
    caller: &impl Caller,
    tx: WritePointer,
    submission: Submission<'_>,
    rest: &mut FeedWrites<'_>,
    validation: Option<&Validation>,
    piece_bytes: usize,
    deadline: Deadline,
) -> Result<CommitNumber, Error> {
    while let Some((stage, left)) = rest.next_piece(tx, piece_bytes)? {
        // Whatever became of the piece, the commit was not sent and is not in doubt.
        once(caller, &stage, deadline).await.map_err(|error| match error {
            Error::TimedOut { after, .. } => Error::TimedOut { after, sent: false },
            Error::Lost(cause) => not_connected(caller.link(), cause),
            Error::Feed(FeedError::Overloaded(full)) => CommitError::Overloaded(full).into(),
            error => error,
        })?;
        *rest = left;
    }
    let mut buffer = Vec::new();
    let last = match validation {
        Some(validation) => rest.with_validation(validation, &mut buffer),
        None => *rest,
    };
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
