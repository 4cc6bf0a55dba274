//! Errors of connections between members.

use std::io;

/// Why there is no connection to a member.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PeerFault {
    /// Its host name did not resolve.
    #[error("its host name did not resolve")]
    Unresolved,
    /// It cannot be reached, or the connection has ended.
    #[error("{0}")]
    Broken(io::ErrorKind),
    /// Its certificate is not trusted, or it does not use TLS.
    #[cfg(feature = "tls")]
    #[error("TLS: {0}")]
    Tls(String),
    /// The remote end is not a member, or does not know the secret.
    #[error("the remote end is not a member of this cluster")]
    Foreign,
    /// There is no common protocol version.
    #[error(
        "it supports only protocol versions {first} to {last}: upgrade {}",
        if *last < super::handshake::VERSION_OLDEST { "that member" } else { "this member" }
    )]
    Version {
        /// The oldest version it supports.
        first: u16,
        /// The newest version it supports.
        last: u16,
    },
    /// It refused the handshake.
    #[error("handshake refused: {0}")]
    Refused(PeerRefusal),
}

impl From<io::Error> for PeerFault {
    fn from(error: io::Error) -> PeerFault {
        #[cfg(feature = "tls")]
        if let Some(cause) = seriatim_files::tls::explain_io(&error) {
            return PeerFault::Tls(cause);
        }
        PeerFault::Broken(error.kind())
    }
}

/// Why a member refuses an incoming connection from another member.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PeerRefusal {
    /// The secrets differ, or only one side has a secret.
    #[error("the secrets are not the same")]
    Secret,
    /// The accepting member does not know its sequencer ID yet.
    #[error("it does not know its sequencer ID yet")]
    Unready,
    /// The sequencer IDs differ.
    #[error("it has a different sequencer ID")]
    Store,
    /// A different member listens at that address, or both members have the same ID.
    #[error("a different member listens at that address")]
    Member,
    /// The limit of incoming connections is reached.
    #[error("too many members are connected to it")]
    Crowded,
}

impl PeerRefusal {
    pub(super) const ALL: [PeerRefusal; 5] =
        [PeerRefusal::Secret, PeerRefusal::Unready, PeerRefusal::Store, PeerRefusal::Member, PeerRefusal::Crowded];

    /// Its byte on the wire: 1, 2, … in the order of [`PeerRefusal::ALL`].
    pub(super) fn code(self) -> u8 {
        self as u8 + 1
    }
}
