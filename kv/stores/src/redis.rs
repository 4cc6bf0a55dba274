//! The store driver for Redis and Valkey: a single server, a primary that Sentinels name, or a cluster.
//!
//! Redis has no versions and no rollback, may sync late or never, and replicates asynchronously. This driver builds
//! versioned rows from sorted sets and hashes, makes each change atomic with one Redis transaction or one script, and
//! refuses a server that is no primary, or whose settings do not keep the promised durability.
//!
//! A direct database has these keys, and touches no others:
//!
//! ```text
//!   rows      sorted set   every row, once                            for scans
//!   v:<row>   sorted set   inverted version · tombstone flag · value  for reading a row, newest version first
//! ```
//! All scores are equal, so the members of a set sort by their bytes. `redis/partitions.rs` and `redis/chunks.rs`
//! describe the keys of a logged database, in the first and in the second layout.
//!
//! A call of a direct database starts in this file, and a call of a logged database in `partitions.rs`. Both build
//! commands. `servers.rs` picks a connection to the right primary. `session.rs` asks in the same round trip whether the
//! server is still a primary with safe settings, and fails the call if not, and `transport.rs` writes the bytes.
//!
//! | file in `redis/` | job |
//! |---|---|
//! | `address.rs` | the forms and options of an address |
//! | `servers.rs`, `sentinel.rs`, `cluster.rs`, `cluster/` | finding the primary for a call, also after a failover |
//! | `session.rs`, `settings.rs` | refusing replicas and unsafe settings; the meaning of a server's errors |
//! | `transport.rs`, `reply.rs` | connecting, TLS, logging in, and the Redis protocol |
//! | `scan.rs` | scans of a direct database |
//! | `keys.rs` | the key names and hash slots of a logged database |
//! | `manifest.rs` | the manifest of a logged database, and finding out which layout the store has |
//! | `partitions.rs`, `partitions.lua`, `read.rs` | a logged database's calls, and their work in the first layout |
//! | `chunks.rs`, `chunks/` | their work in the second layout, which cuts each partition into keys of a limited size |
//! | `upgrade.rs` | upgrading a store from the first layout to the second |
//! | `create.rs`, `convert.rs` | creating a logged database, in an empty store or from a direct database |
//! | `remains.rs` | replacing a lost manifest, or a partition that has lost some of its keys |
//! | `confirm.rs`, `rounds.rs`, `replication.rs` | proving that a write is durable on the primary and its replicas |
//! | `source.rs` | reading other programs' keys, for `seriatim tables import` |
//! | `plain.rs` | bare connections on which benchmarks send any commands |
//!
//! A change belongs here if it is specific to Redis. Pooling, the rules for repeating a request, socket options and the
//! checks of certificates are shared with PostgreSQL, and belong to the parent folder.

mod address;
mod chunks;
mod cluster;
mod confirm;
mod convert;
mod create;
mod keys;
mod manifest;
mod partitions;
#[doc(hidden)]
pub mod plain;
mod read;
mod remains;
mod replication;
mod reply;
mod rounds;
mod scan;
mod sentinel;
mod servers;
mod session;
mod settings;
mod source;
mod transport;
mod upgrade;

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8};
use std::time::Instant;

use arc_swap::ArcSwapOption;
use redis::{Cmd, FromRedisValue, Pipeline, RedisWrite, Value, cmd, pipe};
use seriatim_core::WritePointer;

use self::address::Address;
pub(super) use self::address::is_scheme;
use self::chunks::Chunks;
use self::keys::Keys;
use self::rounds::Round;
use self::servers::Servers;
#[doc(hidden)]
pub use self::source::{Content, Field, PlainKey, plain_keys};
use super::connections::{Request, put_in_chunks, remove_in_chunks};
use super::partitions::{Layout, Partition, Partitions, StoreIsLogged};
use super::{
    Durability, Location, Page, PageLimits, RequiredVersionMissing, RowVersion, Store, StoreError, Version, Versions,
    Write, scan_row,
};
use crate::{VERSIONS_FIRST, is_reserved};

/// The key of the sorted set that lists all rows of a direct database. A logged database keeps its manifest under this
/// key, as a hash, so that direct calls fail with `WRONGTYPE`.
const ROWS: &[u8] = b"rows";
// The byte that follows the write pointer in a stored version. It tells a deletion from a value.
const TOMBSTONE: u8 = 0;
const VALUE: u8 = 1;
/// Appended to a row, these bytes sort behind all versions of the row. Appended to a row and an inverted write pointer,
/// the first byte alone sorts behind that version. `partitions.lua` calls the two suffixes `END` and `AFTER`.
const END: [u8; 9] = [0xff; 9];
/// The maximum number of versions in one Redis transaction or script.
const CHUNK_LEN: usize = 256;

/// The script that removes versions, and takes a row out of the index `rows` when its last version goes. It is a script
/// because a server that is out of memory still runs it, but refuses every command inside `MULTI`.
const REMOVE: &str = "for i = 1, #KEYS - 1 do \
                          redis.call('ZREMRANGEBYLEX', KEYS[i + 1], ARGV[3 * i - 2], ARGV[3 * i - 1]) \
                          if redis.call('EXISTS', KEYS[i + 1]) == 0 then redis.call('ZREM', KEYS[1], ARGV[3 * i]) end \
                      end";

/// The script that writes one version of a reserved row, in which a database keeps facts such as the store's identity.
/// Redis checks for free memory only at a script's first write. Here that write is a removal, so the script runs even
/// on a full server. The read at the start makes the script fail in a logged store, before it writes anything.
const PUT_RECORD: &str = "redis.call('ZRANGEBYLEX', KEYS[1], '+', '-') \
                          redis.call('ZREMRANGEBYLEX', KEYS[2], ARGV[1], ARGV[2]) \
                          redis.call('ZADD', KEYS[2], 0, ARGV[3]) redis.call('ZADD', KEYS[1], 0, ARGV[4])";

/// A store in a Redis or Valkey server, or in a cluster of them. The [module documentation](self) shows the key layout.
pub struct RedisStore {
    servers: Servers,
    location: Location,
    /// The command that looks for the version that [`Store::require_version`] has named. It is sent along with each
    /// request for a table's rows. If it finds nothing, the server has lost data and the request fails.
    required: ArcSwapOption<Cmd>,
    /// Set once the server has denied `EVAL` to a scan. Later scans then use commands without a script at once. Relaxed
    /// ordering is enough, because the flag guards no other memory.
    denies_scripts: AtomicBool,
    /// The write that the last call of [`Partitions::confirm_routinely`] made, on a server that syncs only once a
    /// second. The next call proves that this write has been synced, and returns the headers as they were at this
    /// write.
    unproved: ArcSwapOption<UnprovedWrite>,
    /// The message for [`Partitions::why_unconfirmed`]. Each wait for the replicas to have a write replaces it.
    why_unconfirmed: ArcSwapOption<String>,
    /// The number of the store's [`Layout`], or 0 while the manifest has to be read for it. Relaxed ordering is enough,
    /// because the number guards no other memory.
    layout: AtomicU8,
    /// What this process knows of the partitions in the second layout.
    chunks: Chunks,
}

/// A write to the headers of some partitions, which the server may not have synced yet.
struct UnprovedWrite {
    layout: Layout,
    partitions: Vec<Partition>,
    round: Arc<Round>,
}

impl RedisStore {
    /// Connects to `redis://HOST:PORT`, which may be any node of a cluster, to `rediss://HOST:PORT` with TLS, or
    /// through `redis+sentinel://HOST:PORT,HOST:PORT/NAME`. The handbook's page on stores lists all forms and options.
    /// A cluster, Sentinels and the option `key-prefix` need a logged database.
    ///
    /// [`Durability::Sync`] requires that the server syncs before it replies (`appendonly yes`, `appendfsync always`,
    /// `no-appendfsync-on-rewrite no`) and evicts nothing (`maxmemory-policy noeviction`). Connecting and writing fail
    /// if the settings differ. A logged database also accepts `volatile-*` eviction and, from Redis 7.2 on,
    /// `appendfsync everysec` and a server without `CONFIG`. An empty server with these weaker settings is accepted
    /// too, because it may become logged, but direct writes to it are refused.
    ///
    /// # Errors
    /// If the address is invalid, or the server is unreachable, a replica, or less durable than requested.
    pub fn connect(address: &str, durability: Durability) -> Result<RedisStore, StoreError> {
        let refused = |source| StoreError::Refused { action: "connect", source };
        let address = Address::parse(address).map_err(|why| refused(why.into()))?;
        let servers = Servers::connect(address, durability).map_err(refused)?;
        let Address { hosts, database, service, .. } = &*servers.terms.dialer.address;
        let names = service.iter().map(|service| &*service.name).chain([servers.terms.keys.own_prefix()]);
        let names: String = names.filter(|name| !name.is_empty()).flat_map(|name| ["/", name]).collect();
        let location = Location::of(&format!("{}/{database}{names}", hosts[0]));
        Ok(RedisStore {
            servers,
            location,
            required: ArcSwapOption::empty(),
            denies_scripts: AtomicBool::new(false),
            unproved: ArcSwapOption::empty(),
            why_unconfirmed: ArcSwapOption::empty(),
            layout: AtomicU8::new(0),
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

    fn ask<T: FromRedisValue>(
        &self,
        action: &'static str,
        request: Request,
        row: &[u8],
        command: Cmd,
    ) -> Result<T, StoreError> {
        Ok(self.ask_all(action, request, row, pipe().add_command(command))?.remove(0))
    }

    /// Runs the commands of a direct database in one round trip, and returns their replies. `row` is the first row that
    /// the commands touch. If that is a reserved row, such as the store's identity, the call works even if the store
    /// has lost rows. Any other call then fails (see [`Store::require_version`]).
    fn ask_all<T: FromRedisValue>(
        &self,
        action: &'static str,
        request: Request,
        row: &[u8],
        commands: &Pipeline,
    ) -> Result<Vec<T>, StoreError> {
        let required = self.required.load();
        let required = required.as_deref().filter(|_| !is_reserved(row));
        let needs_logged = self.servers.needs_logged().filter(|_| request != Request::Read);
        if let (Some(direct), None) = (self.servers.direct(), needs_logged) {
            let answer = direct.ask(action, request, |session| session.run(request, commands, required));
            return answer.map_err(|error| self.explain(action, error));
        }
        // A cluster, an address of Sentinels and a key prefix do not support a direct database. Such a store refuses
        // writes, and reads as empty until a logged database is created in it.
        let source = match needs_logged {
            _ if self.manifest()?.is_some() => StoreIsLogged.into(),
            Some(what) => format!("{what} needs a logged database: create one with `seriatim tables init`").into(),
            None if required.is_some() => RequiredVersionMissing.into(),
            None => {
                let nothing = |_| T::from_redis_value(Value::Array(Vec::new())).expect("reads return lists");
                return Ok(commands.cmd_iter().map(nothing).collect());
            }
        };
        Err(StoreError::Refused { action, source })
    }
}

/// The key of the sorted set that holds the versions of `row` in a direct database.
fn key_of(row: &[u8]) -> Vec<u8> {
    [b"v:", row].concat()
}

/// The *place* of a version: the 8 bytes with which its member of a sorted set starts. They are the inverted write
/// pointer, so that newer versions sort first.
fn place(version: WritePointer) -> [u8; 8] {
    (!version.0).to_be_bytes()
}

/// The two bounds for `ZRANGEBYLEX` or `ZREMRANGEBYLEX` that select exactly this version of a row, whatever its value
/// is. The range ends where the next older version would begin.
fn range_of(version: WritePointer) -> (Vec<u8>, Vec<u8>) {
    let start = [b"[", &place(version)[..]].concat();
    let end = match version.0.checked_sub(1) {
        Some(older) => [b"(", &place(WritePointer(older))[..]].concat(),
        // No version is older than 0, so its range runs to the end of the set.
        None => b"+".to_vec(),
    };
    (start, end)
}

/// Builds the command that reads the newest `count` versions of a row at or below `at_most`.
fn newest(row: &[u8], at_most: WritePointer, count: usize) -> Cmd {
    let mut command = cmd("ZRANGEBYLEX");
    command.arg(key_of(row)).arg([b"[", &place(at_most)[..]].concat()).arg("+").arg("LIMIT").arg(0);
    command.arg(i64::try_from(count).unwrap_or(i64::MAX));
    command
}

/// Decodes at most `limit` members of a row's sorted set into versions. Callers fetch one member more than `limit`: if
/// that member is present, the row has more versions.
fn versions_of(members: Vec<Vec<u8>>, limit: usize) -> Result<Versions, StoreError> {
    let more = members.len() > limit;
    let newest = members.into_iter().take(limit).map(version_of).collect::<Result<_, _>>()?;
    Ok(Versions { newest, more })
}

/// Decodes one stored version. The buffer of `member` is reused for the value, which saves an allocation.
fn version_of(mut member: Vec<u8>) -> Result<Version, StoreError> {
    let (pointer, has_value) = match member.split_first_chunk::<8>() {
        Some((place, kind @ ([VALUE, ..] | [TOMBSTONE]))) => {
            (WritePointer(!u64::from_be_bytes(*place)), kind[0] == VALUE)
        }
        _ => return Err(StoreError::Corrupt { what: "version", bytes: member }),
    };
    member.drain(..9);
    Ok(Version { pointer, value: has_value.then_some(member) })
}

/// Encodes a version as it is stored: the inverted write pointer, a byte that tells a value from a tombstone, and the
/// value.
fn member(version: WritePointer, value: Option<&[u8]>) -> Vec<u8> {
    let kind = [if value.is_some() { VALUE } else { TOMBSTONE }];
    [&place(version)[..], &kind, value.unwrap_or_default()].concat()
}

/// Adds the concatenation of `parts` to a command as one argument, without a temporary buffer.
fn add_joined(command: &mut Cmd, parts: &[&[u8]]) {
    let mut argument = command.writer_for_next_arg();
    for part in parts {
        argument.write_all(part).expect("it writes to memory");
    }
}

/// Adds the commands that write one version to a Redis transaction. They remove an earlier write of the same version,
/// add the version, and list the row in the index.
fn put_into(change: &mut Pipeline, version: WritePointer, (row, value): Write<'_>) {
    let key = key_of(row);
    let (from, to) = range_of(version);
    change.cmd("ZREMRANGEBYLEX").arg(&key).arg(from).arg(to);
    change.cmd("ZADD").arg(&key).arg(0).arg(member(version, value));
    change.cmd("ZADD").arg(ROWS).arg(0).arg(row);
}

impl Store for RedisStore {
    const VERSIONED: bool = true;

    fn put(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        self.put_all(version, &[(row, value)])
    }

    /// Writes many rows in each Redis transaction, because round trips and syncs dominate the cost.
    fn put_all(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        put_in_chunks(writes, CHUNK_LEN, |request, writes| {
            let mut change = pipe();
            change.cmd("MULTI");
            for write in writes {
                put_into(&mut change, version, *write);
            }
            change.cmd("EXEC");
            let (first_row, _) = writes[0];
            self.ask_all::<()>("put a version", request, first_row, &change)?;
            Ok(())
        })
    }

    fn remove(&self, row: &[u8], version: WritePointer) -> Result<(), StoreError> {
        self.remove_all(&[(row, version)])
    }

    fn remove_all(&self, versions: &[RowVersion<'_>]) -> Result<(), StoreError> {
        remove_in_chunks(versions, CHUNK_LEN, |versions| {
            let mut script = cmd("EVAL");
            script.arg(REMOVE).arg(versions.len() + 1).arg(ROWS);
            for (row, _) in versions {
                script.arg(key_of(row));
            }
            for (row, version) in versions {
                let (from, to) = range_of(*version);
                script.arg(from).arg(to).arg(*row);
            }
            let (first_row, _) = versions[0];
            self.ask("remove a version", Request::Remove, first_row, script)
        })
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        let command = newest(row, at_most, limit.saturating_add(1));
        let members = self.ask("read a row", Request::Read, row, command)?;
        versions_of(members, limit)
    }

    /// Only a script can limit the bytes of a reply, and a script would slow every read down. So the first read of a
    /// row, which has a small `limit`, fetches only the newest version, without a script. A read with a larger `limit`
    /// uses the script of a scan.
    fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        if limit > VERSIONS_FIRST {
            return scan_row(self, row, at_most, limit);
        }
        let members: Vec<_> = self.ask("read a row", Request::Read, row, newest(row, at_most, 1))?;
        Ok(Versions { more: !members.is_empty(), ..versions_of(members, limit)? })
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        if start >= end {
            return Ok(Page::default());
        }
        // The limits are passed to a Lua script. Its numbers are floats, which cannot hold a huge integer exactly.
        let [rows, versions] = [limits.rows, limits.versions].map(|limit| limit.clamp(1, 1 << 30));
        scan::page(self, start, end, at_most, PageLimits { rows, versions })
    }

    /// Does nothing. A server that is set to sync each write has synced before it replied to the write.
    fn flush(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Writes with a script that runs even if the server is out of memory. The task that removes obsolete versions
    /// first records its progress through this method, and that task must be able to free a full server.
    fn put_and_flush(&self, row: &[u8], version: WritePointer, value: &[u8]) -> Result<(), StoreError> {
        let (from, to) = range_of(version);
        let mut script = cmd("EVAL");
        script.arg(PUT_RECORD).arg(2).arg(ROWS).arg(key_of(row));
        script.arg(from).arg(to).arg(member(version, Some(value))).arg(row);
        self.ask("put a version", Request::Put(Instant::now()), row, script)
    }

    fn store_location(&self) -> Location {
        self.location.clone()
    }

    fn require_version(&self, row: &[u8], at_least: WritePointer) -> bool {
        let mut find = cmd("ZRANGEBYLEX");
        let (_, end) = range_of(at_least);
        find.arg(key_of(row)).arg("-").arg(end);
        self.required.store(Some(Arc::new(find)));
        true
    }

    fn partitions(&self) -> Option<&dyn Partitions> {
        Some(self)
    }
}
