//! The client of a table server, and its retries of transactions.

use std::any::type_name_of_val;
use std::hash::BuildHasher;
use std::panic::Location;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustc_hash::FxBuildHasher;
use seriatim_types::retry::{Backoff, RetryLimits};
use seriatim_types::{CommitNumber, Isolation, StoreName, WritePointer};
use seriatim_wire::DecodeError;
use seriatim_wire::tables::replies::{Found, Reply, TableInfo};
use seriatim_wire::tables::{Action, Begin, Call, FailureKind, Follow, FollowAction, Step, Target, Writes};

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
use crate::tables::attempt::{Attempt, timeout_ms};
use crate::tables::follower::{FollowOptions, Follower};
use crate::tables::tx::{Tx, View};
use crate::util::random::random;

const ATTEMPTS_DEFAULT: u32 = 32;
const BACKOFF: Backoff = Backoff::full_jitter(Duration::from_millis(1), Duration::from_millis(250));
const REPLY_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
const LABEL_BYTES_MAX: usize = 64;

/// Options of [`Tables::run_with`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunOptions {
    /// Default [`Isolation::Snapshot`]. [`Isolation::Serializable`] also checks the reads at the commit.
    pub isolation: Isolation,
    /// The time limit of each attempt. Default 30 s, at most 24 h.
    pub timeout: Option<Duration>,
    /// Attempts in all; 0 counts as 1. Default 32.
    pub attempts_max: u32,
}

impl Default for RunOptions {
    fn default() -> RunOptions {
        RunOptions { isolation: Isolation::Snapshot, timeout: None, attempts_max: ATTEMPTS_DEFAULT }
    }
}

/// The result of [`Tables::run_with`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Done<T> {
    /// The closure's return value.
    pub value: T,
    /// The transaction; `None` if it wrote nothing.
    pub tx: Option<WritePointer>,
    /// Its commit number; `None` if it wrote nothing.
    pub csn: Option<CommitNumber>,
    /// How often the closure ran.
    pub attempts: u32,
}

/// A blocking client of a database's table servers. Clones share one connection, so use one client for all threads.
///
/// Each read and each commit blocks for at most [`ClientOptions::request_timeout`]. If its server fails, the client goes on
/// with the next. A forked process connects again by itself.
#[derive(Clone, Debug)]
pub struct Tables {
    connection: Handle,
    label: Option<Arc<str>>,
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
        Ok(Tables { connection: Handle::new(shared), label: None })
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

    /// Sets for how long a server may owe a reply and not even answer a ping, before all clones connect again. Default 5 s,
    /// or the options' `connect_timeout` or twice their `silence_max` if that is longer.
    pub fn set_reply_timeout(&self, timeout: Duration) {
        self.connection.link().set_reply_timeout(Some(timeout));
    }

    /// Closes the connection for all clones, snapshots and followers, as dropping the last of them does. Open transactions
    /// are aborted, and a commit in flight fails with [`Error::Unknown`].
    pub fn close(&self) {
        self.connection.link().close();
    }

    /// Runs a closure in a transaction, and commits. `Ok` means that the commit is durable.
    ///
    /// After a conflict or a transient failure, the closure **runs again** on a new snapshot, at most 32 times in all. So
    /// it should have no effects outside `tx`. If it fails or panics, the transaction is aborted.
    ///
    /// # Errors
    /// The closure's error, or else the failure of the last attempt. Only after [`Error::Unknown`] may the transaction have
    /// committed. An `Unknown` that the closure itself returns, from a nested `run` or `settle`, belongs to another
    /// transaction: this one has not committed.
    #[track_caller]
    pub fn run<T, E: From<Error>>(&self, closure: impl FnMut(&Tx) -> Result<T, E>) -> Result<T, E> {
        self.run_with(RunOptions::default(), closure).map(|done| done.value)
    }

    /// As [`Tables::run`], with options, and with details in the result.
    #[track_caller]
    pub fn run_with<T, E: From<Error>>(
        &self,
        options: RunOptions,
        mut closure: impl FnMut(&Tx) -> Result<T, E>,
    ) -> Result<Done<T>, E> {
        // Relaxed: the numbers only have to differ.
        static RUNS: AtomicU64 = AtomicU64::new(1);
        let begin = Begin {
            is_serializable: options.isolation == Isolation::Serializable,
            timeout_ms: timeout_ms(options.timeout),
            run: if options.attempts_max > 1 { RUNS.fetch_add(1, Ordering::Relaxed) } else { 0 },
            // The type tells closures apart that pass through one wrapper.
            site: FxBuildHasher.hash_one((Location::caller(), type_name_of_val(&closure))),
            ..Begin::default()
        };
        let mut attempts = 0;
        let attempt = |tx: &Tx| -> Result<Done<T>, E> {
            attempts += 1;
            let value = closure(tx)?;
            let committed = tx.attempt().lock().and_then(|mut state| state.commit(attempts > 1));
            let (tx, csn) = committed?.unzip();
            Ok(Done { value, tx, csn, attempts })
        };
        self.retry(begin, options.attempts_max, attempt).map(|(done, _)| done)
    }

    /// Repeats `work` in new transactions, and returns its value with the last one. The transaction's own failure decides,
    /// because the error of `work` may wrap it, or come from another transaction.
    fn retry<T, E>(
        &self,
        begin: Begin<'static>,
        attempts_max: u32,
        mut work: impl FnMut(&Tx) -> Result<T, E>,
    ) -> Result<(T, View), E> {
        let (limits, mut failures) = (RetryLimits { retries_max: attempts_max.saturating_sub(1), backoff: BACKOFF }, 0);
        loop {
            let tx = Tx(View(Attempt::new(&self.connection, begin, self.label.clone(), None)));
            let error = match work(&tx) {
                Ok(value) => return Ok((value, tx.0)),
                Err(error) => error,
            };
            let failure = match tx.attempt().lock() {
                // After Again, as after a lost connection, the call has used up its time already.
                Err(Error::Table(failure)) if failure.is_retryable && failure.kind != FailureKind::Again => failure,
                _ => return Err(error),
            };
            failures += 1;
            let pause = limits.pause(failures, Some(Duration::from_millis(failure.pause_ms)), random()).ok_or(error)?;
            if !failure.is_at_once {
                std::thread::sleep(pause);
            }
        }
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
        let begin = Begin { timeout_ms: timeout_ms(timeout), ..Begin::default() };
        self.retry(begin, ATTEMPTS_DEFAULT, |tx| tx.attempt().lock()?.act(Action::Write)).map(|(_, view)| view)
    }

    /// [`View::get`] on a new snapshot, in one round trip and with retries.
    pub fn get(&self, table: &str, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        self.read_once(|tx| tx.get(table, &key))
    }

    /// As [`Tables::get`], for [`View::get_many`].
    pub fn get_many(&self, table: &str, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<Vec<u8>>>, Error> {
        self.read_once(|tx| tx.get_many(table, keys))
    }

    /// As [`Tables::get`], for [`View::get_as`].
    pub fn get_as<T: FromStr>(&self, table: &str, key: impl AsRef<[u8]>) -> Result<Option<T>, Error> {
        self.read_once(|tx| tx.get_as(table, &key))
    }

    /// As [`Tables::get`], for [`View::get_many_as`].
    pub fn get_many_as<T: FromStr>(&self, table: &str, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<T>>, Error> {
        self.read_once(|tx| tx.get_many_as(table, keys))
    }

    fn read_once<T>(&self, read: impl FnMut(&Tx) -> Result<T, Error>) -> Result<T, Error> {
        self.retry(Begin { is_once: true, ..Begin::default() }, ATTEMPTS_DEFAULT, read).map(|(value, _)| value)
    }

    /// The tables, with their kinds.
    pub fn tables(&self) -> Result<Vec<TableInfo>, Error> {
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
        let step = Step { target: Target::Open(tx), writes: Writes::default(), action: Action::Settle };
        match table_calls::step(self.connection.link(), step, self.connection.deadline()) {
            Ok((_, Found::Committed(csn))) => Ok(Some(csn)),
            Ok(_) => other_reply(),
            Err(Error::Table(failure)) if failure.kind == FailureKind::Lost => Ok(None),
            Err(Error::Table(failure)) => Err(Error::Unknown { tx, cause: Cause::Pending(failure.message) }),
            Err(error) => Err(error),
        }
    }

    /// A reader of the database's change feed.
    pub fn follow(&self, options: FollowOptions) -> Result<Follower, Error> {
        Follower::open(self.connection.clone(), options)
    }

    /// Removes a [holder](FollowOptions::holder), so that the feed keeps no more entries for it.
    pub fn remove_holder(&self, name: &StoreName) -> Result<(), Error> {
        let call = Call::Follow(Follow { holder: name.as_str(), cursor: &[], action: FollowAction::Remove });
        table_calls::ask(self.connection.link(), &call, self.connection.deadline(), |reply| match reply {
            Reply::Follow(_, result) => Ok(result.map(drop)),
            _ => other_reply(),
        })
    }
}
