//! A store that keeps row versions in one table of a PostgreSQL database.
//!
//! ```text
//! seriatim_versions   key bytea · version bigint · value bytea, or NULL for a tombstone
//!                     primary key (key, version)
//! ```
//!
//! A missing table is created in the first schema of the search path. Other programs may read the table, but only the
//! sequencer knows which versions are committed. A *direct* database calls [`Store`], and uses the table as shown. A
//! *logged* database arranges the same three columns in its own way, which `postgres/partitions/lines.rs` shows.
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
//! standby, has turned read-only, or has lost rows. The session classifies a failure as refused or in doubt, and the
//! pool repeats the call if that is safe.
//!
//! # Which changes belong here
//!
//! SQL, the table's layout, the options of an address, logging in, and finding the primary and its standbys. Pooling
//! and the rules for repeating a request are shared with Redis, in `store/pool.rs` and `store/connections.rs`.
//! Certificates are verified in `store/tls/`. The rules that all stores follow for partitions are in
//! `store/partitions/`.
//!
//! | file | job |
//! |---|---|
//! | `postgres.rs` | connecting; the statements and calls of a direct database |
//! | `postgres/partitions.rs`, `postgres/partitions/` | the layouts, statements and calls of a logged database |
//! | `postgres/confirm.rs` | waiting until the primary and its standbys have synced |
//! | `postgres/convert.rs` | turning a direct store into a logged store |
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
mod convert;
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
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use arc_swap::ArcSwapOption;
use seriatim_core::WritePointer;
use tokio_postgres::Row as SqlRow;
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::types::{ToSql, Type};

use self::address::Address;
#[doc(hidden)]
pub use self::query::{QueryColumn, QueryRows, query_rows};
use self::session::{Parameters, RequiredVersion, Session};
#[doc(hidden)]
pub use self::syntax::is_address;
use self::table::Need;
use super::connections::{Connections, Failure, Request, put_in_chunks, remove_in_chunks};
use super::logins::Logins;
use super::partitions::{Order, Partitions, StoreIsLogged};
use super::{
    Budget, Durability, Location, PAGE_BYTES_MAX, Page, PageLimits, Row, RowVersion, Store, StoreError, Version,
    Versions, Write, scan_row,
};
use crate::is_reserved;

/// The maximum number of versions that one statement puts or removes.
const CHUNK_LEN: usize = 1024;
/// The number of idle connections that a store keeps open indefinitely. Further idle connections are closed after a
/// while.
const SPARE_MAX: usize = 8;

/// Writes the version `$1` of the rows in `$2`, with the values in `$3`.
///
/// A version that is already stored with the same value is not updated, so applying a batch again leaves nothing to
/// vacuum. PostgreSQL still locks that version and logs the lock, so the commit waits for a synchronous standby as any
/// other write does.
const PUT: &str = "INSERT INTO seriatim_versions AS there (key, version, value)
    SELECT key, $1, value FROM unnest($2::bytea[], $3::bytea[]) AS written (key, value)
    ON CONFLICT (key, version) DO UPDATE SET value = excluded.value WHERE there.value IS DISTINCT FROM excluded.value";
/// Removes one version of each row in `$1`. The versions are in `$2`.
///
/// If there is nothing to remove, the statement writes an empty message to the write-ahead log. The commit then still
/// waits for a synchronous standby, which may lack an earlier attempt of the same removal.
const REMOVE: &str = "WITH removed AS (
        DELETE FROM seriatim_versions AS there USING unnest($1::bytea[], $2::bigint[]) AS gone (key, version)
        WHERE there.key = gone.key AND there.version = gone.version RETURNING 1
    )
    SELECT pg_logical_emit_message(true, 'seriatim', ''::text) IS NULL WHERE NOT EXISTS (SELECT FROM removed)";
/// Reads the newest `$3` versions of the row `$1` that are at or below `$2`.
///
/// A value of more than `$4` bytes is *withheld*: the result has NULL in its place, and sets `is_withheld`. The test is
/// cheap, because `octet_length` does not fetch a value that is stored out of line.
const READ: &str = "SELECT version, CASE WHEN octet_length(value) <= $4 THEN value END AS value,
        octet_length(value) > $4 AS is_withheld
    FROM seriatim_versions WHERE key = $1 AND version <= $2 ORDER BY version DESC LIMIT $3";
/// Reads at most `$3` rows from `$1` up to `$2`, each with its newest `$5` versions at or below `$4`.
///
/// The keys are found by a loose index scan: each round of the recursion takes the keys of 8 index entries, and skips
/// the further versions of the last key. The lateral join then adds the versions, and keeps the keys in order.
///
/// The result ends with the first line that takes its total size above `$6` bytes. That line has no value, and sets
/// `is_withheld`. A line counts for at most `$7` bytes, or at most `$6` bytes if its key is `$1`. So if `$6` and `$7`
/// are equal, the first line always fits, however large it is.
const SCAN: &str = "WITH RECURSIVE steps (keys) AS (
        SELECT ARRAY(SELECT DISTINCT key FROM (SELECT key FROM seriatim_versions
            WHERE key >= $1 AND key < $2 ORDER BY key LIMIT 8) AS entries ORDER BY key)
        UNION ALL
        SELECT ARRAY(SELECT DISTINCT key FROM (SELECT key FROM seriatim_versions
            WHERE key > keys[cardinality(keys)] AND key < $2 ORDER BY key LIMIT 8) AS entries ORDER BY key)
        FROM steps WHERE cardinality(keys) > 0
    )
    SELECT key, version, CASE WHEN total <= $6 THEN value END AS value, total > $6 AS is_withheld FROM (
        SELECT page.key, version, value, size, sum(size) OVER (ROWS UNBOUNDED PRECEDING) AS total
        FROM (SELECT unnest(keys) AS key FROM steps LIMIT $3) AS page
        LEFT JOIN LATERAL (SELECT version, value FROM seriatim_versions AS there
            WHERE there.key = page.key AND there.version <= $4 ORDER BY version DESC LIMIT $5) AS newest ON true,
        LATERAL (SELECT least(octet_length(page.key) + 8 + coalesce(octet_length(value), 0),
            CASE WHEN page.key = $1 THEN $6::integer ELSE $7::integer END) AS size) AS line
    ) AS lines WHERE total - size <= $6";

/// A store in a PostgreSQL database. The [module documentation](self) shows the schema.
pub struct PostgresStore {
    connections: Connections<Session>,
    logins: Arc<Logins<Address>>,
    location: Location,
    /// A version that the table must still have. Without it the table has lost rows, and calls fail. It is set by
    /// [`Store::require_version`].
    required: ArcSwapOption<RequiredVersion>,
    /// The text of the statement that scans a partition in layout 1. It is built once, from [`SCAN`].
    logged_scan: String,
    /// The same statement for descending order.
    logged_reverse_scan: String,
    /// True if the table was missing when the store connected, and this store has not created it since. Relaxed
    /// ordering is enough, because a second attempt to create the table does no harm.
    lacks_table: AtomicBool,
    /// True once the table was seen to belong to a logged database. If it is dropped later, the store reads as empty, as
    /// it would after a restart, and the missing partitions show the loss. Relaxed ordering is enough, because a read
    /// that misses the change only fails.
    was_logged: AtomicBool,
    /// The number of the layout that the store was last seen to have, or 0 if that has to be looked up. Relaxed
    /// ordering is enough, because a call in an outdated layout changes nothing and corrects the number.
    known_layout: AtomicU8,
    /// The reason why some standby was not seen to sync the write of the last call of [`Partitions::confirm`], as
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
    /// If there is no primary, the table is missing and cannot be created, or the server is less durable than
    /// requested.
    pub fn connect(address: &str, durability: Durability) -> Result<PostgresStore, StoreError> {
        let store = PostgresStore::connect_lazily(address, durability)?;
        store.create_table("connect")?;
        Ok(store)
    }

    /// Connects like [`PostgresStore::connect`], but does not create a missing table. The first write creates it.
    pub(super) fn connect_lazily(address: &str, durability: Durability) -> Result<PostgresStore, StoreError> {
        let refused = |Failure { source, .. }| StoreError::Refused { action: "connect", source };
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
            lacks_table: AtomicBool::new(!first.has_table),
            was_logged: AtomicBool::new(false),
            known_layout: AtomicU8::new(0),
            connections: Connections::new(SPARE_MAX, first, open).limited(limit),
            logins,
            location,
            required: ArcSwapOption::empty(),
            logged_scan: partitions::scan_statement(Order::Ascending),
            logged_reverse_scan: partitions::scan_statement(Order::Descending),
            why_unconfirmed: ArcSwapOption::empty(),
        })
    }

    /// Creates the table if it was missing when the store connected. No read or write creates a table that has
    /// disappeared since, so that a direct database gets an error for its lost data.
    ///
    /// The creation of a logged store always looks for the table. Its caller has found the store empty, and has decided to
    /// fill it, as a rebuild does through a table server that connected before the loss.
    fn create_table(&self, action: &'static str) -> Result<(), StoreError> {
        let is_creation = action == super::partitions::CREATE;
        // Creating a logged database alters the table, which only its owner may do. A role that is refused here is then
        // told to ask for ownership, and not only for access.
        let need = if is_creation { Need::Own } else { Need::Use };
        if is_creation || self.lacks_table.load(Ordering::Relaxed) {
            // Creating the table is sent as a read request: like a read, it can be repeated, and its failure leaves no
            // row in doubt.
            let create = |session: &mut Session| {
                session.create_table(need).map_err(|failure| Failure::unavailable(failure.source))
            };
            self.connections.ask(action, Request::Read, create)?;
            self.lacks_table.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Runs a statement of a direct database on a pooled connection, and returns the lines of its result.
    ///
    /// `row` is the first row that the statement concerns. If that is a reserved row, which holds the store's identity,
    /// the statement runs even if the table has lost rows. Any other statement then fails (see
    /// [`Store::require_version`]).
    fn ask(
        &self,
        action: &'static str,
        request: Request,
        row: &[u8],
        statement: &'static str,
        with: &Parameters<'_>,
    ) -> Result<Vec<SqlRow>, StoreError> {
        let required = self.required.load();
        let required = required.as_deref().filter(|_| !is_reserved(row));
        if request != Request::Read {
            self.create_table(action)?;
        }
        let reads_logged_store = request == Request::Read && self.was_logged.load(Ordering::Relaxed);
        let may_lack_table = required.is_none() && (self.lacks_table.load(Ordering::Relaxed) || reads_logged_store);
        match self.connections.ask(action, request, |session| session.query(request, statement, with, required)) {
            Err(error) if may_lack_table && has_code(&error, &SqlState::UNDEFINED_TABLE) => Ok(Vec::new()),
            // The column `key` is missing only if a logged database has taken the table over and renamed it.
            Err(error) if has_code(&error, &SqlState::UNDEFINED_COLUMN) => Err(StoreIsLogged::refusal(action)),
            lines => lines,
        }
    }

    /// Reads the newest `limit` versions of a row at or below `at_most`. The result ends before the first version whose
    /// value is longer than `value_bytes_max`.
    fn read(
        &self,
        row: &[u8],
        at_most: WritePointer,
        limit: usize,
        value_bytes_max: i32,
    ) -> Result<Versions, StoreError> {
        let with: &Parameters<'_> = &[
            (&row, Type::BYTEA),
            (&number(at_most), Type::INT8),
            (&one_more(limit), Type::INT8),
            (&value_bytes_max, Type::INT4),
        ];
        versions(&self.ask("read a row", Request::Read, row, READ, with)?, 0, limit)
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

/// Decodes a version from a result line that has the write pointer in column `at`, and the value in the next column.
fn version(line: &SqlRow, at: usize) -> Result<Version, StoreError> {
    let wrong = |error: tokio_postgres::Error| StoreError::Refused { action: "read a row", source: error.into() };
    let number: i64 = line.try_get(at).map_err(wrong)?;
    let corrupt = |_| StoreError::Corrupt { what: "version", bytes: number.to_be_bytes().into() };
    let pointer = WritePointer(number.try_into().map_err(corrupt)?);
    Ok(Version { pointer, value: line.try_get(at + 1).map_err(wrong)? })
}

/// Whether the server has left the value out of a result line because it is too large. The line has its write pointer
/// in column `at`, followed by the value and this flag.
fn is_withheld(line: &SqlRow, at: usize) -> bool {
    matches!(line.try_get(at + 2), Ok(Some(true)))
}

/// Decodes at most `limit` versions from the result lines of one row, and stops at a value that the server has left
/// out. Each line has its write pointer in column `at`.
fn versions(lines: &[SqlRow], at: usize, limit: usize) -> Result<Versions, StoreError> {
    let newest = lines.iter().take(limit).take_while(|line| !is_withheld(line, at));
    let newest = newest.map(|line| version(line, at)).collect::<Result<Vec<_>, _>>()?;
    Ok(Versions { more: lines.len() > newest.len(), newest })
}

fn has_code(error: &StoreError, code: &SqlState) -> bool {
    error.cause_as::<DbError>().is_some_and(|reply| reply.code() == code)
}

/// The parameters for one execution of the statement [`SCAN`], and the limits for turning its result into a page.
struct Scan<'a> {
    start: &'a [u8],
    end: &'a [u8],
    order: Order,
    /// The number of rows to ask for, which is one more than the page may hold.
    rows_asked: i64,
    at_most: i64,
    /// The number of versions to ask for in each row, which is one more than the page may hold.
    versions_asked: i64,
    limits: PageLimits,
    /// The maximum size of the page.
    page_bytes: i32,
    /// The most bytes that one version counts towards `page_bytes`, however large its value is.
    charge_max: i32,
}

impl<'a> Scan<'a> {
    fn new(start: &'a [u8], end: &'a [u8], at_most: WritePointer, limits: PageLimits, budget: Budget) -> Scan<'a> {
        let limits = PageLimits { rows: limits.rows.max(1), versions: limits.versions.max(1) };
        Scan {
            start,
            end,
            order: Order::Ascending,
            rows_asked: one_more(limits.rows),
            at_most: number(at_most),
            versions_asked: one_more(limits.versions),
            limits,
            page_bytes: budget.left as i32,
            charge_max: budget.charge_max as i32,
        }
    }

    fn parameters(&self) -> [(&(dyn ToSql + Sync), Type); 7] {
        [
            (&self.start, Type::BYTEA),
            (&self.end, Type::BYTEA),
            (&self.rows_asked, Type::INT8),
            (&self.at_most, Type::INT8),
            (&self.versions_asked, Type::INT8),
            (&self.page_bytes, Type::INT4),
            (&self.charge_max, Type::INT4),
        ]
    }

    /// Groups the result lines of [`SCAN`] by row, and works out where the next page starts.
    fn page(&self, lines: &[SqlRow]) -> Result<Page, StoreError> {
        const KEY: usize = 0;
        const VERSION: usize = 1;
        let mut page = Page::default();
        let by_row = lines.chunk_by(|line, next| line.get::<_, &[u8]>(KEY) == next.get::<_, &[u8]>(KEY));
        for (rows_seen, row_lines) in by_row.enumerate() {
            let row = row_lines[0].get::<_, &[u8]>(KEY).to_vec();
            if rows_seen == self.limits.rows || is_withheld(&row_lines[0], VERSION) {
                page.next = Some(self.order.bound_before(row));
                break;
            }
            // If the page's bytes ran out within this row, the next page starts just after the row.
            if is_withheld(&row_lines[row_lines.len() - 1], VERSION) {
                page.next = Some(match self.order {
                    Order::Ascending => [&row[..], &[0]].concat(),
                    Order::Descending => row.clone(),
                });
            }
            // A row whose versions are all newer than `at_most` still yields one line, whose version is NULL. Such a
            // row is left out of the page.
            if row_lines[0].get::<_, Option<i64>>(VERSION).is_some() {
                page.rows.push(Row { row, versions: versions(row_lines, VERSION, self.limits.versions)? });
            }
        }
        Ok(page)
    }
}

impl Store for PostgresStore {
    const VERSIONED: bool = true;
    /// The row is a part of the primary key. An entry of a PostgreSQL index holds at most 2704 bytes, which include the
    /// version and a header.
    const ROW_BYTES_MAX: usize = 2_600;

    fn put(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        self.put_all(version, &[(row, value)])
    }

    /// Writes many rows with each statement, because round trips and syncs dominate the cost.
    fn put_all(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        put_in_chunks(writes, CHUNK_LEN, |request, writes| {
            let (rows, values): (Vec<&[u8]>, Vec<Option<&[u8]>>) = writes.iter().copied().unzip();
            let with: &Parameters<'_> =
                &[(&number(version), Type::INT8), (&rows, Type::BYTEA_ARRAY), (&values, Type::BYTEA_ARRAY)];
            self.ask("put a version", request, rows[0], PUT, with)?;
            Ok(())
        })
    }

    fn remove(&self, row: &[u8], version: WritePointer) -> Result<(), StoreError> {
        self.remove_all(&[(row, version)])
    }

    fn remove_all(&self, versions: &[RowVersion<'_>]) -> Result<(), StoreError> {
        remove_in_chunks(versions, CHUNK_LEN, |versions| {
            let (rows, versions): (Vec<&[u8]>, Vec<i64>) = versions.iter().map(|(row, at)| (*row, number(*at))).unzip();
            let with: &Parameters<'_> = &[(&rows, Type::BYTEA_ARRAY), (&versions, Type::INT8_ARRAY)];
            self.ask("remove a version", Request::Remove, rows[0], REMOVE, with)?;
            Ok(())
        })
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.read(row, at_most, limit, i32::MAX)
    }

    /// Limits the size of the page by giving each version an equal share of it, because a running total in SQL would
    /// slow every read down. If the newest version is larger than its share, a second request reads the row with a
    /// scan, which does keep a running total.
    fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        let share = (PAGE_BYTES_MAX / limit.saturating_add(1)).saturating_sub(row.len());
        match self.read(row, at_most, limit, share as i32)? {
            Versions { newest, more: true } if newest.is_empty() && limit > 0 => scan_row(self, row, at_most, limit),
            versions => Ok(versions),
        }
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        let scan = Scan::new(start, end, at_most, limits, Budget::page());
        scan.page(&self.ask("scan rows", Request::Read, start, SCAN, &scan.parameters())?)
    }

    /// Does nothing, because the server syncs each write before it answers.
    fn flush(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn store_location(&self) -> Location {
        self.location.clone()
    }

    fn require_version(&self, row: &[u8], at_least: WritePointer) -> bool {
        let required = RequiredVersion { row: row.to_vec(), at_least: number(at_least) };
        self.required.store(Some(Arc::new(required)));
        true
    }

    fn partitions(&self) -> Option<&dyn Partitions> {
        Some(self)
    }
}
