//! Lets a rebuild start on what is left of a store that has lost single keys: by eviction, by a command, or with one
//! node of a cluster.
//!
//! An ordinary creation refuses a store that has keys of partitions but no manifest, and an ordinary addition leaves a
//! partition alone that has only some of its keys. A rebuild has to get past both. It leaves every whole partition as
//! it is.

use redis::{Value, cmd};

use super::RedisStore;
use super::create::{REPLACE_ONE, confirmed};
use super::keys::{HEAD, Keys};
use super::manifest::{self, FIELD};
use super::session::Call;
use crate::StoreError;
use crate::connections::Request;
use crate::partitions::{ADD, CREATE, Header, Partition};

/// The script that gives the hash `KEYS[1]` the field `ARGV[1]` with the value `ARGV[2]`, unless it has that field. It
/// returns the field's value afterwards, and always writes, so that the caller can wait for the replicas.
const KEEP_OR_SET: &str = "local value = redis.call('HGET', KEYS[1], ARGV[1]) or ARGV[2] \
    redis.call('HSET', KEYS[1], ARGV[1], value) \
    return value";

/// Gives a store its lost manifest back, and returns the manifest that the store has afterwards. It adds no partition.
pub(super) fn restore_manifest(store: &RedisStore, manifest: &[u8]) -> Result<Vec<u8>, StoreError> {
    let keys = store.keys();
    let mut eval = cmd("EVAL");
    eval.arg(KEEP_OR_SET).arg(1).arg(keys.manifest()).arg(FIELD).arg(manifest::encode(manifest));
    let kept: Vec<u8> = confirmed(store, CREATE, &[Call::command(keys.manifest_slot(), eval)])?.remove(0);
    let why = "another database is being created in it: use another key-prefix";
    manifest::decode(CREATE, &kept)?.ok_or_else(|| StoreError::refused(CREATE, why))
}

/// Deletes the keys that are left of a partition, and creates an empty partition with `header` in their place. Returns
/// the partition's header afterwards. `read_header` must return `None` for a partition that lacks a key.
///
/// Another process may be replacing the partition too. So the head is read before the damage is checked, and the script
/// does nothing if the head has changed since.
pub(super) fn replace(
    store: &RedisStore,
    partition: Partition,
    header: Header,
    read_header: &dyn Fn() -> Result<Option<Header>, StoreError>,
) -> Result<Option<Header>, StoreError> {
    let keys = store.keys();
    let slot = keys.slot(partition);
    let mut get = cmd("HMGET");
    keys.add(&mut get, partition, HEAD).arg("").arg("mark");
    let head: Vec<Option<Vec<u8>>> = store.servers.run(ADD, Request::Read, &[Call::command(slot, get)])?.remove(0);
    if let Some(whole) = read_header()? {
        return Ok(Some(whole));
    }
    let chunks = chunk_keys(store, partition)?;
    let mut eval = cmd("EVAL");
    keys.add_all(eval.arg(REPLACE_ONE).arg(Keys::COUNT + chunks.len()), partition);
    for key in &chunks {
        eval.arg(&key[..]);
    }
    eval.arg(header.encode());
    for field in &head {
        eval.arg(field.as_deref().unwrap_or_default());
    }
    store.servers.run::<Value>(ADD, Request::Remove, &[Call::command(slot, eval)])?;
    read_header()
}

/// The names of the chunks that are left of a partition. The server is searched for them, because the partition's
/// directory may be among the lost keys.
fn chunk_keys(store: &RedisStore, partition: Partition) -> Result<Vec<Vec<u8>>, StoreError> {
    let mut pattern = String::new();
    for character in store.keys().start_of(partition).chars() {
        // A backslash makes any character of a pattern stand for itself.
        pattern.extend(['\\', character].into_iter().skip(usize::from(!character.is_ascii_punctuation())));
    }
    pattern.push_str("*.*");
    let mut names = Vec::new();
    let mut cursor = 0_u64;
    loop {
        let mut scan = cmd("SCAN");
        scan.arg(cursor).arg("MATCH").arg(&pattern).arg("COUNT").arg(1000);
        let call = Call::command(store.keys().slot(partition), scan);
        let reply: Value = store.servers.run(ADD, Request::Read, &[call])?.remove(0);
        let corrupt = |_| StoreError::Corrupt { what: "list of keys", bytes: Vec::new() };
        let (next, found): (u64, Vec<Vec<u8>>) = redis::from_redis_value(reply).map_err(corrupt)?;
        names.extend(found);
        if next == 0 {
            return Ok(names);
        }
        cursor = next;
    }
}
