//! Single requests to a table server. Each can be sent again, also to another server, so one loop serves them all.

use std::time::{Duration, Instant};

use seriatim_types::WritePointer;
use seriatim_types::feed::FeedPosition;
use seriatim_wire::tables::jobs::{WorkerAnswer, WorkerCall};
use seriatim_wire::tables::replies::{Found, Reply};
use seriatim_wire::tables::{self, Action, Consume, FailureKind, Follow, FollowAction, Step, Target, Watch, Writes};
use seriatim_wire::{DecodeError, ErrorCode};

use crate::connection::call::{Call, Done, Failure};
use crate::connection::call_retry::{Attempts, error_of};
use crate::connection::link::Link;
use crate::connection::spares::SpareOptions;
use crate::error::{Cause, Error};
use crate::protocol::session::ProtocolError;
use crate::util::clock::Deadline;

/// The caller's part of a reply, or the failure that the server has reported, unless the reply is malformed.
type Taken<T> = Result<Result<T, tables::Failure>, ProtocolError>;

/// Makes a request until it has a result, which `take` extracts from the reply.
pub(crate) fn ask<T>(
    link: &Link,
    call: &tables::Call<'_>,
    deadline: Deadline,
    take: impl FnMut(Reply<'_>) -> Taken<T>,
) -> Result<T, Error> {
    ask_with_spare(link, call, None, deadline, take)
}

/// As [`ask`]. With `spare`, the request is a commit, and its first copy asks for a spare.
fn ask_with_spare<T>(
    link: &Link,
    call: &tables::Call<'_>,
    mut spare: Option<&SpareOptions>,
    deadline: Deadline,
    mut take: impl FnMut(Reply<'_>) -> Taken<T>,
) -> Result<T, Error> {
    repeat(link, call, deadline, |call, newer_cursor| {
        let request = spare.take().map_or(Call::Table(call), |spare| Call::CommitForSpare(call, spare));
        let done = link.call(request, deadline)?;
        let Done::Table(_, body) = done else { return Ok(Round::Other(done)) };
        let reply = Reply::decode(call, &body);
        if let Ok(Reply::Follow(cursor @ [_, ..], Err(_))) = &reply {
            *newer_cursor = Some(cursor.to_vec());
        }
        Ok(Round::Reply(reply.map_err(Into::into).and_then(&mut take)))
    })
}

/// As [`ask`], for the request of a worker. `request` makes each copy of it. Only a copy that is sent may outlast the
/// deadline, by the time `wait` for which the server may keep it. An outage therefore never delays a worker's stop by that time.
pub(crate) fn ask_as_worker<'r>(
    link: &Link,
    request: impl Fn() -> WorkerCall<'r>,
    deadline: Deadline,
    wait: Duration,
) -> Result<WorkerAnswer, Error> {
    // The request has no cursor and decides no transaction, so it is repeated as the list of tables is.
    repeat(link, &tables::Call::Tables, deadline, |_, _| {
        drop(link.ready(deadline)?);
        let request = request();
        let done = link.call(Call::Worker(&request), Deadline { at: deadline.at + wait, ..deadline })?;
        let Done::Table(_, body) = done else { return Ok(Round::Other(done)) };
        Ok(Round::Reply(WorkerAnswer::decode_reply(&request, &body).map_err(Into::into)))
    })
}

/// Sends several requests of a worker together, and repeats none. A request that fails in any way has no answer.
pub(crate) fn try_as_worker(link: &Link, requests: &[WorkerCall<'_>], deadline: Deadline) -> Vec<Option<WorkerAnswer>> {
    let replies = link.call_all(&Vec::from_iter(requests.iter().map(Call::Worker)), deadline);
    let answer = |(request, reply)| match reply {
        Ok(Done::Table(_, body)) => WorkerAnswer::decode_reply(request, &body).ok()?.ok(),
        _ => None,
    };
    requests.iter().zip(replies).map(answer).collect()
}

/// What came back for one copy of a request.
enum Round<T> {
    /// The table server's reply.
    Reply(Taken<T>),
    /// Anything else, such as an error frame.
    Other(Done),
}

/// Calls `send` until the request has a result. `send` notes the cursor that a follower gets with a failure.
fn repeat<T>(
    link: &Link,
    call: &tables::Call<'_>,
    deadline: Deadline,
    mut send: impl FnMut(&tables::Call<'_>, &mut Option<Vec<u8>>) -> Result<Round<T>, Failure>,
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
        let (error, may_have_acted) = match send(call, &mut newer_cursor) {
            Ok(Round::Reply(taken)) => match taken {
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
            Ok(Round::Other(done)) if let Some(pause) = attempts.overload_pause(&done, deadline) => {
                std::thread::sleep(pause);
                continue;
            }
            Ok(Round::Other(done)) => {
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
    let mut resumed = Follow { cursor: cursor.unwrap_or(follow.cursor), ..follow.clone() };
    if let FollowAction::Poll(wait_ms)
    | FollowAction::Consume(Consume { wait_ms, .. })
    | FollowAction::Watch(Watch { wait_ms, .. }) = &mut resumed.action
    {
        *wait_ms = wait_ms.saturating_sub(waited.as_millis() as u64);
    }
    tables::Call::Follow(resumed)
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

/// Makes one step of a transaction, and returns its pointer with the result. Only a commit can ask for a `spare`.
pub(crate) fn step(
    link: &Link,
    step: Step<'_>,
    spare: Option<&SpareOptions>,
    deadline: Deadline,
) -> Result<(WritePointer, Found), Error> {
    let target = step.target;
    ask_with_spare(link, &tables::Call::Transaction(step), spare, deadline, |reply| {
        let Reply::Transaction(result) = reply else { other_reply() };
        if let Ok((_, Found::CommittedAt(csn, position, _))) = &result
            && csn.0 != 0
        {
            position.parse::<FeedPosition>()?;
        }
        check_pointer(target, result)
    })
}

fn check_pointer(
    target: Target<'_>,
    result: Result<(WritePointer, Found), tables::Failure>,
) -> Taken<(WritePointer, Found)> {
    match result {
        Ok((tx, _)) if tx.0 == 0 || matches!(target, Target::Open(own) if own != tx) => {
            Err(DecodeError::OutOfRange { what: "the transaction of a reply", value: tx.0 }.into())
        }
        result => Ok(result),
    }
}

/// Aborts a transaction without waiting. If the connection is lost, that has aborted it.
pub(crate) fn abort(link: &Link, tx: WritePointer) {
    link.send(Call::Table(&abort_call(tx)));
}

pub(crate) fn abort_call(tx: WritePointer) -> tables::Call<'static> {
    tables::Call::Transaction(Step::new(Target::Open(tx), Writes::default(), Action::Abort))
}

#[track_caller]
pub(crate) fn other_reply() -> ! {
    unreachable!("a reply is decoded with the layout that its request asks for")
}
