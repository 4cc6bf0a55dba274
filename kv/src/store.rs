//! The stores that keep the rows of a database: the drivers for fjall, Redis, PostgreSQL and
//! memory.
//!
//! They are defined in the crate `seriatim-stores`. Only the driver that reaches a store through a running table server
//! is here, in `store/remote.rs`, because that driver needs the client.

#[cfg(feature = "client")]
pub(crate) mod remote;

#[cfg(feature = "fjall")]
pub use seriatim_stores::fjall;
#[doc(hidden)]
pub use seriatim_stores::partitions;
#[cfg(feature = "postgres")]
pub use seriatim_stores::postgres;
#[cfg(feature = "redis")]
pub use seriatim_stores::redis;
pub use seriatim_stores::{
    AnyStore, Durability, Location, Page, PageLimits, Row, StoreError, Version, Versions, Write, memory,
};
pub(crate) use seriatim_stores::{BoxError, PAGE_BYTES_MAX, RESERVED, VERSIONS_FIRST, calls, fork, is_reserved};
