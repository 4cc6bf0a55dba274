//! The store driver for Redis and Valkey: a single server, a primary that Sentinels name, or a cluster.
//!
//! Redis has no versions and no rollback, may sync late or never, and replicates asynchronously. This driver builds
//! versioned rows from sorted sets and hashes, makes each change atomic with one script, and refuses a server that is
//! no primary, or whose settings do not keep the promised durability. `redis/chunks.rs` describes the keys.
//!
//! A call starts in `partitions.rs`, which builds commands. `servers.rs` picks a connection to the right primary.
//! `session.rs` asks in the same round trip whether the server is still a primary, and fails the call if not, and
//! `transport.rs` writes the bytes.
//!
//! | file in `redis/` | job |
//! |---|---|
//! | `address.rs` | the forms and options of an address |
//! | `servers.rs`, `sentinel.rs`, `cluster.rs`, `cluster/` | finding the primary for a call, also after a failover |
//! | `session.rs`, `settings.rs` | refusing replicas and unsafe settings; the meaning of a server's errors |
//! | `transport.rs`, `reply.rs` | connecting, TLS, logging in, and the Redis protocol |
//! | `keys.rs` | the names of keys, and their hash slots |
//! | `manifest.rs` | the manifest, and recognising data in an older format |
//! | `partitions.rs` | the store's calls |
//! | `chunks.rs`, `chunks/` | reading and changing a partition, which is cut into keys of a limited size |
//! | `create.rs` | creating a database in an empty store, and adding a partition |
//! | `remains.rs` | replacing a lost manifest, or a partition that has lost some of its keys |
//! | `confirm.rs`, `rounds.rs`, `replication.rs` | proving that a write is durable on the primary and its replicas |
//! | `source.rs` | reading other programs' keys, for `seriatim tables import` |
//! | `raw.rs` | commands that read any key of a store, for a migration |
//! | `plain.rs` | bare connections on which benchmarks send any commands |
//!
//! A change belongs here if it is specific to Redis. Pooling, the rules for repeating a request, socket options and the
//! checks of certificates are shared with PostgreSQL, and belong to the parent folder.

mod address;
mod chunks;
mod cluster;
mod confirm;
mod create;
mod keys;
mod manifest;
mod partitions;
#[doc(hidden)]
pub mod plain;
#[doc(hidden)]
pub mod raw;
mod remains;
mod replication;
mod reply;
mod rounds;
mod sentinel;
mod servers;
mod session;
mod settings;
mod source;
mod transport;

use std::io::Write as _;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use redis::{Cmd, RedisWrite};
use seriatim_core::WritePointer;

use self::address::Address;
pub(super) use self::address::is_scheme;
use self::chunks::Chunks;
use self::keys::Keys;
use self::rounds::Round;
use self::servers::Servers;
#[doc(hidden)]
pub use self::source::{Content, Field, PlainKey, plain_keys};
use super::partitions::Partition;
use super::{Durability, Location, StoreError};

// The byte that follows the write pointer in a stored version. It tells a deletion from a value.
const TOMBSTONE: u8 = 0;
const VALUE: u8 = 1;
/// Appended to a row, these bytes sort behind all versions of the row. Appended to a row and an inverted write pointer,
/// the first byte alone sorts behind that version. `chunks/head.lua` calls the two suffixes `END` and `AFTER`.
const END: [u8; 9] = [0xff; 9];

/// A store in a Redis or Valkey server, or in a cluster of them.
pub struct RedisStore {
    servers: Servers,
    location: Location,
    /// The write that the last call of `Store::confirm_routinely` made, on a server that syncs only once a
    /// second. The next call proves that this write has been synced, and returns the headers as they were at this
    /// write.
    unproved: ArcSwapOption<UnprovedWrite>,
    /// The message for `Store::why_unconfirmed`. Each wait for the replicas to have a write replaces it.
    why_unconfirmed: ArcSwapOption<String>,
    /// What this process knows of the partitions.
    chunks: Chunks,
}

/// A write to the headers of some partitions, which the server may not have synced yet.
struct UnprovedWrite {
    partitions: Vec<Partition>,
    round: Arc<Round>,
}

impl RedisStore {
    /// Connects to `redis://HOST:PORT`, which may be any node of a cluster, to `rediss://HOST:PORT` with TLS, or
    /// through `redis+sentinel://HOST:PORT,HOST:PORT/NAME`. The handbook's page on stores lists all forms and options.
    ///
    /// [`Durability::Sync`] requires that the server syncs its writes (`appendonly yes`, `appendfsync always`,
    /// `no-appendfsync-on-rewrite no`) and evicts no rows (`maxmemory-policy noeviction` or `volatile-*`). From Redis
    /// 7.2 on, `appendfsync everysec` and a server without `CONFIG` are accepted too. Connecting and confirming fail if
    /// the settings differ.
    ///
    /// # Errors
    /// If the address is invalid, or the server is unreachable, a replica, or less durable than requested.
    pub fn connect(address: &str, durability: Durability) -> Result<RedisStore, StoreError> {
        let refused = |source| StoreError::refused("connect", source);
        let address = Address::parse(address).map_err(|why| refused(why.into()))?;
        let servers = Servers::connect(address, durability).map_err(refused)?;
        let Address { hosts, database, service, .. } = &*servers.terms.dialer.address;
        let names = service.iter().map(|service| &*service.name).chain([servers.terms.keys.own_prefix()]);
        let names: String = names.filter(|name| !name.is_empty()).flat_map(|name| ["/", name]).collect();
        let location = Location::of(&format!("{}/{database}{names}", hosts[0]));
        Ok(RedisStore {
            servers,
            location,
            unproved: ArcSwapOption::empty(),
            why_unconfirmed: ArcSwapOption::empty(),
            chunks: Chunks::new(chunks::WEIGHT_MAX),
        })
    }

    /// Sets the memory in bytes above which this process splits a key of a partition, so that a test can force splits
    /// with few rows. Processes with different limits can share a store.
    #[doc(hidden)]
    pub fn with_chunk_bytes(self, bytes: usize) -> RedisStore {
        RedisStore { chunks: Chunks::new(bytes), ..self }
    }

    fn keys(&self) -> &Keys {
        &self.servers.terms.keys
    }
}

/// The *place* of a version: the 8 bytes with which its member of a sorted set starts. They are the inverted write
/// pointer, so that newer versions sort first.
fn place(version: WritePointer) -> [u8; 8] {
    (!version.0).to_be_bytes()
}

/// Adds the concatenation of `parts` to a command as one argument, without a temporary buffer.
fn add_joined(command: &mut Cmd, parts: &[&[u8]]) {
    let mut argument = command.writer_for_next_arg();
    for part in parts {
        argument.write_all(part).expect("it writes to memory");
    }
}
