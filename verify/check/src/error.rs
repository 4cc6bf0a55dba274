//! Errors that prevent a check from completing, as opposed to the violations it finds.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;

/// The reason why a check did not complete.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    #[error("cannot {doing}")]
    Io { doing: &'static str, source: io::Error },
    #[error("the directory {0} is not empty; a check needs an empty or new directory")]
    DirectoryInUse(PathBuf),
    #[error("the server exited unexpectedly ({status}); see {log}")]
    ServerEnded { status: ExitStatus, log: PathBuf },
    /// The server exited, and its status is not known.
    #[error("the server exited unexpectedly; see server.log in the run's directory")]
    ServerGone,
    #[error("the server did not start listening in time; see {log}")]
    ServerSilent { log: PathBuf },
    #[error("the store host did not start")]
    HostSilent,
    #[error("client {number} failed: {why}")]
    Client { number: u32, why: String },
    #[error("client {number} sent an invalid message: {line:?}")]
    ClientProtocol { number: u32, line: String },
    /// A transaction or an audit of the run itself failed.
    #[error("cannot {doing}")]
    Database { doing: &'static str, source: Box<seriatim_kv::Error> },
    /// A request of the run itself to a store failed.
    #[error("cannot {doing}")]
    Store { doing: &'static str, source: seriatim_kv::BoxError },
    /// A server or a directory would give false figures, or holds data.
    #[error("{0}")]
    Unsuitable(String),
    #[error("cannot reach the server")]
    Connect(#[source] seriatim_kv::BoxError),
    #[error("cannot put the server under load")]
    Load(#[source] seriatim_perf::Error),
    /// Guards against filling a disk that has other uses.
    #[error(
        "refusing to fill a disk of {bytes} bytes (limit {bytes_max}); put --data on a small, dedicated file system"
    )]
    DiskTooLarge { bytes: u64, bytes_max: u64 },
    #[error("the --power command failed ({status})")]
    Power { status: ExitStatus },
    #[error("cannot read the history of the run")]
    History(#[source] seriatim_history::ReadError),
    /// No transaction of the well-behaved clients succeeded.
    #[error("no transaction was served: {0}")]
    Unserved(String),
    /// The machine lacks a privilege or a program.
    #[error("{0}")]
    Impossible(&'static str),
    /// The run made too little progress to verify anything.
    #[error("the check is inconclusive: {0}")]
    Inconclusive(&'static str),
    /// As `Inconclusive`, with the last result of a probe that never succeeded.
    #[error("the check is inconclusive: {what}; the last probe found: {last}")]
    ProbeFailed { what: &'static str, last: String },
    /// SIGINT or SIGTERM.
    #[error("interrupted")]
    Interrupted,
}

impl CheckError {
    /// Whether a server's log may explain the error.
    pub fn may_be_in_server_log(&self) -> bool {
        !matches!(
            self,
            Self::DirectoryInUse(_)
                | Self::Unsuitable(_)
                | Self::DiskTooLarge { .. }
                | Self::Impossible(_)
                | Self::Interrupted
        )
    }
}

impl From<seriatim_client::Error> for CheckError {
    fn from(error: seriatim_client::Error) -> CheckError {
        CheckError::Connect(error.into())
    }
}

/// Adds what was being done to an error of the operating system.
pub fn doing(doing: &'static str) -> impl FnOnce(io::Error) -> CheckError {
    move |source| CheckError::Io { doing, source }
}

/// Adds what was being done to an error of the database.
pub fn running(doing: &'static str) -> impl FnOnce(seriatim_kv::Error) -> CheckError {
    move |source| CheckError::Database { doing, source: Box::new(source) }
}

/// Adds what was being done to an error of a store's client.
pub fn asking<E: Into<seriatim_kv::BoxError>>(doing: &'static str) -> impl FnOnce(E) -> CheckError {
    move |source| CheckError::Store { doing, source: source.into() }
}
