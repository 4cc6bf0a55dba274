//! The plain commands with which gets and scans read newest versions, at a fraction of a script's cost.
//!
//! One command reads a partition's head, and others read its chunks. An answer counts only if the head has the epoch of
//! the cached directory, and each chunk has the mark that the head expects (see `chunks.rs`). That is right on a
//! replica too, and while the keys are on two nodes of a cluster. If a step has come in between or a key is lost, the
//! marks differ, and the read is left to the script.

use redis::{Cmd, Value};

use super::directory::Directory;
use crate::store::StoreError;
use crate::store::connections::Request;
use crate::store::partitions::{Header, Partition, READ};
use crate::store::redis::RedisStore;
use crate::store::redis::keys::HEAD;
use crate::store::redis::read::{corrupt, header};
use crate::store::redis::session::Call;

const MARK_LEN: usize = 16;

/// What the head of a partition says about one of the partition's other keys.
pub(super) struct Record {
    pub mark: [u8; MARK_LEN],
    /// A length that no version in the key exceeds, if the key is a hash.
    pub version_bytes_max: usize,
}

impl Record {
    fn decode(field: &Value) -> Result<Record, StoreError> {
        let Value::BulkString(bytes) = field else { return Err(corrupt()) };
        let (Some(mark), Some(length)) = (bytes.first_chunk::<MARK_LEN>(), bytes.last_chunk::<4>()) else {
            return Err(corrupt());
        };
        Ok(Record { mark: *mark, version_bytes_max: u32::from_be_bytes(*length) as usize })
    }

    /// Returns the versions in a reply to [`chunk_call`], or `None` if the hash has another mark than this record.
    pub fn versions_in(&self, reply: Vec<Value>) -> Option<impl Iterator<Item = Value> + use<>> {
        let mut fields = reply.into_iter();
        matches!(fields.next(), Some(Value::BulkString(mark)) if mark == self.mark).then_some(fields)
    }
}

/// The reply to [`head_command`].
pub(super) enum Head {
    Missing,
    /// The partition has another directory than the client expected.
    Stale(Header),
    Current(Header, Vec<Record>),
}

impl Head {
    pub fn decode(reply: &[Value], directory: &Directory) -> Result<Head, StoreError> {
        let Some(header) = header(reply)? else { return Ok(Head::Missing) };
        if !matches!(reply.get(1), Some(Value::BulkString(epoch)) if *epoch == directory.epoch) {
            return Ok(Head::Stale(header));
        }
        Ok(Head::Current(header, reply[2..].iter().map(Record::decode).collect::<Result<_, _>>()?))
    }
}

/// Builds the command that reads a partition's header, its epoch, and further fields of its head.
pub(super) fn head_command<'n>(
    store: &RedisStore,
    partition: Partition,
    fields: impl IntoIterator<Item = &'n str>,
) -> Cmd {
    let mut command = Cmd::with_capacity(8, 128);
    store.keys().add(command.arg("HMGET"), partition, HEAD).arg("").arg("epoch");
    for field in fields {
        command.arg(field);
    }
    command
}

/// Builds the call that reads the mark of a hash, and the newest versions of `rows`.
pub(super) fn chunk_call<'r>(
    store: &RedisStore,
    partition: Partition,
    name: &str,
    rows: impl Iterator<Item = &'r [u8]>,
) -> Call {
    let mut command = Cmd::with_capacity(8, 256);
    store.keys().add(command.arg("HMGET"), partition, name).arg("");
    for row in rows {
        command.arg(row);
    }
    Call::on_any_copy(store.keys().slot(partition), command)
}

/// Runs commands whose replies are lists, and returns a function that yields one reply after the other.
pub(super) fn run(
    store: &RedisStore,
    calls: &[Call],
) -> Result<impl FnMut() -> Result<Vec<Value>, StoreError> + use<>, StoreError> {
    let mut replies = store.servers.run::<Value>(READ, Request::Read, calls)?.into_iter();
    Ok(move || if let Some(Value::Array(list)) = replies.next() { Ok(list) } else { Err(corrupt()) })
}

/// Learns the directories of these partitions with plain commands, which work during a migration too.
pub(super) fn learn_directories(store: &RedisStore, partitions: &[Partition]) -> Result<(), StoreError> {
    let call = |&partition: &Partition| {
        Call::on_any_copy(store.keys().slot(partition), head_command(store, partition, ["directory"]))
    };
    let mut next_reply = run(store, &Vec::from_iter(partitions.iter().map(call)))?;
    for &partition in partitions {
        let reply = next_reply()?;
        if header(&reply)?.is_some() {
            store.chunks.learn(partition, &reply[1..])?;
        }
    }
    Ok(())
}
