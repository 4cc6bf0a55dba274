//! Client connections: the [`network::Network`] trait, its implementations over sockets, and per-connection buffers.

pub(crate) mod connection;
pub(crate) mod io_threads;
pub(crate) mod network;
pub(crate) mod sockets;
pub(crate) mod table;
#[cfg(feature = "tls")]
pub(crate) mod tls;
