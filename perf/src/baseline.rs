//! Baselines: minimal programs that do only the unavoidable memory, network or disk work of an operation.

pub mod cold_read;
pub mod echo;
pub mod sync_write;
pub mod table;
