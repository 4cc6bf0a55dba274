//! The shared test support, and real servers.

pub mod calls;
pub mod postgres;
pub mod redis;

pub use crate::shared::support::*;
