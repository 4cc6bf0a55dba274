//! The bytes of an entry: a format byte, then writes as [`put_write`] encodes them. The first byte of a write's key says what it is.
//!
//! ```text
//! row                     a put, a delete, an add, or a reserved row
//! FB row                  a put of a counter; an empty value deletes it
//! FC row                  a put into a table with a time to live
//! FD version u64 · row    a fold: a counter's plain version, under the pointer of another transaction
//! FE topic                a message
//! ```
//!
//! No row starts with these bytes, since the names of tables are UTF-8.

use std::collections::BTreeMap;
use std::sync::Arc;

use seriatim_core::feed::FeedPiece;
use seriatim_core::{CommitNumber, WritePointer};
use seriatim_wire::{Writes, put_write};
use smallvec::SmallVec;

use crate::counter::amount;
use crate::counter::rows::{self, key_row};
use crate::error::Error;
use crate::identity::shards::kinds;
use crate::logged::setup::manifest::Manifest;
use crate::read::Buffer;
use crate::read::row::{Table, split};
use crate::store::partitions::Partition;
use crate::store::{StoreError, Version, is_reserved};

const FORMAT: u8 = 1;
const COUNTER: u8 = 0xfb;
const EXPIRING: u8 = 0xfc;
const FOLD: u8 = 0xfd;
const MESSAGE: u8 = 0xfe;

/// About the memory that an entry or a write takes in the mirror, besides its bytes.
const OVERHEAD_BYTES: usize = 192;

/// What a transaction did, as a consumer sees it.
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
        /// The amount.
        amount: i64,
    },
    /// A message was emitted.
    Message {
        /// Its topic.
        topic: String,
        /// Its bytes.
        bytes: Vec<u8>,
    },
}

/// The row of a key.
pub fn row(table: &Table, key: &[u8]) -> Result<Vec<u8>, Error> {
    table.row(key)
}

/// The row of a transaction's add to a counter.
pub fn add_row(table: &Table, key: &[u8], tx: WritePointer) -> Result<Vec<u8>, Error> {
    Ok(rows::of(&table.row(key)?, tx, rows::Kind::Add))
}

/// The write that stores the kind of a table.
pub fn kind_write(table: &Table) -> (Vec<u8>, Option<Vec<u8>>) {
    (kinds::row_of(table), Some(table.encode_kind()))
}

/// Encodes a transaction's entry. `tables` must include the written tables that have adds or a time to live.
pub fn encode(writes: &Buffer, tables: &[Table], messages: &[(String, Vec<u8>)]) -> Vec<u8> {
    let sizes = writes.iter().map(|(row, value)| row.len() + value.as_ref().map_or(0, Vec::len) + 8);
    let mut out = Vec::with_capacity(1 + sizes.sum::<usize>());
    out.push(FORMAT);
    let tag =
        |table: &Table| table.expires().then_some(EXPIRING).or(matches!(table.has_adds(), Ok(true)).then_some(COUNTER));
    let tags: BTreeMap<_, _> = tables.iter().filter_map(|table| Some((table.prefix(), tag(table)?))).collect();
    // A put after an add has the add's pointer, and so hides it.
    for (row, value) in writes.iter().filter(|(row, _)| key_row(row).is_none_or(|key| !writes.contains_key(&key))) {
        // No table's prefix starts with another's.
        let below = tags.range(..=&row[..]).next_back();
        let tag = below.filter(|(prefix, _)| value.is_some() && row.starts_with(prefix)).map(|(_, tag)| *tag);
        match tag {
            Some(tag) => put_write(&mut out, &[&[tag], &row[..]].concat(), value.as_deref()),
            None => put_write(&mut out, row, value.as_deref()),
        }
    }
    for (topic, bytes) in messages {
        put_write(&mut out, &[&[MESSAGE], topic.as_bytes()].concat(), Some(bytes));
    }
    out
}

/// Encodes the entry of a transaction that folds counters.
pub(crate) fn encode_folds(folds: &[(&[u8], Version)]) -> Vec<u8> {
    let mut out = vec![FORMAT];
    for (row, Version { pointer, value }) in folds {
        put_write(&mut out, &[&[FOLD][..], &pointer.0.to_be_bytes(), *row].concat(), value.as_deref());
    }
    out
}

/// What a write is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Plain,
    Counter,
    Expiring,
    /// Its value is right if all transactions up to its version stay as they ended.
    Fold(WritePointer),
    Message,
}

/// The kind of a write, its row or topic, and its value.
type Item<'a> = (Kind, &'a [u8], Option<&'a [u8]>);

fn corrupt(bytes: &[u8]) -> Error {
    StoreError::Corrupt { what: "entry of the feed", bytes: bytes[..bytes.len().min(256)].to_vec() }.into()
}

fn items(bytes: &[u8]) -> Result<impl Iterator<Item = Result<Item<'_>, Error>>, Error> {
    let [FORMAT, writes @ ..] = bytes else { return Err(corrupt(bytes)) };
    let writes = Writes::new(writes).map_err(|_| corrupt(bytes))?;
    Ok(writes.map(|(key, value)| untag(key).map(|(kind, row)| (kind, row, value)).ok_or_else(|| corrupt(key))))
}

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
    split(row).is_ok().then_some((kind, row))
}

/// The changes in an entry. Folds and reserved rows are none.
pub fn changes(bytes: &[u8]) -> Result<Vec<Change>, Error> {
    let mut changes = Vec::new();
    for item in items(bytes)? {
        let (kind, row, value) = item?;
        changes.push(match (kind, key_row(row)) {
            (Kind::Message, _) => {
                let topic = String::from_utf8(row.to_vec()).map_err(|_| corrupt(row))?;
                Change::Message { topic, bytes: value.unwrap_or_default().to_vec() }
            }
            (Kind::Fold(_), _) => continue,
            _ if is_reserved(row) => continue,
            (_, Some(counter)) => {
                let (table, key) = split(&counter)?;
                Change::Add { table, key, amount: amount(value)? }
            }
            (_, None) => match (split(row)?, value.filter(|value| kind != Kind::Counter || !value.is_empty())) {
                ((table, key), Some(value)) => Change::Put { table, key, value: value.to_vec() },
                ((table, key), None) => Change::Delete { table, key },
            },
        });
    }
    Ok(changes)
}

/// A row that needs no allocation if it is short, and is then compared without a further cache miss.
pub(crate) type ShortRow = SmallVec<[u8; 32]>;

/// A version that an entry gives to a row.
pub(crate) struct Write {
    pub kind: Kind,
    pub row: ShortRow,
    pub version: WritePointer,
    pub value: Option<SmallVec<[u8; 16]>>,
    /// `None` for a reserved row, of which every partition has a copy.
    pub partition: Option<Partition>,
}

impl Write {
    pub fn to_version(&self) -> Version {
        Version { pointer: self.version, value: self.value.as_deref().map(<[u8]>::to_vec) }
    }

    pub fn bytes(&self) -> usize {
        self.row.len() + self.value.as_ref().map_or(0, |value| value.len())
    }
}

/// An entry, without its messages. Positions within an entry count these writes.
pub(crate) struct Decoded {
    pub csn: CommitNumber,
    pub tx: WritePointer,
    pub writes: SmallVec<[Write; 2]>,
    /// Its memory in the mirror.
    pub bytes: usize,
}

impl Decoded {
    pub fn new(manifest: &Manifest, csn: CommitNumber, tx: WritePointer, bytes: &[u8]) -> Result<Arc<Decoded>, Error> {
        let mut writes = SmallVec::<[Write; 2]>::new();
        for item in items(bytes)? {
            let (kind, row, value) = item?;
            let version = match kind {
                Kind::Message => continue,
                Kind::Fold(version) => version,
                _ => tx,
            };
            let partition = (!is_reserved(row)).then(|| manifest.partition_of(row));
            let (row, value) = (SmallVec::from_slice(row), value.map(SmallVec::from_slice));
            writes.push(Write { kind, row, version, value, partition });
        }
        // The index has a copy of each row.
        let sizes = writes.iter().map(|write| write.bytes() + write.row.len() + OVERHEAD_BYTES);
        let bytes = OVERHEAD_BYTES + sizes.sum::<usize>();
        Ok(Arc::new(Decoded { csn, tx, writes, bytes }))
    }
}

/// Joins the pieces of entries.
#[derive(Debug, Default)]
pub struct Pieces(Option<FeedPiece>);

impl Pieces {
    /// Takes the next piece. After the last of an entry, returns that piece with the bytes of all.
    pub fn push(&mut self, mut piece: FeedPiece) -> Result<Option<FeedPiece>, Error> {
        let (expected, before) = (self.skip(), self.0.take());
        if piece.index != expected || before.as_ref().is_some_and(|before| before.tx != piece.tx) {
            return Err(corrupt(&piece.bytes));
        }
        if let Some(mut before) = before {
            before.bytes.append(&mut piece.bytes);
            piece.bytes = before.bytes;
        }
        self.0 = Some(piece);
        Ok(self.0.take_if(|piece| piece.index + 1 >= piece.count))
    }

    /// The number of pieces that it has of an incomplete entry.
    pub fn skip(&self) -> u32 {
        self.0.as_ref().map_or(0, |piece| piece.index + 1)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const TX: WritePointer = WritePointer(9);

    #[test]
    fn consumer_sees_changes_but_no_folds_or_reserved_rows() {
        let tables = [Table::new("c").with_adds(), Table::new("e").with_time_to_live(Duration::from_secs(1))];
        let (plain, five) = (Table::new("p"), Some(5_i64.to_be_bytes().to_vec()));
        let writes = Buffer::from([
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
        assert_eq!(items(&fold).unwrap().next().unwrap().unwrap().0, Kind::Fold(TX));
    }

    #[test]
    fn entry_has_fixed_bytes_and_refuses_unknown_ones() {
        let writes = Buffer::from([(row(&Table::new("t"), b"k").unwrap(), Some(b"v".to_vec()))]);
        assert_eq!(encode(&writes, &[], &[("m".into(), b"x".into())]), b"\x01\x06t\0\x01k\0\x01\x02v\x02\xfem\x02x");
        for bytes in
            [&b""[..], b"\x02", b"\x01\x06t", b"\x01\0\0", b"\x01\x01\xfa\0", b"\x01\x02\xfdx\0", b"\x01\x02\xfcx\0"]
        {
            assert!(changes(bytes).is_err(), "{bytes:?}");
        }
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
