//! Errors of load runs and benchmarks.

use std::io;
use std::time::Duration;

use seriatim_client::{Address, ProtocolError, ServerError};
use seriatim_net::{EmbeddedError, Failure, StartError};
use seriatim_wire::ErrorCode;

use crate::load::LoadError;
use crate::report::Report;

/// Why a run could not start, or stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The load is invalid.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// The server could not be reached.
    #[error("connect to {address}")]
    Connect {
        /// The server's address.
        address: Address,
        /// The cause.
        source: io::Error,
    },
    /// A connection broke.
    #[error("{what}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The cause.
        source: io::Error,
    },
    /// The server closed a connection.
    #[error("the server closed a connection")]
    Closed,
    /// The server replied with an error that ends the run.
    #[error("{}", ServerError { code: *code, asked: 0, limit: 0, message: message.clone() })]
    Server {
        /// The error code.
        code: ErrorCode,
        /// The server's message.
        message: String,
    },
    /// The server broke the protocol.
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    /// Transactions were still in flight when the drain timed out.
    #[error("{in_flight} transactions were still in flight {after:?} after the last begin")]
    Stalled {
        /// Transactions without an answer.
        in_flight: u64,
        /// The drain timeout.
        after: Duration,
    },
    /// A system to compare with is not installed.
    #[error("{program} is not installed (it comes with {package})")]
    NotInstalled {
        /// The missing program.
        program: &'static str,
        /// The Debian package or the product that provides it.
        package: &'static str,
    },
    /// A benchmark could not be measured.
    #[error("{id}")]
    Bar {
        /// The benchmark's ID.
        id: &'static str,
        /// The cause.
        source: Box<Error>,
    },
    /// An external program could not be run, or failed.
    #[error("run {program}")]
    Program {
        /// The program's name.
        program: &'static str,
        /// The cause.
        source: io::Error,
    },
    /// The embedded sequencer did not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The sequencer refused an operation that a measurement needs.
    #[error("the sequencer refused: {0}")]
    Refused(String),
    /// The embedded sequencer failed.
    #[error(transparent)]
    Failure(#[from] Failure),
}

/// A run that did not reach its end.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub struct Failed {
    /// The cause.
    pub error: Error,
    /// The measurements up to the error, if the run had started.
    pub partial: Option<Box<Report>>,
}

impl<E: Into<Error>> From<E> for Failed {
    fn from(error: E) -> Failed {
        Failed { error: error.into(), partial: None }
    }
}

pub fn refused<E: std::error::Error + 'static>(error: EmbeddedError<E>) -> Error {
    match error {
        EmbeddedError::Refused(error) => Error::Refused(error.to_string()),
        EmbeddedError::Failed(failure) => failure.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_leadership_is_explained() {
        let said = |leader: &str| Error::Server { code: ErrorCode::NotLeader, message: leader.into() }.to_string();
        assert_eq!(said(""), "the cluster has no leader: a majority of its members must be up");
        assert_eq!(said("b:7600"), "this member is not the leader; current leader: b:7600");
    }
}
