//! The database's part of the operator's commands.

pub mod backup;
pub(crate) mod catalog;
pub(crate) mod change_stores;
pub mod convert;
#[cfg(feature = "_servers")]
pub mod stores_file;
pub mod transfer;
