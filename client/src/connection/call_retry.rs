//! Retries of single calls after a lost connection, and resolution of in-doubt commits.
//!
//! The rules are written once, as futures over a [`Caller`], so the blocking and the async client cannot disagree about
//! a lost reply. A blocking caller has the reply when its call returns, so its futures are ready at the first poll.
//! [`poll_once`] takes the result without an executor, at a negligible cost next to a system call.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use seriatim_types::feed::FeedWrites;
use seriatim_types::retry::Backoff;
use seriatim_types::{ChangeSet, Changes, CommitError, CommitNumber, Status, Submission, WritePointer};
use seriatim_wire::{BatchReply, BatchRequest, Op, Recorded};

use crate::connection::call::{Call, Done, Failure};
use crate::connection::link::Link;
use crate::error::{Cause, Error};
use crate::util::clock::Deadline;
use crate::util::random::random;

/// How often a call is repeated after a snapshot that does not match its digest.
const MISMATCHES_MAX: u32 = 2;
/// The longest pause after an overload, unless the server asks for more.
const OVERLOAD_PAUSE_MAX: Duration = Duration::from_millis(250);

/// A way to wait for replies: blocking or async.
pub(crate) trait Caller: Sync {
    fn link(&self) -> &Link;

    /// One attempt at one call.
    fn call(&self, call: Call<'_>, deadline: Deadline) -> impl Future<Output = Answer> + Send;

    /// One attempt at several calls, sent together. The replies are in the order of the calls.
    fn call_all(&self, calls: &[Call<'_>], deadline: Deadline) -> impl Future<Output = Vec<Answer>> + Send;

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send;
}

/// The result of one attempt.
pub(crate) type Answer = Result<Done, Failure>;

/// A blocking caller.
impl Caller for Link {
    fn link(&self) -> &Link {
        self
    }

    fn call(&self, call: Call<'_>, deadline: Deadline) -> impl Future<Output = Answer> + Send {
        std::future::ready(Link::call(self, call, deadline))
    }

    fn call_all(&self, calls: &[Call<'_>], deadline: Deadline) -> impl Future<Output = Vec<Answer>> + Send {
        std::future::ready(Link::call_all(self, calls, deadline))
    }

    async fn sleep(&self, time: Duration) {
        std::thread::sleep(time);
    }
}

/// Runs a future of a blocking caller.
pub(crate) fn poll_once<F: Future>(future: F) -> F::Output {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!("the futures of a blocking caller are always ready"),
    }
}

/// Counts the failed attempts of one call.
pub(crate) struct Attempts<'l> {
    link: &'l Link,
    failed: u32,
    overloads: u32,
}

impl Attempts<'_> {
    pub fn new(link: &Link) -> Attempts<'_> {
        Attempts { link, failed: 0, overloads: 0 }
    }

    /// The pause before repeating a request that was refused for an overload, if the client retries those.
    pub fn overload_pause(&mut self, done: &Done, deadline: Deadline) -> Option<Duration> {
        let least = done.overload().filter(|_| self.link.retries_overloads())?.retry_after();
        self.overloads += 1;
        let pause = Backoff::equal_jitter(least, OVERLOAD_PAUSE_MAX).pause(self.overloads, random()).max(least);
        // The last attempt needs time for its reply, so that the caller gets a refusal and not a doubt.
        (Instant::now() + 2 * pause < deadline.at).then_some(pause)
    }

    /// Counts a failure and returns whether to retry. Redirects and "no leader" replies (`leader` is `Some`) do not
    /// count: the link pauses between them, and the call's deadline limits them.
    pub fn again(&mut self, leader: Option<&str>) -> bool {
        self.failed = self.failed.saturating_add(leader.is_none().into());
        leader.is_some() || self.failed < self.link.attempts_max()
    }
}

/// Makes an idempotent call, and retries it after a lost connection. `first` is the result of an attempt that was
/// already made. An abort or invalidation that the server has not taken goes on in the background.
pub(crate) async fn ask(
    caller: &impl Caller,
    call: Call<'_>,
    deadline: Deadline,
    first: Option<Answer>,
) -> Result<Done, Error> {
    let result = ask_with_retries(caller, call, deadline, first).await;
    if let Call::Name(op @ (Op::Abort | Op::Invalidate), transactions) = call
        && may_succeed_later(&result)
    {
        caller.link().end_later(op, transactions);
    }
    result
}

/// True if [`ask`] would return this reply, and do nothing else.
#[cfg(feature = "tokio")]
pub(crate) fn is_final(done: &Done) -> bool {
    !matches!(done, Done::Server(_) | Done::Mismatch(_)) && done.overload().is_none()
}

pub(crate) fn may_succeed_later(result: &Result<Done, Error>) -> bool {
    match result {
        Ok(done) => matches!(done, Done::Server(error) if error.code.is_retryable()),
        // Also after a refusal: a certificate or a token may be put right before the transaction expires.
        Err(error) => error.is_retryable() || matches!(error, Error::Connect { .. }),
    }
}

async fn ask_with_retries(
    caller: &impl Caller,
    call: Call<'_>,
    deadline: Deadline,
    mut first: Option<Answer>,
) -> Result<Done, Error> {
    let mut mismatches = 0;
    let mut attempts = Attempts::new(caller.link());
    loop {
        let answer = match first.take() {
            Some(answer) => answer,
            None => caller.call(call, deadline).await,
        };
        match answer {
            Ok(Done::Server(error)) if error.leader().is_some() => {}
            Ok(Done::Server(error)) if error.is_shutdown() && attempts.again(None) => {}
            Ok(Done::Mismatch(_)) if mismatches < MISMATCHES_MAX => mismatches += 1,
            Ok(done) if let Some(pause) = attempts.overload_pause(&done, deadline) => caller.sleep(pause).await,
            Ok(done) => return Ok(done),
            Err(Failure::Lost { cause, .. } | Failure::Connect(cause))
                if cause.is_transient() && attempts.again(cause.leader()) => {}
            Err(failure) => return Err(error_of(caller.link(), failure, deadline)),
        }
    }
}

/// Commits, and resolves the outcome if a reply is lost. If `submission` holds only a digest, `changes` is the full
/// set. `first` is as in [`ask`].
pub(crate) async fn commit<'c>(
    caller: &impl Caller,
    tx: WritePointer,
    mut submission: Submission<'c>,
    writes: Option<&'c FeedWrites<'c>>,
    mut changes: Option<&'c ChangeSet>,
    deadline: Deadline,
    mut first: Option<Answer>,
) -> Result<CommitNumber, Error> {
    let link = caller.link();
    // Set if an earlier attempt may have reached the server: the reason why it got no reply.
    let mut doubt: Option<Cause> = None;
    let mut attempts = Attempts::new(link);
    loop {
        let answer = match (first.take(), writes) {
            (Some(answer), _) => answer,
            (None, None) => caller.call(Call::Commit(tx, submission), deadline).await,
            (None, Some(writes)) => caller.call(Call::CommitWithWrites(tx, submission, writes), deadline).await,
        };
        match (answer, doubt.take()) {
            (Ok(Done::Outcome(Ok(csn))), _) => return Ok(csn),
            (Ok(done), None) if let Some(pause) = attempts.overload_pause(&done, deadline) => caller.sleep(pause).await,
            // The transaction is still open, and all attempts carry the same changes.
            (Ok(Done::Outcome(Err(CommitError::NeedChanges { .. }))), earlier)
                if let Some(changes) = changes.take() =>
            {
                submission.changes = Changes::Given(changes);
                doubt = earlier;
            }
            (Ok(Done::Outcome(Err(error))), None) => return Err(error.into()),
            (Ok(Done::Outcome(Err(error))), Some(cause)) => {
                return outcome_of_repeated(caller, tx, error, cause, deadline).await;
            }
            // A member that is not the leader did nothing, so this attempt adds no doubt.
            (Ok(Done::Server(error)), earlier) if error.leader().is_some() => doubt = earlier,
            (Ok(Done::Server(error)), _) if error.is_shutdown() => {
                if !attempts.again(None) {
                    return Err(Error::Unknown { tx, cause: error.into() });
                }
                doubt = Some(error.into());
            }
            (Ok(Done::Server(error)), None) => return Err(error.into()),
            // Neither decides anything, so the earlier attempt may still arrive.
            (Ok(Done::Server(_) | Done::FeedRefused(_)), Some(cause)) => {
                return settle_doubt(caller, tx, cause, deadline).await;
            }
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
            // An attempt that was never sent adds no doubt either.
            (Err(Failure::Lost { cause, sent: false } | Failure::Connect(cause)), earlier) => {
                let again = attempts.again(cause.leader()) && cause.is_transient();
                match earlier {
                    earlier if again => doubt = earlier,
                    Some(earlier) => return Err(Error::Unknown { tx, cause: earlier }),
                    None => return Err(not_connected(link, cause)),
                }
            }
            (Err(_), Some(cause)) => return Err(Error::Unknown { tx, cause }),
            (Err(failure), None) => return Err(error_of(link, failure, deadline)),
        }
    }
}

/// Interprets the refusal of a resent commit whose earlier attempt got no reply.
async fn outcome_of_repeated(
    caller: &impl Caller,
    tx: WritePointer,
    error: CommitError,
    cause: Cause,
    deadline: Deadline,
) -> Result<CommitNumber, Error> {
    match error {
        CommitError::NotInProgress { ended, .. } => match ended {
            Status::Committed(csn) => Ok(csn),
            Status::Refused | Status::Aborted | Status::Invalid(_) => Err(Error::NotCommitted { tx, ended }),
            Status::Forgotten => Err(Error::Unknown { tx, cause: Cause::Forgotten }),
            // `Recorded` means an atomic batch, which commits when it is applied and not by this request.
            Status::Open | Status::Deciding | Status::Recorded => settle_doubt(caller, tx, cause, deadline).await,
        },
        // These decide the transaction, and a transaction is decided only once.
        CommitError::Conflict { .. }
        | CommitError::Held { .. }
        | CommitError::TooOld { .. }
        | CommitError::Expired { .. } => Err(error.into()),
        // These decide nothing: the first attempt may still arrive.
        CommitError::ChangeSetTooLarge { .. }
        | CommitError::BatchSize { .. }
        | CommitError::LongWithChanges { .. }
        | CommitError::NeedChanges { .. }
        | CommitError::CheckpointMismatch { .. }
        | CommitError::TooManyCheckpoints { .. }
        | CommitError::Overloaded(_) => settle_doubt(caller, tx, cause, deadline).await,
    }
}

/// Records an atomic batch. The request is idempotent. Once an attempt may have arrived, only a reply that decides the
/// transaction resolves the doubt.
pub(crate) async fn record(
    caller: &impl Caller,
    tx: WritePointer,
    request: &BatchRequest<'_>,
    deadline: Deadline,
    was_unanswered: &mut bool,
) -> Result<Recorded, Error> {
    let link = caller.link();
    let (mut attempts, mut doubt) = (Attempts::new(link), None);
    loop {
        let (cause, sent, is_transient) = match caller.call(Call::Batch(request), deadline).await {
            Ok(Done::Batch(BatchReply::Recorded(Ok(recorded)))) => return Ok(recorded),
            Ok(done) if let Some(pause) = attempts.overload_pause(&done, deadline) => {
                caller.sleep(pause).await;
                continue;
            }
            Ok(Done::Batch(BatchReply::Recorded(Err(error)))) => {
                return Err(match doubt {
                    Some(cause) if !is_decision(&error) => Error::Unknown { tx, cause },
                    _ => error.into(),
                });
            }
            Ok(Done::Server(error)) if error.leader().is_some() => (Cause::Server(error), false, true),
            Ok(Done::Server(error)) if error.is_shutdown() => (Cause::Server(error), true, true),
            Ok(Done::Server(error)) => {
                return Err(doubt.map_or_else(|| error.into(), |cause| Error::Unknown { tx, cause }));
            }
            Ok(other) => return Err(other.unexpected()),
            Err(Failure::Lost { cause, sent }) => (cause.clone(), sent, cause.is_transient()),
            Err(Failure::Connect(cause)) => (cause.clone(), false, cause.is_transient()),
            Err(Failure::TimedOut { sent: true }) => return Err(Error::Unknown { tx, cause: Cause::Silent }),
            Err(failure) => {
                return Err(
                    doubt.map_or_else(|| error_of(link, failure, deadline), |cause| Error::Unknown { tx, cause })
                );
            }
        };
        if sent {
            (doubt, *was_unanswered) = (Some(cause.clone()), true);
        }
        if !(is_transient && attempts.again(cause.leader())) {
            return Err(match doubt {
                Some(cause) => Error::Unknown { tx, cause },
                None => not_connected(link, cause),
            });
        }
    }
}

/// True if the error is final for the transaction, whichever attempt it answers.
fn is_decision(error: &CommitError) -> bool {
    use CommitError::*;
    match error {
        Conflict { .. } | Held { .. } | TooOld { .. } | Expired { .. } => true,
        NotInProgress { ended, .. } => !matches!(ended, Status::Open | Status::Deciding),
        _ => false,
    }
}

async fn settle_doubt(
    caller: &impl Caller,
    tx: WritePointer,
    cause: Cause,
    deadline: Deadline,
) -> Result<CommitNumber, Error> {
    match ask(caller, Call::Name(Op::Settle, &[tx]), deadline, None).await {
        Ok(Done::Status(Status::Committed(csn))) => Ok(csn),
        Ok(Done::Status(ended @ (Status::Refused | Status::Aborted | Status::Invalid(_)))) => {
            Err(Error::NotCommitted { tx, ended })
        }
        Ok(Done::Status(Status::Forgotten)) => Err(Error::Unknown { tx, cause: Cause::Forgotten }),
        _ => Err(Error::Unknown { tx, cause }),
    }
}

pub(crate) fn not_connected(link: &Link, cause: Cause) -> Error {
    link.lock().route.error(cause)
}

pub(crate) fn error_of(link: &Link, failure: Failure, deadline: Deadline) -> Error {
    match failure {
        Failure::Lost { cause, .. } => Error::Lost(cause),
        Failure::Connect(cause) => not_connected(link, cause),
        Failure::TimedOut { sent: false } if let Some(error) = link.connect_error() => error,
        Failure::TimedOut { sent } => Error::TimedOut { after: deadline.timeout, sent },
        Failure::QueueFull => Error::QueueFull { max: link.options().calls_max },
        Failure::Refused(error) => error.into(),
    }
}
