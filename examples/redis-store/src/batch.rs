//! Atomic batches: the sequencer records the writes with the commit, and the client or an applier then stores them.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use seriatim_client::{BeginOptions, BoxError, ChangeId, Tx, WritePointer, Writes};

use crate::shard::Changes;
use crate::{Store, Transaction, place_of};

/// For this long after it began to record a batch, a client may write it. Later, the cleaner may have removed the newer versions
/// that would hide the write.
const CLIENT_WRITES_FOR: Duration = Duration::from_secs(30);
/// The same for an applier, which has the batches to itself for this time.
const CLAIM: Duration = Duration::from_secs(5);
const BATCHES_AT_ONCE: u32 = 64;

/// A transaction that will commit as an atomic batch.
pub struct Batch<'s> {
    store: &'s Store,
    tx: Tx,
    /// For each shard.
    changes: RefCell<Vec<Changes>>,
}

/// A batch that counts as committed. No snapshot shows it until it is applied, here or by an applier.
pub struct PendingBatch<'s> {
    store: &'s Store,
    /// The transaction.
    pub tx: WritePointer,
    version: WritePointer,
    parts: Vec<Part>,
    write_until: Instant,
}

/// The writes of a batch to one shard.
struct Part {
    /// Its place among the parts of the batch.
    number: usize,
    shard: usize,
    changes: Changes,
}

impl Store {
    /// Begins a transaction that writes to no shard before its commit.
    pub fn batch(&self, options: BeginOptions) -> Result<Batch<'_>, BoxError> {
        let tx = self.client.begin(BeginOptions { deferred: true, ..options })?;
        Ok(Batch { store: self, tx, changes: RefCell::new(vec![Changes::new(); self.shards.len()]) })
    }

    /// Applies batches that their clients have not finished, and returns their number. After a failure the sequencer offers the
    /// batch again later.
    pub fn apply_abandoned_batches(&self) -> Result<usize, BoxError> {
        let names = Vec::from_iter(self.shards.iter().map(|shard| shard.name.as_str()));
        let write_until = Instant::now() + CLAIM;
        let mut applied = 0;
        for batch in self.client.lease_batches(&names, BATCHES_AT_ONCE, CLAIM.as_millis() as u64)? {
            // Parts that are applied already, or that belong to other stores, come without writes.
            let parts = batch.parts.iter().enumerate().filter_map(|(number, part)| {
                let shard = names.iter().position(|name| *name == part.store.as_str())?;
                Some(serde_json::from_slice(part.writes.as_ref()?).map(|changes| Part { number, shard, changes }))
            });
            let Ok(parts) = parts.collect() else {
                self.client.batch_failed(batch.tx, true)?;
                continue;
            };
            match (PendingBatch { store: self, tx: batch.tx, version: batch.version, parts, write_until }).apply() {
                Ok(()) => applied += 1,
                Err(_) => _ = self.client.batch_failed(batch.tx, false)?,
            }
        }
        Ok(applied)
    }
}

impl Transaction for Batch<'_> {
    fn get(&self, key: &str) -> Result<Option<String>, BoxError> {
        let shard = place_of(key, self.store.shards.len());
        match self.changes.borrow()[shard].get(key) {
            Some(own) => Ok(own.clone()),
            None => self.store.shards[shard].get(key, |version| Ok(self.tx.sees(version)?)),
        }
    }

    fn set(&self, key: &str, value: Option<String>) {
        self.changes.borrow_mut()[place_of(key, self.store.shards.len())].insert(key.into(), value);
    }
}

impl<'s> Batch<'s> {
    /// Commits, which needs no shard to be up. The batch must have at least one write.
    pub fn record(self) -> Result<PendingBatch<'s>, BoxError> {
        let written = self.changes.into_inner().into_iter().enumerate().filter(|(_, changes)| !changes.is_empty());
        let parts = written.enumerate().map(|(number, (shard, changes))| Part { number, shard, changes });
        let mut parts = Vec::from_iter(parts);
        let mut writes = Writes::new();
        for Part { shard, changes, .. } in &parts {
            writes.append_encoded(self.store.shards[*shard].name.as_str(), &serde_json::to_vec(changes)?);
            writes.changes_mut().writes.extend(changes.keys().map(|key| ChangeId::of(key.as_bytes())));
        }
        let write_until = Instant::now() + CLIENT_WRITES_FOR;
        let recorded = self.tx.commit_with(&writes)?;
        if recorded.committed.is_some() {
            // The reply was lost, and an applier has finished the batch meanwhile.
            parts.clear();
        }
        Ok(PendingBatch { store: self.store, tx: recorded.tx, version: recorded.version, parts, write_until })
    }
}

impl PendingBatch<'_> {
    /// Stores the writes, and makes them visible together. After an error the batch is still committed, and an applier finishes it.
    pub fn apply(self) -> Result<(), BoxError> {
        let mut applied_parts = 0;
        for part in &self.parts {
            if Instant::now() >= self.write_until {
                return Err("the time for writing this batch is over, so it is left to an applier".into());
            }
            self.store.shards[part.shard].write(self.version, &part.changes)?;
            applied_parts |= 1 << part.number;
        }
        self.store.client.batch_applied(self.tx, applied_parts)?;
        Ok(())
    }
}
