//! The keys of a direct database and of layout 1 in Redis. Both have a sorted set that lists the rows.

use std::ops::Range;

use seriatim_core::StoreName;
use seriatim_kv::store::partitions::{Header, Partition};
use seriatim_kv::store::redis::raw::{self, Command, Key, Reply};
use seriatim_kv::{Durability, RedisStore};

use super::{Content, EachVersion, Next, OldStore, SECOND_FORMAT, corrupt, decode_header, decode_version};
use crate::error::{Error, in_store, interrupted_upgrade};

/// A page has at most this many rows, and after large values fewer, so that it has about [`PAGE_BYTES`].
const PAGE_ROWS_MAX: usize = 256;
const PAGE_BYTES: usize = 1 << 20;

pub(super) struct Redis {
    name: StoreName,
    store: RedisStore,
}

fn command(name: &'static str, key: Key, arguments: &[&[u8]]) -> Command {
    Command { name, key, arguments: arguments.iter().map(|argument| argument.to_vec()).collect() }
}

/// The command for one version of a direct database's row: the first from `start` on.
fn next_version(row: &[u8], start: &[u8]) -> Command {
    command("ZRANGEBYLEX", Key::Named([b"v:", row].concat()), &[start, b"+", b"LIMIT", b"0", b"1"])
}

impl Redis {
    pub fn connect(name: &StoreName, address: &str) -> Result<Redis, Error> {
        // A reader relies on no durability.
        let store = RedisStore::connect(address, Durability::Process).map_err(in_store(name))?;
        Ok(Redis { name: name.clone(), store })
    }

    fn ask_all(&self, commands: &[Command]) -> Result<Vec<Reply>, Error> {
        raw::read(&self.store, commands).map_err(in_store(&self.name))
    }

    fn ask(&self, command: Command) -> Result<Reply, Error> {
        Ok(self.ask_all(&[command])?.remove(0))
    }

    /// The reply to a command that returns one value or none.
    fn ask_value(&self, command: Command) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.ask(command)?.pop())
    }

    /// Passes on a row's versions from `newest` on, as far as `each` wants them. Only a direct database has older ones.
    fn offer(&self, row: &[u8], newest: Option<Vec<u8>>, is_direct: bool, each: EachVersion<'_>) -> Result<(), Error> {
        let mut next = newest;
        while let Some(member) = next {
            let (place, stored) = member.split_first_chunk().ok_or_else(|| corrupt(&self.name, "version", &member))?;
            if each(row, decode_version(&self.name, *place, stored)?)? == Next::Row || !is_direct {
                break;
            }
            // No member has this byte after its place.
            next = self.ask_value(next_version(row, &[b"(", &place[..], &[0xff]].concat()))?;
        }
        Ok(())
    }
}

impl OldStore for Redis {
    fn name(&self) -> &StoreName {
        &self.name
    }

    fn content(&self) -> Result<Content, Error> {
        if self.ask_value(command("TYPE", Key::Manifest, &[]))?.as_deref() != Some(b"hash") {
            return Ok(Content::Direct);
        }
        let Some(field) = self.ask_value(command("HGET", Key::Manifest, &[b"manifest"]))? else {
            return Ok(Content::Direct);
        };
        match field.strip_prefix(SECOND_FORMAT) {
            None => Ok(Content::FirstLayout(field)),
            Some(rest) if rest.starts_with(b"\x05stage\x07fenced") => Err(interrupted_upgrade(&self.name)),
            // In a cluster, an unfinished creation has another stage, and no manifest.
            Some(rest) => Ok(rest
                .strip_prefix(b"\x05stage\x05done")
                .map_or(Content::Direct, |rest| Content::Current(rest.into()))),
        }
    }

    fn header(&self, partition: Partition) -> Result<Option<Header>, Error> {
        let key = |name| Key::OfPartition(partition, name);
        let Some(header) = self.ask_value(command("HGET", key("newest"), &[b""]))? else { return Ok(None) };
        let header = decode_header(&self.name, &header)?;
        // A set without the hash's mark was lost, or is of another time.
        let mark = self.ask_value(command("HGET", key("newest"), &[b"\xff"]))?.unwrap_or_default();
        let found = self.ask_all(&["older", "index"].map(|set| command("ZSCORE", key(set), &[&mark])))?;
        Ok(found.iter().all(|score| !score.is_empty()).then_some(header))
    }

    fn read(&self, partition: Option<Partition>, rows: Range<Vec<u8>>, each: EachVersion<'_>) -> Result<(), Error> {
        // The set of a direct database has the key under which a logged one has its manifest.
        let index = partition.map_or(Key::Manifest, |partition| Key::OfPartition(partition, "index"));
        let newest = |row: &Vec<u8>| match partition {
            Some(partition) => command("HGET", Key::OfPartition(partition, "newest"), &[row]),
            None => next_version(row, b"-"),
        };
        let mut start = [b"[", &rows.start[..]].concat();
        let end = [b"(", &rows.end[..]].concat();
        let mut page_rows = 1;
        loop {
            let count = page_rows.to_string();
            let page =
                self.ask(command("ZRANGEBYLEX", index.clone(), &[&start, &end, b"LIMIT", b"0", count.as_bytes()]))?;
            let Some(last) = page.last() else { return Ok(()) };
            start = [b"(", &last[..]].concat();
            let mut bytes = 1;
            for (row, mut reply) in page.iter().zip(self.ask_all(&Vec::from_iter(page.iter().map(newest)))?) {
                if partition.is_some() && reply.is_empty() {
                    return Err(corrupt(&self.name, "partition, which lists a row without a version", row));
                }
                bytes += reply.iter().map(Vec::len).sum::<usize>();
                self.offer(row, reply.pop(), partition.is_none(), each)?;
            }
            page_rows = (page_rows * PAGE_BYTES / bytes).clamp(1, PAGE_ROWS_MAX.min(2 * page_rows));
        }
    }
}
