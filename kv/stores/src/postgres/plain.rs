//! Bare PostgreSQL connections, on which a benchmark runs its own statements. They accept the same addresses as a
//! store. Not a stable API.

use tokio_postgres::Client;

use super::address::Address;
use super::hosts;
use super::login::{Login, announced_pid};
use crate::BoxError;
use crate::connections::Failure;

/// A connection that runs on its caller's thread. Unlike a store's connection, it does not notice if the server turns
/// read-only or loses rows, and never repeats a statement.
pub struct PlainConnection(Login);

impl PlainConnection {
    /// Connects to the first writable server of the address. A connection pooler is refused, because settings that the
    /// benchmark makes for its session would reach the pooler's other clients.
    pub fn open(address: &str) -> Result<PlainConnection, BoxError> {
        let address = Address::parse(address).map_err(|failure| failure.source)?;
        let mut last_failure = None;
        for login in hosts::logins(&address) {
            match login.and_then(PlainConnection::checked) {
                Ok(connection) => return Ok(connection),
                Err(failure) => last_failure = Some(failure),
            }
        }
        Err(Failure::of_addresses(None, last_failure).source)
    }

    /// Accepts a login unless it leads to a connection pooler or to a read-only database.
    fn checked(login: Login) -> Result<PlainConnection, Failure> {
        let announced = login.driver.run(announced_pid(&login.client))?;
        let statement = "SELECT pg_backend_pid(), current_setting('transaction_read_only') = 'on'";
        let state = login.driver.run(login.client.query_typed_one(statement, &[]))??;
        let backend_pid: i32 = state.try_get(0)?;
        let is_read_only: bool = state.try_get(1)?;
        // At login, a pooler announces a process ID that it has made up.
        if announced != Some(backend_pid) {
            return Err(Failure::unavailable("the address leads to a pooler: use that of the server"));
        }
        if is_read_only {
            return Err(Failure::unavailable("the database is read-only: use its primary"));
        }
        Ok(PlainConnection(login))
    }

    /// Runs the async function `work` with the connection's client, and blocks until it ends. There is no time limit.
    pub fn run<T>(&self, work: impl AsyncFnOnce(&Client) -> T) -> T {
        self.0.driver.run_unlimited(work(&self.0.client))
    }
}
