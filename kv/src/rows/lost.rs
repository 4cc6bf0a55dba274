//! Names a range of rows that damage has cost, by tables and keys.

use std::fmt;

use seriatim_core::text::{quote, quote_key};

use super::row::split;
use crate::rows::counter::rows::key_row;
use crate::store::partitions::LostRange;

/// A range of keys in which damage to the embedded store's files has cost rows. Most keys of the range may be intact.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct LostKeys {
    /// The table and the key before which no key is affected. `None` if the range begins with the first table.
    pub first: Option<(String, Vec<u8>)>,
    /// The table and the key after which no key is affected. `None` if the range ends with the last table.
    pub last: Option<(String, Vec<u8>)>,
    /// False if only earlier values are lost, which a new transaction does not need.
    pub has_current_values: bool,
}

impl LostKeys {
    pub(crate) fn of(range: &LostRange) -> LostKeys {
        let key_of = |row: &Vec<u8>| split(key_row(row).as_deref().unwrap_or(row)).ok();
        let [first, last] = [&range.first, &range.last].map(|row| row.as_ref().and_then(key_of));
        LostKeys { first, last, has_current_values: range.has_newest_versions }
    }
}

impl fmt::Display for LostKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = |(table, key): &(String, Vec<u8>)| format!("key {} of table {}", quote_key(key), quote(table));
        f.write_str(if self.has_current_values { "rows" } else { "earlier values of rows" })?;
        match (&self.first, &self.last) {
            (Some((table, first)), Some(last)) if *table == last.0 => {
                write!(f, " from key {} to {}", quote_key(first), named(last))
            }
            (Some(first), Some(last)) => write!(f, " from {} to {}", named(first), named(last)),
            (Some(first), None) => write!(f, " from {} on", named(first)),
            (None, Some(last)) => write!(f, " up to {}", named(last)),
            (None, None) => f.write_str(" of any table"),
        }
    }
}
