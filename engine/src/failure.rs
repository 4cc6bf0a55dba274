//! Errors that prevent a pipeline from starting, or stop it.

use std::io;

use seriatim_core::event::EventError;
use seriatim_core::{ApplyError, ImageError, LimitsError};
use seriatim_quorum::CommitError;
use seriatim_wal::{AppendError, ImageFailed, OpenError, Poisoned, SaveError, SubmitError};

/// Why a pipeline did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The data directory could not be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A record of the log cannot be replayed. The log was written by a newer version, or by a faulty one.
    #[error("record {lsn} of the log cannot be replayed: start the version that wrote it, and report this")]
    Replay {
        /// LSN of the record.
        lsn: u64,
        /// The cause.
        source: ReplayError,
    },
    /// The image cannot be read, though its checksum is right.
    #[error("the image up to record {covers} cannot be read: start the version that wrote it, and report this")]
    Image {
        /// The last record that the image covers.
        covers: u64,
        /// The cause.
        source: ImageError,
    },
    /// A cluster member's directory was opened as a standalone one.
    #[error(
        "the data directory belongs to a member of a cluster: serve it with `seriatim serve`, or with `seriatim tables serve --stores FILE`"
    )]
    IsMember,
    /// The log of a cluster's only voter has lost its end.
    #[error(
        "the log is cut short, and may lack acknowledged commits: {0}. It lists no other voter. If the cluster has a leader, \
         move the directory aside, and join with an empty one. To go on alone without those commits, run `seriatim cluster \
         recover --data DIR --force-new --yes`"
    )]
    OnlyVoterCut(seriatim_wal::Loss),
    /// The operation requires a cluster member's directory.
    #[error("the data directory does not belong to a cluster member")]
    NoMember,
    /// A directory with data cannot join a cluster, because that data would be lost.
    #[error(
        "the data directory holds a standalone server's data: join with an empty directory, or start a cluster from this one"
    )]
    HasState,
    /// See [`seriatim_quorum::raft::Forgetful`].
    #[cfg(feature = "cluster")]
    #[error(transparent)]
    Forgetful(#[from] seriatim_quorum::raft::Forgetful),
    /// See [`seriatim_quorum::raft::Malformed`].
    #[cfg(feature = "cluster")]
    #[error(transparent)]
    Malformed(#[from] seriatim_quorum::raft::Malformed),
    /// The directory could not be initialised for a member.
    #[cfg(feature = "cluster")]
    #[error("cannot initialise the data directory for a cluster member")]
    Found(#[from] seriatim_quorum::raft::FoundError),
    /// Limits that contradict each other.
    #[error(transparent)]
    Limits(#[from] LimitsError),
    /// The configured limits need more memory than the process may use.
    #[error(
        "not enough memory for a conflict index of {index_mib} MiB and {tables_mib} MiB of transaction tables: allow \
         the process more memory, or, for `seriatim serve` or `tables serve`, lower conflict-index-mb or open-max"
    )]
    Memory {
        /// Size of the conflict index.
        index_mib: usize,
        /// Size of the other fixed tables.
        tables_mib: usize,
        /// The memory limit that was hit.
        source: io::Error,
    },
    /// The first record could not be appended, most likely because the disk is full.
    #[error("no disk space for the log's first record: free {needed_bytes} bytes and start again")]
    FirstGroup {
        /// The length of a segment.
        needed_bytes: u64,
        /// The log's error.
        source: AppendError,
    },
    /// The first group was not written.
    #[error("cannot submit the log's first group")]
    FirstSubmit(#[source] SubmitError),
    /// The log failed at its first group.
    #[error("the first log write failed")]
    Log(#[from] Failure),
    /// Saving the image of a restored directory could not be started.
    #[error("cannot start saving the image of the restored state")]
    RestoreImage(#[source] SaveError),
    /// The image of a restored directory was not written.
    #[error("the restored state was not written: free disk space and try again")]
    RestoredImage(#[source] ImageFailed),
    /// The client port is reachable from other machines, and lacks TLS or authentication.
    #[error(
        "{address} can be reached from other machines: set a certificate and tokens, or trust the network for clients"
    )]
    NotLoopback {
        /// The address.
        address: std::net::SocketAddr,
    },
    /// The peer port is reachable from other machines, and lacks TLS or a cluster secret.
    #[error("{address} can be reached from other machines: set TLS and a secret, or trust the network for members")]
    PeersNotLoopback {
        /// The address.
        address: std::net::SocketAddr,
    },
    /// The port for Tephra's clients, which cannot authenticate, is reachable from other machines.
    #[error("{address} can be reached from other machines: listen on loopback, or trust the network for Tephra")]
    TephraNotLoopback {
        /// The address.
        address: std::net::SocketAddr,
    },
    /// The admin port, which does not authenticate readers, is reachable from other machines.
    #[error(
        "{address} can be reached from other machines: listen on loopback, or trust the network for the admin port"
    )]
    AdminNotLoopback {
        /// The address.
        address: std::net::SocketAddr,
    },
    /// The check of [`Embedded::open_if`](crate::Embedded::open_if) failed, and the log is unchanged.
    #[error(transparent)]
    Rejected(Box<dyn std::error::Error + Send + Sync>),
    /// No thread could be started.
    #[error("cannot start a thread")]
    Thread {
        /// The cause.
        source: io::Error,
    },
    /// A listening socket could not be set up.
    #[error("listen on {address}")]
    Listen {
        /// The address.
        address: String,
        /// The cause.
        source: io::Error,
    },
}

/// Why a record cannot be replayed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReplayError {
    /// The record does not decode as an event.
    #[error(transparent)]
    Event(#[from] EventError),
    /// Its event cannot follow the ones before.
    #[error(transparent)]
    Apply(#[from] ApplyError),
}

/// Why a running pipeline stopped. No reply is sent after the failure, and acknowledged commits remain durable.
/// `Forked`, `InvalidArgument` and `DiskFull` are exceptions: they end one call to an embedded sequencer, which keeps running.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Failure {
    /// A write or sync of the log failed.
    #[error(transparent)]
    Poisoned(#[from] Poisoned),
    /// The published state rejected an event that this process decided: a bug.
    #[error("internal error: cannot apply a logged event: {0}")]
    Replay(#[from] ReplayError),
    /// This process was about to log an event that replay would refuse: a bug. The log is intact.
    #[error(
        "an event was kept out of the log because it could not be replayed ({0}): start the server again, and report this"
    )]
    Unreplayable(String),
    /// A committed group does not match this server's log.
    #[error(transparent)]
    Quorum(CommitError),
    /// The leader's image cannot be decoded: the leader runs a newer version.
    #[error("cannot decode the image from the leader: start the version that runs there")]
    Image,
    /// A thread panicked while it was the log writer.
    #[error("a thread panicked while it was the log writer")]
    Panicked,
    /// The system's event loop failed.
    #[error("cannot wait for events: {0}")]
    Poll(String),
    /// A member was elected, and has no memory for its tables.
    #[error("cannot become the leader: {0}")]
    Memory(String),
    /// An embedded sequencer was called in a forked process. The parent's is not affected.
    #[error("an embedded sequencer belongs to the process that opened it: open it after the fork, or run a server")]
    Forked,
    /// An embedded sequencer was called with an argument that no request can have. Only this call failed.
    #[error("invalid argument: {0}")]
    InvalidArgument(seriatim_wire::DecodeError),
    /// An embedded sequencer found no log space for a decision within 3 s. It writes the decision when space is freed, unless
    /// it stops first.
    #[error("no log space for the decision, so its outcome is unknown: free disk space, then settle the transaction")]
    DiskFull,
}

impl From<CommitError> for Failure {
    fn from(error: CommitError) -> Failure {
        match error {
            CommitError::Poisoned(poisoned) => Failure::Poisoned(poisoned),
            error => Failure::Quorum(error),
        }
    }
}
