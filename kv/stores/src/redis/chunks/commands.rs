//! The plain commands with which gets and scans read newest versions, at a fraction of a script's cost.
//!
//! One command reads a partition's head, and others read its chunks. An answer counts only if the head has the epoch of
//! the cached directory, and each chunk has the mark that the head expects (see `chunks.rs`). That is right on a
//! replica too, and while the keys are on two nodes of a cluster. If a step has come in between or a key is lost, the
//! marks differ, and the read is left to the script.

use redis::{Cmd, Value};

use super::corrupt;
use super::directory::Directory;
use crate::StoreError;
use crate::connections::Request;
use crate::partitions::{Header, Partition, READ};
use crate::redis::RedisStore;
use crate::redis::keys::HEAD;
use crate::redis::reply::{List, Strings};
use crate::redis::session::Call;

const MARK_LEN: usize = 16;

/// What the head of a partition says about one of the partition's other keys.
pub(super) struct Record {
    pub mark: [u8; MARK_LEN],
    /// A length that no version in the key exceeds, if the key is a hash.
    pub version_bytes_max: usize,
}

impl Record {
    /// Decodes the next of the records that [`Head::Current`] has.
    pub fn take(records: &mut Strings<'_>) -> Result<Record, StoreError> {
        let bytes = records.next().flatten().ok_or_else(corrupt)?;
        let (Some(mark), Some(length)) = (bytes.first_chunk::<MARK_LEN>(), bytes.last_chunk::<4>()) else {
            return Err(corrupt());
        };
        Ok(Record { mark: *mark, version_bytes_max: u32::from_be_bytes(*length) as usize })
    }

    /// Returns the versions in a reply to [`chunk_call`], or `None` if the hash has another mark than this record.
    pub fn versions_in<'r>(&self, reply: &'r List) -> Option<Strings<'r>> {
        let mut fields = reply.strings();
        (fields.next().flatten() == Some(&self.mark[..])).then_some(fields)
    }
}

/// The reply to [`head_command`].
pub(super) enum Head<'r> {
    Missing,
    /// The partition has another directory than the client expected.
    Stale(Header),
    Current {
        header: Header,
        records: Strings<'r>,
    },
}

impl<'r> Head<'r> {
    pub fn decode(reply: &'r List, directory: &Directory) -> Result<Head<'r>, StoreError> {
        let mut fields = reply.strings();
        let Some(header) = fields.next().flatten() else { return Ok(Head::Missing) };
        let header = Header::decode(header)?;
        if fields.next().flatten() != Some(&directory.epoch[..]) {
            return Ok(Head::Stale(header));
        }
        Ok(Head::Current { header, records: fields })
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
    let mut command = Cmd::with_capacity(12, 256);
    store.keys().add(command.arg("HMGET"), partition, name).arg("");
    for row in rows {
        command.arg(row);
    }
    Call::on_any_copy(store.keys().slot(partition), command).for_list()
}

/// Runs calls that were made with [`Call::for_list`], and returns a function that yields one reply after the other.
pub(super) fn run(
    store: &RedisStore,
    calls: &[Call],
) -> Result<impl FnMut() -> Result<List, StoreError> + use<>, StoreError> {
    let mut replies = store.servers.run::<Value>(READ, Request::Read, calls)?.into_iter();
    Ok(move || replies.next().and_then(List::unpack).ok_or_else(corrupt))
}

/// Learns the directories of these partitions with plain commands, which work during a migration too.
pub(super) fn learn_directories(store: &RedisStore, partitions: &[Partition]) -> Result<(), StoreError> {
    let call = |&partition: &Partition| {
        Call::on_any_copy(store.keys().slot(partition), head_command(store, partition, ["directory"])).for_list()
    };
    let mut next_reply = run(store, &Vec::from_iter(partitions.iter().map(call)))?;
    for &partition in partitions {
        let reply = next_reply()?;
        match Vec::from_iter(reply.strings())[..] {
            [None, ..] => {}
            [Some(_header), Some(epoch), Some(directory)] => store.chunks.learn(partition, epoch, directory)?,
            _ => return Err(corrupt()),
        }
    }
    Ok(())
}
