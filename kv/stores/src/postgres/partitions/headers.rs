//! The calls that concern only the headers of partitions.

use std::collections::HashMap;
use std::time::Instant;

use tokio_postgres::Row as SqlRow;
use tokio_postgres::types::Type;

use super::lines::heads;
use crate::StoreError;
use crate::connections::Request;
use crate::partitions::{ADD, CONFIRM, Confirmation, Header, Partition, REPLACE, Wait};
use crate::postgres::session::Parameters;
use crate::postgres::{PostgresStore, confirm};

/// Selects the keys and values of the headers whose keys are in `$1`. It finds a manifest in the same way.
pub(super) const HEADERS: &str =
    "SELECT logged_key, value FROM seriatim_versions WHERE logged_key = ANY($1) AND version = 0";
/// Lets the current transaction commit without waiting for a sync or for a standby.
const UNSYNCED: &str = "SELECT set_config('synchronous_commit', 'off', true)";
const ADD_HEADER: &str =
    "INSERT INTO seriatim_versions (logged_key, version, value) VALUES ($1, 0, $2) ON CONFLICT DO NOTHING";
/// Replaces the header with the key `$1` by `$3`, if its value is `$2`.
const SWAP: &str = "UPDATE seriatim_versions SET value = $3 WHERE logged_key = $1 AND version = 0 AND value = $2";

/// Decodes the result of [`HEADERS`] into one header for each key in `heads`. A missing partition gives `None`.
pub(super) fn decode_headers(heads: &[Vec<u8>], lines: &[SqlRow]) -> Result<Vec<Option<Header>>, StoreError> {
    let values: HashMap<&[u8], &[u8]> =
        lines.iter().map(|line| (line.get(0), line.try_get(1).unwrap_or_default())).collect();
    heads.iter().map(|head| values.get(&head[..]).map(|value| Header::decode(value)).transpose()).collect()
}

impl PostgresStore {
    pub(super) fn add_header(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        let heads = heads([partition]);
        let header = header.encode();
        let statements: [(&str, &Parameters<'_>); 3] = [
            (UNSYNCED, &[]),
            (ADD_HEADER, &[(&heads[0], Type::BYTEA), (&header, Type::BYTEA)]),
            (HEADERS, &[(&heads, Type::BYTEA_ARRAY)]),
        ];
        let results = self.ask(ADD, Request::Remove, |session| session.query_all(Request::Remove, &statements))?;
        let Some(results) = results else { return Ok(None) };
        Ok(decode_headers(&heads, &results[2])?[0])
    }

    pub(super) fn swap_header(
        &self,
        partition: Partition,
        old: Header,
        new: Header,
    ) -> Result<Option<Header>, StoreError> {
        let heads = heads([partition]);
        let old = old.encode();
        let new = new.encode();
        let statements: [(&str, &Parameters<'_>); 3] = [
            (UNSYNCED, &[]),
            (SWAP, &[(&heads[0], Type::BYTEA), (&old, Type::BYTEA), (&new, Type::BYTEA)]),
            (HEADERS, &[(&heads, Type::BYTEA_ARRAY)]),
        ];
        // The pool never repeats a `Request::Put` that may have taken effect. So one call changes at most one primary,
        // even during a failover.
        let results =
            self.ask(REPLACE, Request::Put(Instant::now()), |session| session.query_all(Request::Remove, &statements))?;
        let Some(results) = results else { return Ok(None) };
        Ok(decode_headers(&heads, &results[2])?[0])
    }

    pub(super) fn confirm_headers(
        &self,
        partitions: &[Partition],
        replicas: u32,
        wait: Wait<'_>,
    ) -> Result<Confirmation, StoreError> {
        let heads = heads(partitions.iter().copied());
        let read: (&str, &Parameters<'_>) = (HEADERS, &[(&heads, Type::BYTEA_ARRAY)]);
        let confirmed = self.ask(CONFIRM, Request::Remove, |session| confirm::run(session, read, replicas, wait))?;
        let (lines, counts) = confirmed.unwrap_or_default();
        self.why_unconfirmed.store(counts.why.map(Into::into));
        Ok(Confirmation {
            headers: decode_headers(&heads, &lines)?,
            replicas: counts.replicas,
            confirmed: counts.confirmed,
        })
    }
}
