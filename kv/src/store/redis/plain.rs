//! Connections for a benchmark's own commands, so that it takes the same addresses as a store. Not a stable API.

use redis::{Cmd, Value};

use super::RedisStore;
use super::transport::Transport;
use crate::error::boxed::BoxError;

/// A connection that checks and repeats nothing.
pub struct PlainConnection(Transport);

impl RedisStore {
    /// A connection to each primary.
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
        Ok(replies.into_iter().try_fold(Value::Nil, |_, reply| reply.extract_error())?)
    }
}
