//! A cluster member: its role, the membership, and the messages to the other members.

#[cfg(feature = "cluster")]
mod changes;
#[cfg(feature = "cluster")]
mod first_time;
#[cfg(feature = "cluster")]
pub(crate) mod leadership;
#[cfg(feature = "cluster")]
mod messenger;
#[cfg(feature = "cluster")]
pub(crate) mod monitor;
pub(crate) mod peers;
