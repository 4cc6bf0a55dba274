//! A row together with its use of counters. `FORMAT.md` specifies the field `counters`.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::full_row::FullRow;
use crate::row::{CounterUse, Row};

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

impl From<CounterRow> for FullRow {
    fn from(CounterRow { row, counters }: CounterRow) -> FullRow {
        FullRow { row, counters, ..FullRow::default() }
    }
}

impl<'de> Deserialize<'de> for CounterRow {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<CounterRow, D::Error> {
        let FullRow { row, counters, scans, range_deletes, clears, expiries, .. } = FullRow::deserialize(deserializer)?;
        if !(scans.is_empty() && range_deletes.is_empty() && clears.is_empty() && expiries.is_empty()) {
            return Err(D::Error::custom("the row has ranges or expiries: read it as a `FullRow`"));
        }
        Ok(CounterRow { row, counters })
    }
}
