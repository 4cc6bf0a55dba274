//! The partitions that a store has in one layout, and the calls that concern only their headers.

use std::collections::HashMap;
use std::time::Instant;

use tokio_postgres::Row as SqlRow;
use tokio_postgres::types::Type;

use super::lines::{FENCE, head};
use super::upgrading;
use crate::connections::Request;
use crate::partitions::{
    ADD, APPLY, Answer, CONFIRM, CREATE, Confirmation, Header, Layout, Partition, Partitions, REPLACE, Read, Scanned,
    Step, StoreScan, Wait, check_overwrites, check_steps, scan_each_partition,
};
use crate::postgres::session::Parameters;
use crate::postgres::{PostgresStore, confirm};
use crate::{Store, StoreError};

/// Selects the keys and values of the headers whose keys are in `$1`. It finds a manifest in the same way.
pub(super) const HEADERS: &str =
    "SELECT logged_key, value FROM seriatim_versions WHERE logged_key = ANY($1) AND version = 0";
/// Lets the current transaction commit without waiting for a sync or for a standby.
pub(super) const UNSYNCED: &str = "SELECT set_config('synchronous_commit', 'off', true)";
const ADD_HEADER: &str =
    "INSERT INTO seriatim_versions (logged_key, version, value) VALUES ($1, 0, $2) ON CONFLICT DO NOTHING";
/// Replaces the header with the key `$1` by `$3`, if its value is `$2`.
const SWAP: &str = "UPDATE seriatim_versions SET value = $3 WHERE logged_key = $1 AND version = 0 AND value = $2";

/// The partitions that a store has in one layout. A side does not check which layout the store has: in the wrong
/// layout, its partitions are missing or fenced.
#[derive(Clone, Copy)]
pub(super) struct Side<'a> {
    pub store: &'a PostgresStore,
    pub layout: Layout,
    /// Whether this is the old side of an upgrade, which reads fenced partitions and changes nothing.
    pub is_old: bool,
}

impl Side<'_> {
    /// The keys under which the headers of these partitions are stored.
    pub fn heads(&self, partitions: impl IntoIterator<Item = Partition>) -> Vec<Vec<u8>> {
        partitions.into_iter().map(|partition| head(self.layout, partition)).collect()
    }

    /// Decodes the header in column `at` of a result line. Returns `None` if an upgrade has dropped the partition.
    pub fn header_in(&self, action: &'static str, line: &SqlRow, at: usize) -> Result<Option<Header>, StoreError> {
        let bytes: &[u8] = line.try_get(at).unwrap_or_default();
        match bytes.strip_prefix(FENCE) {
            // A failover has lost the fence. The upgrade must start over, instead of copying rows that can change.
            None if self.is_old => Err(upgrading(action)),
            None => Header::decode(bytes).map(Some),
            Some(_) if !self.is_old => Err(upgrading(action)),
            Some([]) => Ok(None),
            Some(fenced) => Header::decode(fenced).map(Some),
        }
    }

    /// Decodes the result of [`HEADERS`] into one header for each key in `heads`. A missing partition gives `None`.
    pub fn headers(
        &self,
        action: &'static str,
        heads: &[Vec<u8>],
        lines: &[SqlRow],
    ) -> Result<Vec<Option<Header>>, StoreError> {
        let lines: HashMap<&[u8], _> = lines.iter().map(|line| (line.get(0), line)).collect();
        heads.iter().map(|head| lines.get(&head[..]).map_or(Ok(None), |line| self.header_in(action, line, 1))).collect()
    }

    fn check_writable(&self, action: &'static str) -> Result<(), StoreError> {
        if self.is_old { Err(upgrading(action)) } else { Ok(()) }
    }
}

impl Partitions for Side<'_> {
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.store.manifest()
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        Err(upgrading(CREATE))
    }

    fn create(&self, _: Layout, _: &[u8], _: &[Partition], _: Header) -> Result<Vec<u8>, StoreError> {
        Err(upgrading(CREATE))
    }

    fn layout(&self) -> Result<Option<Layout>, StoreError> {
        Ok(Some(self.layout))
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.check_writable(ADD)?;
        let heads = self.heads([partition]);
        let header = header.encode();
        let statements: [(&str, &Parameters<'_>); 3] = [
            (UNSYNCED, &[]),
            (ADD_HEADER, &[(&heads[0], Type::BYTEA), (&header, Type::BYTEA)]),
            (HEADERS, &[(&heads, Type::BYTEA_ARRAY)]),
        ];
        let results =
            self.store.ask_logged(ADD, Request::Remove, |session| session.query_all(Request::Remove, &statements))?;
        let Some(results) = results else { return Ok(None) };
        Ok(self.headers(ADD, &heads, &results[2])?[0])
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        match self.layout {
            Layout::One => self.read_first_layout(reads),
            Layout::Two => self.read_second_layout(reads),
        }
    }

    fn scan_partitions(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        match self.layout {
            Layout::One => scan_each_partition(scan, |reads| self.read_first_layout(reads)),
            Layout::Two => self.scan_second_layout(scan),
        }
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        self.check_writable(APPLY)?;
        check_steps(steps, PostgresStore::ROW_BYTES_MAX)?;
        check_overwrites(steps, self.layout)?;
        self.apply_checked(steps)
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        self.check_writable(REPLACE)?;
        let heads = self.heads([partition]);
        let old = old.encode();
        let new = new.encode();
        let statements: [(&str, &Parameters<'_>); 3] = [
            (UNSYNCED, &[]),
            (SWAP, &[(&heads[0], Type::BYTEA), (&old, Type::BYTEA), (&new, Type::BYTEA)]),
            (HEADERS, &[(&heads, Type::BYTEA_ARRAY)]),
        ];
        // The pool never repeats a `Request::Put` that may have taken effect. So one call changes at most one primary,
        // even during a failover.
        let results = self.store.ask_logged(REPLACE, Request::Put(Instant::now()), |session| {
            session.query_all(Request::Remove, &statements)
        })?;
        let Some(results) = results else { return Ok(None) };
        Ok(self.headers(REPLACE, &heads, &results[2])?[0])
    }

    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError> {
        let heads = self.heads(partitions.iter().copied());
        let read: (&str, &Parameters<'_>) = (HEADERS, &[(&heads, Type::BYTEA_ARRAY)]);
        let confirmed =
            self.store.ask_logged(CONFIRM, Request::Remove, |session| confirm::run(session, read, replicas, wait))?;
        let (lines, counts) = confirmed.unwrap_or_default();
        self.store.why_unconfirmed.store(counts.why.map(Into::into));
        Ok(Confirmation {
            headers: self.headers(CONFIRM, &heads, &lines)?,
            replicas: counts.replicas,
            confirmed: counts.confirmed,
        })
    }

    fn why_unconfirmed(&self) -> Option<String> {
        self.store.why_unconfirmed()
    }

    fn is_remote(&self) -> bool {
        true
    }
}
