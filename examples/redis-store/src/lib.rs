//! An example of a store of your own: keys and values on several Redis servers, with snapshot isolation across them.
//!
//! ```no_run
//! use std::sync::Arc;
//!
//! use seriatim_client::{BoxError, Client, ClientOptions, TransactionExecutor};
//! use seriatim_redis_store::{Store, Transaction};
//!
//! # fn main() -> Result<(), BoxError> {
//! let client = Client::connect("127.0.0.1:7600", ClientOptions::default())?;
//! let store = Store::open(client.clone(), [("bern", "redis://127.0.0.1:6379"), ("rome", "redis://127.0.0.1:6380")])?;
//!
//! let tx = store.transaction();
//! let mut executor = TransactionExecutor::new(Arc::new(client), tx.participants());
//! executor.execute(|_| {
//!     let ticket = tx.get("alice")?;
//!     tx.set("alice", None);
//!     tx.set("bob", ticket);
//!     Ok(())
//! })?;
//!
//! // Some process has to repeat these two calls.
//! store.apply_abandoned_batches()?;
//! store.clean()?;
//! # Ok(()) }
//! ```
//!
//! | file | job |
//! |---|---|
//! | `shard.rs` | keeps versions in one Redis server |
//! | `participant.rs` | an ordinary transaction, which writes to the shards and then commits |
//! | `batch.rs` | an atomic batch, which commits and then writes; the applier that finishes abandoned batches |
//! | `cleaner.rs` | removes the versions that no reader needs |
#![forbid(unsafe_code)]

mod batch;
mod cleaner;
mod participant;
mod shard;

use std::sync::Arc;

use seriatim_client::{BoxError, ChangeId, Client, ReadSnapshot, WritePointer};

pub use self::batch::{Batch, PendingBatch};
pub use self::participant::ParticipantTransaction;
use self::shard::Shard;

/// The reads and writes of one transaction, however it commits.
pub trait Transaction {
    /// Reads a key at the transaction's snapshot, or the transaction's own write of that key.
    fn get(&self, key: &str) -> Result<Option<String>, BoxError>;
    /// Buffers a write until the commit. `None` deletes the key.
    fn set(&self, key: &str, value: Option<String>);
}

/// A key with its value in some snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: String,
    /// The value.
    pub value: String,
    /// The write pointer of the transaction that wrote the value.
    pub version: WritePointer,
}

/// Redis servers that share the keys between them, and their sequencer.
pub struct Store {
    client: Client,
    shards: Vec<Arc<Shard>>,
}

impl Store {
    /// Registers each shard, a name with a Redis URL, with the sequencer. Every program must list the same shards in the same
    /// order, because a key's place follows from that list.
    pub fn open<'a>(client: Client, shards: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Store, BoxError> {
        let shards = shards.into_iter().map(|(name, url)| Shard::new(name, url).map(Arc::new));
        let shards = shards.collect::<Result<Vec<_>, _>>()?;
        if shards.is_empty() {
            return Err("a store needs at least one shard".into());
        }
        for shard in &shards {
            client.register_store(&shard.name)?;
        }
        Ok(Store { client, shards })
    }

    /// Reads all keys with this prefix, in no particular order.
    pub fn scan(&self, snapshot: &ReadSnapshot, prefix: &str) -> Result<Vec<Entry>, BoxError> {
        let mut entries = Vec::new();
        for shard in &self.shards {
            let mut last_found = None;
            for version in shard.versions_with_prefix(prefix) {
                let version = version?;
                if last_found.as_ref() == Some(&version.key) || !snapshot.is_visible(version.pointer)? {
                    continue;
                }
                last_found = Some(version.key.clone());
                entries.extend(version.value.map(|value| Entry { key: version.key, value, version: version.pointer }));
            }
        }
        // If the snapshot has expired meanwhile, the cleaner may have removed keys before the scan reached them.
        snapshot.get()?;
        Ok(entries)
    }
}

/// The place of a key's shard in a list of this many shards.
fn place_of(key: &str, shards: usize) -> usize {
    (ChangeId::of(key.as_bytes()).0 % shards as u64) as usize
}
