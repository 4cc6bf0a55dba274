//! Why a pipeline ended by itself.

use std::io;

use seriatim_core::event::EventError;
use seriatim_core::{ApplyError, ImageError, LimitsError};
use seriatim_quorum::CommitError;
use seriatim_wal::{AppendError, ImageFailed, OpenError, Poisoned, SaveError, SubmitError};

/// Why a pipeline did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The data directory was not opened; the text says what to do.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A record of the log cannot be replayed. The log was written by a newer version, or by a faulty one.
    #[error("record {lsn} of the log cannot be replayed: start the version that wrote it, and report this")]
    Replay {
        /// Which record.
        lsn: u64,
        /// Why not.
        source: ReplayError,
    },
    /// The image cannot be read, though its checksum is right.
    #[error("the image up to record {covers} cannot be read: start the version that wrote it, and report this")]
    Image {
        /// Which image.
        covers: u64,
        /// Why not.
        source: ImageError,
    },
    /// The wall clock is so far ahead of the last durable time that it is more likely wrong than right.
    #[error(
        "the clock is {ahead_days} days ahead of the last durable time: correct the clock, or accept it for good with \
         --accept-clock"
    )]
    ClockAhead {
        /// How far, in whole days.
        ahead_days: u64,
    },
    /// The directory is that of a cluster's member, and was started as that of a single server.
    #[error("the data directory belongs to a member of a cluster: serve it with `seriatim serve`")]
    IsMember,
    /// Something was asked of a directory that only that of a member has.
    #[error("the data directory belongs to no member of a cluster")]
    NoMember,
    /// A store that holds something cannot join a cluster: it would have to forget it.
    #[error(
        "the data directory holds a store of its own: name an empty one to join a cluster, or begin one with this store"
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
    /// The directory was not made that of a member.
    #[cfg(feature = "cluster")]
    #[error("the data directory was not made that of a member")]
    Found(#[from] seriatim_quorum::raft::FoundError),
    /// Limits that contradict each other.
    #[error(transparent)]
    Limits(#[from] LimitsError),
    /// The process may not have as much memory as the limits take.
    #[error(
        "not enough memory for a conflict index of {index_mib} MiB and {tables_mib} MiB of transaction tables: lower \
         conflict-index-mb or open-max, or allow the process more memory"
    )]
    Memory {
        /// Size of the conflict index.
        index_mib: usize,
        /// Size of the other fixed tables.
        tables_mib: usize,
        /// Which limit is in the way.
        source: io::Error,
    },
    /// The first record was not taken: most likely there is no room on the disk.
    #[error("the log has no room for its first record: make {needed_bytes} bytes of room on its disk and start again")]
    FirstGroup {
        /// The length of a segment.
        needed_bytes: u64,
        /// What the log said.
        source: AppendError,
    },
    /// The first group was not written.
    #[error("the log did not take its first group")]
    FirstSubmit(#[source] SubmitError),
    /// The log failed at its first group.
    #[error("the log failed at its first group")]
    Log(#[from] Failure),
    /// The image of a restored directory was not begun.
    #[error("the image of the restored state was not begun")]
    RestoreImage(#[source] SaveError),
    /// The image of a restored directory was not written.
    #[error("the restored state was not written: make room on its disk and try again")]
    RestoredImage(#[source] ImageFailed),
    /// The address can be reached from other machines, and is not encrypted, or everybody is trusted.
    #[error(
        "{address} can be reached from other machines: give --tls-cert, --tls-key and --tokens, listen on 127.0.0.1, or say \
         --trust-network if all who reach it may do everything"
    )]
    NotLoopback {
        /// The address.
        address: std::net::SocketAddr,
    },
    /// Other machines reach the port for members, and whoever does could be one.
    #[error(
        "{address} can be reached from other machines: give --cluster-secret, listen for members on 127.0.0.1, or say \
         --trust-network if all who reach it may change what is decided"
    )]
    PeersNotLoopback {
        /// The address.
        address: std::net::SocketAddr,
    },
    /// The address of the admin port can be reached from other machines, and it tells everybody.
    #[error("{address} can be reached from other machines: say --trust-network if all who reach it may read metrics")]
    AdminNotLoopback {
        /// The address.
        address: std::net::SocketAddr,
    },
    /// No thread could be started.
    #[error("start a thread")]
    Thread {
        /// Why not.
        source: io::Error,
    },
    /// The network.
    #[error("listen on {address}")]
    Listen {
        /// Where.
        address: String,
        /// Why not.
        source: io::Error,
    },
}

/// Why a record cannot be replayed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReplayError {
    /// Its bytes are no event.
    #[error(transparent)]
    Event(#[from] EventError),
    /// Its event cannot follow the ones before.
    #[error(transparent)]
    Apply(#[from] ApplyError),
}

/// Why a running pipeline ended. Nothing was answered after it happened; what was acknowledged before stands.
/// `Forked` and `InvalidArgument` are exceptions: they refuse one call to an embedded sequencer, which keeps running.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Failure {
    /// A write or sync of the log failed.
    #[error(transparent)]
    Poisoned(#[from] Poisoned),
    /// The published state did not take an event that this very process decided: a fault of ours.
    #[error("the published state refused a durable event: {0}")]
    Replay(#[from] ReplayError),
    /// This process was about to log an event that replay would refuse: a bug. The log is intact.
    #[error(
        "an event was kept out of the log because it could not be replayed ({0}): start the server again, and report this"
    )]
    Unreplayable(String),
    /// What was agreed does not follow from what this server has.
    #[error(transparent)]
    Quorum(CommitError),
    /// The state that another member sent does not read: a newer version runs there.
    #[error("the state that another member sent does not read: start the version that runs there")]
    Image,
    /// A thread panicked while it carried the log.
    #[error("a thread panicked while it carried the log")]
    Panicked,
    /// The system's event loop failed.
    #[error("wait for events: {0}")]
    Poll(String),
    /// A member was elected, and has no memory for its tables.
    #[error("become the leader: {0}")]
    Memory(String),
    /// An embedded sequencer was called in a forked process. The parent's is not affected.
    #[error("an embedded sequencer belongs to the process that opened it: open it after the fork, or run a server")]
    Forked,
    /// An embedded sequencer was called with an argument that no request can have. Only this call failed.
    #[error("invalid argument: {0}")]
    InvalidArgument(seriatim_wire::DecodeError),
}

impl From<CommitError> for Failure {
    fn from(error: CommitError) -> Failure {
        match error {
            CommitError::Poisoned(poisoned) => Failure::Poisoned(poisoned),
            error => Failure::Quorum(error),
        }
    }
}
