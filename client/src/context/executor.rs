//! Runs a closure as a transaction over participants, with retries.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_types::Contender;
use seriatim_types::retry::{Attempts, Next};

use crate::context::failure::{ContextError, Failure, TransactionState};
use crate::context::participant::{BoxError, Participant};
use crate::context::retry::{Retries, RetryPolicy};
use crate::context::service::TransactionService;
use crate::context::start_options::StartOptions;
use crate::context::transaction_context::{Committed, SETTLE_FOR_DEFAULT, TransactionContext};
use crate::util::clock::{Clock, SystemClock};
use crate::util::hot_key::HotKey;
use crate::util::panic::caught;

/// Runs closures as transactions over its participants, each attempt in a context of its own.
///
/// The closure may run several times, so it should have no side effects. It must leave starting and finishing to the
/// executor. If it fails or ends the transaction itself, the attempt fails, and the policy decides about a retry. By
/// default [`Retries`] retries only conflicts. If the closure panics, the transaction is aborted and the panic resumes.
///
/// After a conflict, the next attempt waits in the [key's queue](crate::Client::begin_queued) instead of pausing. So does every
/// first attempt while the transactions keep changing that key.
pub struct TransactionExecutor {
    service: Arc<dyn TransactionService>,
    participants: Vec<Arc<dyn Participant>>,
    options: StartOptions,
    retries: Box<dyn RetryPolicy>,
    clock: Arc<dyn Clock>,
    settle_for: Duration,
    hot_key: HotKey,
}

/// The result of a committed transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Executed<T> {
    /// The closure's return value.
    pub value: T,
    /// The transaction.
    pub committed: Committed,
    /// The number of attempts, including this one.
    pub attempts: u32,
}

/// The error with which an executor stopped retrying.
#[derive(Debug, thiserror::Error)]
#[error("gave up after {attempts} attempt{}: {last}", if *attempts == 1 { "" } else { "s" })]
pub struct ExecuteError {
    /// How many attempts were made.
    pub attempts: u32,
    /// The error of the last attempt. If its [`state`](ContextError::state) is `Unknown`, the transaction may have
    /// committed; if `Committed`, it has.
    #[source]
    pub last: ContextError,
}

impl TransactionExecutor {
    /// An executor on `service`. Participants are called in the given order.
    pub fn new(
        service: Arc<dyn TransactionService>,
        participants: impl IntoIterator<Item = Arc<dyn Participant>>,
    ) -> TransactionExecutor {
        TransactionExecutor {
            service,
            participants: participants.into_iter().collect(),
            options: StartOptions::default(),
            retries: Box::new(Retries::default()),
            clock: Arc::new(SystemClock),
            settle_for: SETTLE_FOR_DEFAULT,
            hot_key: HotKey::default(),
        }
    }

    /// Sets the options of every transaction. Default [`StartOptions::default`].
    #[must_use]
    pub fn with_options(self, options: StartOptions) -> TransactionExecutor {
        TransactionExecutor { options, ..self }
    }

    /// Sets the retry policy. Default [`Retries::default`].
    #[must_use]
    pub fn with_retries(self, retries: impl RetryPolicy + 'static) -> TransactionExecutor {
        TransactionExecutor { retries: Box::new(retries), ..self }
    }

    /// Sets the clock for deadlines and pauses.
    #[must_use]
    pub fn with_clock(self, clock: Arc<dyn Clock>) -> TransactionExecutor {
        TransactionExecutor { clock, ..self }
    }

    /// As [`TransactionContext::with_settle_for`].
    #[must_use]
    pub fn with_settle_for(self, settle_for: Duration) -> TransactionExecutor {
        TransactionExecutor { settle_for, ..self }
    }

    /// Runs a closure as a transaction. `Ok` means that it has committed, durably.
    ///
    /// # Errors
    /// [`ExecuteError`] when the policy stops retrying, or at once if the transaction committed or may have.
    ///
    /// # Panics
    /// If the closure does.
    pub fn execute<T>(
        &mut self,
        mut closure: impl FnMut(&mut TransactionContext) -> Result<T, BoxError>,
    ) -> Result<Executed<T>, ExecuteError> {
        let mut attempts = Attempts::new(self.hot_key.expected());
        loop {
            let (service, participants) = (Arc::clone(&self.service), self.participants.iter().cloned());
            let mut context =
                TransactionContext::with(service, participants, Arc::clone(&self.clock), self.settle_for, self.hot_key);
            let result = self.attempt(&mut context, &mut attempts.contender, &mut closure);
            self.hot_key = *context.hot_key();
            let last = match result {
                Ok((value, committed)) => {
                    return Ok(Executed { value, committed, attempts: attempts.failures().saturating_add(1) });
                }
                Err(error) => error,
            };
            // The closure may have finished a transaction itself, and failed in another one.
            let may_again = last.ended_without_commit() && context.irrevocable().is_none();
            let lost = last.conflict().map(|conflict| conflict.change_id).filter(|_| self.service.has_queues());
            lost.inspect(|id| self.hot_key.lost(*id));
            let allowed = |failures| may_again.then(|| self.retries.pause(&last, failures)).flatten();
            match attempts.failed(lost, &context.take_refused_changes(), Instant::now(), allowed) {
                Next::Pause(pause) if !pause.is_zero() => self.clock.sleep(pause),
                Next::Pause(_) | Next::Queue => {}
                Next::GiveUp => return Err(ExecuteError { attempts: attempts.failures(), last }),
            }
        }
    }

    fn attempt<T>(
        &self,
        context: &mut TransactionContext,
        contender: &mut Contender,
        closure: &mut impl FnMut(&mut TransactionContext) -> Result<T, BoxError>,
    ) -> Result<(T, Committed), ContextError> {
        context.start_as(contender, self.options.clone())?;
        match caught(|| closure(context)) {
            Ok(Ok(_)) if context.current().is_none() => Err(context.ended_by_closure(Failure::NotActive)),
            Ok(Ok(value)) => context.finish().map(|committed| (value, committed)),
            Ok(Err(reason)) => Err(failed(context, reason)),
            Err(panic) => {
                // The panic matters more than a failure of the abort.
                context.abort_because("the closure panicked");
                panic.resume()
            }
        }
    }
}

/// Aborts after a closure failed. If the closure only passed on the error that ended its transaction, returns that
/// error. No error may hide a commit that the closure made itself.
fn failed(context: &mut TransactionContext, reason: BoxError) -> ContextError {
    if context.current().is_some() {
        return context.abort_because(reason);
    }
    let is_own = |state| context.irrevocable().map_or(state != TransactionState::Active, |own| own == state);
    match reason.downcast::<ContextError>() {
        Ok(error) if is_own(error.state()) => *error,
        Ok(error) => context.ended_by_closure(Failure::Caller(error)),
        Err(reason) => context.ended_by_closure(Failure::Caller(reason)),
    }
}

impl fmt::Debug for TransactionExecutor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionExecutor")
            .field("participants", &self.participants.len())
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}
