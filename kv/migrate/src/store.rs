//! Read-only access to a store, whichever format it has.
//!
//! | file in `store/` | job |
//! |---|---|
//! | `embedded.rs` | the keys of an embedded store, and the checks of its files |
//! | `redis.rs`, `postgres.rs` | the keys and lines of those servers |
//! | `current.rs` | a server's store in today's format, beside others in layout 1 |

mod current;
pub(crate) mod embedded;
mod postgres;
mod redis;

use std::ops::Range;

use seriatim_core::feed::Timeline;
use seriatim_core::{CommitNumber, StoreName, WritePointer};
use seriatim_kv::store::partitions::{Header, Partition, Position};
use seriatim_kv::{StoreError, Version};

use crate::error::{Error, in_store, interrupted_upgrade};

/// The start of the rows that hold a database's own records.
pub(crate) const RESERVED: [u8; 8] = [0xff; 8];
/// The field with which a server's store of layout 2 begins what layout 1 takes for its manifest.
const SECOND_FORMAT: &[u8] = b"\x06format\x022";

/// What a store holds.
pub(crate) enum Content {
    /// The rows of a direct database, or nothing at all.
    Direct,
    /// Partitions in layout 1, with this manifest.
    FirstLayout(Vec<u8>),
    /// Partitions in today's format, with this manifest.
    Current(Vec<u8>),
}

/// Whether a reader of a row's versions needs the next older one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    OlderVersion,
    Row,
}

/// Receives the versions of a store: row by row, and newest first.
pub(crate) type EachVersion<'a> = &'a mut dyn FnMut(&[u8], Version) -> Result<Next, Error>;

pub(crate) trait OldStore {
    /// The name under which the operator has listed the store.
    fn name(&self) -> &StoreName;

    /// Fails for a store whose upgrade to layout 2 was interrupted.
    fn content(&self) -> Result<Content, Error>;

    /// The header of a partition, unless the store lacks the partition or a part of it.
    fn header(&self, partition: Partition) -> Result<Option<Header>, Error>;

    /// Reads a range of rows of a partition, or without one those of a direct database. A partition has only committed
    /// versions, so a store may leave out all but the newest.
    fn read(&self, partition: Option<Partition>, rows: Range<Vec<u8>>, each: EachVersion<'_>) -> Result<(), Error>;
}

/// Connects to Redis or PostgreSQL.
pub(crate) fn connect(name: &StoreName, address: &str) -> Result<Box<dyn OldStore>, Error> {
    let old: Box<dyn OldStore> = match seriatim_kv::store::postgres::is_address(address) {
        true => Box::new(postgres::Postgres::new(name, address)),
        false => Box::new(redis::Redis::connect(name, address)?),
    };
    match old.content()? {
        Content::Current(manifest) => Ok(Box::new(current::Current::connect(name, address, manifest)?)),
        Content::Direct | Content::FirstLayout(_) => Ok(old),
    }
}

/// The rows of all tables. A name is UTF-8, a generation begins with `F5`, and the rows from `FB` on would reach into other keys of an embedded store.
pub(crate) fn table_rows() -> Range<Vec<u8>> {
    vec![0]..vec![0xf6]
}

/// The reserved rows with this tag.
pub(crate) fn reserved_rows(tag: u8) -> Range<Vec<u8>> {
    [&RESERVED[..], &[tag]].concat()..[&RESERVED[..], &[tag + 1]].concat()
}

/// Passes on the versions of a store that reads them all, without those that `each` has no need for.
struct Skipping<'a> {
    each: EachVersion<'a>,
    finished_row: Option<Vec<u8>>,
}

impl Skipping<'_> {
    fn new(each: EachVersion<'_>) -> Skipping<'_> {
        Skipping { each, finished_row: None }
    }

    fn offer(&mut self, row: &[u8], version: Version) -> Result<(), Error> {
        if self.finished_row.as_deref() != Some(row) && (self.each)(row, version)? == Next::Row {
            self.finished_row = Some(row.to_vec());
        }
        Ok(())
    }
}

fn corrupt(store: &StoreName, what: &'static str, bytes: &[u8]) -> Error {
    in_store(store)(StoreError::Corrupt { what, bytes: bytes[..bytes.len().min(256)].to_vec() })
}

/// Decodes an inverted write pointer, and the bytes that tell a tombstone from a value.
fn decode_version(store: &StoreName, place: [u8; 8], stored: &[u8]) -> Result<Version, Error> {
    let value = match stored {
        [0] => None,
        [1, value @ ..] => Some(value.to_vec()),
        _ => return Err(corrupt(store, "version", stored)),
    };
    Ok(Version { pointer: WritePointer(!u64::from_be_bytes(place)), value })
}

fn decode_header(store: &StoreName, bytes: &[u8]) -> Result<Header, Error> {
    match bytes.len() {
        28 | 36 => {}
        // An upgrade begins by putting a text before each header.
        37.. => return Err(interrupted_upgrade(store)),
        _ => return Err(corrupt(store, "header of a partition", bytes)),
    }
    let number = |at: Range<usize>| bytes[at].iter().fold(0, |high, byte| high << 8 | u64::from(*byte));
    Ok(Header {
        timeline: Timeline(number(0..8)),
        position: Position { csn: CommitNumber(number(8..16)), writes: number(16..20) as u32 },
        bound: WritePointer(number(20..28)),
        undoing: (bytes.len() == 36).then(|| Timeline(number(28..36))),
    })
}
