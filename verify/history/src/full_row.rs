//! A row with every field of the format. [`Row`] and [`CounterRow`] have only some fields, and cannot gain more without
//! breaking the programs that construct them.

use std::borrow::Cow;
use std::fmt;

use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{DeserializeSeed, Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::number::{self, Number};
use crate::row::{CounterUse, Read, Row};

/// One transaction with every field of `FORMAT.md`, as one line of JSON. Start with `FullRow::from(row)`, and then set
/// the further fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct FullRow {
    /// The identity and the outcome of the transaction, and its reads and writes of single keys.
    #[serde(flatten)]
    pub row: Row,
    /// At most one entry for each key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub counters: Vec<CounterUse>,
    /// The reads of ranges.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scans: Vec<Scan>,
    /// The deletions of ranges, in order. They precede the transaction's writes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub range_deletes: Vec<RangeDelete>,
    /// The ranges that the commit empties at once, such as all keys of a dropped table. The row then has no other reads
    /// or writes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub clears: Vec<KeyRange>,
    /// The deadlines of the written values that expire.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub expiries: Vec<Expiry>,
    /// The time by which values expire for the transaction, if that is not its write pointer. For a row without a write
    /// pointer it is the earliest possible time, if that is not its read pointer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<u64>,
    /// The number of the commit to which the transaction has lost a conflict, if the store reports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_to: Option<u64>,
}

/// A range of keys, which are ordered by their UTF-8 bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyRange {
    /// The lowest key of the range. Default: the empty key.
    #[serde(default)]
    pub from: String,
    /// The lowest key above the range. Default: the range has no end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// One read of a range of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scan {
    /// The range that was requested.
    pub range: KeyRange,
    /// True if descending order was requested.
    #[serde(default)]
    pub reverse: bool,
    /// True if the scan stopped at a limit, so that the range may have more keys after the last entry.
    #[serde(default)]
    pub limited: bool,
    /// The entries, in the order in which the scan returned them. Each needs a `writer`.
    #[serde(default)]
    pub entries: Vec<Read>,
}

/// The deletion of those keys of a range that the transaction's snapshot has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RangeDelete {
    /// The range that was requested.
    pub range: KeyRange,
    /// The number of deleted keys, if the store reports it.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::optional")]
    pub count: Option<u64>,
}

/// The end of a written value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Expiry {
    /// The key, which the row must have written.
    pub key: String,
    /// The latest time of a transaction that still reads the value.
    #[serde(deserialize_with = "number::required")]
    pub deadline: u64,
}

impl From<Row> for FullRow {
    fn from(row: Row) -> FullRow {
        FullRow { row, ..FullRow::default() }
    }
}

// Not derived: `flatten` would buffer every line, and accept unknown fields.
impl<'de> Deserialize<'de> for FullRow {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<FullRow, D::Error> {
        deserializer.deserialize_map(RowVisitor)
    }
}

struct RowVisitor;

impl<'de> Visitor<'de> for RowVisitor {
    type Value = FullRow;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a history row")
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<FullRow, A::Error> {
        let mut further = FurtherFields::default();
        let row = Row::deserialize(MapAccessDeserializer::new(RowFields { fields, further: &mut further }))?;
        Ok(FullRow {
            row,
            counters: further.counters.unwrap_or_default(),
            scans: further.scans.unwrap_or_default(),
            range_deletes: further.range_deletes.unwrap_or_default(),
            clears: further.clears.unwrap_or_default(),
            expiries: further.expiries.unwrap_or_default(),
            time: further.time.flatten().map(|time| time.0),
            lost_to: further.lost_to.flatten().map(|csn| csn.0),
        })
    }
}

/// The fields that a [`Row`] lacks, as far as the line has had them.
#[derive(Default)]
struct FurtherFields {
    counters: Option<Vec<CounterUse>>,
    scans: Option<Vec<Scan>>,
    range_deletes: Option<Vec<RangeDelete>>,
    clears: Option<Vec<KeyRange>>,
    expiries: Option<Vec<Expiry>>,
    time: Option<Option<Number>>,
    lost_to: Option<Option<Number>>,
}

/// Passes on the fields of a [`Row`], and keeps the further fields.
struct RowFields<'a, A> {
    fields: A,
    further: &'a mut FurtherFields,
}

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de, A: MapAccess<'de>> MapAccess<'de> for RowFields<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        let RowFields { fields, further } = self;
        while let Some(Name(name)) = fields.next_key()? {
            match &*name {
                "counters" => keep(fields, "counters", &mut further.counters)?,
                "scans" => keep(fields, "scans", &mut further.scans)?,
                "range_deletes" => keep(fields, "range_deletes", &mut further.range_deletes)?,
                "clears" => keep(fields, "clears", &mut further.clears)?,
                "expiries" => keep(fields, "expiries", &mut further.expiries)?,
                "time" => keep(fields, "time", &mut further.time)?,
                "lost_to" => keep(fields, "lost_to", &mut further.lost_to)?,
                _ => return seed.deserialize(StrDeserializer::new(&name)).map(Some),
            }
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.fields.next_value_seed(seed)
    }
}

/// Reads the value of the field `name` into `place`.
fn keep<'de, A: MapAccess<'de>, T: Deserialize<'de>>(
    fields: &mut A,
    name: &'static str,
    place: &mut Option<T>,
) -> Result<(), A::Error> {
    match place.replace(fields.next_value()?) {
        Some(_) => Err(A::Error::duplicate_field(name)),
        None => Ok(()),
    }
}
