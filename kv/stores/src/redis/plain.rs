//! Connections on which a benchmark sends its own Redis commands. They come from a store, so the benchmark accepts the
//! same addresses as a store does. Not a stable API.

use redis::{Cmd, Value};

use super::RedisStore;
use super::transport::Transport;
use crate::BoxError;

/// A connection to one Redis server that goes on working if the server becomes a replica or stops syncing, and never
/// repeats a failed request.
pub struct PlainConnection(Transport);

impl RedisStore {
    /// Returns one connection to each primary of this store, for a benchmark's own commands.
    #[doc(hidden)]
    pub fn plain_connections(&self) -> Result<Vec<PlainConnection>, BoxError> {
        let sessions = self.servers.take_sessions().map_err(|failure| failure.source)?;
        Ok(sessions.into_iter().map(|session| PlainConnection(session.into_transport())).collect())
    }
}

impl PlainConnection {
    /// Runs commands in one round trip, and returns the last reply, or the first error.
    pub fn run(&mut self, commands: &[Cmd]) -> Result<Value, BoxError> {
        let replies = self.0.exchange(commands).map_err(|failure| failure.source)?;
        let mut last = Value::Nil;
        for reply in replies {
            last = reply.extract_error()?;
        }
        Ok(last)
    }
}
