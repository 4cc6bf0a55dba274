//! Connections for a benchmark's own statements, so that it takes the same addresses as a store. Not a stable API.

use tokio_postgres::Client;

use super::address::Address;
use super::hosts;
use super::login::{Login, announced_pid};
use crate::error::boxed::BoxError;
use crate::store::connections::Failure;

/// A connection that its caller's thread drives, and that checks and repeats nothing.
pub struct PlainConnection(Login);

impl PlainConnection {
    /// Connects to the first writable server. It refuses a pooler, where the settings of a session would reach other clients.
    pub fn open(address: &str) -> Result<PlainConnection, BoxError> {
        let check = |login: Login| {
            let state = "SELECT pg_backend_pid(), current_setting('transaction_read_only') = 'on'";
            let (announced, state) = (announced_pid(&login.client), login.client.query_typed_one(state, &[]));
            let (announced, state) = (login.driver.run(announced)?, login.driver.run(state)??);
            match (announced == Some(state.try_get(0)?), state.try_get(1)?) {
                (false, _) => Err(Failure::unavailable("the address leads to a pooler: use that of the server")),
                (true, true) => Err(Failure::unavailable("the database is read-only: use its primary")),
                (true, false) => Ok(PlainConnection(login)),
            }
        };
        let (address, mut last) = (Address::parse(address).map_err(|failure| failure.source)?, None);
        let found = hosts::logins(&address).find_map(|login| login.and_then(check).map_err(|it| last = Some(it)).ok());
        found.ok_or_else(|| Failure::of_addresses(None, last).source)
    }

    /// Waits for what `work` does with the client.
    pub fn run<T>(&self, work: impl AsyncFnOnce(&Client) -> T) -> T {
        self.0.driver.run_unlimited(work(&self.0.client))
    }
}
