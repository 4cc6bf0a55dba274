//! Rows: how a table's name and a key become one string of bytes that sorts as (table, key) does.
//!
//! ```text
//! row = escaped(table) 00 01 escaped(key) 00 01        escaped: every 00 becomes 00 FF
//! ```
//!
//! No row is a prefix of another row, so a store may append a version to a row without changing the order. Different
//! pairs of table and key always have different rows. That matters because the conflict check sees only a hash of the
//! row. A table that was emptied or dropped also has its generation in front of each row.

mod checked;
mod generation;

use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::{ChangeId, POINTERS_PER_MS, WritePointer};
use seriatim_stores::ZERO;
pub(crate) use seriatim_stores::table_end;
use smallvec::SmallVec;

pub(crate) use self::generation::GENERATION_BYTES_MAX;
pub use self::generation::split_generation;
use crate::store::StoreError;

/// The longest key: 16 KiB. Even if escaping doubles it, the row fits the 64 KiB key limit of stores like fjall. Some
/// stores have a lower limit.
pub const KEY_BYTES_MAX: usize = 16 << 10;
/// The longest name of a table: 255 bytes.
pub const TABLE_BYTES_MAX: usize = 255;

/// The terminator of a table's name, and of a key.
const END: [u8; 2] = [0x00, 0x01];
/// A terminator for the bounds of ranges. A key that ends with it sorts right after everything that starts with the
/// same key and [`END`], and before the row of every longer key.
const AFTER: [u8; 2] = [0x00, 0x02];
/// The terminator of a key prefix that stands for a scanned range in the conflict check. No row ends with it, so a
/// prefix and an equal key get different change IDs.
const PREFIX: [u8; 2] = [0x00, 0x03];

// The longest row must fit into a key of fjall, which has less than 64 KiB. Escaping can double the name and the key.
// The two terminators take 4 bytes, a generation 12, the row of an add 9 more, and the store appends 8 for the version.
const _: () = assert!(2 * (TABLE_BYTES_MAX + KEY_BYTES_MAX) + 4 + 12 + 9 + 8 < 1 << 16);

/// The bytes of a row, stored inline if there are at most 32. A short row thus needs no allocation, and comparing it
/// causes no further CPU cache miss.
pub(crate) type ShortRow = SmallVec<u8, 32>;

/// A named table. The value is cheap to clone, holds no connection, and may be used with every [`Db`](crate::Db).
#[derive(Clone, Debug)]
pub struct Table {
    /// Each transaction clones its tables several times, so a clone takes only one pointer.
    shape: Arc<Shape>,
    /// See [`Table::pinned`].
    is_pinned: bool,
}

#[derive(Clone, Debug)]
struct Shape {
    name: Box<str>,
    /// The generation, and the escaped name with its terminator. The row of every key starts with these bytes.
    prefix: ShortRow,
    time_to_live: Option<Duration>,
    has_adds: bool,
    /// A hash of the name and the table kind (whether the table has adds or a time to live). Each read or write fails
    /// if a table is not used as its stored kind, and that check can compare this hash instead of the fields.
    fingerprint: u64,
    /// See [`Table::generation`].
    generation: u64,
    name_id: ChangeId,
}

/// Two tables are equal if they have the same name and kind. Their generations do not count.
impl PartialEq for Table {
    fn eq(&self, other: &Table) -> bool {
        self.shape.name == other.shape.name
            && self.shape.time_to_live == other.shape.time_to_live
            && self.shape.has_adds == other.shape.has_adds
    }
}

impl Eq for Table {}

impl Hash for Table {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.shape.name, self.shape.time_to_live, self.shape.has_adds).hash(state);
    }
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
        let mut prefix = ShortRow::new();
        escape(name.as_bytes(), |piece| prefix.extend_from_slice_copy(piece));
        prefix.extend_from_slice_copy(&END);
        let (name, name_id) = (name.into(), ChangeId::of(&prefix));
        let fingerprint = name_id.0;
        let shape = Shape { name, prefix, time_to_live: None, has_adds: false, fingerprint, generation: 0, name_id };
        Table { shape: Arc::new(shape), is_pinned: false }
    }

    /// Decodes the generation and the table name at the start of `prefix`, and returns that table without adds or a time
    /// to live.
    pub(crate) fn of_prefix(prefix: &[u8]) -> Result<Table, StoreError> {
        let (generation, named) = split_generation(prefix);
        let name = unescape(named).and_then(|(name, _)| String::from_utf8(name).ok());
        match name {
            Some(name) if name.len() <= TABLE_BYTES_MAX => Ok(Table::new(&name).in_generation(generation)),
            _ => Err(StoreError::Corrupt { what: "table", bytes: prefix.to_vec() }),
        }
    }

    /// Makes values expire `time` after the begin of the transaction that wrote them. The time to live is stored with
    /// the table, and using the table with a different time fails. [`Db::alter_table`](crate::Db::alter_table) changes
    /// the stored time.
    ///
    /// A transaction or a view reads the values that had not expired at its begin, by the
    /// sequencer's clock. Expired values are then deleted in the background.
    pub fn with_time_to_live(self, time: Duration) -> Table {
        self.with_kind(|shape| shape.time_to_live = Some(time))
    }

    /// Makes the table's values counters, to which transactions can [add](crate::Tx::add) without conflicts. A counter
    /// is a big-endian `i64`. The database stores that the table has adds, and using the table without them then fails.
    ///
    /// A read that misses the cache then takes two calls to the store instead of one. A deleted counter leaves an empty
    /// row, which is removed after a few minutes. The table cannot have a time to live.
    pub fn with_adds(self) -> Table {
        self.with_kind(|shape| shape.has_adds = true)
    }

    fn with_kind(mut self, change: impl FnOnce(&mut Shape)) -> Table {
        change(Arc::make_mut(&mut self.shape));
        let fingerprint = ChangeId::of(&self.shape.prefix).0 ^ ChangeId::of(&self.encode_kind()).0;
        Arc::make_mut(&mut self.shape).fingerprint = fingerprint;
        self
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        self.shape.fingerprint
    }

    /// A value that is equal for equal tables only, and by which tables can be sorted cheaply.
    #[inline]
    pub(crate) fn identity(&self) -> (u64, &str, bool, Option<Duration>) {
        (self.shape.fingerprint, &self.shape.name, self.shape.has_adds, self.shape.time_to_live)
    }

    pub(crate) fn prefix(&self) -> &[u8] {
        &self.shape.prefix
    }

    /// Encodes the table kind for storing. The first byte is 1 for a table with adds, and otherwise 0. If the table has
    /// a time to live, its seconds follow as a `u64` and its nanoseconds as a `u32`, both big-endian.
    pub(crate) fn encode_kind(&self) -> Vec<u8> {
        let mut kind = vec![u8::from(self.shape.has_adds)];
        if let Some(time) = self.shape.time_to_live {
            kind.extend_from_slice(&time.as_secs().to_be_bytes());
            kind.extend_from_slice(&time.subsec_nanos().to_be_bytes());
        }
        kind
    }

    /// Returns the table of the same name and generation with the kind that [`Table::encode_kind`] has encoded.
    pub(crate) fn with_stored_kind(&self, kind: &[u8]) -> Result<Table, StoreError> {
        let plain = self.without_kind();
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

    /// The table of the same name and generation, without adds or a time to live.
    pub(crate) fn without_kind(&self) -> Table {
        Table::new(&self.shape.name).in_generation(self.shape.generation)
    }

    /// Describes the table kind in words that can end a sentence about the table, such as "with adds".
    pub fn kind(&self) -> String {
        match self.shape.time_to_live {
            Some(time) => format!("with a time to live of {time:?}"),
            None if self.shape.has_adds => "with adds".to_owned(),
            None => "without adds or a time to live".to_owned(),
        }
    }

    /// Whether the table's values are [counters](Table::with_adds).
    pub fn is_counters(&self) -> bool {
        self.shape.has_adds
    }

    /// The [time to live](Table::with_time_to_live) of the table's values, or `None` if they never expire.
    pub fn time_to_live(&self) -> Option<Duration> {
        self.shape.time_to_live
    }

    /// Whether the table has a time to live.
    pub(crate) fn expires(&self) -> bool {
        self.shape.time_to_live.is_some()
    }

    /// The lowest write pointer whose values have not expired at `now`, or 0 if the table has no time to live.
    pub(crate) fn oldest_unexpired(&self, now: WritePointer) -> WritePointer {
        self.shape.time_to_live.map_or(WritePointer(0), |time| WritePointer(now.0.saturating_sub(pointers_in(time))))
    }

    /// The last time at which a value is alive whose [life has started](super::envelope::start_of_life) at `start`, and
    /// which has this deadline of its own. `None` if it never expires.
    pub(crate) fn deadline_of(&self, start: WritePointer, own: Option<WritePointer>) -> Option<WritePointer> {
        let of_table = self.shape.time_to_live.map(|time| WritePointer(start.0.saturating_add(pointers_in(time))));
        of_table.into_iter().chain(own).min()
    }

    /// Whether `row` is the row of a key of this table.
    pub(crate) fn holds(&self, row: &[u8]) -> bool {
        row.starts_with(&self.shape.prefix)
    }

    /// The table's name.
    pub fn name(&self) -> &str {
        &self.shape.name
    }

    pub(crate) fn compare_names(&self, other: &Table) -> std::cmp::Ordering {
        self.name().cmp(other.name())
    }

    /// Decodes the key from a row of a store. Returns `None` if the row does not belong to this
    /// table.
    pub fn key_of(&self, row: &[u8]) -> Option<Vec<u8>> {
        let mut key = Vec::with_capacity(row.len().saturating_sub(self.shape.prefix.len()));
        self.decode_key(row, &mut key).then_some(key)
    }

    /// Replaces the contents of `key` with the key of a row. Returns false if the row is not one of this table.
    pub(crate) fn decode_key(&self, row: &[u8], key: &mut Vec<u8>) -> bool {
        key.clear();
        row.strip_prefix(&*self.shape.prefix).and_then(|rest| unescape_into(rest, key)).is_some_and(<[u8]>::is_empty)
    }

    /// Decodes the key from a row that lies within this table's range of rows. A row that cannot be decoded there is
    /// reported as corrupt.
    pub(crate) fn key(&self, row: &[u8]) -> Result<Vec<u8>, StoreError> {
        self.key_of(row).ok_or_else(|| corrupt(row))
    }

    /// Like [`Table::key`], but turns the row into the key, which saves a scan an allocation for each row.
    pub(crate) fn key_in_place(&self, mut row: Vec<u8>) -> Result<Vec<u8>, StoreError> {
        let escaped = row.strip_prefix(&*self.shape.prefix).and_then(|rest| rest.strip_suffix(&END));
        let is_valid = escaped.is_some_and(|escaped| {
            let mut after_zeros = escaped.split(|byte| *byte == 0).skip(1);
            after_zeros.all(|piece| piece.first() == Some(&ZERO[1]))
        });
        if !is_valid {
            return Err(corrupt(&row));
        }
        let mut from = self.shape.prefix.len();
        let mut key_len = 0;
        while from < row.len() - END.len() {
            let byte = row[from];
            row[key_len] = byte;
            key_len += 1;
            from += if byte == 0 { ZERO.len() } else { 1 };
        }
        row.truncate(key_len);
        Ok(row)
    }
}

/// The number of write pointers that stand for a span of time.
pub(crate) fn pointers_in(time: Duration) -> u64 {
    const _: () = assert!(POINTERS_PER_MS == 1_000_000, "a pointer stands for a nanosecond");
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Hashes an encoded row or key prefix into the change ID by which the sequencer detects conflicts. A key has the
/// same change ID in every generation, so that programs and operators can compute the ID from the table's name.
#[inline]
pub(crate) fn change_id(row: &[u8]) -> ChangeId {
    ChangeId::of(split_generation(row).1)
}

/// The bytes with which the rows of all keys of a table begin, in one generation.
#[derive(Clone, Copy)]
pub(crate) struct KeysPrefix<'a> {
    pub bytes: &'a [u8],
    generation_bytes: usize,
}

impl KeysPrefix<'_> {
    /// The prefix of a key's row. `None` for a reserved row, and for the row of a counter's add.
    pub fn of(row: &[u8]) -> Option<KeysPrefix<'_>> {
        let bytes = &row[..=table_end(row)?];
        let generation_bytes = row.len() - split_generation(row).1.len();
        (bytes.ends_with(&END) && !crate::store::is_reserved(row)).then_some(KeysPrefix { bytes, generation_bytes })
    }

    /// The [`change_id`] of a row with this prefix.
    #[inline]
    pub fn change_id(&self, row: &[u8]) -> ChangeId {
        ChangeId::of(&row[self.generation_bytes..])
    }
}

/// Returns the bound that sorts right after a key's row, and before the row of any other key. It serves as the excluded
/// end of a range that includes the key.
pub(crate) fn after(row: &[u8]) -> Vec<u8> {
    [&row[..row.len() - END.len()], &AFTER].concat()
}

/// Decodes a row into the name of its table and its key.
pub fn split(row: &[u8]) -> Result<(String, Vec<u8>), StoreError> {
    let corrupt = || corrupt(row);
    let (table, rest) = unescape(split_generation(row).1).ok_or_else(corrupt)?;
    let (key, rest) = unescape(rest).ok_or_else(corrupt)?;
    let table = String::from_utf8(table).map_err(|_| corrupt())?;
    if rest.is_empty() { Ok((table, key)) } else { Err(corrupt()) }
}

/// Whether [`split`] would succeed. This allocates nothing for a usual table's name.
pub(crate) fn is_well_formed(row: &[u8]) -> bool {
    let mut name = ShortRow::new();
    let key = unescape_with(split_generation(row).1, |piece| name.extend_from_slice_copy(piece));
    key.and_then(|key| unescape_with(key, |_| {})).is_some_and(<[u8]>::is_empty) && str::from_utf8(&name).is_ok()
}

fn corrupt(row: &[u8]) -> StoreError {
    StoreError::Corrupt { what: "row", bytes: row.to_vec() }
}

#[inline]
fn escape(mut bytes: &[u8], mut append: impl FnMut(&[u8])) {
    while may_have_zero(bytes)
        && let Some(zero) = bytes.iter().position(|byte| *byte == 0)
    {
        append(&bytes[..zero]);
        append(&ZERO);
        bytes = &bytes[zero + 1..];
    }
    append(bytes);
}

/// False only if no byte is zero. Most keys are text, and this passes over eight of their bytes at a time.
#[inline]
fn may_have_zero(bytes: &[u8]) -> bool {
    const LOW_BITS: u64 = 0x0101_0101_0101_0101;
    const HIGH_BITS: u64 = 0x8080_8080_8080_8080;
    let has_zero = |word: &[u8; 8]| {
        let word = u64::from_ne_bytes(*word);
        word.wrapping_sub(LOW_BITS) & !word & HIGH_BITS != 0
    };
    let (words, _) = bytes.as_chunks();
    words.iter().any(has_zero) || bytes.last_chunk().is_none_or(has_zero)
}

/// Decodes the escaped table name or key at the start of `row`. Returns the decoded bytes and the rest of the row after
/// their terminator, or `None` if the encoding is invalid.
fn unescape(row: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut bytes = Vec::with_capacity(row.len());
    let rest = unescape_into(row, &mut bytes)?;
    Some((bytes, rest))
}

/// Like [`unescape`], but appends the bytes to `bytes`, and returns only the rest of the row.
fn unescape_into<'r>(row: &'r [u8], bytes: &mut Vec<u8>) -> Option<&'r [u8]> {
    unescape_with(row, |piece| bytes.extend_from_slice(piece))
}

/// Like [`unescape_into`], but passes the bytes to `append`, piece by piece.
#[inline]
fn unescape_with(row: &[u8], mut append: impl FnMut(&[u8])) -> Option<&[u8]> {
    let mut rest = row;
    loop {
        let zero = rest.iter().position(|byte| *byte == 0)?;
        append(&rest[..zero]);
        match rest.get(zero..zero + 2)? {
            [0, 0xff] => append(&[0]),
            [0, 0x01] => return Some(&rest[zero + 2..]),
            _ => return None,
        }
        rest = &rest[zero + 2..];
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use super::*;

    /// All strings of up to four bytes that consist of the byte values that matter to escaping, in sorted order.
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
        // Nearly all of these strings are corrupt as the rest of a row.
        let arbitrary = keys.iter().map(|rest| [table.prefix(), &rest[..]].concat());
        for row in rows.into_iter().chain(arbitrary) {
            assert_eq!(table.key_in_place(row.clone()).ok(), table.key_of(&row), "{row:?}");
        }
    }

    #[test]
    fn zero_is_escaped_at_every_place_of_a_long_key() {
        let table = Table::new("t");
        for len in 1..28 {
            for place in 0..len {
                let mut key = vec![0x81; len];
                key[place] = 0;
                assert_eq!(table.key_of(&table.row(&key).unwrap()), Some(key));
            }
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
                    // Stores append a version to the row, which must not move the row into or out of the range.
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
