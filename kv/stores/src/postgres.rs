//! A store that keeps row versions in one table of a PostgreSQL database.
//!
//! ```text
//! seriatim_versions   logged_key bytea · version bigint · value bytea        primary key (logged_key, version)
//! ```
//!
//! `postgres/partitions/lines.rs` shows what the columns hold. The creation of a database also creates a missing table,
//! in the first schema of the search path.
//!
//! In this folder a *row* is a row of Seriatim, which has many versions. A row of the SQL table or of a query's result
//! is called a *line*.
//!
//! # The problem
//!
//! A store must keep every write that it has acknowledged, and must know whether a failed write can still take effect.
//! That has to hold behind a connection pooler, and while a standby takes over from the primary.
//!
//! A write that the client has abandoned must not take effect much later, so the server's timeouts match the client's.
//! The timeouts do not cover a commit that waits for a synchronous standby: keep such a standby available.
//!
//! A commit waits for the standby only if its transaction wrote to the server's write-ahead log. A write may find its
//! work already done by an earlier attempt that no standby has received. So every write logs something, even if it
//! changes nothing. When the standby confirms that, it also has all that the server logged before.
//!
//! # The path of a call
//!
//! Connecting parses the address, logs in to its hosts in turn, and keeps a session with the primary. Each call takes a
//! session from a pool, and sends its statements in one round trip with a query that fails the call if the server is a
//! standby or has turned read-only. The session classifies a failure as refused or in doubt, and the
//! pool repeats the call if that is safe.
//!
//! # Which changes belong here
//!
//! SQL, the table's lines, the options of an address, logging in, and finding the primary and its standbys. Pooling
//! and the rules for repeating a request are shared with Redis, in `pool.rs` and `connections.rs`.
//! Certificates are verified in `tls/`. The rules that all stores follow for partitions are in
//! `partitions/`.
//!
//! | file | job |
//! |---|---|
//! | `postgres.rs` | the public type, and connecting |
//! | `postgres/partitions.rs`, `postgres/partitions/` | the store's calls, and their statements |
//! | `postgres/confirm.rs` | waiting until the primary and its standbys have synced |
//! | `postgres/table.rs` | creating the table, and the advice for a role that lacks a right |
//! | `postgres/session.rs` | one connection: transactions, prepared statements, refusing a server that is no primary |
//! | `postgres/hosts.rs` | choosing the primary among the hosts of an address |
//! | `postgres/login.rs` | connecting and logging in to one server |
//! | `postgres/ssl.rs` | `sslmode`, its files, and the TLS handshake |
//! | `postgres/syntax.rs`, `postgres/address.rs` | splitting an address into options, and their meaning |
//! | `postgres/query.rs` | streaming the result of a user's query, for imports |
//! | `postgres/plain.rs` | bare connections for benchmarks |

mod address;
mod confirm;
mod hosts;
mod login;
mod partitions;
#[doc(hidden)]
pub mod plain;
mod query;
mod session;
mod ssl;
mod syntax;
mod table;

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use seriatim_core::WritePointer;
use tokio_postgres::error::{DbError, SqlState};

use self::address::Address;
#[doc(hidden)]
pub use self::query::{QueryColumn, QueryRows, query_rows};
use self::session::Session;
#[doc(hidden)]
pub use self::syntax::is_address;
use super::connections::{Connections, Failure};
use super::logins::Logins;
use super::{Durability, Location, StoreError};

/// The number of idle connections that a store keeps open indefinitely. Further idle connections are closed after a
/// while.
const SPARE_MAX: usize = 8;

/// A store in a PostgreSQL database. The [module documentation](self) shows the schema.
pub struct PostgresStore {
    connections: Connections<Session>,
    logins: Arc<Logins<Address>>,
    location: Location,
    /// The reason why some standby was not seen to sync the write of the last call of `Store::confirm`, as
    /// advice for the operator.
    why_unconfirmed: ArcSwapOption<String>,
}

impl PostgresStore {
    /// Connects to `postgres://USER:PASSWORD@HOST:PORT/DATABASE?sslmode=verify-full`. The address may have libpq's
    /// options and its `key=value` form. It may name several hosts, or a
    /// pooler in transaction mode. Writes use `synchronous_commit = on`, whatever the server's default. With
    /// [`Durability::Sync`], connecting and writing fail if the server's `fsync` is off.
    ///
    /// # Errors
    /// If there is no primary, the role may not read the table, or the server is less durable than requested.
    pub fn connect(address: &str, durability: Durability) -> Result<PostgresStore, StoreError> {
        let refused = |Failure { source, .. }| StoreError::refused("connect", source);
        let address = Address::parse(address).map_err(refused)?;
        let hosts = address.place.clone();
        let limit = address.connections_max;
        let logins = Arc::new(Logins::new(Arc::new(address)));
        let open = {
            let logins = Arc::clone(&logins);
            move || logins.attempt(|address| hosts::open(address, durability))
        };
        let mut first = open().map_err(refused)?;
        first.warn();
        let location = Location::of(&format!("{hosts}/{}", first.place().map_err(refused)?));
        Ok(PostgresStore {
            connections: Connections::new(SPARE_MAX, first, open).limited(limit),
            logins,
            location,
            why_unconfirmed: ArcSwapOption::empty(),
        })
    }
}

/// Converts a write pointer to the `bigint` in the column `version`.
fn number(pointer: WritePointer) -> i64 {
    pointer.0.min(WritePointer::MAX.0) as i64
}

/// The SQL `LIMIT` for a caller that wants `limit` results. It is one higher, so that an extra result shows that there
/// are more.
fn one_more(limit: usize) -> i64 {
    i64::try_from(limit).unwrap_or(i64::MAX).saturating_add(1)
}

fn has_code(error: &StoreError, code: &SqlState) -> bool {
    error.cause_as::<DbError>().is_some_and(|reply| reply.code() == code)
}
