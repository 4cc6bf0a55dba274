//! The client side of the wire protocol, without I/O.

pub(crate) mod requests;
pub(crate) mod session;
