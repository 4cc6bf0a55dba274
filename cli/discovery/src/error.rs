//! The reasons why a server is not announced.

/// The reason why an [`Announcer`](crate::Announcer) does not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A field of [`Settings`](crate::Settings) is malformed.
    #[error("cannot announce the server in ZooKeeper: the {name} {value:?} is malformed: give {expected}")]
    Setting {
        /// The name of the field.
        name: &'static str,
        /// The field's value.
        value: String,
        /// The form that the value must have.
        expected: &'static str,
    },
    /// Another transaction server uses this ZooKeeper.
    #[error(transparent)]
    Rival(#[from] Rival),
    /// The system refused a thread.
    #[error("cannot start the thread for ZooKeeper: {0}: raise the limit on threads or memory")]
    Thread(#[source] std::io::Error),
}

/// Another transaction server for the same clients. Two sequencers over the same data destroy it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Rival {
    /// Clients are sent to another server.
    #[error(
        "the ZooKeeper node {node} announces another transaction server, {address}: stop that server, and delete the \
         node if it outlasts the server's session"
    )]
    Announced {
        /// The node's path, with the chroot.
        node: String,
        /// The announced host and port.
        address: String,
    },
    /// Another server is first in Tephra's leader election.
    #[error(
        "the ZooKeeper node {node} makes another transaction server the leader, on {host}: stop that server and its \
         standbys, and delete the node if it outlasts the server's session"
    )]
    Elected {
        /// The node's path, with the chroot.
        node: String,
        /// The host name that the node holds.
        host: String,
    },
}
