//! The keys of a partition in Redis. A cluster moves a key in one piece, and serves nobody meanwhile. So a partition
//! is cut into *chunks* of a limited size, each of which holds one range. All keys of a partition are
//! in one hash slot, and `keys.rs` builds their full names:
//!
//! ```text
//!   head         hash         "" → the header; "directory"; "epoch"; "mark"; each other key's name → its record
//!   for each chunk of rows:
//!     newest.ID  hash         row → its newest version; "" → the mark
//!     index.ID   sorted set   each of these rows, for scans; FF×17 · the mark
//!   for each chunk of older versions:
//!     older.ID   sorted set   row · version; FF×17 · the mark
//!
//!   version = inverted write pointer u64 · 00 for a tombstone, or 01 · flags u8 · value
//!   record  = mark · entries f64 · weight f64 · an upper limit of the lengths of the versions in a hash u32
//! ```
//! The older versions have ranges of their own, which may end within a row, so one hot row cannot make a key large.
//!
//! **The directory** lists the chunks and their ranges, and its *epoch* changes whenever it does. A client caches the
//! directory, picks the keys that a request needs, and sends the epoch along. If the epoch differs, the request does
//! nothing, and the client learns the directory again. So a script declares every key that it touches, and a cluster
//! runs it only on a node that has all of them.
//!
//! **Marks.** Each change draws a new *mark*, a text of 16 characters that never recurs. It writes the mark into each
//! key that it changes, and into that key's record in the head. So if a key has the mark that a head expects, the key
//! has exactly the content that belongs to that head's header. That holds even if the two were read at different times
//! or from different nodes, so gets and scans need no script. In a script, a wrong mark proves that the key was lost,
//! or that a failed migration has left keys of different times together. The partition then counts as missing.
//!
//! **Sizes.** The *weight* of a chunk estimates its memory. A step refuses to change a chunk that is *overfull*. The
//! client then moves the chunk's first *portion* to the chunk before it, or to a new chunk, and sends the step again.
//! So a chunk exceeds the limit by at most one step, and no script moves more than a portion. A chunk that removals
//! have left nearly empty is merged into the chunk after it. The last chunk of each kind always exists, and has the ID
//! 0.
//!
//! **Migrations.** While a slot moves key by key, gets and scans of newest versions follow each key to its node. A
//! script waits while its keys are on two nodes, and a split waits for the end of the migration.
//!
//! Each change is one run of a script. Redis logs and replicates the writes of a script as one transaction, so a crash
//! or a failover loses only the latest changes, and never part of a change. Every request can be repeated.
//!
//! | file in `chunks/` | job |
//! |---|---|
//! | `directory.rs` | the directory, and which chunks hold a row or a range |
//! | `newest.rs`, `scan.rs` | gets and scans of newest versions |
//! | `commands.rs` | the plain commands that gets and scans share, and the checks of their replies |
//! | `read.rs`, `read.lua` | all other reads, and the check that a partition has all its keys |
//! | `queries.rs` | the arguments of a query to that script, and its pages |
//! | `write.rs`, `step.lua` | steps |
//! | `shift.rs`, `shift.lua` | splitting and merging chunks |
//! | `head.lua`, `change.lua` | what the scripts share |

mod commands;
mod directory;
mod newest;
mod queries;
mod read;
mod scan;
mod shift;
mod write;

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Instant;

use arc_swap::ArcSwap;
use redis::{Cmd, Value, cmd};
use seriatim_core::WritePointer;

use self::directory::{Chunk, Directory};
pub(super) use self::read::read;
pub(super) use self::scan::{scan, scan_together};
pub(super) use self::write::apply;
use super::keys::HEAD;
use super::session::Call;
use super::{RedisStore, TOMBSTONE, VALUE};
use crate::connections::Request;
use crate::partitions::{Header, Partition};
use crate::{StoreError, Version};

/// The weight above which a chunk is overfull. That is about 100 000 rows with values of 100 bytes.
pub(super) const WEIGHT_MAX: usize = 32 << 20;
/// The most weight that one script moves between chunks, apart from one larger entry.
const PORTION_MAX: usize = 512 << 10;
/// How often a request is sent while other processes keep changing the directory under it.
const ATTEMPTS_MAX: usize = 100;
/// The flags of every version that this release writes or understands.
const NO_FLAGS: u8 = 0;

/// The script that sets the field `ARGV[1]` of a hash to `ARGV[3]` if it equals `ARGV[2]`. It returns a list with the
/// field's value afterwards, which is empty if there is no such field. The field is written even if it stays the same,
/// because a confirmation needs a write to wait for. The `HDEL` lets the script run on a full server.
const REPLACE_FIELD: &str = "local value = redis.call('HGET', KEYS[1], ARGV[1]) \
    if not value then return {} end \
    if value == ARGV[2] then value = ARGV[3] end \
    redis.call('HDEL', KEYS[1], string.rep(string.char(255), 9)) \
    redis.call('HSET', KEYS[1], ARGV[1], value) \
    return {value}";

/// What a process knows of the chunks of a store's partitions. Nothing here has to be up to date.
pub(super) struct Chunks {
    weight_max: usize,
    /// The directory that was last seen of each partition. A lock could stay held in a forked child.
    directories: ArcSwap<HashMap<Partition, Arc<Directory>>>,
    /// The directory of a new partition, which is assumed for any partition whose directory is not known.
    first: Arc<Directory>,
}

impl Chunks {
    pub fn new(weight_max: usize) -> Chunks {
        Chunks { weight_max, directories: ArcSwap::default(), first: Arc::new(Directory::first()) }
    }

    fn directory(&self, partition: Partition) -> Arc<Directory> {
        Arc::clone(self.directories.load().get(&partition).unwrap_or(&self.first))
    }

    /// Remembers a partition's directory, from the values of the head's fields `epoch` and `directory`.
    fn learn(&self, partition: Partition, epoch: &[u8], bytes: &[u8]) -> Result<(), StoreError> {
        let directory = Arc::new(Directory::decode(epoch, bytes)?);
        self.directories.rcu(|known| {
            let mut known = HashMap::clone(known);
            if let Some(earlier) = known.insert(partition, Arc::clone(&directory)) {
                directory.checked.store(earlier.checked.load_full());
            }
            known
        });
        Ok(())
    }

    fn forget(&self, partition: Partition) {
        if self.directories.load().contains_key(&partition) {
            self.directories.rcu(|known| {
                let mut known = HashMap::clone(known);
                known.remove(&partition);
                known
            });
        }
    }

    /// Adds the three arguments of `change.lua`.
    fn add_change_arguments(&self, command: &mut Cmd) {
        command.arg(&random().to_be_bytes()[..]).arg(self.weight_max).arg(PORTION_MAX.min(self.weight_max.div_ceil(4)));
    }
}

/// A random number. The time goes into it because a forked child would repeat its parent's random numbers.
fn random() -> u64 {
    RandomState::new().hash_one(Instant::now())
}

/// The reply of a script that starts with `head.lua`.
enum Reply {
    /// The partition is missing, or has lost a key.
    Missing,
    /// The request was built from another directory than the partition has now. That directory has been learnt.
    Stale,
    /// The script has done nothing, because chunks are too heavy. A step names them.
    Overfull(Vec<Value>),
    /// A range has too few rows in the chunks that the request has declared.
    TooFewChunks,
    Done {
        header: Header,
        rest: Vec<Value>,
    },
}

/// Starts the arguments of a script with what `head.lua` takes: the keys of these chunks, and the epoch.
fn script_arguments<'c>(
    store: &RedisStore,
    partition: Partition,
    directory: &Directory,
    older: impl ExactSizeIterator<Item = &'c Chunk> + Clone,
    rows: impl ExactSizeIterator<Item = &'c Chunk>,
) -> Cmd {
    let keys = store.keys();
    let mut command = Cmd::with_capacity(32, 512);
    keys.add(command.arg(1 + older.len() + 2 * rows.len()), partition, HEAD);
    for chunk in older.clone() {
        keys.add(&mut command, partition, &chunk.name);
    }
    for chunk in rows {
        keys.add(&mut command, partition, &chunk.name);
        keys.add(&mut command, partition, &chunk.index_name);
    }
    command.arg(&directory.epoch[..]).arg(older.len());
    for chunk in older {
        command.arg(&chunk.end[..]);
    }
    command
}

/// Runs one script on each of `partitions`, and keeps the cached directories up to date with the replies.
fn run_scripts(
    store: &RedisStore,
    action: &'static str,
    request: Request,
    partitions: &[Partition],
    calls: &[Call],
) -> Result<Vec<Reply>, StoreError> {
    assert_eq!(partitions.len(), calls.len(), "replies are matched with partitions by their order");
    // While a slot is being migrated, a cluster runs no script that declares a chunk which no longer exists. Such a
    // script cannot report that the directory is stale, so any error makes the client learn it again.
    let forget_all = |_: &StoreError| partitions.iter().for_each(|partition| store.chunks.forget(*partition));
    let replies: Vec<Value> = store.servers.run(action, request, calls).inspect_err(forget_all)?;
    let decode = |(&partition, reply): (&Partition, Value)| -> Result<Reply, StoreError> {
        let Value::Array(mut rest) = reply else { return Err(corrupt()) };
        if rest.is_empty() {
            store.chunks.forget(partition);
            return Ok(Reply::Missing);
        }
        // head.lua defines the numbers.
        match rest.remove(0) {
            Value::BulkString(header) => Ok(Reply::Done { header: Header::decode(&header)?, rest }),
            Value::Int(1) => {
                let [Value::BulkString(epoch), Value::BulkString(directory)] = &rest[..] else { return Err(corrupt()) };
                store.chunks.learn(partition, epoch, directory).map(|()| Reply::Stale)
            }
            Value::Int(2) => Ok(Reply::Overfull(rest)),
            Value::Int(3) => Ok(Reply::TooFewChunks),
            _ => Err(corrupt()),
        }
    };
    partitions.iter().zip(replies).map(decode).collect()
}

pub(super) fn corrupt() -> StoreError {
    StoreError::Corrupt { what: "partition", bytes: Vec::new() }
}

/// The error of a request that has used up its [`ATTEMPTS_MAX`].
fn restless(action: &'static str) -> StoreError {
    StoreError::refused(action, "other programs keep splitting the keys of a partition: try again")
}

/// Builds the call that replaces a partition's header with `new` if it equals `old`, and otherwise writes it back.
pub(super) fn replacement(store: &RedisStore, partition: Partition, old: &[u8], new: &[u8]) -> Call {
    let mut replace = cmd("EVAL");
    store.keys().add(replace.arg(REPLACE_FIELD).arg(1), partition, HEAD).arg("").arg(old).arg(new);
    Call::command(store.keys().slot(partition), replace)
}

/// Decodes one stored version.
fn flagged_version_of(bytes: &[u8]) -> Result<Version, StoreError> {
    let (place, value) = match bytes.split_first_chunk::<8>() {
        Some((place, [VALUE, NO_FLAGS, value @ ..])) => (place, Some(value.to_vec())),
        Some((place, [TOMBSTONE, NO_FLAGS])) => (place, None),
        _ => return Err(StoreError::Corrupt { what: "version", bytes: bytes.to_vec() }),
    };
    Ok(Version { pointer: WritePointer(!u64::from_be_bytes(*place)), value })
}
