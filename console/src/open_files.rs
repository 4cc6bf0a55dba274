//! How many files this process may have open, sockets included.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Open files that are no connections of clients: the log's, the sockets that listen, and the
/// admin port's.
pub const OTHER_FILES: u64 = 32;

/// Raises the limit as far as it may be, and says how far that is. The usual 1024 is less than a server takes connections.
pub fn raise_limit() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::warn!("raise the limit of open files: {error}");
    }
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}
