//! Client connections: the [`network::Network`] trait, its implementation over sockets, buffers, tokens and
//! their rights.

pub(crate) mod backlog;
pub(crate) mod connection;
pub(crate) mod last_snapshot;
pub(crate) mod network;
pub(crate) mod rights;
pub(crate) mod sockets;
pub(crate) mod table;
#[cfg(feature = "tls")]
pub(crate) mod tls;
pub(crate) mod tokens;
