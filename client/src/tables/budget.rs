//! The limits of a run, and the decision whether a failed attempt is followed by another.
//!
//! The decision is made when a request fails, and not when the function returns. The function may wrap the failure in an
//! error type of its own, which the client cannot change afterwards. So the failure must already say which limit has made
//! it final when the function gets it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_types::SHORT_TIMEOUT_MS_DEFAULT;
use seriatim_types::feed::FeedPosition;
use seriatim_types::retry::{Backoff, RetryLimits};
use seriatim_wire::tables::{Failure, FailureKind};

use crate::error::{Cause, Error, RunLimit, count_attempts};
use crate::util::clock::Deadline;
use crate::util::random::random;

pub(super) const ATTEMPTS_DEFAULT: u32 = 32;
const BACKOFF: Backoff = Backoff::full_jitter(Duration::from_millis(1), Duration::from_millis(250));
/// One attempt may outlast its timeout by accident. A second one shows that the function is too slow.
const OVERRUNS_MAX: u32 = 2;
/// The start of the names of the server's own tables, among them that with the positions of consumers.
const RESERVED_TABLES: &str = "seriatim.";

/// Identifies the stored position at which a consumer's batch starts.
#[derive(PartialEq, Eq)]
pub(super) enum BatchStart {
    /// The position of a commit, and the number of its piece, if any.
    Commit(FeedPosition, Option<u64>),
    /// The table and the key of a copied row, whose commit may have any position.
    Row(String, Vec<u8>),
}

/// Comes with a consumer's work if the server can make that work smaller.
pub(super) struct Ticket {
    text: Vec<u8>,
    /// The end of the transaction's lifetime.
    ends: Deadline,
    is_too_large: bool,
}

impl Ticket {
    /// `None` if the cursor of the server's reply is no ticket.
    pub fn of(cursor: &[u8]) -> Option<Box<Ticket>> {
        let (left_ms, _) = str::from_utf8(cursor).ok()?.split_once(' ')?;
        let ends = Deadline::after(Duration::from_millis(left_ms.parse().ok()?));
        Some(Box::new(Ticket { text: cursor.to_vec(), ends, is_too_large: false }))
    }
}

/// What a run has left. Each attempt hands it on to the next.
pub(super) struct Budget {
    attempts_max: u32,
    deadline: Option<Deadline>,
    /// The run is one batch of a consumer, whose stored position makes any repetition safe.
    is_consumer: bool,
    /// Where the batch of a consumer's latest attempt has started.
    batch_start: Option<Box<BatchStart>>,
    /// The ticket of a consumer's current work.
    ticket: Option<Box<Ticket>>,
    /// The failures that count towards `attempts_max`, and those of a consumer that do not.
    failures: u32,
    interruptions: u32,
    /// The start of the first call in an unbroken series of calls that have found the database unavailable.
    unavailable_since: Option<Instant>,
    /// The attempts whose function has outlasted the transaction's timeout.
    overruns: u32,
    last_failure: Option<Arc<Error>>,
    /// The pause before the next attempt, if the current attempt has failed and may be repeated.
    pause: Option<Duration>,
}

/// The times of an attempt at its failure.
pub(super) struct Timing {
    /// The start of the call that has failed.
    pub call_started: Instant,
    /// The time limit of each call.
    pub request_timeout: Duration,
    /// The time from the transaction's begin to the start of that call.
    pub function_time: Duration,
    /// The transaction's timeout on the wire.
    pub timeout_ms: u64,
}

impl Budget {
    pub fn new(attempts_max: u32, time: Option<Duration>) -> Budget {
        Budget {
            attempts_max,
            deadline: time.map(Deadline::after),
            is_consumer: false,
            batch_start: None,
            ticket: None,
            failures: 0,
            interruptions: 0,
            unavailable_since: None,
            overruns: 0,
            last_failure: None,
            pause: None,
        }
    }

    pub fn of_consumer(attempts_max: u32) -> Budget {
        Budget { is_consumer: true, ..Budget::new(attempts_max, None) }
    }

    /// Notes where the batch of a consumer's attempt starts. If the stored position has moved, the earlier failures were
    /// lost races with another process of the consumer, and no longer count.
    pub fn note_batch_start(&mut self, start: BatchStart) {
        if self.batch_start.as_deref() != Some(&start) {
            self.batch_start = Some(Box::new(start));
            self.interruptions = self.interruptions.saturating_add(std::mem::take(&mut self.failures));
        }
    }

    pub fn note_ticket(&mut self, ticket: Option<Box<Ticket>>) {
        self.ticket = ticket;
    }

    /// Takes the ticket of the last attempt, and returns its text if the effects of that attempt were too large.
    pub fn take_ticket_to_return(&mut self) -> Option<Vec<u8>> {
        self.ticket.take().filter(|ticket| ticket.is_too_large).map(|ticket| ticket.text)
    }

    /// Whether a consumer should give up its current work, which cannot commit any more, and ask for less.
    pub fn needs_less_work(&mut self, is_too_large: bool) -> bool {
        let Some(ticket) = &mut self.ticket else { return false };
        ticket.is_too_large = is_too_large;
        is_too_large || Instant::now() >= ticket.ends.at
    }

    /// The number of the current attempt, from 1.
    pub fn attempt(&self) -> u32 {
        self.failures.saturating_add(self.interruptions).saturating_add(1)
    }

    /// A transaction's timeout on the wire, lowered to the time that is left.
    pub fn lower_timeout(&self, timeout_ms: u64) -> u64 {
        let Some(left) = self.time_left() else { return timeout_ms };
        let left_ms = left.as_micros().div_ceil(1000).max(1) as u64;
        if left_ms < effective_ms(timeout_ms) { left_ms } else { timeout_ms }
    }

    /// The earlier of a call's own deadline and that of the run.
    pub fn lower_deadline(&self, call: Deadline) -> Deadline {
        self.deadline.filter(|run| run.at < call.at).unwrap_or(call)
    }

    fn time_left(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.at.saturating_duration_since(Instant::now()))
    }

    /// Fails if the deadline has passed. A request that started now could only end in doubt.
    pub fn check_deadline(&self) -> Result<(), Error> {
        match self.time_left() {
            Some(Duration::ZERO) => Err(self.deadline_error(self.attempt(), self.last_failure.clone())),
            _ => Ok(()),
        }
    }

    fn deadline_error(&self, attempts: u32, last: Option<Arc<Error>>) -> Error {
        Error::Deadline { after: self.deadline.map_or(Duration::ZERO, |deadline| deadline.timeout), attempts, last }
    }

    /// The pause before the next attempt, or `None` if there is no next attempt. It fails if the pause would reach the
    /// deadline.
    pub fn take_pause(&mut self) -> Result<Option<Duration>, Error> {
        match (self.pause.take(), self.time_left()) {
            (Some(pause), Some(left)) if pause >= left => {
                Err(self.deadline_error(self.failures, self.last_failure.clone()))
            }
            (pause, _) => Ok(pause),
        }
    }

    /// Decides what follows the failure of the current attempt, and returns the error for the function.
    pub fn judge(&mut self, error: Error, timing: &Timing) -> Error {
        let gets_less_work =
            self.ticket.is_some() && matches!(error, Error::Table(Failure { kind: FailureKind::Lost, .. }));
        if gets_less_work || (self.is_consumer && is_interruption(&error)) {
            self.interruptions = self.interruptions.saturating_add(1);
            self.pause = Some(BACKOFF.pause(self.interruptions, random()).max(error.retry_after().unwrap_or_default()));
            return error;
        }
        match error {
            // After Again, as after a lost connection, the call has used up its time already.
            Error::Table(failure) if failure.is_retryable && failure.kind != FailureKind::Again => {
                self.judge_retryable(failure, timing)
            }
            error if self.deadline.is_some_and(|run| run.at <= timing.call_started + timing.request_timeout) => {
                self.judge_shortened_call(error)
            }
            error => error,
        }
    }

    fn judge_retryable(&mut self, failure: Failure, timing: &Timing) -> Error {
        self.failures += 1;
        let is_unavailable = failure.kind == FailureKind::Unavailable && !self.is_consumer;
        self.unavailable_since = is_unavailable.then(|| self.unavailable_since.unwrap_or(timing.call_started));
        let timeout = Duration::from_millis(effective_ms(timing.timeout_ms));
        self.overruns += u32::from(timing.function_time >= timeout);

        let limits = RetryLimits { retries_max: self.attempts_max.saturating_sub(1), backoff: BACKOFF };
        let pause = limits.pause(self.failures, Some(Duration::from_millis(failure.pause_ms)), random());
        let pause = pause.map(|pause| if failure.is_at_once { Duration::ZERO } else { pause });
        let has_waited_enough = self.unavailable_since.is_some_and(|since| since.elapsed() >= timing.request_timeout);
        let (limit, reason) = match (pause, self.time_left()) {
            (_, None) if self.overruns >= OVERRUNS_MAX => (
                RunLimit::TransactionTimeout,
                format!("its function has twice outlasted the transaction's timeout of {timeout:?}"),
            ),
            (None, _) => (RunLimit::Attempts, "it has reached its limit of attempts".to_owned()),
            (_, None) if has_waited_enough => (
                RunLimit::ClientTimeout,
                format!("the database has been unavailable for the client's timeout of {:?}", timing.request_timeout),
            ),
            (Some(_), _) => {
                let error = Error::Table(failure);
                self.pause = pause;
                self.last_failure = self.deadline.map(|_| Arc::new(error.clone()));
                return error;
            }
        };
        let message = explain(&failure.message, self.failures, &reason, limit);
        Error::Table(Failure { message, ..failure })
    }

    /// Names the deadline in the error of a call that has had only the time until the deadline, if that time has run out.
    fn judge_shortened_call(&self, error: Error) -> Error {
        let is_over = self.time_left() == Some(Duration::ZERO);
        match error {
            // A call ends before its deadline if the pause that the server asks for would reach beyond it.
            Error::Unknown { tx, cause } if is_over || matches!(cause, Cause::Pending(_)) => {
                let message = explain(&cause.to_string(), self.attempt(), "its deadline has come", RunLimit::Deadline);
                Error::Unknown { tx, cause: Cause::Pending(message) }
            }
            Error::Deadline { .. } => error,
            error if is_again(&error) || error.retry_after().is_some() || (is_over && error.is_retryable()) => {
                self.deadline_error(self.attempt(), Some(Arc::new(error)))
            }
            error => error,
        }
    }
}

/// The message of a final failure. [`Error::run_limit`] recognises the limit by its end.
fn explain(cause: &str, attempts: u32, reason: &str, limit: RunLimit) -> String {
    format!("{cause}; the run gave up after {}, because {reason}; {}", count_attempts(attempts), limit.remedy())
}

fn effective_ms(timeout_ms: u64) -> u64 {
    if timeout_ms == 0 { SHORT_TIMEOUT_MS_DEFAULT } else { timeout_ms }
}

fn is_again(error: &Error) -> bool {
    matches!(error, Error::Table(Failure { kind: FailureKind::Again, .. }))
}

/// Whether an error says nothing against a consumer's own work: no server answers, a commit is in doubt, or another
/// process of the consumer has moved the stored position first.
fn is_interruption(error: &Error) -> bool {
    match error {
        Error::Table(Failure { kind: FailureKind::Conflict(lost), .. }) => lost.table.starts_with(RESERVED_TABLES),
        Error::Table(_) => is_again(error),
        Error::Unknown { .. } => true,
        _ => error.is_retryable(),
    }
}
