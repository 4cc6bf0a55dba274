//! Rows: how a table's name and a key become one string of bytes that sorts as (table, key) does.
//!
//! ```text
//! row = escaped(table) 00 01 escaped(key) 00 01        escaped: every 00 becomes 00 FF
//! ```
//!
//! No row is a prefix of another, so a store may append a version to a row and keep the order. The encoding is
//! injective: tables and keys that differ have rows that differ, and a row's hash is what the conflict check sees.

mod checked;

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::{ChangeId, POINTERS_PER_MS, WritePointer};

use crate::store::StoreError;

/// The longest key: 16 KiB. Even if escaping doubles it, the row fits the 64 KiB key limit of stores like fjall. Some
/// stores have a lower [`Store::ROW_BYTES_MAX`](crate::Store::ROW_BYTES_MAX).
pub const KEY_BYTES_MAX: usize = 16 << 10;
/// The longest name of a table: 255 bytes.
pub const TABLE_BYTES_MAX: usize = 255;

const ZERO: [u8; 2] = [0x00, 0xff];
const END: [u8; 2] = [0x00, 0x01];
/// Sorts right behind everything that starts with the same bytes and [`END`], and before every longer key.
const AFTER: [u8; 2] = [0x00, 0x02];
/// The terminator of a prefix predicate. No row ends with it.
const PREFIX: [u8; 2] = [0x00, 0x03];

const _: () = assert!(2 * (TABLE_BYTES_MAX + KEY_BYTES_MAX) + 4 + 9 + 8 < 1 << 16); // an add and its version fit a fjall key

/// A named table. Cheap to clone; it holds no connection and may be used with every [`Db`](crate::Db).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Table {
    name: Arc<str>,
    prefix: Arc<[u8]>,
    time_to_live: Option<Duration>,
    has_adds: bool,
    /// A hash of name and kind, so that a call need not compare them.
    fingerprint: u64,
}

impl Table {
    /// The table of this name. Tables need not be created.
    ///
    /// # Panics
    /// If the name is longer than [`TABLE_BYTES_MAX`].
    pub fn new(name: &str) -> Table {
        assert!(
            name.len() <= TABLE_BYTES_MAX,
            "a table name of {} bytes is over the limit of {TABLE_BYTES_MAX}",
            name.len()
        );
        let mut prefix = Vec::with_capacity(name.len() + 2);
        escape(name.as_bytes(), &mut prefix);
        prefix.extend_from_slice(&END);
        let fingerprint = ChangeId::of(&prefix).0;
        Table { name: name.into(), prefix: prefix.into(), time_to_live: None, has_adds: false, fingerprint }
    }

    /// The plain table whose rows start with `prefix`.
    pub(crate) fn of_prefix(prefix: &[u8]) -> Result<Table, StoreError> {
        let name = unescape(prefix).and_then(|(name, _)| String::from_utf8(name).ok());
        let name = name.filter(|name| name.len() <= TABLE_BYTES_MAX);
        name.map(|name| Table::new(&name)).ok_or_else(|| StoreError::Corrupt { what: "table", bytes: prefix.to_vec() })
    }

    /// Makes values expire `time` after the begin of the transaction that wrote them. The time is stored with the table,
    /// and a use with another fails; [`Db::alter_table`](crate::Db::alter_table) changes it.
    ///
    /// Age is measured at the settled pointer of the reader's snapshot, so reads are repeatable. Values therefore live
    /// longer while older transactions are open or nothing commits. Expired values use space until
    /// [`Db::clean_with`](crate::Db::clean_with) removes them.
    pub fn with_time_to_live(self, time: Duration) -> Table {
        Table { time_to_live: Some(time), ..self }.fingerprinted()
    }

    /// Makes the table's values counters, to which transactions can [add](crate::Tx::add) without conflicts. A counter is a
    /// big-endian `i64`. That is stored with the table, and a use without adds fails.
    ///
    /// A read then takes two calls to the store instead of one. A deleted counter keeps an empty row. The table cannot have a
    /// time to live.
    pub fn with_adds(self) -> Table {
        Table { has_adds: true, ..self }.fingerprinted()
    }

    fn fingerprinted(self) -> Table {
        Table { fingerprint: ChangeId::of(&self.prefix).0 ^ ChangeId::of(&self.encode_kind()).0, ..self }
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    pub(crate) fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    /// The stored form of the kind: `u8`, 1 for adds · \[time to live: seconds `u64` · nanoseconds `u32`\], big-endian.
    pub(crate) fn encode_kind(&self) -> Vec<u8> {
        let time = self
            .time_to_live
            .map(|time| [&time.as_secs().to_be_bytes()[..], &time.subsec_nanos().to_be_bytes()].concat());
        [vec![self.has_adds.into()], time.unwrap_or_default()].concat()
    }

    /// The table of this name with a stored kind.
    pub(crate) fn with_stored_kind(&self, kind: &[u8]) -> Result<Table, StoreError> {
        let plain = Table::new(&self.name);
        let time = |bytes: &[u8]| {
            let (seconds, nanoseconds) = bytes.split_first_chunk()?;
            let nanoseconds = Duration::from_nanos(u32::from_be_bytes(nanoseconds.try_into().ok()?).into());
            Duration::from_secs(u64::from_be_bytes(*seconds)).checked_add(nanoseconds)
        };
        match kind {
            [0] => Ok(plain),
            [1] => Ok(plain.with_adds()),
            [0, rest @ ..] if let Some(time) = time(rest) => Ok(plain.with_time_to_live(time)),
            _ => Err(StoreError::Corrupt { what: "kind of table", bytes: kind.to_vec() }),
        }
    }

    /// The kind, as the end of a sentence: "with adds".
    pub fn kind(&self) -> String {
        match self.time_to_live {
            Some(time) => format!("with a time to live of {time:?}"),
            None if self.has_adds => "with adds".to_owned(),
            None => "without adds or a time to live".to_owned(),
        }
    }

    /// Whether its values are [counters](Table::with_adds).
    pub fn is_counters(&self) -> bool {
        self.has_adds
    }

    /// The [time to live](Table::with_time_to_live) of its values.
    pub fn time_to_live(&self) -> Option<Duration> {
        self.time_to_live
    }

    /// Whether it has a time to live.
    pub(crate) fn expires(&self) -> bool {
        self.time_to_live.is_some()
    }

    /// The oldest unexpired version for a snapshot with this settled pointer.
    pub(crate) fn oldest_unexpired(&self, settled: WritePointer) -> WritePointer {
        // One pointer step is one nanosecond.
        const _: () = assert!(POINTERS_PER_MS == 1_000_000);
        let nanoseconds = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.time_to_live.map_or(WritePointer(0), |time| WritePointer(settled.0.saturating_sub(nanoseconds(time))))
    }

    /// Whether a row is one of this table's.
    pub(crate) fn holds(&self, row: &[u8]) -> bool {
        row.starts_with(&self.prefix)
    }

    /// The table's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Decodes the key from a row of a [`Store`](crate::Store). `None` if it is not a row of this table.
    pub fn key_of(&self, row: &[u8]) -> Option<Vec<u8>> {
        let (key, rest) = unescape(row.strip_prefix(&*self.prefix)?)?;
        rest.is_empty().then_some(key)
    }

    /// As [`Table::key_of`], for a row within this table's range.
    pub(crate) fn key(&self, row: &[u8]) -> Result<Vec<u8>, StoreError> {
        self.key_of(row).ok_or_else(|| corrupt(row))
    }
}

/// The change ID of an encoded row or predicate.
pub(crate) fn change_id(row: &[u8]) -> ChangeId {
    ChangeId::of(row)
}

/// The position of the byte that ends the table's name in a row, after its zero.
pub(crate) fn table_end(row: &[u8]) -> Option<usize> {
    row.windows(2).position(|pair| pair[0] == 0 && pair != ZERO).map(|zero| zero + 1)
}

/// The bound that sorts right behind a key's row.
pub(crate) fn after(row: &[u8]) -> Vec<u8> {
    [&row[..row.len() - END.len()], &AFTER].concat()
}

/// Table name and key of a row.
pub(crate) fn split(row: &[u8]) -> Result<(String, Vec<u8>), StoreError> {
    let corrupt = || corrupt(row);
    let (table, rest) = unescape(row).ok_or_else(corrupt)?;
    let (key, rest) = unescape(rest).ok_or_else(corrupt)?;
    let table = String::from_utf8(table).map_err(|_| corrupt())?;
    if rest.is_empty() { Ok((table, key)) } else { Err(corrupt()) }
}

fn corrupt(row: &[u8]) -> StoreError {
    StoreError::Corrupt { what: "row", bytes: row.to_vec() }
}

fn escape(bytes: &[u8], out: &mut Vec<u8>) {
    let mut parts = bytes.split(|byte| *byte == 0);
    out.extend_from_slice(parts.next().unwrap_or_default());
    for part in parts {
        out.extend_from_slice(&ZERO);
        out.extend_from_slice(part);
    }
}

/// The bytes that were escaped at the start of `row`, and what follows their end mark.
fn unescape(row: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut bytes = Vec::with_capacity(row.len());
    let mut rest = row;
    loop {
        let zero = rest.iter().position(|byte| *byte == 0)?;
        bytes.extend_from_slice(&rest[..zero]);
        match rest.get(zero..zero + 2)? {
            [0, 0xff] => bytes.push(0),
            [0, 0x01] => return Some((bytes, &rest[zero + 2..])),
            _ => return None,
        }
        rest = &rest[zero + 2..];
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use super::*;

    /// Short strings over the bytes that matter to the escape.
    fn strings() -> Vec<Vec<u8>> {
        let letters = [0x00, 0x01, 0x02, 0xfe, 0xff];
        let mut all = vec![vec![]];
        let mut last = all.clone();
        for _ in 0..4 {
            last = last.iter().flat_map(|s| letters.map(|l| [s.as_slice(), &[l]].concat())).collect();
            all.extend(last.clone());
        }
        all.sort();
        all
    }

    #[test]
    fn rows_keep_key_order_and_decode() {
        let table = Table::new("a\0b");
        let keys = strings();
        let rows: Vec<Vec<u8>> = keys.iter().map(|key| table.row(key).unwrap()).collect();
        for pair in rows.windows(2) {
            assert!(pair[0] < pair[1], "{:?} must sort before {:?}", pair[0], pair[1]);
            assert!(!pair[1].starts_with(&pair[0]), "{:?} is a prefix of {:?}", pair[0], pair[1]);
        }
        for (key, row) in keys.iter().zip(&rows) {
            assert_eq!(split(row).unwrap(), ("a\0b".to_string(), key.clone()));
            assert_eq!(table.key_of(row).as_ref(), Some(key));
            assert_eq!(Table::new("a").key_of(row), None);
        }
    }

    #[test]
    fn row_range_matches_key_range() {
        let table = Table::new("t");
        let keys: Vec<Vec<u8>> = strings().into_iter().step_by(7).collect();
        let bounds = |key: &'_ Vec<u8>| [Bound::Included(key.clone()), Bound::Excluded(key.clone()), Bound::Unbounded];
        for (low, high) in keys.iter().step_by(3).flat_map(|l| keys.iter().step_by(5).map(move |h| (l, h))) {
            for range in bounds(low).iter().flat_map(|l| bounds(high).map(move |h| (l.clone(), h))) {
                let (start, end) = table.rows(&range).unwrap();
                for key in &keys {
                    let row = table.row(key).unwrap();
                    let inside = std::ops::RangeBounds::<Vec<u8>>::contains(&range, key);
                    assert_eq!(start <= row && row < end, inside, "{key:?} in {range:?}");
                    // The same with a version behind the row, as stores keep it.
                    let versioned = [row.as_slice(), &[0xff; 8]].concat();
                    assert_eq!(start <= versioned && versioned < end, inside, "{key:?} with a version in {range:?}");
                }
            }
        }
    }

    #[test]
    fn table_and_key_boundaries_are_unambiguous() {
        let row = |table, key: &[u8]| Table::new(table).row(key).unwrap();
        assert_ne!(row("ab", b"c"), row("a", b"bc"));
        assert_ne!(row("a", b"\0\x01b"), row("a\0\x01b", b""));
        let (start, end) = Table::new("a").rows(&..).unwrap();
        for (table, inside) in [("a", true), ("", false), ("a\0", false), ("aa", false), ("b", false)] {
            let row = row(table, b"key");
            assert_eq!(start <= row && row < end, inside, "table {table:?}");
        }
    }

    #[test]
    fn corrupt_row_is_an_error() {
        for row in
            [&b""[..], b"t", b"t\0\x01", b"t\0\x01k\0", b"t\0\x01k\0\x05", b"t\0\x01k\0\x01more", b"\xff\0\x01k\0\x01"]
        {
            assert!(matches!(split(row), Err(StoreError::Corrupt { .. })), "{row:?}");
        }
    }
}
