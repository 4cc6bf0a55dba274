//! The begin of one attempt at a transaction, and the attempt's move into the queue of a hot key.
//!
//! A key is *hot* if transactions have lately lost conflicts over it. The sequencer can queue the transactions that
//! want such a key, so that each begins after the previous one has ended. But the key that a closure wants is known
//! only at the closure's first read, when a transaction has already begun. If that key is hot, and the closure has not
//! used its transaction yet, the transaction is aborted and a second transaction begins in the key's queue. The closure
//! does not notice the exchange.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use seriatim_core::{BeginOptions, ChangeId, SHORT_TIMEOUT_MS_DEFAULT, Snapshot, WritePointer};

use crate::driver::Driver;
use crate::driver::backend::Backend;
use crate::driver::finish::Open;
use crate::driver::hot_keys::{CallSite, Guess};
use crate::error::Error;
use crate::lock;
use crate::rows::{Holder, Lifetime};
use crate::sequencer::Begun;
use crate::tx::contest::Contest;

/// A transaction that has begun: its ID (write pointer), which is `holder.tx`, and the snapshot that it reads.
pub(crate) struct Started<'a> {
    pub holder: Holder<'a>,
    pub snapshot: Arc<Snapshot>,
    /// A time before the begin was sent. The age of the snapshot is measured from this time.
    taken: Instant,
    /// A time after the sequencer has issued the write pointer. A wait in the queue of a hot key is before this time.
    pub answered: Instant,
    /// The age up to which the snapshot's versions are kept even if the transaction has ended.
    age_max: Duration,
}

impl Started<'_> {
    pub fn lifetime(&self) -> Lifetime<'_> {
        Lifetime { taken: self.taken, age_max: self.age_max, holder: Some(&self.holder) }
    }
}

/// The place from which a [`Tx`](crate::Tx) gets its write pointer and its snapshot.
pub(crate) enum Origin<'a> {
    /// A source that outlives the `Tx`, such as an [`Attempt`].
    Borrowed(&'a dyn TransactionSource),
    /// The `Tx` owns its transaction, so that a table server can keep the `Tx` between two requests.
    Owned(Started<'a>),
}

impl Origin<'_> {
    /// See [`TransactionSource::started`].
    #[inline]
    pub fn started(&self) -> &Started<'_> {
        match self {
            Origin::Borrowed(source) => source.started(),
            Origin::Owned(started) => started,
        }
    }

    /// See [`TransactionSource::started_for`].
    #[inline]
    pub fn started_for(&self, ids: &mut dyn Iterator<Item = ChangeId>) -> &Started<'_> {
        match self {
            Origin::Borrowed(source) => source.started_for(ids),
            Origin::Owned(started) => started,
        }
    }
}

/// Provides a write pointer and a snapshot. An [`Attempt`] can still exchange its transaction at the first read, while
/// a [`Started`] always provides itself.
pub(crate) trait TransactionSource: Sync {
    /// Returns the transaction. The caller may use its write pointer or snapshot, so the transaction is never exchanged
    /// after this call.
    fn started(&self) -> &Started<'_>;

    /// Returns the transaction in which to read the keys with these change IDs. If this is the first use of the
    /// transaction and a key is hot, the transaction may first be exchanged for one that has waited in the key's queue.
    fn started_for(&self, ids: &mut dyn Iterator<Item = ChangeId>) -> &Started<'_>;
}

impl TransactionSource for Started<'_> {
    fn started(&self) -> &Started<'_> {
        self
    }

    fn started_for(&self, _: &mut dyn Iterator<Item = ChangeId>) -> &Started<'_> {
        self
    }
}

/// The database and the settings with which the attempts of one call of [`Db::run`](crate::Db::run), or of one function
/// of a remote client, begin their transactions.
#[derive(Clone, Copy)]
pub(crate) struct Beginning<'a, 'l> {
    pub backend: &'a Backend,
    pub driver: &'a Driver,
    pub options: BeginOptions,
    /// The timeout that this process enforces. That of `options`, for the sequencer, may be longer.
    pub timeout_ms: Option<u64>,
    pub label: Option<&'l str>,
}

/// One execution of the closure of [`Db::run`](crate::Db::run), with the transaction in which the closure runs.
pub(crate) struct Attempt<'a> {
    beginning: Beginning<'a, 'a>,
    site: CallSite,
    /// The transaction that began before the closure was called.
    first: Started<'a>,
    /// The transaction that replaced `first`, if the attempt has moved into the queue of a hot key.
    queued: OnceLock<Queued<'a>>,
    /// True once the transaction can no longer be replaced, because the closure has used it or because it began in a
    /// queue. Relaxed ordering is enough, since only the closure's thread uses the flag.
    is_fixed: AtomicBool,
    /// The guard that ends the current transaction. If the begin in a queue has failed, this holds the error instead,
    /// and the attempt fails with that error once the closure has returned.
    open: Mutex<Result<Open<'a>, Error>>,
}

/// A transaction that began in the queue of a hot key, in place of an attempt's first transaction.
struct Queued<'a> {
    started: Started<'a>,
    /// Records the guess, the queue and the time of waiting, from which the priority of later attempts is computed.
    contest: Contest,
}

impl<'a> Beginning<'a, 'a> {
    /// Begins the transaction of a new attempt. `contest` has the earlier attempts' conflicts, and says whether this
    /// attempt has to wait in the sequencer's queue for a contended key.
    pub fn attempt(self, contest: &mut Contest) -> Result<Attempt<'a>, Error> {
        let (first, open) = self.begin(contest, None)?;
        Ok(Attempt {
            beginning: self,
            site: contest.site,
            first,
            queued: OnceLock::new(),
            is_fixed: contest.attempts.contender.is_queued().into(),
            open: Mutex::new(Ok(open)),
        })
    }
}

impl<'a> Beginning<'a, '_> {
    /// Begins a transaction at the sequencer, and waits in a queue first if `contest` names one. Returns the
    /// transaction and the guard that ends it.
    ///
    /// `unused` is an earlier transaction that has written nothing. A begin in a queue aborts that transaction first.
    pub fn begin(
        self,
        contest: &mut Contest,
        mut unused: Option<WritePointer>,
    ) -> Result<(Started<'a>, Open<'a>), Error> {
        let coordinator = &*self.backend.coordinator;
        let options = self.options;
        let (taken, begun) = loop {
            // The clock is read before the begin is sent, so that the transaction times out in the client no later than
            // in the sequencer.
            let taken = Instant::now();
            // Only a begin in a queue can abort `unused`.
            if unused.is_none() {
                contest.drop_outdated_guess();
            }
            let begun = match (contest.attempts.contender.priority(|| taken), self.label) {
                (Some(priority), label) => coordinator.begin_with_priority(options, label, priority, unused.take())?,
                (None, None) => Some(coordinator.begin(options)?),
                (None, Some(label)) => Some(coordinator.begin_labeled(options, label)?),
            };
            // `None` means that the begin is still waiting in its queue, and has to be sent again.
            if let Some(begun) = begun {
                break (taken, begun);
            }
        };
        let contender = &mut contest.attempts.contender;
        contender.begun(Instant::now);
        self.start(begun, taken, contender.is_queued())
    }

    /// Takes charge of a transaction that the sequencer has begun. If a store does not match the sequencer, for example
    /// because either is an older copy, it ends the transaction and fails. `taken` is a time before the begin was sent,
    /// and `is_queued` says whether the begin waited in the queue of a hot key.
    pub fn start(self, begun: Begun, taken: Instant, is_queued: bool) -> Result<(Started<'a>, Open<'a>), Error> {
        let answered = Instant::now();
        let coordinator = &*self.backend.coordinator;
        let timeout = Duration::from_millis(self.timeout_ms.unwrap_or(SHORT_TIMEOUT_MS_DEFAULT));
        // From here on, an error or a panic drops this guard, which ends the transaction.
        let mut open = Open::new(coordinator, begun.tx, taken, timeout);
        // The abort may be delayed, except in a queue, where the next transaction waits for it.
        open.may_linger = !is_queued;
        self.driver.admit(&begun.snapshot, taken)?;
        let holder = Holder { coordinator, tx: begun.tx, time: begun.tx, timeout, has_doubtful_read: false.into() };
        Ok((Started { holder, snapshot: begun.snapshot, taken, answered, age_max: open.age_max }, open))
    }
}

impl<'a> Attempt<'a> {
    /// Returns the guard and the snapshot of the transaction in which the closure ran, so that the caller can commit
    /// it. If the attempt has moved into the queue of a hot key, `contest` learns of that queue and of the time waited.
    /// Fails if the attempt tried to move and that begin failed.
    #[inline]
    pub fn into_open(self, contest: &mut Contest) -> Result<(Open<'a>, Arc<Snapshot>), Error> {
        let mut started = self.first;
        if let Some(queued) = self.queued.into_inner() {
            started = queued.started;
            contest.attempts.contender = queued.contest.attempts.contender;
            contest.guess = queued.contest.guess;
        }
        let open = self.open.into_inner().unwrap_or_else(PoisonError::into_inner)?;
        Ok((open, started.snapshot))
    }

    /// Ends an attempt whose closure has returned `error`, and chooses the error to report.
    ///
    /// Normally that is the closure's error. But a read from a very old snapshot may have missed versions that were
    /// already removed as garbage, and the closure's error may be a result of the wrong data. After such a read the
    /// sequencer has to confirm that the transaction was still open, which protects the versions. If the confirmation
    /// fails, that failure is reported instead.
    pub fn fail(self, error: Error, contest: &mut Contest) -> Error {
        if !self.started().holder.has_doubtful_read.load(Ordering::Relaxed) || error.is_retryable() {
            return error;
        }
        let confirmed = self.into_open(contest).and_then(|(mut open, _)| open.confirm_snapshot());
        confirmed.err().unwrap_or(error)
    }

    /// Replaces the first transaction, which is still unused, with one that begins in the queue of the guessed
    /// key. Does nothing in a forked child, which must not end its parent's transaction.
    fn move_to_queue(&self, guess: Guess) {
        let mut open = lock(&self.open);
        let Ok(first) = open.as_mut() else { return };
        if first.check_process().is_err() {
            return;
        }
        let mut contest = Contest::new(self.site, Some(guess));
        match self.beginning.begin(&mut contest, Some(self.first.holder.tx)) {
            Ok((started, next)) => {
                // The begin in the queue has aborted the first transaction.
                first.set_ended();
                self.queued.get_or_init(|| Queued { started, contest });
                *open = Ok(next);
            }
            // The closure goes on with the first snapshot, and the attempt fails when the closure has returned.
            Err(error) => *open = Err(error),
        }
    }
}

impl TransactionSource for Attempt<'_> {
    fn started(&self) -> &Started<'_> {
        self.is_fixed.store(true, Ordering::Relaxed);
        self.queued.get().map_or(&self.first, |queued| &queued.started)
    }

    fn started_for(&self, ids: &mut dyn Iterator<Item = ChangeId>) -> &Started<'_> {
        if !self.is_fixed.load(Ordering::Relaxed)
            && let Some(guess) = self.beginning.backend.hot_keys.guess(self.site, ids)
        {
            self.move_to_queue(guess);
        }
        self.started()
    }
}
