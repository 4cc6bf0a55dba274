//! The calls of a PostgreSQL store. All partitions are in one table, so one set of rights covers them, and a truncation
//! wipes all of them.
//!
//! A partition's header records how far the partition has applied the feed of commits. Headers and rows are in one
//! table, so a header cannot outlive its rows.
//!
//! A [`Step`] is one atomic change of a partition's rows and header. A request with steps is one transaction, which
//! does not wait for its sync. A crash or a failover keeps all such transactions up to some point, and loses the later
//! ones. The transaction first locks the headers of its partitions in the order of their keys, and touches only rows of
//! those partitions, so concurrent requests cannot deadlock. A read takes no lock. It gets the header and the rows from
//! one statement, and so from one snapshot.
//!
//! A query plan that was cached while the table was small must still be fast when the table is large. So no statement
//! lets the planner choose how to join with the table: each statement reaches the table through a subquery that the
//! planner cannot merge, or reads one range or one list of keys from the index.
//!
//! | file in `partitions/` | job |
//! |---|---|
//! | `lines.rs` | the keys and values of the table's lines |
//! | `manifest.rs` | the manifest, recognising data in an older format, and creating a database |
//! | `headers.rs` | adding, replacing and confirming headers |
//! | `reads.rs`, `page.rs` | reads and scans; turning the lines of a range into a page |
//! | `steps.rs` | applying steps |

mod headers;
mod lines;
mod manifest;
mod page;
mod reads;
mod steps;

use tokio_postgres::error::SqlState;

use super::session::Session;
use super::{PostgresStore, has_code};
use crate::connections::{Failure, Request};
use crate::partitions::{
    ADD, AddressSource, Answer, CREATE, Confirmation, Header, Partition, READ, Read, Scanned, Step, Store, StoreScan,
    Wait, check_steps, confirm_creation,
};
use crate::{Location, StoreError};

/// The row is a part of the primary key. An entry of a PostgreSQL index holds at most 2704 bytes, which include the
/// version and a header.
const ROW_BYTES_MAX: usize = 2_600;

impl PostgresStore {
    /// Runs `ask` on a pooled connection, with the planner settings for the statements about partitions. Returns `None`
    /// if the table is missing or no database has taken it, in which case the store has no partitions.
    fn ask<T>(
        &self,
        action: &'static str,
        request: Request,
        ask: impl Fn(&mut Session) -> Result<T, Failure>,
    ) -> Result<Option<T>, StoreError> {
        let answer = self.connections.ask(action, request, |session| {
            session.avoid_table_scans()?;
            ask(session)
        });
        match answer {
            Err(error) if has_code(&error, &SqlState::UNDEFINED_COLUMN) => Ok(None),
            Err(error) if has_code(&error, &SqlState::UNDEFINED_TABLE) => Ok(None),
            answer => answer.map(Some),
        }
    }
}

impl Store for PostgresStore {
    fn location(&self) -> Location {
        self.location.clone()
    }

    fn row_bytes_max(&self) -> usize {
        ROW_BYTES_MAX
    }

    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.read_manifest(READ)
    }

    /// Creates a missing table, without lines, because only an existing table can be told from all others.
    fn check_creation(&self) -> Result<String, StoreError> {
        self.read_manifest(CREATE)?;
        self.prepare_table()
    }

    fn create(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<Vec<u8>, StoreError> {
        let stored = self.create_database(manifest, partitions, header)?;
        confirm_creation(self, partitions)?;
        Ok(stored)
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        // This write would also succeed in a truncated table, and beside data in an older format.
        if self.read_manifest(ADD)?.is_none() {
            return Ok(None);
        }
        self.add_header(partition, header)
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        self.answer_reads(reads)
    }

    fn scan_partitions(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        self.answer_scan(scan)
    }

    fn shares_scans(&self) -> bool {
        true
    }

    fn scan_together(&self, scans: &[StoreScan<'_>]) -> Result<Vec<Option<Scanned>>, StoreError> {
        self.answer_scans(scans)
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        check_steps(steps, ROW_BYTES_MAX)?;
        self.apply_checked(steps)
    }

    fn follow_login(&self, source: AddressSource) {
        self.logins.follow(source);
    }

    fn reconnect(&self) {
        self.connections.clear();
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        self.swap_header(partition, old, new)
    }

    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError> {
        self.confirm_headers(partitions, replicas, wait)
    }

    fn why_unconfirmed(&self) -> Option<String> {
        self.why_unconfirmed.load().as_deref().cloned()
    }
}
