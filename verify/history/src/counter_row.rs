//! A row together with its use of counters. `FORMAT.md` specifies the field `counters`.

use std::borrow::Cow;
use std::fmt;

use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{DeserializeSeed, Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::number;
use crate::row::Row;

/// What one transaction did with one counter, in this order: read, set, add.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CounterUse {
    /// The counter's key.
    pub key: String,
    /// The value that a read returned, without the transaction's own changes. An absent counter is 0.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::signed")]
    pub read: Option<i64>,
    /// The value that a plain write gave it. A deletion gives 0.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::signed")]
    pub set: Option<i64>,
    /// The sum of the amounts added.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::signed")]
    pub add: Option<i64>,
}

/// A [`Row`] with the field `counters`, as one line of JSON. Without counters it is the same line as the row's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CounterRow {
    /// All other fields.
    #[serde(flatten)]
    pub row: Row,
    /// At most one entry for each key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub counters: Vec<CounterUse>,
}

impl From<Row> for CounterRow {
    fn from(row: Row) -> CounterRow {
        CounterRow { row, counters: Vec::new() }
    }
}

// Not derived: `flatten` would buffer every line, and accept unknown fields.
impl<'de> Deserialize<'de> for CounterRow {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<CounterRow, D::Error> {
        deserializer.deserialize_map(RowVisitor)
    }
}

struct RowVisitor;

impl<'de> Visitor<'de> for RowVisitor {
    type Value = CounterRow;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a history row")
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<CounterRow, A::Error> {
        let mut counters = None;
        let row = Row::deserialize(MapAccessDeserializer::new(OtherFields { fields, counters: &mut counters }))?;
        Ok(CounterRow { row, counters: counters.unwrap_or_default() })
    }
}

/// Passes on all fields but `counters`, which it keeps.
struct OtherFields<'a, A> {
    fields: A,
    counters: &'a mut Option<Vec<CounterUse>>,
}

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de, A: MapAccess<'de>> MapAccess<'de> for OtherFields<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        while let Some(Name(name)) = self.fields.next_key()? {
            if name != "counters" {
                return seed.deserialize(StrDeserializer::new(&name)).map(Some);
            }
            if self.counters.replace(self.fields.next_value()?).is_some() {
                return Err(A::Error::duplicate_field("counters"));
            }
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.fields.next_value_seed(seed)
    }
}
