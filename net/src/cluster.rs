//! A cluster member: its role, the membership, and the messages to the other members.

mod changes;
pub(crate) mod leadership;
mod messenger;
pub(crate) mod monitor;
