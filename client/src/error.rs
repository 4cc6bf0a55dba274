//! Errors of client calls, and what they imply for retries and for the outcome of a commit.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use seriatim_types::feed::FeedError;
use seriatim_types::text::{escape, invalid_reason, quote_key, with_causes};
use seriatim_types::tuple::TupleError;
use seriatim_types::{BeginError, CommitError, CommitNumber, Full, InvalidCause, Status, WritePointer};
use seriatim_wire::tables::{Conflict, Failure, FailureKind};
use seriatim_wire::{DecodeError, ErrorCode, ErrorReply, MembersRefusal, Role, StoreRefusal};

use crate::config::address::{Addresses, InvalidAddress};
use crate::protocol::session::ProtocolError;

/// The error of a client call.
///
/// [`is_retryable`](Error::is_retryable) shows whether to run the transaction again, and [`outcome`](Error::outcome)
/// whether it committed. The message includes all causes; `source()` returns them for downcasts.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The server refused a begin or a request for timestamps.
    #[error(transparent)]
    Begin(#[from] BeginError),
    /// The commit was refused; the error says why.
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// The connection was lost during the commit, and resending or settling showed that it failed. Roll back, abort and
    /// begin again.
    #[error("transaction {tx} did not commit: {}", describe(*ended))]
    NotCommitted {
        /// The transaction.
        tx: WritePointer,
        /// How it ended.
        ended: Status,
    },
    /// The commit is in doubt: no server reported its outcome in time. Do not retry before
    /// [`Client::settle`](crate::Client::settle) or [`Tables::settle`](crate::tables::Tables::settle) has resolved it.
    #[error("it is not known whether transaction {tx} committed: {cause}")]
    Unknown {
        /// The transaction.
        tx: WritePointer,
        /// Why there was no answer.
        #[source]
        cause: Cause,
    },
    /// The server rejected the request. Nothing happened.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// The client could not connect, or found no leader. Nothing was sent. The message lists what each server said.
    #[error("cannot connect to {}: {cause}{}", addresses.report(), advice_on_connect(cause))]
    Connect {
        /// The known addresses.
        addresses: Addresses,
        /// The most telling of their failures.
        #[source]
        cause: Cause,
    },
    /// The connection was lost before the reply. The request may have been executed.
    #[error("the connection was lost before the answer came: {0}")]
    Lost(#[source] Cause),
    /// No reply came in time. If the request was sent, it may still be executed.
    #[error("no answer within {after:?}: the request {}", if *sent { "may still be executed" } else { "was not sent" })]
    TimedOut {
        /// The timeout.
        after: Duration,
        /// False if the request was never sent.
        sent: bool,
    },
    /// Too many calls are in flight. Nothing was sent.
    #[error("{max} calls are in flight, which is the limit: raise ClientOptions::calls_max or make fewer calls")]
    QueueFull {
        /// The limit.
        max: usize,
    },
    /// The keys that the participants reported exceed the size limit. Nothing was sent.
    #[error("the keys of one commit take {bytes} bytes, over the limit of {max}")]
    KeysTooLarge {
        /// Total size of the keys, including duplicates.
        bytes: u64,
        /// The limit.
        max: u64,
    },
    /// The snapshot is so old that versions it needs may be gone. Take a new one, or begin a transaction.
    #[error("the snapshot is {age:?} old, over the limit of {max:?}")]
    SnapshotTooOld {
        /// Its age.
        age: Duration,
        /// The server's limit.
        max: Duration,
    },
    /// The server refused a request about a registered store.
    #[error(transparent)]
    Store(#[from] StoreRefusal),
    /// A request about feeds was refused, or the writes of a commit were; its transaction is then still open.
    #[error(transparent)]
    Feed(FeedError),
    /// The cluster refused a membership change.
    #[error(transparent)]
    Members(#[from] MembersRefusal),
    /// An embedded sequencer failed permanently. Only its next start shows whether the request was executed.
    #[error("the sequencer failed: {}", with_causes(.0))]
    Service(#[source] Arc<dyn std::error::Error + Send + Sync>),
    /// Writing to the caller's output failed.
    #[error("cannot write the image: {}", with_causes(.0))]
    Write(#[source] Arc<io::Error>),
    /// The image is no longer available: the server restarted, or waited a minute for the next page request. Start
    /// over.
    #[error("the image is gone after {read} bytes of it were read: start the dump again")]
    ImageGone {
        /// Bytes that were read.
        read: u64,
    },
    /// An earlier call committed or recorded the transaction with other writes, or may have. These were not sent.
    #[error("transaction {tx} was already submitted with other writes: begin a new one for these")]
    OtherWrites {
        /// The transaction.
        tx: WritePointer,
    },
    /// The transaction began before this process was forked, and is the parent's to end. Nothing was sent; roll nothing back.
    #[error("transaction {tx} belongs to the parent of this forked process: begin a new one")]
    Forked {
        /// The transaction.
        tx: WritePointer,
    },
    /// An argument that the protocol cannot carry. Nothing was sent.
    #[error("invalid argument: {0}")]
    InvalidArgument(DecodeError),
    /// The begin of [`Tx::commit_and_begin`](crate::Tx::commit_and_begin) failed. The commit is durable, so this error
    /// is never retryable: `cause` shows whether another begin may succeed.
    #[error("transaction {tx} committed as number {csn}, but the next one did not begin: {cause}")]
    NextBegin {
        /// The committed transaction.
        tx: WritePointer,
        /// Its commit number.
        csn: CommitNumber,
        /// The error of the begin.
        #[source]
        cause: Arc<Error>,
    },
    /// A table server reported a failure. The transaction did not commit and never will.
    #[error("{}", escape(&.0.message))]
    Table(Failure),
    /// An argument of a call on tables is too large. The call had no effect, and its transaction can go on.
    #[error("{what} of {bytes} bytes is over the limit of {max}")]
    TooLarge {
        /// The argument.
        what: &'static str,
        /// Its size.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// An entry of a table does not have the type that the caller asked for. Its transaction can go on.
    #[error("cannot read the entry with key {} as {expected}: use another type, or its bytes", quote_key(key))]
    WrongType {
        /// The entry's key.
        key: Vec<u8>,
        /// The type.
        expected: &'static str,
    },
    /// A key is not the tuple that the caller asked for. Its transaction can go on.
    #[error(transparent)]
    Tuple(#[from] TupleError),
    /// A call on tables has an invalid argument, or is not allowed where it was made. The call had no effect, and its
    /// transaction can go on.
    #[error("{0}")]
    InvalidCall(&'static str),
    /// A run has reached the time limit of [`Tables::with_deadline`](crate::tables::Tables::with_deadline). It has not
    /// committed and never will.
    #[error(
        "the run gave up at its deadline of {after:?}, after {}: {}; {}",
        count_attempts(*attempts),
        last.as_ref().map_or("no request had failed".to_owned(), ToString::to_string),
        RunLimit::Deadline.remedy()
    )]
    Deadline {
        /// The time that the run had.
        after: Duration,
        /// The attempts that it has started.
        attempts: u32,
        /// The last failure, if there was any.
        #[source]
        last: Option<Arc<Error>>,
    },
}

/// The limit at which a run on tables has given up. See [`Error::run_limit`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum RunLimit {
    /// The run has made [`RunOptions::attempts_max`](crate::tables::RunOptions::attempts_max) attempts.
    Attempts,
    /// The time of [`Tables::with_deadline`](crate::tables::Tables::with_deadline) is over.
    Deadline,
    /// The database has been unavailable for the client's request timeout.
    ClientTimeout,
    /// The function has twice taken longer than [`RunOptions::timeout`](crate::tables::RunOptions::timeout).
    TransactionTimeout,
}

impl RunLimit {
    /// The end of the message of an error that the limit has made final.
    pub(crate) fn remedy(self) -> &'static str {
        match self {
            RunLimit::Attempts => "to allow more attempts, raise RunOptions::attempts_max",
            RunLimit::Deadline => "to allow more time, raise the deadline in Tables::with_deadline",
            RunLimit::ClientTimeout => {
                "to wait longer, raise ClientOptions::request_timeout, or set a deadline with Tables::with_deadline"
            }
            RunLimit::TransactionTimeout => "shorten the function, or raise RunOptions::timeout",
        }
    }
}

/// A server with TLS closes a plain connection without a word, so the cause alone does not show the mistake.
fn advice_on_connect(cause: &Cause) -> &'static str {
    match cause {
        Cause::Closed => "; if the server uses TLS, turn on TLS in the client",
        _ => "",
    }
}

pub(crate) fn count_attempts(attempts: u32) -> String {
    format!("{attempts} attempt{}", if attempts == 1 { "" } else { "s" })
}

impl From<FeedError> for Error {
    fn from(error: FeedError) -> Error {
        if let FeedError::Commit(refusal) = error { Error::Commit(refusal) } else { Error::Feed(error) }
    }
}

/// The status of a transaction, as a clause.
pub(crate) fn describe(status: Status) -> &'static str {
    match status {
        Status::Open => "it is still open",
        Status::Deciding => "it is being decided",
        Status::Recorded => "it is recorded as an atomic batch",
        Status::Committed(_) => "it is committed",
        Status::Refused => "its commit was refused",
        Status::Aborted => "it was aborted",
        Status::Invalid(cause) => invalid_reason(cause),
        Status::Forgotten => "its outcome is no longer known",
    }
}

/// Why a connection ended, or was not made.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Cause {
    /// A socket operation failed.
    #[error("{}", with_causes(.0))]
    Io(#[source] Arc<io::Error>),
    /// The server closed it.
    #[error("the server closed the connection")]
    Closed,
    /// The server rejected or closed the connection, with a reason.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// The server broke the protocol.
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    /// The server did not answer in time.
    #[error("the server did not answer in time")]
    Silent,
    /// The server's sequencer ID differs from that of the previous connection, or from the one in the options.
    #[error("the server has a different sequencer ID: check the address and its data directory")]
    OtherStore,
    /// The server has forgotten how the transaction ended.
    #[error("the server has forgotten the transaction")]
    Forgotten,
    /// The request was in flight when this process was forked.
    #[error("the request was made before this process was forked, and its answer goes to the parent")]
    Forked,
    /// The program called [`Client::close`](crate::Client::close).
    #[error("the client is closed: connect a new one")]
    ClientClosed,
    /// A client of a sequencer has reached a table server.
    #[error("this is a table server: use Tables::open, or connect to the sequencer, by default on port 7600")]
    NotSequencer,
    /// A client of tables has reached a sequencer.
    #[error(
        "this is a sequencer: use Client::connect, or open the tables at `seriatim tables serve`, by default on port 7650"
    )]
    NotTableServer,
    /// The server lacks a part of the protocol that this client needs.
    #[error("the server is too old for this client: upgrade the server")]
    ServerTooOld,
    /// The client has a token and no TLS, and the address is not loopback. The client has not connected to it.
    #[error(
        "the token would cross the network in plain text: turn on TLS, or set the option trust_network if nobody can read \
         this network's traffic"
    )]
    TokenInPlainText,
    /// A table server still had no result at the deadline, for this reason.
    #[error("{}", escape(.0))]
    Pending(String),
}

impl From<io::Error> for Cause {
    fn from(error: io::Error) -> Cause {
        Cause::Io(Arc::new(error))
    }
}

impl Cause {
    /// True if connecting again may help.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Cause::Io(_) => !self.is_untrusted() && !self.is_invalid_address(),
            Cause::Closed | Cause::Silent | Cause::Pending(_) => true,
            Cause::NotSequencer | Cause::NotTableServer | Cause::ServerTooOld | Cause::TokenInPlainText => false,
            Cause::Server(error) => error.code.is_retryable(),
            Cause::Protocol(_) | Cause::OtherStore | Cause::Forgotten | Cause::Forked | Cause::ClientClosed => false,
        }
    }

    /// True if the client refused the server's certificate.
    fn is_untrusted(&self) -> bool {
        #[cfg(feature = "tls")]
        if let Cause::Io(error) = self {
            let tls = error.get_ref().and_then(|inner| inner.downcast_ref());
            return matches!(tls, Some(rustls::Error::InvalidCertificate(_)));
        }
        false
    }

    pub(crate) fn is_invalid_address(&self) -> bool {
        matches!(self, Cause::Io(error) if error.get_ref().is_some_and(|inner| inner.is::<InvalidAddress>()))
    }

    /// See [`ServerError::leader`].
    pub(crate) fn leader(&self) -> Option<&str> {
        if let Cause::Server(error) = self { error.leader() } else { None }
    }
}

/// An error reply from a server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServerError {
    /// The error code.
    pub code: ErrorCode,
    /// The requested or observed value, if the error is about a number.
    pub asked: u64,
    /// The limit or expected value, if the error is about a number.
    pub limit: u64,
    /// A readable explanation. For [`ErrorCode::NotLeader`], the leader's address if it is known.
    pub message: String,
}

impl std::error::Error for ServerError {}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ServerError { code, message, .. } = self;
        match self.leader() {
            None => write!(f, "the server answered {code:?}: {}", escape(message)),
            Some("") => f.write_str("the cluster has no leader: a majority of its members must be up"),
            Some(leader) => write!(f, "this member is not the leader; current leader: {}", escape(leader)),
        }
    }
}

impl ServerError {
    /// The role that the client's token would need to have, if that was the reason.
    pub fn missing_role(&self) -> Option<Role> {
        Role::from_number(self.asked).filter(|_| self.code == ErrorCode::Unauthorized)
    }

    /// For a `NotLeader` reply, which has no effect: the leader's address, empty if unknown.
    pub(crate) fn leader(&self) -> Option<&str> {
        (self.code == ErrorCode::NotLeader).then_some(&self.message)
    }

    /// True if the server is stopping, so the request can be resent on a new connection. A request that was in progress
    /// when the log failed may have been executed.
    pub(crate) fn is_shutdown(&self) -> bool {
        matches!(self.code, ErrorCode::ShuttingDown | ErrorCode::LogFailed)
    }
}

impl From<ErrorReply<'_>> for ServerError {
    fn from(reply: ErrorReply<'_>) -> ServerError {
        let ErrorReply { code, asked, limit, message, .. } = reply;
        ServerError { code, asked, limit, message: message.to_owned() }
    }
}

/// The known outcome of a transaction whose commit returned an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// This call decided nothing. The transaction can be committed again or ended.
    Undecided,
    /// It did not commit and never will.
    NotCommitted,
    /// An earlier call committed it, or only the next begin failed.
    Committed(CommitNumber),
    /// Not known.
    Unknown,
}

impl Error {
    /// True if running the whole transaction again is safe and may succeed.
    pub fn is_retryable(&self) -> bool {
        match self {
            Error::Begin(error) => matches!(error, BeginError::Overloaded(_)),
            // One that the program or an operator has ended on purpose must not come back by itself.
            Error::Commit(CommitError::NotInProgress { ended: Status::Invalid(cause), .. }) => {
                !matches!(cause, InvalidCause::Asked | InvalidCause::LongAborted)
            }
            Error::Commit(error) => error.is_retryable(),
            Error::Feed(error) => matches!(error, FeedError::TailFull { .. } | FeedError::Overloaded(_)),
            Error::Server(error) => error.code.is_retryable(),
            Error::Connect { cause, .. } | Error::Lost(cause) => cause.is_transient(),
            Error::NotCommitted { .. } | Error::TimedOut { .. } | Error::QueueFull { .. } => true,
            Error::SnapshotTooOld { .. } => true,
            Error::ImageGone { .. } => true,
            Error::Unknown { .. } | Error::Service(_) | Error::KeysTooLarge { .. } => false,
            Error::Write(_) | Error::Store(_) | Error::Members(_) => false,
            Error::OtherWrites { .. } | Error::Forked { .. } | Error::InvalidArgument(_) => false,
            Error::NextBegin { .. } | Error::TooLarge { .. } | Error::WrongType { .. } => false,
            Error::Tuple(_) | Error::InvalidCall(_) => false,
            Error::Deadline { .. } => true,
            Error::Table(failure) => failure.is_retryable,
        }
    }

    /// True if the client refused the server's certificate: it has an unknown issuer or another name, or has expired.
    pub fn is_untrusted(&self) -> bool {
        matches!(self, Error::Connect { cause, .. } if cause.is_untrusted())
    }

    /// True if a connect failed because each text is none of the forms of an [`Address`](crate::Address).
    pub fn is_invalid_address(&self) -> bool {
        matches!(self, Error::Connect { cause, .. } if cause.is_invalid_address())
    }

    /// The minimum pause before retrying on an overloaded server; `None` for other errors. [`Retries`](crate::Retries)
    /// respects it.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Error::Begin(BeginError::Overloaded(full))
            | Error::Commit(CommitError::Overloaded(full))
            | Error::Feed(FeedError::Overloaded(full)) => Some(full.retry_after()),
            Error::Server(error) if error.code == ErrorCode::Overloaded => {
                Full::from_u8(error.asked as u8).map(Full::retry_after)
            }
            Error::Server(error) if error.code == ErrorCode::DiskFull => Some(Full::Disk.retry_after()),
            Error::Table(failure) if failure.pause_ms > 0 => Some(Duration::from_millis(failure.pause_ms)),
            _ => None,
        }
    }

    /// The table, the key and the winner, if a transaction on tables lost a conflict.
    pub fn table_conflict(&self) -> Option<&Conflict> {
        if let Error::Table(Failure { kind: FailureKind::Conflict(lost), .. }) = self { Some(lost) } else { None }
    }

    /// The result that an earlier transaction has stored, if that transaction has committed under the same
    /// [idempotency key](crate::tables::Tables::with_idempotency_key).
    pub fn already_committed(&self) -> Option<&[u8]> {
        if let Error::Table(Failure { kind: FailureKind::Repeated(result), .. }) = self { Some(result) } else { None }
    }

    /// The [condition](crate::tables::Tx::insert) for which the transaction was refused, if that is the error.
    pub fn failed_condition(&self) -> Option<&crate::tables::FailedCondition> {
        match self {
            Error::Table(Failure { kind: FailureKind::ConditionFailed(failed), .. }) => Some(failed),
            _ => None,
        }
    }

    /// The limit that has kept a run or a consumer from making a further attempt after this error.
    pub fn run_limit(&self) -> Option<RunLimit> {
        use RunLimit::{Attempts, ClientTimeout, Deadline, TransactionTimeout};
        // Programs match on these errors, whose types cannot gain a field. So only their text can hold the limit.
        let message = match self {
            Error::Deadline { .. } => return Some(Deadline),
            // A call returns these errors only once it has tried for the whole request timeout.
            Error::Table(Failure { kind: FailureKind::Again, .. }) | Error::TimedOut { .. } => {
                return Some(ClientTimeout);
            }
            Error::Connect { cause, .. } | Error::Lost(cause) if cause.is_transient() => return Some(ClientTimeout),
            Error::Table(Failure { message, .. }) | Error::Unknown { cause: Cause::Pending(message), .. } => message,
            _ => return None,
        };
        let limits = [Attempts, Deadline, ClientTimeout, TransactionTimeout];
        limits.into_iter().find(|limit| message.ends_with(limit.remedy()))
    }

    /// True if the transaction lost a conflict, or was too old to be checked.
    pub(crate) fn is_conflict(&self) -> bool {
        matches!(
            self,
            Error::Commit(CommitError::Conflict { .. } | CommitError::Held { .. } | CommitError::TooOld { .. })
                // The reply with the exact reason was lost.
                | Error::NotCommitted { ended: Status::Refused, .. }
        )
    }

    /// The known outcome of the transaction whose commit returned this error.
    pub fn outcome(&self) -> Outcome {
        match self {
            Error::Commit(CommitError::NotInProgress { ended, .. }) => match ended {
                Status::Committed(csn) => Outcome::Committed(*csn),
                Status::Forgotten | Status::Deciding | Status::Open | Status::Recorded => Outcome::Unknown,
                Status::Refused | Status::Aborted | Status::Invalid(_) => Outcome::NotCommitted,
            },
            Error::Commit(
                CommitError::Conflict { .. }
                | CommitError::Held { .. }
                | CommitError::TooOld { .. }
                | CommitError::Expired { .. },
            )
            | Error::Table(_)
            | Error::Deadline { .. }
            | Error::NotCommitted { .. } => Outcome::NotCommitted,
            Error::NextBegin { csn, .. } => Outcome::Committed(*csn),
            Error::Unknown { .. }
            | Error::OtherWrites { .. }
            | Error::Forked { .. }
            | Error::Service(_)
            | Error::Lost(_)
            | Error::TimedOut { sent: true, .. } => Outcome::Unknown,
            Error::Commit(
                CommitError::ChangeSetTooLarge { .. }
                | CommitError::BatchSize { .. }
                | CommitError::LongWithChanges { .. }
                | CommitError::NeedChanges { .. }
                | CommitError::CheckpointMismatch { .. }
                | CommitError::TooManyCheckpoints { .. }
                | CommitError::Overloaded(_),
            )
            | Error::Begin(_)
            | Error::Server(_)
            | Error::Connect { .. }
            | Error::TimedOut { sent: false, .. }
            | Error::QueueFull { .. }
            | Error::KeysTooLarge { .. }
            | Error::SnapshotTooOld { .. }
            | Error::Write(_)
            | Error::Store(_)
            | Error::Feed(_)
            | Error::Members(_)
            | Error::InvalidArgument(_)
            | Error::TooLarge { .. }
            | Error::WrongType { .. }
            | Error::Tuple(_)
            | Error::InvalidCall(_)
            | Error::ImageGone { .. } => Outcome::Undecided,
        }
    }
}
