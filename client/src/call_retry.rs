//! Asks until there is an answer: past lost connections, and past doubts about a commit.
//!
//! This is written once, as futures, for callers that block and for tasks that must not. What they differ in is the
//! [`Line`] under it. That of a blocking caller has the answer when its call returns, so what is built on it is done at
//! the first poll, and [`at_once`] takes the result out: no executor, and no cost worth measuring beside a system call.
//! Two copies of these rules, one of them wrong about a lost answer, would cost more than that.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use seriatim_core::{ChangeSet, Changes, CommitError, CommitNumber, Status, Submission, WritePointer};
use seriatim_wire::{BatchReply, BatchRequest, Op, Recorded};

use crate::error::{Cause, Error};
use crate::link::{Call, Link};
use crate::waiters::{Done, Failure};

/// How one kind of caller waits for the answer to a call.
pub(crate) trait Line: Sync {
    fn link(&self) -> &Link;

    /// One attempt at one call.
    fn call(&self, call: Call<'_>, deadline: Instant) -> impl Future<Output = Answer> + Send;

    /// One attempt at many calls, which leave together; the answers in the order of the calls.
    fn call_all(&self, calls: &[Call<'_>], deadline: Instant) -> impl Future<Output = Vec<Answer>> + Send;
}

/// What comes of one attempt at a call.
pub(crate) type Answer = Result<Done, Failure>;

/// Threads wait in the call itself.
impl Line for Link {
    fn link(&self) -> &Link {
        self
    }

    fn call(&self, call: Call<'_>, deadline: Instant) -> impl Future<Output = Answer> + Send {
        std::future::ready(Link::call(self, call, deadline))
    }

    fn call_all(&self, calls: &[Call<'_>], deadline: Instant) -> impl Future<Output = Vec<Answer>> + Send {
        std::future::ready(Link::call_all(self, calls, deadline))
    }
}

/// The result of a future over a line that blocks.
pub(crate) fn at_once<F: Future>(future: F) -> F::Output {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!("a blocking line has its answer when it returns"),
    }
}

/// What a call has tried in vain.
struct Attempts<'l> {
    link: &'l Link,
    failed: u32,
}

impl Attempts<'_> {
    /// Counts one more, and says whether there may be another. Those for which a `leader` was missing, or elsewhere, count for
    /// nothing: the link pauses between them, and the call has its deadline.
    fn again(&mut self, leader: Option<&str>) -> bool {
        self.failed += u32::from(leader.is_none());
        leader.is_some() || self.failed < self.link.attempts_max()
    }
}

/// Makes a call that may be made twice without harm, and makes it again if the connection is lost. `first` is what came of
/// the first attempt, if there was one already.
pub(crate) async fn ask(
    line: &impl Line,
    call: Call<'_>,
    deadline: Instant,
    mut first: Option<Answer>,
) -> Result<Done, Error> {
    let mut attempts = Attempts { link: line.link(), failed: 0 };
    loop {
        let answer = match first.take() {
            Some(answer) => answer,
            None => line.call(call, deadline).await,
        };
        match answer {
            Ok(Done::Server(error)) if error.leader().is_some() => {}
            Ok(Done::Server(error)) if error.is_farewell() && attempts.again(None) => {}
            Ok(done) => return Ok(done),
            Err(Failure::Lost { cause, .. } | Failure::Connect(cause))
                if cause.is_passing() && attempts.again(cause.leader()) => {}
            Err(failure) => return Err(error_of(line.link(), failure)),
        }
    }
}

/// Commits, and finds out what became of it. `changes` are those that the submission names, if it does; `first` as in [`ask`].
pub(crate) async fn commit<'c>(
    line: &impl Line,
    tx: WritePointer,
    mut submission: Submission<'c>,
    mut changes: Option<&'c ChangeSet>,
    deadline: Instant,
    mut first: Option<Answer>,
) -> Result<CommitNumber, Error> {
    let link = line.link();
    // Whether an earlier attempt may have reached the server, and why it had no answer.
    let mut doubt: Option<Cause> = None;
    let mut attempts = Attempts { link, failed: 0 };
    loop {
        let answer = match first.take() {
            Some(answer) => answer,
            None => line.call(Call::Commit(tx, submission), deadline).await,
        };
        match (answer, doubt.take()) {
            (Ok(Done::Outcome(Ok(csn))), _) => return Ok(csn),
            // It is open, and whichever attempt comes first brings the same changes.
            (Ok(Done::Outcome(Err(CommitError::NeedChanges { .. }))), earlier)
                if let Some(changes) = changes.take() =>
            {
                submission.changes = Changes::Given(changes);
                doubt = earlier;
            }
            (Ok(Done::Outcome(Err(error))), None) => return Err(error.into()),
            (Ok(Done::Outcome(Err(error))), Some(cause)) => {
                return outcome_of_repeated(line, tx, error, cause, deadline).await;
            }
            // Who does not lead has done nothing, so what is known is what was known before.
            (Ok(Done::Server(error)), earlier) if error.leader().is_some() => doubt = earlier,
            (Ok(Done::Server(error)), _) if error.is_farewell() => {
                if !attempts.again(None) {
                    return Err(Error::Unknown { tx, cause: error.into() });
                }
                doubt = Some(error.into());
            }
            (Ok(Done::Server(error)), None) => return Err(error.into()),
            (Ok(Done::Server(_)), Some(cause)) => return settle_doubt(line, tx, cause, deadline).await,
            (Ok(other), _) => return Err(other.unexpected()),
            (Err(Failure::Lost { cause, sent: true }), _) => {
                if matches!(cause, Cause::Forked) || !attempts.again(cause.leader()) {
                    return Err(Error::Unknown { tx, cause });
                }
                doubt = Some(cause);
            }
            (Err(Failure::TimedOut { sent: true }), None) => {
                return Err(Error::Unknown { tx, cause: Cause::Silent });
            }
            // Nor has an attempt that never left.
            (Err(Failure::Lost { cause, sent: false } | Failure::Connect(cause)), earlier) => {
                let again = attempts.again(cause.leader()) && cause.is_passing();
                match earlier {
                    earlier if again => doubt = earlier,
                    Some(earlier) => return Err(Error::Unknown { tx, cause: earlier }),
                    None => return Err(not_connected(link, cause)),
                }
            }
            (Err(_), Some(cause)) => return Err(Error::Unknown { tx, cause }),
            (Err(failure), None) => return Err(error_of(link, failure)),
        }
    }
}

/// The same commit was sent before and had no answer; this is the answer to its repetition.
async fn outcome_of_repeated(
    line: &impl Line,
    tx: WritePointer,
    error: CommitError,
    cause: Cause,
    deadline: Instant,
) -> Result<CommitNumber, Error> {
    match error {
        CommitError::NotInProgress { ended, .. } => match ended {
            Status::Committed(csn) => Ok(csn),
            Status::Refused | Status::Aborted | Status::Invalid(_) => Err(Error::NotCommitted { tx, ended }),
            Status::Forgotten => Err(Error::Unknown { tx, cause: Cause::Forgotten }),
            // Recorded as a batch, it commits when that is applied; this commit does not.
            Status::Open | Status::Deciding | Status::Recorded => settle_doubt(line, tx, cause, deadline).await,
        },
        // These are decisions on this attempt, and there is only one decision on a transaction.
        CommitError::Conflict { .. }
        | CommitError::Held { .. }
        | CommitError::TooOld { .. }
        | CommitError::Expired { .. } => Err(error.into()),
        // These are not: the first attempt may still be on its way.
        CommitError::ChangeSetTooLarge { .. }
        | CommitError::BatchSize { .. }
        | CommitError::LongWithChanges { .. }
        | CommitError::NeedChanges { .. }
        | CommitError::CheckpointMismatch { .. }
        | CommitError::TooManyCheckpoints { .. }
        | CommitError::Overloaded(_) => settle_doubt(line, tx, cause, deadline).await,
    }
}

/// Records a transaction with its writes. Asked again it is answered the same; but once an attempt may have arrived, only an answer
/// about the transaction itself ends the doubt.
pub(crate) async fn record(
    line: &impl Line,
    tx: WritePointer,
    request: &BatchRequest<'_>,
    deadline: Instant,
    was_unanswered: &mut bool,
) -> Result<Recorded, Error> {
    let link = line.link();
    let (mut attempts, mut doubt) = (Attempts { link, failed: 0 }, None);
    loop {
        let (cause, sent, is_passing) = match line.call(Call::Batch(request), deadline).await {
            Ok(Done::Batch(BatchReply::Recorded(Ok(recorded)))) => return Ok(recorded),
            Ok(Done::Batch(BatchReply::Recorded(Err(error)))) => {
                return Err(match doubt {
                    Some(cause) if !is_decision(&error) => Error::Unknown { tx, cause },
                    _ => error.into(),
                });
            }
            Ok(Done::Server(error)) if error.leader().is_some() => (Cause::Server(error), false, true),
            Ok(Done::Server(error)) if error.is_farewell() => (Cause::Server(error), true, true),
            Ok(Done::Server(error)) => {
                return Err(doubt.map_or_else(|| error.into(), |cause| Error::Unknown { tx, cause }));
            }
            Ok(other) => return Err(other.unexpected()),
            Err(Failure::Lost { cause, sent }) => (cause.clone(), sent, cause.is_passing()),
            Err(Failure::Connect(cause)) => (cause.clone(), false, cause.is_passing()),
            Err(Failure::TimedOut { sent: true }) => return Err(Error::Unknown { tx, cause: Cause::Silent }),
            Err(failure) => {
                return Err(doubt.map_or_else(|| error_of(link, failure), |cause| Error::Unknown { tx, cause }));
            }
        };
        if sent {
            (doubt, *was_unanswered) = (Some(cause.clone()), true);
        }
        if !(is_passing && attempts.again(cause.leader())) {
            return Err(match doubt {
                Some(cause) => Error::Unknown { tx, cause },
                None => not_connected(link, cause),
            });
        }
    }
}

/// True for what is said of a transaction for good, whichever attempt it answers.
fn is_decision(error: &CommitError) -> bool {
    use CommitError::*;
    match error {
        Conflict { .. } | Held { .. } | TooOld { .. } | Expired { .. } => true,
        NotInProgress { ended, .. } => !matches!(ended, Status::Open | Status::Deciding),
        _ => false,
    }
}

async fn settle_doubt(
    line: &impl Line,
    tx: WritePointer,
    cause: Cause,
    deadline: Instant,
) -> Result<CommitNumber, Error> {
    match ask(line, Call::Name(Op::Settle, &[tx]), deadline, None).await {
        Ok(Done::Status(Status::Committed(csn))) => Ok(csn),
        Ok(Done::Status(ended @ (Status::Refused | Status::Aborted | Status::Invalid(_)))) => {
            Err(Error::NotCommitted { tx, ended })
        }
        Ok(Done::Status(Status::Forgotten)) => Err(Error::Unknown { tx, cause: Cause::Forgotten }),
        _ => Err(Error::Unknown { tx, cause }),
    }
}

fn not_connected(link: &Link, cause: Cause) -> Error {
    Error::Connect { addresses: link.addresses(), cause }
}

pub(crate) fn error_of(link: &Link, failure: Failure) -> Error {
    match failure {
        Failure::Lost { cause, .. } => Error::Lost(cause),
        Failure::Connect(cause) => not_connected(link, cause),
        Failure::TimedOut { sent: false } if let Some(cause) = link.astray() => not_connected(link, cause),
        Failure::TimedOut { sent } => Error::TimedOut { after: link.options().request_timeout, sent },
        Failure::QueueFull => Error::QueueFull { max: link.options().calls_max },
        Failure::Refused(error) => Error::Commit(error),
    }
}
