//! Versions in a PostgreSQL database, as rows of a table.
//!
//! ```text
//!  seriatim_versions   key bytea · version bigint · value bytea, or NULL for a tombstone      primary key (key, version)
//! ```
//! A missing table is created in the first schema of the search path. Other programs may read it, but only the
//! sequencer knows which versions are committed. `postgres/partitions.rs` has the rows of a logged database.
//!
//! An abandoned write must not take effect much later, so the server's timeouts match the client's. They do not cover a
//! commit that waits for a synchronous standby: keep such a standby available.
//!
//! A commit waits for the standby only if its transaction wrote to the server's log. A write that finds its work done may
//! repeat one that no standby has, so every write logs something. Its confirmation covers all that the server logged before.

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
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwapOption;
use seriatim_core::WritePointer;
use tokio_postgres::Row as SqlRow;
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::types::{ToSql, Type};

use self::address::Address;
#[doc(hidden)]
pub use self::query::{QueryColumn, QueryRows, query_rows};
use self::session::{Parameters, Session};
#[doc(hidden)]
pub use self::syntax::is_address;
use self::table::Need;
use super::connections::{Connections, Failure, Request, put_in_chunks, remove_in_chunks};
use super::logins::Logins;
use super::partitions::{Partitions, StoreIsLogged};
use super::{
    Budget, Durability, Location, PAGE_BYTES_MAX, Page, PageLimits, Row, RowVersion, Store, StoreError, Version,
    Versions, Write, scan_row,
};
use crate::store::is_reserved;

/// Versions that one statement puts or removes.
const CHUNK_LEN: usize = 1024;
/// The idle connections that a store keeps for good.
const SPARE_MAX: usize = 8;

/// An identical row is not updated, so applying a batch again leaves nothing to vacuum. The row is locked, which is logged.
const PUT: &str = "INSERT INTO seriatim_versions AS there (key, version, value)
    SELECT key, $1, value FROM unnest($2::bytea[], $3::bytea[]) AS written (key, value)
    ON CONFLICT (key, version) DO UPDATE SET value = excluded.value WHERE there.value IS DISTINCT FROM excluded.value";
/// If there is nothing to remove, it logs an empty message.
const REMOVE: &str = "WITH removed AS (
        DELETE FROM seriatim_versions AS there USING unnest($1::bytea[], $2::bigint[]) AS gone (key, version)
        WHERE there.key = gone.key AND there.version = gone.version RETURNING 1
    )
    SELECT pg_logical_emit_message(true, 'seriatim', ''::text) IS NULL WHERE NOT EXISTS (SELECT FROM removed)";
/// Withholds the values that are longer than `$4`. `octet_length` does not fetch a value that is stored out of line.
const READ: &str = "SELECT version, CASE WHEN octet_length(value) <= $4 THEN value END AS value,
        octet_length(value) > $4 AS is_withheld
    FROM seriatim_versions WHERE key = $1 AND version <= $2 ORDER BY version DESC LIMIT $3";
/// A loose index scan: each step takes the keys of 8 index entries and skips the last key's further versions. The lateral join
/// keeps that order.
///
/// It ends with the first line that exceeds `$6` bytes in total, and withholds that line's value. No line counts for more than
/// `$7`, nor one of the key `$1` for more than `$6`. So if the two are equal, the first line always fits.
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
    /// The row and the version of [`Store::require_version`].
    required: ArcSwapOption<(Vec<u8>, i64)>,
    /// The statement that scans a partition.
    logged_scan: String,
    /// The table was missing at the connection, and nothing was written since. Relaxed: creating it again does no harm.
    lacks_table: AtomicBool,
    why_unconfirmed: ArcSwapOption<String>,
}

impl PostgresStore {
    /// Connects to `postgres://USER:PASSWORD@HOST:PORT/DATABASE?sslmode=verify-full`. The address may have libpq's options and its
    /// `key=value` form, or a form of JDBC, SQLAlchemy, Prisma or pgx. It may name several hosts, or a
    /// pooler in transaction mode. Writes use `synchronous_commit = on`, whatever the server's default. With
    /// [`Durability::Sync`], every connection and every write checks that `fsync` is on.
    ///
    /// # Errors
    /// If there is no primary, the table is missing and cannot be created, or the server is less durable than
    /// requested.
    pub fn connect(address: &str, durability: Durability) -> Result<PostgresStore, StoreError> {
        let store = PostgresStore::connect_lazily(address, durability)?;
        store.create_table("connect").map(|()| store)
    }

    /// Leaves the creation of a missing table to the first write.
    pub(super) fn connect_lazily(address: &str, durability: Durability) -> Result<PostgresStore, StoreError> {
        let refused = |Failure { source, .. }| StoreError::Refused { action: "connect", source };
        let address = Address::parse(address).map_err(refused)?;
        let (hosts, limit) = (address.place.clone(), address.connections_max);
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
            connections: Connections::new(SPARE_MAX, first, open).limited(limit),
            logins,
            location,
            required: ArcSwapOption::empty(),
            logged_scan: partitions::scan_statement(),
            why_unconfirmed: ArcSwapOption::empty(),
        })
    }

    /// Creates the table only if the first connection missed it: one that disappears later is an error, not an empty store.
    fn create_table(&self, action: &'static str) -> Result<(), StoreError> {
        // Only the owner can make the table logged.
        let need = if action == super::partitions::CREATE { Need::Own } else { Need::Use };
        if self.lacks_table.load(Ordering::Relaxed) {
            // Like a read, it can be repeated and leaves no row in doubt.
            let create =
                |session: &mut Session| session.create_table(need).map_err(|it| Failure::unavailable(it.source));
            self.connections.ask(action, Request::Read, create)?;
            self.lacks_table.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Runs a statement for `row` and the rows after it.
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
        let may_lack_table = required.is_none() && self.lacks_table.load(Ordering::Relaxed);
        match self.connections.ask(action, request, |session| session.query(request, statement, with, required)) {
            Err(error) if may_lack_table && has_code(&error, &SqlState::UNDEFINED_TABLE) => Ok(Vec::new()),
            Err(error) if has_code(&error, &SqlState::UNDEFINED_COLUMN) => Err(StoreIsLogged::refusal(action)),
            lines => lines,
        }
    }

    /// The newest versions of a row, down to the first value that is longer than `value_bytes_max`.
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

fn number(pointer: WritePointer) -> i64 {
    pointer.0.min(WritePointer::MAX.0) as i64
}

/// One more than the limit, to detect further results.
fn one_more(limit: usize) -> i64 {
    i64::try_from(limit).unwrap_or(i64::MAX).saturating_add(1)
}

fn version(line: &SqlRow, at: usize) -> Result<Version, StoreError> {
    let wrong = |error: tokio_postgres::Error| StoreError::Refused { action: "read a row", source: error.into() };
    let number: i64 = line.try_get(at).map_err(wrong)?;
    let corrupt = |_| StoreError::Corrupt { what: "version", bytes: number.to_be_bytes().into() };
    let pointer = WritePointer(number.try_into().map_err(corrupt)?);
    Ok(Version { pointer, value: line.try_get(at + 1).map_err(wrong)? })
}

fn is_withheld(line: &SqlRow, at: usize) -> bool {
    matches!(line.try_get(at + 2), Ok(Some(true)))
}

/// The versions in the lines of one row. Their columns start at `at`.
fn versions(lines: &[SqlRow], at: usize, limit: usize) -> Result<Versions, StoreError> {
    let newest = lines.iter().take(limit).take_while(|line| !is_withheld(line, at));
    let newest = newest.map(|line| version(line, at)).collect::<Result<Vec<_>, _>>()?;
    Ok(Versions { more: lines.len() > newest.len(), newest })
}

fn has_code(error: &StoreError, code: &SqlState) -> bool {
    error.cause_as::<DbError>().is_some_and(|reply| reply.code() == code)
}

/// One run of [`SCAN`].
struct Scan<'a> {
    range: [&'a [u8]; 2],
    numbers: [i64; 3],
    limits: PageLimits,
    /// The size of the page, and the most that a line counts for.
    bytes: [i32; 2],
}

impl<'a> Scan<'a> {
    fn new(start: &'a [u8], end: &'a [u8], at_most: WritePointer, limits: PageLimits, budget: Budget) -> Scan<'a> {
        let limits = PageLimits { rows: limits.rows.max(1), versions: limits.versions.max(1) };
        Scan {
            range: [start, end],
            numbers: [one_more(limits.rows), number(at_most), one_more(limits.versions)],
            limits,
            bytes: [budget.left as i32, budget.charge_max as i32],
        }
    }

    fn parameters(&self) -> [(&(dyn ToSql + Sync), Type); 7] {
        let Scan { range: [start, end], numbers: [rows, at_most, versions], .. } = self;
        [
            (start, Type::BYTEA),
            (end, Type::BYTEA),
            (rows, Type::INT8),
            (at_most, Type::INT8),
            (versions, Type::INT8),
            (&self.bytes[0], Type::INT4),
            (&self.bytes[1], Type::INT4),
        ]
    }

    fn page(&self, lines: &[SqlRow]) -> Result<Page, StoreError> {
        let (mut page, mut seen) = (Page::default(), 0);
        for of_row in lines.chunk_by(|one, other| one.get::<_, &[u8]>(0) == other.get::<_, &[u8]>(0)) {
            let row = of_row[0].get::<_, &[u8]>(0).to_vec();
            if seen == self.limits.rows || is_withheld(&of_row[0], 1) {
                page.next = Some(row);
                break;
            }
            seen += 1;
            if is_withheld(&of_row[of_row.len() - 1], 1) {
                page.next = Some([&row[..], &[0]].concat());
            }
            // A key without a version within the bound still yields one result row, with NULLs.
            if of_row[0].get::<_, Option<i64>>(1).is_some() {
                page.rows.push(Row { row, versions: versions(of_row, 1, self.limits.versions)? });
            }
        }
        Ok(page)
    }
}

impl Store for PostgresStore {
    const VERSIONED: bool = true;
    /// An index entry holds at most 2704 bytes, including the version and a header.
    const ROW_BYTES_MAX: usize = 2_600;

    fn put(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        self.put_all(version, &[(row, value)])
    }

    /// Batches rows into statements, because round trips and syncs dominate the cost.
    fn put_all(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        put_in_chunks(writes, CHUNK_LEN, |request, writes| {
            let (rows, values): (Vec<&[u8]>, Vec<Option<&[u8]>>) = writes.iter().copied().unzip();
            let with: &Parameters<'_> =
                &[(&number(version), Type::INT8), (&rows, Type::BYTEA_ARRAY), (&values, Type::BYTEA_ARRAY)];
            self.ask("put a version", request, rows[0], PUT, with).map(drop)
        })
    }

    fn remove(&self, row: &[u8], version: WritePointer) -> Result<(), StoreError> {
        self.remove_all(&[(row, version)])
    }

    fn remove_all(&self, versions: &[RowVersion<'_>]) -> Result<(), StoreError> {
        remove_in_chunks(versions, CHUNK_LEN, |versions| {
            let (rows, versions): (Vec<&[u8]>, Vec<i64>) = versions.iter().map(|(row, at)| (*row, number(*at))).unzip();
            let with: &Parameters<'_> = &[(&rows, Type::BYTEA_ARRAY), (&versions, Type::INT8_ARRAY)];
            self.ask("remove a version", Request::Remove, rows[0], REMOVE, with).map(drop)
        })
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.read(row, at_most, limit, i32::MAX)
    }

    /// A running total would slow every read down. So each version gets an equal share of the page, and a larger one a second call.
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

    /// Nothing is left to do: each statement is synced before it is answered.
    fn flush(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn store_location(&self) -> Location {
        self.location.clone()
    }

    fn require_version(&self, row: &[u8], at_least: WritePointer) -> bool {
        self.required.store(Some(Arc::new((row.to_vec(), number(at_least)))));
        true
    }

    fn partitions(&self) -> Option<&dyn Partitions> {
        Some(self)
    }
}
