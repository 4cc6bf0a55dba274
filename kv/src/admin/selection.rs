//! The tables and keys to which an operator limits an export, or the rows that are taken from a backup.

use std::collections::BTreeSet;
use std::ops::{Bound, Range};

use crate::rows::counter::rows::key_row;
use crate::rows::key_range::end_of_prefix;
use crate::rows::row;

/// The start and the end of a range of keys.
pub type Bounds = (Bound<Vec<u8>>, Bound<Vec<u8>>);

/// Some keys in each of some tables. The default selects everything.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The names of the tables. If there is none, all tables are selected.
    pub tables: Vec<String>,
    /// The keys that are selected in each of these tables.
    pub keys: Keys,
}

/// The selected keys of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Keys {
    /// Every key.
    #[default]
    All,
    /// The keys that start with these bytes.
    Prefix(Vec<u8>),
    /// The keys in this range, such as those of a tuple prefix.
    Range(Range<Vec<u8>>),
    /// Exactly these keys.
    Listed(BTreeSet<Vec<u8>>),
}

impl Keys {
    /// The ranges that hold exactly these keys, in ascending order.
    pub fn ranges(&self) -> Vec<Bounds> {
        match self {
            Keys::All => vec![(Bound::Unbounded, Bound::Unbounded)],
            Keys::Prefix(prefix) => {
                let end = end_of_prefix(prefix).map_or(Bound::Unbounded, Bound::Excluded);
                vec![(Bound::Included(prefix.clone()), end)]
            }
            Keys::Range(range) => vec![(Bound::Included(range.start.clone()), Bound::Excluded(range.end.clone()))],
            Keys::Listed(keys) => {
                keys.iter().map(|key| (Bound::Included(key.clone()), Bound::Included(key.clone()))).collect()
            }
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        match self {
            Keys::All => true,
            Keys::Prefix(prefix) => key.starts_with(prefix),
            Keys::Range(range) => (&range.start[..]..&range.end[..]).contains(&key),
            Keys::Listed(keys) => keys.contains(key),
        }
    }
}

impl Selection {
    /// Whether the table of this name is selected.
    pub fn has_table(&self, name: &str) -> bool {
        self.tables.is_empty() || self.tables.iter().any(|table| table == name)
    }

    /// Whether a row is that of a selected key, or of an add to a selected counter.
    pub(crate) fn has_row(&self, row: &[u8]) -> bool {
        if self.tables.is_empty() && self.keys == Keys::All {
            return true;
        }
        let counter = key_row(row);
        let decoded = row::split(counter.as_deref().unwrap_or(row));
        decoded.is_ok_and(|(table, key)| self.has_table(&table) && self.keys.contains(&key))
    }
}
