//! Certificates and keys: parsing, verification of servers, and explanations of failures.

mod explain;
mod parse;
mod verifier;

pub use explain::{explain, explain_io, explain_pem};
pub use parse::{certificates, private_key, revocation_lists};
pub use verifier::{client_config, provider, verifier, verify_host};
