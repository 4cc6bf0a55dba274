//! The format of a feed entry, which holds the writes and messages of one committed transaction.
//!
//! An entry is a format byte, followed by writes as [`put_write`] encodes them. A *row* is the key under which a store
//! keeps a value: the table's name and the application's key, both escaped. The key of each write is a row or a topic,
//! and its first byte tells the write kind:
//!
//! ```text
//! row                     a put, a delete, an add to a counter, or a reserved row (the database's own data)
//! FB row                  a put of a counter; an empty value deletes the counter
//! FC row                  a put into a table with a time to live
//! FD version u64 · row    a fold: a counter's value that replaces its adds, under another transaction's pointer
//! FE topic                a message
//! ```
//!
//! No row starts with one of these tag bytes, because the names of tables are UTF-8.
//!
//! A table server with tokens ends each entry with the *name of the token* that has committed it. The name has the
//! form of a fold without a value, whose version is below every transaction, and whose key has the name. That fold comes last,
//! and is written to no store. Folds of the same form have the commit's *numbers*, for a client that has lost its reply.

mod decoded;

use seriatim_core::feed::FeedPiece;
use seriatim_core::feed::rows::{
    ChangedRow, ENTRY_FORMAT as FORMAT, TAG_COUNTER as COUNTER, TAG_EXPIRING as EXPIRING, TAG_FOLD as FOLD,
    TAG_MESSAGE as MESSAGE,
};
use seriatim_core::{Snapshot, WritePointer};
use seriatim_wire::{Writes, put_write};
use smallvec::SmallVec;

pub(crate) use self::decoded::{Decoded, Parsed};
use crate::commit::numbers::PendingNumber;
use crate::commit::touched::TokenName;
use crate::error::Error;
use crate::rows::counter::amount;
use crate::rows::counter::rows;
use crate::rows::counter::rows::key_row;
use crate::rows::generation_record::Generation;
use crate::rows::internal::ORDER_TABLE;
use crate::rows::kinds;
use crate::rows::row::{ShortRow, Table, is_well_formed, split};
use crate::rows::{Buffer, envelope};
use crate::store::partitions::{Partition, Put};
use crate::store::{StoreError, Version, is_reserved};

/// The start of the key that has a token's name.
const TOKEN_KEY: &[u8] = b"\xfftoken\xff";
/// The start of a key that has numbers of the commit, and the most numbers in one such key.
const NUMBERS_KEY: &[u8] = b"\xffnumbers\xff";
const NUMBERS_PER_KEY: usize = 128;
/// The version of a fold that has a token's name or numbers. It is below every transaction, so it raises no bound in a store.
const NOTE_VERSION: WritePointer = WritePointer(1);

/// One effect of a committed transaction, as a consumer of the feed sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// A key got a value.
    Put {
        /// Name of the table.
        table: String,
        /// The key.
        key: Vec<u8>,
        /// The value.
        value: Vec<u8>,
    },
    /// A key was deleted.
    Delete {
        /// Name of the table.
        table: String,
        /// The key.
        key: Vec<u8>,
    },
    /// A counter was added to.
    Add {
        /// Name of the table.
        table: String,
        /// The key.
        key: Vec<u8>,
        /// The amount that was added to the counter.
        amount: i64,
    },
    /// All keys of a table were removed.
    Cleared {
        /// Name of the table.
        table: String,
        /// Whether the table was dropped. Otherwise it was emptied, and keeps its kind.
        is_dropped: bool,
    },
    /// A message was emitted.
    Message {
        /// The topic of the message.
        topic: String,
        /// The payload of the message.
        bytes: Vec<u8>,
    },
}

/// The row under which the stores keep a table's key.
pub fn row(table: &Table, key: &[u8]) -> Result<Vec<u8>, Error> {
    table.row(key)
}

/// The row that holds what the transaction `tx` adds to a counter. Each transaction's add has a row of its own.
pub fn add_row(table: &Table, key: &[u8], tx: WritePointer) -> Result<Vec<u8>, Error> {
    Ok(rows::of(&table.row(key)?, tx, rows::Kind::Add))
}

/// The row and value that store a table's kind: whether the table has counters, and its time to live.
pub fn kind_write(table: &Table) -> (Vec<u8>, Option<Vec<u8>>) {
    (kinds::row_of(table), Some(table.encode_kind()))
}

/// Encodes the writes and messages of a transaction as an entry of the feed. Each message is a topic and a payload.
/// `tables` must include every written table that has counters or a time to live, because puts into these tables get a
/// tag.
pub fn encode(writes: &Buffer, tables: &[Table], messages: &[(String, Vec<u8>)]) -> Vec<u8> {
    // The two lengths and the tag of a write take at most 8 bytes.
    let mut out = Vec::with_capacity(1 + writes.bytes() + 8 * writes.len());
    out.push(FORMAT);
    let mut tags =
        SmallVec::<_, 2>::from_iter(tables.iter().filter_map(|table| Some((table.prefix(), tag_of(table)?))));
    tags.sort_unstable();
    for (row, value) in writes.iter() {
        // If the transaction has added to a counter and then put it, both writes have the same version, and the put
        // hides the add. So the add is left out.
        if rows::counter_of(row).is_some_and(|counter| writes.contains(&counter)) {
            continue;
        }
        // No table's prefix starts with another table's prefix, so only the nearest prefix below the row can match.
        let below = tags[..tags.partition_point(|(prefix, _)| *prefix <= row)].last();
        let tag = below.filter(|(prefix, _)| value.is_some() && row.starts_with(prefix)).map(|(_, tag)| *tag);
        match tag {
            Some(tag) => put_write(&mut out, &[&[tag], row].concat(), value),
            None => put_write(&mut out, row, value),
        }
    }
    for (topic, bytes) in messages {
        put_write(&mut out, &[&[MESSAGE], topic.as_bytes()].concat(), Some(bytes));
    }
    out
}

/// The tag byte that precedes the row of each put into this table, or `None` if the table's puts have no tag.
fn tag_of(table: &Table) -> Option<u8> {
    if table.expires() {
        Some(EXPIRING)
    } else if matches!(table.has_adds(), Ok(true)) {
        Some(COUNTER)
    } else {
        None
    }
}

/// Encodes the entry of a transaction that folds counters, that is, replaces their accumulated adds with one value.
/// Each element of `folds` is a counter's row and the version that holds this value.
pub(crate) fn encode_folds(folds: &[(&[u8], Version)]) -> Vec<u8> {
    let (mut out, mut key) = (vec![FORMAT], vec![FOLD]);
    for (row, Version { pointer, value }) in folds {
        key.truncate(1);
        key.extend_from_slice(&pointer.0.to_be_bytes());
        key.extend_from_slice(row);
        put_write(&mut out, &key, value.as_deref());
    }
    out
}

impl TokenName {
    /// `table` is one of the tables that the commit writes.
    /// `None` means that the caller knows no such table.
    ///
    /// # Panics
    /// If the name is longer than a key may be. That of a token has at most 64 bytes.
    pub fn new(name: &str, table: Option<&Table>) -> TokenName {
        let key = [TOKEN_KEY, name.as_bytes()].concat();
        let row = match table {
            Some(table) => table.row(&key),
            None => Table::new("seriatim.token").row(&key),
        };
        TokenName(note_key(&row.expect("a token's name is short")))
    }

    pub fn append_to(&self, entry: &mut Vec<u8>) {
        put_write(entry, &self.0, None);
    }

    /// The name of the token that has committed an entry, if a table server has recorded one.
    pub fn of_entry(bytes: &[u8]) -> Result<Option<String>, Error> {
        let Some(Item { kind: Kind::Fold(NOTE_VERSION), row, .. }) = items(bytes)?.last().transpose()? else {
            return Ok(None);
        };
        let (_, key) = split(row)?;
        Ok(key.strip_prefix(TOKEN_KEY).map(|name| String::from_utf8_lossy(name).into_owned()))
    }
}

/// The key of the write that notes something in `row`, for the feed alone.
fn note_key(row: &[u8]) -> Vec<u8> {
    [&[FOLD][..], &NOTE_VERSION.0.to_be_bytes(), row].concat()
}

/// Records the numbers of a commit in its entry.
#[inline(never)]
pub(crate) fn append_numbers(entry: &mut Vec<u8>, numbers: &[PendingNumber]) {
    for some in numbers.chunks(NUMBERS_PER_KEY) {
        let mut key = NUMBERS_KEY.to_vec();
        key.extend(some.iter().flat_map(|number| number.if_committed().to_be_bytes()));
        put_write(entry, &note_key(&ORDER_TABLE.row(&key).expect("the key is short")), None);
    }
}

/// The numbers that [`append_numbers`] has recorded in an entry.
pub(crate) fn numbers_in(bytes: &[u8]) -> Result<Vec<i64>, Error> {
    let mut numbers = Vec::new();
    for item in items(bytes)? {
        let Item { kind: Kind::Fold(NOTE_VERSION), row, .. } = item? else { continue };
        let (_, key) = split(row)?;
        let Some(encoded) = key.strip_prefix(NUMBERS_KEY) else { continue };
        let (encoded, []) = encoded.as_chunks() else { return Err(corrupt(row)) };
        numbers.extend(encoded.iter().copied().map(i64::from_be_bytes));
    }
    Ok(numbers)
}

/// Encodes the entry of a transaction that puts one reserved row.
pub(crate) fn encode_put(row: &[u8], value: &[u8]) -> Vec<u8> {
    let mut out = vec![FORMAT];
    put_write(&mut out, row, Some(value));
    out
}

/// The kind of a write in an entry, as given by the tag byte before its row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A write without a tag: an ordinary put, a delete, an add to a counter, or a write of the database's own data.
    Plain,
    /// A put that sets a counter. An empty value deletes the counter.
    Counter,
    /// A put into a table with a time to live.
    Expiring,
    /// A counter's value with all adds up to this pointer summed in. The value is stored with this pointer as its
    /// version. It stays right only as long as no restore changes the outcome of a transaction up to the pointer.
    Fold(WritePointer),
    /// A message for the feed's consumers. It has a topic in place of a row, and reaches no store.
    Message,
}

/// One write or message of an encoded entry, borrowed from the entry's bytes.
struct Item<'a> {
    kind: Kind,
    /// The row without its tag, or the topic if the item is a message.
    row: &'a [u8],
    value: Option<&'a [u8]>,
}

fn corrupt(bytes: &[u8]) -> Error {
    StoreError::Corrupt { what: "entry of the feed", bytes: bytes[..bytes.len().min(256)].to_vec() }.into()
}

#[inline]
fn writes_of(bytes: &[u8]) -> Result<Writes<'_>, Error> {
    let [FORMAT, writes @ ..] = bytes else { return Err(corrupt(bytes)) };
    Writes::new(writes).map_err(|_| corrupt(bytes))
}

/// The rows that an entry changes, by the sequencer's rule, each with its value.
pub(crate) fn changed_rows(bytes: &[u8]) -> Result<impl Iterator<Item = (ChangedRow<'_>, Option<&[u8]>)>, Error> {
    Ok(writes_of(bytes)?.filter_map(|(key, value)| Some((ChangedRow::of_write(key, value.map(<[u8]>::len))?, value))))
}

/// Whether an entry has no write and no message, as the marker of a move.
pub(crate) fn is_empty(bytes: &[u8]) -> bool {
    bytes == [FORMAT]
}

fn items(bytes: &[u8]) -> Result<impl Iterator<Item = Result<Item<'_>, Error>>, Error> {
    Ok(writes_of(bytes)?.map(|(key, value)| match untag(key) {
        Some((kind, row)) => Ok(Item { kind, row, value }),
        None => Err(corrupt(key)),
    }))
}

/// Splits the key of an encoded write into its write kind and its row or topic. Returns `None` if the key is malformed
/// or has an unknown tag.
fn untag(key: &[u8]) -> Option<(Kind, &[u8])> {
    let (kind, row) = match key.split_first()? {
        (&MESSAGE, topic) => return Some((Kind::Message, topic)),
        (&COUNTER, row) => (Kind::Counter, row),
        (&EXPIRING, row) => (Kind::Expiring, row),
        (&FOLD, rest) => {
            let (version, row) = rest.split_first_chunk()?;
            (Kind::Fold(WritePointer(u64::from_be_bytes(*version))), row)
        }
        (0xf8..COUNTER, _) => return None,
        _ => return Some((Kind::Plain, key)),
    };
    is_well_formed(row).then_some((kind, row))
}

/// Decodes an entry into the changes that a consumer of the feed sees. Folds of counters and writes of reserved rows
/// are the database's own bookkeeping, and are left out, except for the start of a table's new generation.
pub fn changes(bytes: &[u8]) -> Result<Vec<Change>, Error> {
    let mut changes = Vec::new();
    for item in items(bytes)? {
        let Item { kind, row, value } = item?;
        let change = match (kind, key_row(row)) {
            (Kind::Message, _) => {
                let topic = String::from_utf8(row.to_vec()).map_err(|_| corrupt(row))?;
                Change::Message { topic, bytes: value.unwrap_or_default().to_vec() }
            }
            (Kind::Fold(_), _) => continue,
            _ if is_reserved(row) => {
                let Some(table) = Generation::table_of(row)? else { continue };
                let Generation { is_dropped, .. } = Generation::decode(WritePointer(0), value)?;
                Change::Cleared { table: table.name().to_owned(), is_dropped }
            }
            (_, Some(counter)) => {
                let (table, key) = split(&counter)?;
                Change::Add { table, key, amount: amount(value)? }
            }
            (_, None) => {
                let (table, key) = split(row)?;
                match value {
                    None => Change::Delete { table, key },
                    Some([]) if kind == Kind::Counter => Change::Delete { table, key },
                    Some(value) => Change::Put { table, key, value: envelope::open(value).value.to_vec() },
                }
            }
        };
        changes.push(change);
    }
    Ok(changes)
}

/// One write of an entry, which gives a row a new version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Write<'a> {
    pub kind: Kind,
    pub row: &'a [u8],
    pub version: WritePointer,
    pub value: Option<&'a [u8]>,
    /// The partition that stores the row. `None` for a reserved row (the database's own data), because every partition
    /// has a copy of such a row.
    pub partition: Option<Partition>,
}

/// A [`Version`] that borrows its value.
#[derive(Clone, Copy)]
pub(crate) struct VersionRef<'a> {
    pub pointer: WritePointer,
    pub value: Option<&'a [u8]>,
}

impl VersionRef<'_> {
    pub fn of(version: &Version) -> VersionRef<'_> {
        VersionRef { pointer: version.pointer, value: version.value.as_deref() }
    }

    pub fn to_version(self) -> Version {
        Version { pointer: self.pointer, value: self.value.map(<[u8]>::to_vec) }
    }
}

/// The facts about a write that decide which snapshots take it from the feed.
#[derive(Clone, Copy)]
pub(crate) struct Stamp {
    pub version: WritePointer,
    pub is_fold: bool,
}

impl Stamp {
    /// A fold includes all adds up to its version, so it is only for a snapshot that sees all of them.
    #[inline]
    pub fn is_seen_by(self, snapshot: &Snapshot) -> bool {
        snapshot.is_visible(self.version) && (!self.is_fold || self.version <= snapshot.settled())
    }
}

impl<'a> Write<'a> {
    pub fn stamp(self) -> Stamp {
        Stamp { version: self.version, is_fold: matches!(self.kind, Kind::Fold(_)) }
    }

    /// If this is an add, the row of its counter.
    #[inline]
    pub fn counter_of_add(self) -> Option<ShortRow> {
        rows::counter_of(self.row)
    }

    pub fn version(self) -> VersionRef<'a> {
        VersionRef { pointer: self.version, value: self.value }
    }

    pub fn to_version(self) -> Version {
        self.version().to_version()
    }

    pub fn to_put(self) -> Put<'a> {
        Put { row: self.row, version: self.version, value: self.value }
    }

    pub fn bytes(self) -> usize {
        self.row.len() + self.value.map_or(0, <[u8]>::len)
    }

    /// Whether this is a put or a delete of a key, as opposed to the writes of counters, the puts of values with a time
    /// to live, and the database's own data. Such writes of one row conflict with each other, so they commit in the
    /// order of their versions.
    pub fn is_ordinary(self) -> bool {
        self.kind == Kind::Plain && self.partition.is_some() && !rows::is_beside(self.row)
    }
}

/// Reassembles entries from their pieces. The sequencer sends a large entry in several pieces, which may arrive in
/// different pages of the feed.
#[derive(Debug, Default)]
pub struct Pieces {
    /// The latest piece of an entry that is still incomplete, with the bytes of all that entry's pieces so far.
    partial: Option<FeedPiece>,
}

impl Pieces {
    /// Takes the next piece. If the piece completes an entry, returns the piece with the bytes of the whole entry.
    /// Fails if the piece does not follow the previous piece.
    pub fn push(&mut self, mut piece: FeedPiece) -> Result<Option<FeedPiece>, Error> {
        let expected_index = self.skip();
        let before = self.partial.take();
        if piece.index != expected_index || before.as_ref().is_some_and(|before| before.tx != piece.tx) {
            return Err(corrupt(&piece.bytes));
        }
        if let Some(mut before) = before {
            before.bytes.append(&mut piece.bytes);
            piece.bytes = before.bytes;
        }
        self.partial = Some(piece);
        Ok(self.partial.take_if(|piece| piece.index + 1 >= piece.count))
    }

    /// The number of pieces received so far of an incomplete entry. The next request for entries tells the sequencer to
    /// skip that many pieces.
    pub fn skip(&self) -> u32 {
        self.partial.as_ref().map_or(0, |piece| piece.index + 1)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use seriatim_core::CommitNumber;

    use super::*;
    use crate::replication::Manifest;

    const TX: WritePointer = WritePointer(9);

    #[test]
    fn consumer_sees_changes_but_no_folds_or_reserved_rows() {
        let tables = [Table::new("c").with_adds(), Table::new("e").with_time_to_live(Duration::from_secs(1))];
        let plain = Table::new("p");
        let five = Some(5_i64.to_be_bytes().to_vec());
        let writes = Buffer::from_iter([
            (row(&tables[0], b"gone").unwrap(), Some(Vec::new())),
            (add_row(&tables[0], b"gone", TX).unwrap(), five.clone()),
            (add_row(&tables[0], b"n", TX).unwrap(), five.clone()),
            (row(&tables[1], b"k").unwrap(), Some(Vec::new())),
            (row(&plain, b"k").unwrap(), None),
            kind_write(&plain),
        ]);
        let bytes = encode(&writes, &tables, &[(String::new(), b"hi".to_vec())]);
        let expected = [
            Change::Delete { table: "c".into(), key: b"gone".into() },
            Change::Add { table: "c".into(), key: b"n".into(), amount: 5 },
            Change::Put { table: "e".into(), key: b"k".into(), value: Vec::new() },
            Change::Delete { table: "p".into(), key: b"k".into() },
            Change::Message { topic: String::new(), bytes: b"hi".into() },
        ];
        assert_eq!(changes(&bytes).unwrap(), expected);
        let counter = row(&tables[0], b"n").unwrap();
        let fold = encode_folds(&[(&counter, Version { pointer: TX, value: five })]);
        assert_eq!(changes(&fold).unwrap(), []);
        assert_eq!(items(&fold).unwrap().next().unwrap().unwrap().kind, Kind::Fold(TX));
    }

    #[test]
    fn entry_has_fixed_bytes_and_refuses_unknown_ones() {
        let writes = Buffer::from_iter([(row(&Table::new("t"), b"k").unwrap(), Some(b"v".to_vec()))]);
        assert_eq!(encode(&writes, &[], &[("m".into(), b"x".into())]), b"\x01\x06t\0\x01k\0\x01\x02v\x02\xfem\x02x");
        for bytes in
            [&b""[..], b"\x02", b"\x01\x06t", b"\x01\0\0", b"\x01\x01\xfa\0", b"\x01\x02\xfdx\0", b"\x01\x02\xfcx\0"]
        {
            assert!(changes(bytes).is_err(), "{bytes:?}");
        }
    }

    #[test]
    fn token_name_is_a_last_fold_that_no_store_gets() {
        let writes = Buffer::from_iter([(row(&Table::new("t"), b"k").unwrap(), None)]);
        let plain = encode(&writes, &[], &[("m".into(), b"x".into())]);
        let mut named = plain.clone();
        TokenName::new("shop", Some(&Table::new("t"))).append_to(&mut named);
        assert_eq!(&named[plain.len()..], b"\x19\xfd\0\0\0\0\0\0\0\x01t\0\x01\xfftoken\xffshop\0\x01\0");
        assert_eq!([&plain, &named].map(|entry| TokenName::of_entry(entry).unwrap()), [None, Some("shop".to_owned())]);
        assert_eq!(changes(&named).unwrap(), changes(&plain).unwrap());
        let stores = vec![seriatim_core::StoreName::new("a").unwrap()];
        let manifest = Manifest::new(seriatim_core::feed::FeedId(1), None, stores, 1).unwrap();
        assert_eq!(Decoded::new(&manifest, CommitNumber(1), TX, &named).unwrap().write_count(), 1);
    }

    #[test]
    fn pieces_join_only_in_order() {
        let piece = |index: u32| FeedPiece {
            csn: CommitNumber(1),
            tx: TX,
            at_ms: 0,
            label: None,
            index,
            count: 3,
            bytes: vec![index as u8],
        };
        let mut pieces = Pieces::default();
        assert_eq!([0, 1].map(|index| pieces.push(piece(index)).unwrap()), [None, None]);
        assert_eq!((pieces.skip(), pieces.push(piece(2)).unwrap().unwrap().bytes), (2, vec![0, 1, 2]));
        assert!(pieces.push(piece(1)).is_err());
    }
}
