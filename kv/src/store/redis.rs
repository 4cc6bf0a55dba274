//! Versions in a Redis server.
//!
//! ```text
//!  rows      sorted set   every row, once                       scans
//!  v:<row>   sorted set   version, inverted · kind · value      the newest first, from any version on
//! ```
//! All scores are equal, so members sort by their bytes. Each change is one Redis transaction or one script.
//! Other keys are not touched. `redis/partitions.rs` has the keys of a logged database.

mod address;
mod cluster;
mod confirm;
mod convert;
mod create;
mod keys;
mod partitions;
#[doc(hidden)]
pub mod plain;
mod read;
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

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use arc_swap::ArcSwapOption;
use redis::{Cmd, FromRedisValue, Pipeline, Value, cmd, pipe};
use seriatim_core::WritePointer;

use self::address::Address;
pub(super) use self::address::is_scheme;
use self::keys::Keys;
use self::rounds::Round;
use self::servers::Servers;
#[doc(hidden)]
pub use self::source::{Content, Field, PlainKey, plain_keys};
use super::connections::{Request, put_in_chunks, remove_in_chunks};
use super::partitions::{Partition, Partitions, StoreIsLogged};
use super::{
    Durability, Location, Page, PageLimits, RequiredVersionMissing, RowVersion, Store, StoreError, Version, Versions,
    Write, scan_row,
};
use crate::store::{VERSIONS_FIRST, is_reserved};

const ROWS: &[u8] = b"rows";
const TOMBSTONE: u8 = 0;
const VALUE: u8 = 1;
/// The maximum number of versions in one Redis transaction or script.
const CHUNK_LEN: usize = 256;

/// Removes versions, and each row with its last one. A full server runs this script, but refuses every command inside `MULTI`.
const REMOVE: &str = "for i = 1, #KEYS - 1 do \
                          redis.call('ZREMRANGEBYLEX', KEYS[i + 1], ARGV[3 * i - 2], ARGV[3 * i - 1]) \
                          if redis.call('EXISTS', KEYS[i + 1]) == 0 then redis.call('ZREM', KEYS[1], ARGV[3 * i]) end \
                      end";

/// Puts one version. A full server runs it too, because its first write frees memory. In a logged store it fails before that.
const PUT_RECORD: &str = "redis.call('ZRANGEBYLEX', KEYS[1], '+', '-') \
                          redis.call('ZREMRANGEBYLEX', KEYS[2], ARGV[1], ARGV[2]) \
                          redis.call('ZADD', KEYS[2], 0, ARGV[3]) redis.call('ZADD', KEYS[1], 0, ARGV[4])";

/// A store in a Redis or Valkey server, or in a cluster of them. The [module documentation](self) shows the key layout.
pub struct RedisStore {
    servers: Servers,
    location: Location,
    /// The command that finds the version of [`Store::require_version`].
    required: ArcSwapOption<Cmd>,
    /// Set once the server has denied a script to a scan. Relaxed: it guards no other memory.
    denies_scripts: AtomicBool,
    /// The write of the last routine confirmation, which the next one proves, and its partitions.
    unproved: ArcSwapOption<(Vec<Partition>, Arc<Round>)>,
    why_unconfirmed: ArcSwapOption<String>,
}

impl RedisStore {
    /// Connects to `redis://HOST:PORT`, which may be any node of a cluster, to `rediss://HOST:PORT` with TLS, or through
    /// `redis+sentinel://HOST:PORT,HOST:PORT/NAME`. The handbook's page on stores lists all forms and options. A cluster, Sentinels and
    /// the option `key-prefix` need a logged database.
    ///
    /// [`Durability::Sync`] requires that the server syncs before it replies (`appendonly yes`, `appendfsync always`,
    /// `no-appendfsync-on-rewrite no`) and evicts nothing (`maxmemory-policy noeviction`). Every connection and every write checks
    /// these settings. A logged database also accepts `volatile-*` eviction and, from Redis 7.2 on, `appendfsync everysec` and a
    /// server without `CONFIG`. So does an empty server, which then refuses direct writes.
    ///
    /// # Errors
    /// If the address is invalid, or the server is unreachable, a replica, or less durable than requested.
    pub fn connect(address: &str, durability: Durability) -> Result<RedisStore, StoreError> {
        let refused = |source| StoreError::Refused { action: "connect", source };
        let address = Address::parse(address).map_err(|why| refused(why.into()))?;
        address.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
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
        })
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

    /// Runs commands for `row` and the rows after it.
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
        // Such a store reads as empty until it is logged.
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

fn key_of(row: &[u8]) -> Vec<u8> {
    [b"v:", row].concat()
}

/// The first bytes of a version's member: greater versions come first.
fn place(version: WritePointer) -> [u8; 8] {
    (!version.0).to_be_bytes()
}

/// Where the members of a version begin, and where those of the next older one do.
fn range_of(version: WritePointer) -> (Vec<u8>, Vec<u8>) {
    let end = [b"(", &(!version.0).wrapping_add(1).to_be_bytes()[..]].concat();
    // There is none older than 0.
    ([b"[", &place(version)[..]].concat(), if version.0 == 0 { b"+".to_vec() } else { end })
}

/// The command for the newest `count` members of a row.
fn newest(row: &[u8], at_most: WritePointer, count: usize) -> Cmd {
    let mut command = cmd("ZRANGEBYLEX");
    command.arg(key_of(row)).arg([b"[", &place(at_most)[..]].concat()).arg("+").arg("LIMIT").arg(0);
    command.arg(i64::try_from(count).unwrap_or(i64::MAX));
    command
}

/// Decodes at most `limit` members. A further one shows that there are more.
fn versions_of(members: Vec<Vec<u8>>, limit: usize) -> Result<Versions, StoreError> {
    let more = members.len() > limit;
    Ok(Versions { newest: members.into_iter().take(limit).map(version_of).collect::<Result<_, _>>()?, more })
}

/// Decodes a member, and keeps its memory for the value.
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

fn member(version: WritePointer, value: Option<&[u8]>) -> Vec<u8> {
    let kind = [if value.is_some() { VALUE } else { TOMBSTONE }];
    [&place(version)[..], &kind, value.unwrap_or_default()].concat()
}

fn put_into(change: &mut Pipeline, version: WritePointer, (row, value): Write<'_>) {
    let (key, (from, to)) = (key_of(row), range_of(version));
    change.cmd("ZREMRANGEBYLEX").arg(&key).arg(from).arg(to);
    change.cmd("ZADD").arg(&key).arg(0).arg(member(version, value));
    change.cmd("ZADD").arg(ROWS).arg(0).arg(row);
}

impl Store for RedisStore {
    const VERSIONED: bool = true;

    fn put(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        self.put_all(version, &[(row, value)])
    }

    /// Batches rows into transactions, because round trips and syncs dominate the cost.
    fn put_all(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        put_in_chunks(writes, CHUNK_LEN, |request, writes| {
            let mut change = pipe();
            change.cmd("MULTI");
            writes.iter().for_each(|write| put_into(&mut change, version, *write));
            self.ask_all::<()>("put a version", request, writes[0].0, change.cmd("EXEC")).map(drop)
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
            self.ask("remove a version", Request::Remove, versions[0].0, script)
        })
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        versions_of(self.ask("read a row", Request::Read, row, newest(row, at_most, limit.saturating_add(1)))?, limit)
    }

    /// Only a script can see the size of a member, and would slow every read down. So a first look gets just the newest version.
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
        // Lua's numbers are floats.
        let [rows, versions] = [limits.rows, limits.versions].map(|limit| limit.clamp(1, 1 << 30));
        scan::page(self, start, end, at_most, PageLimits { rows, versions })
    }

    /// Nothing is left to do: a server that syncs does so before it answers.
    fn flush(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// A cleaner writes its progress first, and must be able to free a full server.
    fn put_and_flush(&self, row: &[u8], version: WritePointer, value: &[u8]) -> Result<(), StoreError> {
        let (mut script, (from, to)) = (cmd("EVAL"), range_of(version));
        script.arg(PUT_RECORD).arg(2).arg(ROWS).arg(key_of(row));
        script.arg(from).arg(to).arg(member(version, Some(value))).arg(row);
        self.ask("put a version", Request::Put(Instant::now()), row, script)
    }

    fn store_location(&self) -> Location {
        self.location.clone()
    }

    fn require_version(&self, row: &[u8], at_least: WritePointer) -> bool {
        let mut find = cmd("ZRANGEBYLEX");
        find.arg(key_of(row)).arg("-").arg(range_of(at_least).1);
        self.required.store(Some(Arc::new(find)));
        true
    }

    fn partitions(&self) -> Option<&dyn Partitions> {
        Some(self)
    }
}
