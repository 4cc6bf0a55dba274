//! Single requests to a table server. Each can be sent again, also to another server, so one loop serves them all.

use std::time::{Duration, Instant};

use seriatim_types::WritePointer;
use seriatim_wire::tables::replies::{Found, Reply};
use seriatim_wire::tables::{self, Action, FailureKind, Follow, FollowAction, Step, Target, Writes};
use seriatim_wire::{DecodeError, ErrorCode};

use crate::connection::call::{Call, Done, Failure};
use crate::connection::call_retry::{Attempts, error_of};
use crate::connection::link::Link;
use crate::error::{Cause, Error};
use crate::protocol::session::ProtocolError;
use crate::util::clock::Deadline;

/// Makes a request until it has a result, which `take` extracts from the reply.
pub(crate) fn ask<T>(
    link: &Link,
    call: &tables::Call<'_>,
    deadline: Deadline,
    mut take: impl FnMut(Reply<'_>) -> Result<Result<T, tables::Failure>, ProtocolError>,
) -> Result<T, Error> {
    // The transaction that the request decides, and the same once a commit of it may have reached a server.
    let (decided, mut doubt) = match *call {
        tables::Call::Transaction(Step { target: Target::Open(tx), action: Action::Commit, .. }) => (Some(tx), None),
        tables::Call::Transaction(Step { target: Target::Open(tx), action: Action::Settle, .. }) => {
            (Some(tx), Some(tx))
        }
        _ => (None, None),
    };
    let mut attempts = Attempts::new(link);
    let follow = if let tables::Call::Follow(follow) = call { Some((follow, Instant::now())) } else { None };
    let mut newer_cursor: Option<Vec<u8>> = None;
    loop {
        let cursor = newer_cursor.clone();
        let resumed = follow.map(|(follow, began)| resume(follow, cursor.as_deref(), began.elapsed()));
        let call = resumed.as_ref().unwrap_or(call);
        let take = |reply: Reply<'_>| {
            if let Reply::Follow(cursor @ [_, ..], Err(_)) = &reply {
                newer_cursor = Some(cursor.to_vec());
            }
            take(reply)
        };
        let (error, may_have_acted) = match link.call(Call::Table(call), deadline) {
            Ok(Done::Table(_, body)) => match Reply::decode(call, &body).map_err(Into::into).and_then(take) {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(failure)) if matches!(failure.kind, FailureKind::Again | FailureKind::Unknown) => {
                    (Error::Table(failure), true)
                }
                Ok(Err(failure)) => return Err(Error::Table(failure)),
                Err(malformed) => {
                    let cause = Cause::Protocol(malformed);
                    link.disconnect(cause.clone());
                    (Error::Lost(cause), true)
                }
            },
            Ok(done) if let Some(pause) = attempts.overload_pause(&done, deadline) => {
                std::thread::sleep(pause);
                continue;
            }
            Ok(done) => {
                let had_no_effect = matches!(&done, Done::Server(error) if has_no_effect(error.code));
                (done.unexpected(), !had_no_effect)
            }
            Err(failure) => {
                let sent = matches!(failure, Failure::Lost { sent: true, .. } | Failure::TimedOut { sent: true });
                (error_of(link, failure, deadline), sent)
            }
        };
        doubt = doubt.or(decided.filter(|_| may_have_acted));
        let pause = match &error {
            Error::Table(failure) => {
                (failure.kind == FailureKind::Again).then(|| Duration::from_millis(failure.pause_ms.max(1)))
            }
            Error::Server(error) if !error.code.closes() => None,
            // The link pauses between its connects.
            Error::Server(_) | Error::Lost(_) | Error::Connect { .. } => {
                (error.is_retryable() && (doubt.is_some() || attempts.again(None))).then_some(Duration::ZERO)
            }
            _ => None,
        };
        match (pause.filter(|pause| *pause < deadline.at.saturating_duration_since(Instant::now())), doubt) {
            (Some(pause), _) => std::thread::sleep(pause),
            (None, Some(tx)) => return Err(Error::Unknown { tx, cause: cause_of_doubt(error) }),
            (None, None) => return Err(error),
        }
    }
}

/// A follower's request with the latest cursor. A poll waits only for the rest of its time, or it would miss its deadline.
fn resume<'a>(follow: &Follow<'a>, cursor: Option<&'a [u8]>, waited: Duration) -> tables::Call<'a> {
    let action = match follow.action {
        FollowAction::Poll(wait_ms) => FollowAction::Poll(wait_ms.saturating_sub(waited.as_millis() as u64)),
        action => action,
    };
    tables::Call::Follow(Follow { holder: follow.holder, cursor: cursor.unwrap_or(follow.cursor), action })
}

fn has_no_effect(code: ErrorCode) -> bool {
    use ErrorCode::*;
    matches!(code, FrameTooLarge | UnknownOp | Malformed | LimitExceeded | Overloaded | DiskFull | Unauthorized)
}

fn cause_of_doubt(error: Error) -> Cause {
    match error {
        Error::Lost(cause) | Error::Connect { cause, .. } => cause,
        Error::Server(error) => error.into(),
        Error::Table(failure) if failure.kind == FailureKind::Unknown => Cause::Forgotten,
        Error::Table(failure) => Cause::Pending(failure.message),
        _ => Cause::Silent,
    }
}

/// Makes one step of a transaction, and returns its pointer with the result.
pub(crate) fn step(link: &Link, step: Step<'_>, deadline: Deadline) -> Result<(WritePointer, Found), Error> {
    let target = step.target;
    ask(link, &tables::Call::Transaction(step), deadline, |reply| match reply {
        Reply::Transaction(Ok((tx, _))) if tx.0 == 0 || matches!(target, Target::Open(own) if own != tx) => {
            Err(DecodeError::OutOfRange { what: "the transaction of a reply", value: tx.0 }.into())
        }
        Reply::Transaction(result) => Ok(result),
        _ => other_reply(),
    })
}

/// Aborts a transaction without waiting. If the connection is lost, that has aborted it.
pub(crate) fn abort(link: &Link, tx: WritePointer) {
    link.send(Call::Table(&abort_call(tx)));
}

pub(crate) fn abort_call(tx: WritePointer) -> tables::Call<'static> {
    tables::Call::Transaction(Step { target: Target::Open(tx), writes: Writes::default(), action: Action::Abort })
}

#[track_caller]
pub(crate) fn other_reply() -> ! {
    unreachable!("a reply is decoded with the layout that its request asks for")
}
