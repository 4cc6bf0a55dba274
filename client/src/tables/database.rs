//! The client of a table server: its connection, its settings, and its calls that need no transaction.

use std::sync::Arc;
use std::time::Duration;

use seriatim_types::{CommitNumber, StoreName, WritePointer};
use seriatim_wire::DecodeError;
use seriatim_wire::tables::replies::{Found, Reply, TableInfo};
use seriatim_wire::tables::{
    Action, Begin, Call, FailureKind, Fingerprint, Follow, FollowAction, Step, Target, Writes,
};

use crate::config::address::Addresses;
use crate::config::options::ClientOptions;
use crate::connection::handle::Handle;
use crate::connection::handshake::ServerKind;
use crate::connection::overview;
use crate::connection::route::Patience;
use crate::connection::shared::SharedConnection;
use crate::connection::store_calls::{self, StoreCall};
use crate::connection::table_calls::{self, other_reply};
use crate::error::{Cause, Error};
use crate::tables::attempt::timeout_ms;
use crate::tables::budget::{ATTEMPTS_DEFAULT, Budget};
use crate::tables::filter::FeedFilter;
use crate::tables::follower::{FollowOptions, Follower};
use crate::tables::trace::{AttemptReport, Tracer};
use crate::tables::tx::{Tx, View};

const REPLY_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
const LABEL_BYTES_MAX: usize = 64;

/// A blocking client of a database's table servers. Clones share one connection, so use one client for all threads.
///
/// Each read and each commit blocks for at most [`ClientOptions::request_timeout`]. If its server fails, the client goes on
/// with the next. A forked process connects again by itself.
///
/// Inside the function of a transaction, the calls that read or write fail with [`Error::InvalidCall`], unless the client is
/// [independent](Tables::independent).
#[derive(Clone, Debug)]
pub struct Tables {
    pub(super) connection: Handle,
    /// A part of the database's random ID, which all its servers and so all its clients share.
    pub(super) database: u64,
    pub(super) label: Option<Arc<str>>,
    pub(super) idempotency_key: Option<Arc<[u8]>>,
    pub(super) fingerprint: Option<Fingerprint>,
    pub(super) deadline: Option<Duration>,
    pub(super) is_independent: bool,
    pub(super) tracer: Option<Tracer>,
}

impl Tables {
    /// Connects to the first of the table servers that answers.
    ///
    /// # Errors
    /// [`Error::Connect`], as soon as every server has failed.
    pub fn open(addresses: impl Into<Addresses>, options: ClientOptions) -> Result<Tables, Error> {
        Tables::connect(addresses.into(), options, None)
    }

    /// As [`Tables::open`], but keeps trying until `timeout`, unless every server refuses the client.
    pub fn open_within(
        addresses: impl Into<Addresses>,
        options: ClientOptions,
        timeout: Duration,
    ) -> Result<Tables, Error> {
        Tables::connect(addresses.into(), options, Some(timeout))
    }

    fn connect(addresses: Addresses, options: ClientOptions, timeout: Option<Duration>) -> Result<Tables, Error> {
        let allowed = options.connect_timeout.max(options.silence_max.saturating_mul(2));
        let shared = SharedConnection::connect(addresses, ServerKind::Tables, options, Patience::of(timeout))?;
        shared.link().set_reply_timeout(Some(REPLY_TIMEOUT_DEFAULT.max(allowed)));
        shared.link().set_retry_overloads(true);
        let database = shared.link().hello().store.0 as u64;
        let (label, idempotency_key, fingerprint, deadline, is_independent, tracer) = Default::default();
        Ok(Tables {
            connection: Handle::new(shared),
            database,
            label,
            idempotency_key,
            fingerprint,
            deadline,
            is_independent,
            tracer,
        })
    }

    /// A clone whose transactions have this label, cut to 64 bytes, in conflicts and in the feed.
    #[must_use]
    pub fn with_label(&self, label: &str) -> Tables {
        Tables { label: Some(label[..label.floor_char_boundary(LABEL_BYTES_MAX)].into()), ..self.clone() }
    }

    /// A clone whose calls have this time limit instead of [`ClientOptions::request_timeout`].
    #[must_use]
    pub fn with_request_timeout(&self, timeout: Duration) -> Tables {
        let tables = self.clone();
        tables.connection.set_timeout(timeout);
        tables
    }

    /// A clone on which each run, with all its attempts and pauses, has this time limit. So has each read or write that
    /// is a transaction of its own.
    ///
    /// A run that reaches the limit fails with [`Error::Deadline`], or with [`Error::Unknown`] if its commit is in doubt.
    /// The client cannot interrupt the closure, but the closure's next request fails.
    #[must_use]
    pub fn with_deadline(&self, time: Duration) -> Tables {
        Tables { deadline: Some(time), ..self.clone() }
    }

    /// A clone for one run or write that must take effect only once, even if another process repeats it.
    ///
    /// For 24 hours after a commit with this key, of 1 to 255 bytes, a run with the same key writes nothing.
    /// It fails with an error whose [`Error::already_committed`] has the bytes of [`Tx::set_result`]. If the key has
    /// come with another request, the failure is [`FailureKind::KeyReused`] instead. The client tells single writes apart by
    /// itself, and runs by their [fingerprints](Tables::with_fingerprint).
    #[must_use]
    pub fn with_idempotency_key(&self, key: impl AsRef<[u8]>) -> Tables {
        Tables { idempotency_key: Some(key.as_ref().into()), ..self.clone() }
    }

    /// A clone for one run with an [idempotency key](Tables::with_idempotency_key). `request` is anything that identifies
    /// the request, such as its body. Only its hash is stored.
    #[must_use]
    pub fn with_fingerprint(&self, request: impl AsRef<[u8]>) -> Tables {
        Tables { fingerprint: Some(Fingerprint::of_run(request.as_ref())), ..self.clone() }
    }

    /// A clone whose calls are allowed inside the closure of another run, where they read and commit by themselves. Its
    /// writes stay if the outer transaction fails, and are repeated with that closure.
    #[must_use]
    pub fn independent(&self) -> Tables {
        Tables { is_independent: true, ..self.clone() }
    }

    /// A clone that calls `callback` after each attempt of a run and each transaction of a consumer, in the thread of
    /// that run. A panic of the callback does not change the run's result.
    #[must_use]
    pub fn on_attempt(&self, callback: impl Fn(&AttemptReport<'_>) + Send + Sync + 'static) -> Tables {
        Tables { tracer: Some(Tracer::new(callback)), ..self.clone() }
    }

    /// Sets for how long a server may owe a reply and not even answer a ping, before all clones connect again. Default 5 s,
    /// or the options' `connect_timeout` or twice their `silence_max` if that is longer.
    pub fn set_reply_timeout(&self, timeout: Duration) {
        self.connection.link().set_reply_timeout(Some(timeout));
    }

    /// Closes the connection for all clones, snapshots and followers, as dropping the last of them does. Open transactions
    /// are aborted, and a commit in flight fails with [`Error::Unknown`]. A [worker](Tables::work) saves its running jobs over a
    /// connection of its own. If a worker waits for a job, the call waits up to 250 ms for the server's reply.
    pub fn close(&self) {
        // A job in a reply that is not read would wait for the end of its lease, and lose an attempt.
        self.connection.worker_stop().set_and_await_takes(Duration::from_millis(250));
        self.connection.link().close();
    }

    /// A read-only snapshot of the commits so far, which lasts for at most 30 s.
    pub fn snapshot(&self) -> Result<View, Error> {
        self.view(None)
    }

    /// As [`Tables::snapshot`], with another timeout of at most 24 h.
    pub fn snapshot_for(&self, timeout: Duration) -> Result<View, Error> {
        self.view(Some(timeout))
    }

    fn view(&self, timeout: Option<Duration>) -> Result<View, Error> {
        self.refuse_nesting()?;
        let begin = Begin { timeout_ms: timeout_ms(timeout), ..Begin::default() };
        let take_snapshot = |tx: &Tx| tx.attempt().lock()?.act(Action::Write);
        let (_, attempt) = self.retry(begin, Budget::new(ATTEMPTS_DEFAULT, None), None, take_snapshot)?;
        Ok(View(attempt))
    }

    /// The tables, with their kinds.
    pub fn tables(&self) -> Result<Vec<TableInfo>, Error> {
        self.refuse_nesting()?;
        table_calls::ask(self.connection.link(), &Call::Tables, self.connection.deadline(), |reply| match reply {
            Reply::Tables(result) => Ok(result),
            _ => other_reply(),
        })
    }

    /// The server's reports as JSON, for an admin: the `/status` and the `/details` of its admin port. Not a stable API.
    #[doc(hidden)]
    pub fn overview(&self) -> Result<Vec<u8>, Error> {
        overview::ask(self.connection.link(), self.connection.deadline())
    }

    /// Makes an admin's call to one of the server's stores, and returns the answer. Not a stable API.
    #[doc(hidden)]
    pub fn call_store(&self, call: StoreCall<'_>) -> Result<Vec<u8>, Error> {
        store_calls::ask(self.connection.link(), call, self.connection.timeout())
    }

    /// Resolves an [`Error::Unknown`]: the commit number, or `None` if the transaction did not commit and never will.
    ///
    /// # Errors
    /// [`Error::Unknown`] if there is still no outcome, or the sequencer has forgotten it.
    pub fn settle(&self, tx: WritePointer) -> Result<Option<CommitNumber>, Error> {
        if tx.0 == 0 {
            return Err(Error::InvalidArgument(DecodeError::OutOfRange { what: "the transaction", value: 0 }));
        }
        let step = Step::new(Target::Open(tx), Writes::default(), Action::Settle);
        match table_calls::step(self.connection.link(), step, None, self.connection.deadline()) {
            Ok((_, Found::Committed(csn))) => Ok(Some(csn)),
            Ok(_) => other_reply(),
            Err(Error::Table(failure)) if failure.kind == FailureKind::Lost => Ok(None),
            Err(Error::Table(failure)) => Err(Error::Unknown { tx, cause: Cause::Pending(failure.message) }),
            Err(error) => Err(error),
        }
    }

    /// A reader of the database's change feed.
    pub fn follow(&self, options: FollowOptions) -> Result<Follower, Error> {
        self.refuse_nesting()?;
        Follower::open(self.connection.clone(), options, None)
    }

    /// A reader of a part of the change feed.
    pub fn follow_filtered(&self, options: FollowOptions, filter: &FeedFilter) -> Result<Follower, Error> {
        self.refuse_nesting()?;
        Follower::open(self.connection.clone(), options, Some(filter.clone()))
    }

    /// Removes a [holder](FollowOptions::holder), so that the feed keeps no more entries for it. A
    /// [consumer](Tables::consume) of this name starts over.
    pub fn remove_holder(&self, name: &StoreName) -> Result<(), Error> {
        self.refuse_nesting()?;
        let call = Call::Follow(Follow::new(name.as_str(), &[], FollowAction::Remove));
        table_calls::ask(self.connection.link(), &call, self.connection.deadline(), |reply| match reply {
            Reply::Follow(_, result) => Ok(result.map(drop)),
            _ => other_reply(),
        })
    }
}
