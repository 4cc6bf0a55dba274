//! The process's limit of file descriptors.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors reserved for the log, the listening sockets and the admin port.
pub const OTHER_FILES: u64 = 32;

/// Raises the soft limit to the hard limit and returns it. The usual 1024 is below a server's connection limit.
pub fn raise_limit() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::warn!("cannot raise the limit of open files: {error}");
    }
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Raises the limit, and returns the number of connections that leave `others` descriptors to the log and the stores.
pub fn connections_beside(others: u64) -> usize {
    usize::try_from(raise_limit().saturating_sub(others)).unwrap_or(usize::MAX).max(1)
}
