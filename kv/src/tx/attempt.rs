//! The begin of one attempt at a transaction, and its move into a queue.
//!
//! Which key a closure wants shows only at its first read. If that key is hot, and the closure has not used its transaction
//! yet, the transaction is aborted and another begins in the key's queue. The closure does not notice.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use seriatim_core::{BeginOptions, ChangeId, Contender, SHORT_TIMEOUT_MS_DEFAULT, Snapshot, WritePointer};

use crate::db::backend::{Backend, Mode};
use crate::error::Error;
use crate::read::row;
use crate::read::{Holder, Lifetime};
use crate::sequencer::Begun;
use crate::tx::finish::Open;
use crate::tx::hot_keys::CallSite;

/// What a transaction reads from and writes under.
pub(crate) struct Started<'a> {
    pub holder: Holder<'a>,
    pub snapshot: Arc<Snapshot>,
    taken: Instant,
    age_max: Duration,
}

impl Started<'_> {
    pub fn lifetime(&self) -> Lifetime<'_> {
        Lifetime { taken: self.taken, age_max: self.age_max, holder: Some(&self.holder) }
    }
}

/// The source of a [`Tx`](crate::Tx)'s transaction.
pub(crate) trait Source: Sync {
    /// The transaction, which no longer changes after this call.
    fn started(&self) -> &Started<'_>;

    /// As [`Source::started`], for a read of this row.
    fn started_for(&self, row: &[u8]) -> &Started<'_>;
}

impl Source for Started<'_> {
    fn started(&self) -> &Started<'_> {
        self
    }

    fn started_for(&self, _: &[u8]) -> &Started<'_> {
        self
    }
}

/// How the attempts of one run begin.
#[derive(Clone, Copy)]
pub(crate) struct Beginning<'a, 'l> {
    pub backend: &'a Backend,
    pub mode: Mode<'a>,
    pub options: BeginOptions,
    pub label: Option<&'l str>,
    pub site: CallSite,
}

pub(crate) struct Attempt<'a> {
    beginning: Beginning<'a, 'a>,
    first: Started<'a>,
    queued: OnceLock<(Started<'a>, Contender)>,
    /// Relaxed: only the closure's thread uses it.
    is_fixed: AtomicBool,
    /// The guard of the current transaction, or why there is none.
    open: Mutex<Result<Open<'a>, Error>>,
}

impl<'a> Beginning<'a, 'a> {
    pub fn attempt(self, contender: &mut Contender) -> Result<Attempt<'a>, Error> {
        let (first, open) = self.begin(contender, None)?;
        Ok(Attempt {
            beginning: self,
            first,
            queued: OnceLock::new(),
            is_fixed: contender.is_queued().into(),
            open: Mutex::new(Ok(open)),
        })
    }
}

impl<'a> Beginning<'a, '_> {
    pub fn begin(
        self,
        contender: &mut Contender,
        mut unused: Option<WritePointer>,
    ) -> Result<(Started<'a>, Open<'a>), Error> {
        let (coordinator, options) = (&*self.backend.coordinator, self.options);
        let (taken, begun) = loop {
            // Taken before the begin is sent, so that the client times out no later than the sequencer.
            let taken = Instant::now();
            let begun = match (contender.priority(|| taken), self.label) {
                (Some(priority), label) => coordinator.begin_with_priority(options, label, priority, unused.take())?,
                (None, None) => Some(coordinator.begin(options)?),
                (None, Some(label)) => Some(coordinator.begin_labeled(options, label)?),
            };
            if let Some(begun) = begun {
                break (taken, begun);
            }
        };
        contender.begun(Instant::now);
        self.start(begun, taken, contender.is_queued())
    }

    /// Takes over a transaction whose begin was sent after `taken`.
    pub fn start(self, begun: Begun, taken: Instant, is_queued: bool) -> Result<(Started<'a>, Open<'a>), Error> {
        let coordinator = &*self.backend.coordinator;
        let timeout = Duration::from_millis(self.options.timeout_ms.unwrap_or(SHORT_TIMEOUT_MS_DEFAULT));
        // From here on an error or a panic ends the transaction.
        let mut open = Open::new(coordinator, begun.tx, taken, timeout);
        // The next in a queue waits for the abort. In a direct database, one that is lost leaves an invalid transaction.
        open.may_linger = self.mode.is_logged() && !is_queued;
        self.mode.admit(&begun.snapshot, taken)?;
        let holder = Holder { coordinator, tx: begun.tx, timeout, has_doubtful_read: false.into() };
        Ok((Started { holder, snapshot: begun.snapshot, taken, age_max: open.age_max }, open))
    }
}

impl<'a> Attempt<'a> {
    /// The run's new contender, if the attempt moved into a queue.
    pub fn moved(&self) -> Option<&Contender> {
        self.queued.get().map(|(_, contender)| contender)
    }

    /// The transaction to finish, and its snapshot.
    pub fn into_open(self) -> Result<(Open<'a>, Arc<Snapshot>), Error> {
        let started = self.queued.into_inner().map_or(self.first, |(started, _)| started);
        Ok((self.open.into_inner().unwrap_or_else(PoisonError::into_inner)?, started.snapshot))
    }

    /// The error to return for the closure's. One that may rest on a read of collected versions is not the user's to handle.
    pub fn fail(self, error: Error) -> Error {
        if !self.started().holder.has_doubtful_read.load(Ordering::Relaxed) || error.is_retryable() {
            return error;
        }
        self.into_open().and_then(|(mut open, _)| open.confirm_snapshot()).err().unwrap_or(error)
    }

    fn move_to_queue(&self, id: ChangeId) {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(first) = open.as_mut().ok().filter(|first| first.check_process().is_ok()) else { return };
        // After a failure the closure goes on with the first snapshot, and the attempt fails when it returns.
        let mut contender = Contender::new(Some(id));
        *open = self.beginning.begin(&mut contender, Some(self.first.holder.tx)).map(|(started, next)| {
            first.set_ended();
            self.queued.get_or_init(|| (started, contender));
            next
        });
    }
}

impl Source for Attempt<'_> {
    fn started(&self) -> &Started<'_> {
        self.is_fixed.store(true, Ordering::Relaxed);
        self.queued.get().map_or(&self.first, |(started, _)| started)
    }

    fn started_for(&self, row: &[u8]) -> &Started<'_> {
        let Beginning { backend, site, .. } = self.beginning;
        if !self.is_fixed.load(Ordering::Relaxed)
            && let Some(id) = backend.hot_keys.find(site, || row::change_id(row))
        {
            self.move_to_queue(id);
        }
        self.started()
    }
}
