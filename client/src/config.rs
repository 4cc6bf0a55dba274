//! Client configuration: addresses, options, tokens and TLS settings.

pub(crate) mod address;
pub(crate) mod options;
#[cfg(feature = "tls")]
pub(crate) mod tls;
pub(crate) mod token;
