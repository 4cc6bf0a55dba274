//! The calls of a Redis store. `chunks.rs` describes the keys of a partition, and does the work of reads and steps.

use std::sync::Arc;
use std::time::Instant;

use redis::Value;

use super::chunks::corrupt;
use super::rounds::{Plan, Proof, Round};
use super::{RedisStore, UnprovedWrite, chunks, create, remains};
use crate::connections::Request;
use crate::partitions::{
    ADD, AddressSource, Answer, CONFIRM, CREATE, Confirmation, Header, Partition, Query, READ, REPLACE, Read, Scanned,
    Step, Store, StoreScan, Wait, check_steps,
};
use crate::{Location, StoreError};

impl RedisStore {
    /// Rewrites the headers of the partitions unchanged, and waits until that write is durable. On a server that syncs
    /// only once a second, the proof takes a second write. That write is returned too, so that the next such proof can
    /// start from it (see [`Proof::next`]).
    fn confirm_by(
        &self,
        partitions: &[Partition],
        plan: Plan<'_>,
    ) -> Result<(Confirmation, Option<Arc<Round>>), StoreError> {
        let calls: Vec<_> =
            partitions.iter().map(|partition| chunks::replacement(self, *partition, &[], &[])).collect();
        let Proof { replies, counts, next } = self.servers.confirm(CONFIRM, &calls, plan)?;
        self.why_unconfirmed.store(counts.why.map(Arc::new));
        let checked = headers(&replies)?.into_iter().zip(self.damaged(partitions)?);
        let headers = checked.map(|(header, is_damaged)| header.filter(|_| !is_damaged)).collect();
        Ok((Confirmation { headers, replicas: counts.replicas, confirmed: counts.confirmed }, next))
    }

    /// For each partition, whether it has lost a key. [`chunks::replacement`] does not notice that: it names only the
    /// key with the header, so that no split of a chunk can make it fail.
    fn damaged(&self, partitions: &[Partition]) -> Result<Vec<bool>, StoreError> {
        let reads: Vec<_> = partitions.iter().map(|&partition| Read { partition, query: Query::Header }).collect();
        Ok(chunks::read(self, &reads)?.iter().map(|answer| answer.header.is_none()).collect())
    }
}

/// Decodes the replies to [`chunks::replacement`]. A missing partition gives `None`.
fn headers(replies: &[Vec<Value>]) -> Result<Vec<Option<Header>>, StoreError> {
    let header = |reply: &Vec<Value>| match reply.first() {
        None => Ok(None),
        Some(Value::BulkString(bytes)) => Header::decode(bytes).map(Some),
        Some(_) => Err(corrupt()),
    };
    replies.iter().map(header).collect()
}

impl Store for RedisStore {
    fn location(&self) -> Location {
        self.location.clone()
    }

    fn row_bytes_max(&self) -> usize {
        usize::MAX
    }

    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.read_manifest(READ)
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        self.read_manifest(CREATE)?;
        let database = self.servers.terms.dialer.address.database;
        Ok(format!("{}/{database}/{}", self.servers.check(CREATE)?, self.keys().own_prefix()))
    }

    fn create(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<Vec<u8>, StoreError> {
        self.read_manifest(CREATE)?;
        self.servers.check(CREATE)?;
        if header.is_replacement() {
            return remains::restore_manifest(self, manifest);
        }
        create::create(self, manifest, partitions, header)
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        // This write would succeed beside data in an older format too.
        self.read_manifest(ADD)?;
        create::add(self, partition, header)?;
        let read_header = || -> Result<Option<Header>, StoreError> {
            Ok(chunks::read(self, &[Read { partition, query: Query::Header }])?.remove(0).header)
        };
        match read_header()? {
            None if header.is_replacement() => remains::replace(self, partition, header, &read_header),
            found => Ok(found),
        }
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        if reads.iter().any(|read| read.query == Query::Header) {
            self.servers.look_again();
        }
        chunks::read(self, reads)
    }

    fn scan_partitions(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        chunks::scan(self, scan)
    }

    fn shares_scans(&self) -> bool {
        true
    }

    fn scan_together(&self, scans: &[StoreScan<'_>]) -> Result<Vec<Option<Scanned>>, StoreError> {
        chunks::scan_together(self, scans)
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        check_steps(steps, self.row_bytes_max())?;
        chunks::apply(self, steps)
    }

    fn follow_login(&self, source: AddressSource) {
        self.servers.terms.dialer.logins.follow(source);
    }

    fn reconnect(&self) {
        self.servers.reconnect();
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        let is_damaged = self.damaged(&[partition]).map_err(|error| match error {
            StoreError::Doubtful { source, .. } => StoreError::refused(REPLACE, source),
            other => other,
        })?;
        if is_damaged[0] {
            return Ok(None);
        }
        let calls = [chunks::replacement(self, partition, &old.encode(), &new.encode())];
        Ok(headers(&self.servers.run(REPLACE, Request::Put(Instant::now()), &calls)?)?.remove(0))
    }

    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError> {
        Ok(self.confirm_by(partitions, Plan::fresh(replicas, wait))?.0)
    }

    fn confirm_routinely(
        &self,
        partitions: &[Partition],
        replicas: u32,
        wait: Wait<'_>,
        is_closing: &dyn Fn() -> bool,
    ) -> Result<Confirmation, StoreError> {
        let last_write = self.unproved.swap(None).filter(|last| last.partitions == partitions);
        let earlier = last_write.map(|last| Arc::clone(&last.round));
        let (confirmation, next) = self.confirm_by(partitions, Plan { replicas, wait, earlier, is_closing })?;
        let unproved = next.map(|round| UnprovedWrite { partitions: partitions.to_vec(), round });
        self.unproved.store(unproved.map(Arc::new));
        Ok(confirmation)
    }

    fn why_unconfirmed(&self) -> Option<String> {
        self.why_unconfirmed.load().as_deref().cloned()
    }

    fn risk(&self) -> Option<String> {
        self.servers.risk()
    }

    fn syncs_slowly(&self) -> bool {
        self.servers.syncs_slowly
    }
}
