//! The keys of a backup that are too long for the stores which are being filled.
//!
//! A backup of an embedded database may have longer keys than PostgreSQL takes. Such a key is only an obstacle if the
//! key still has a value at the backup's moment. So the loader passes over its rows, and fails at the end unless a later
//! commit has deleted the key, or has emptied or dropped its table.

use std::collections::BTreeSet;

use seriatim_core::text::{quote, quote_key};

use crate::replication::feed::entry::{Kind, Write};
use crate::replication::generations::ended_by;
use crate::rows::counter::rows::{is_in, key_row};
use crate::rows::row::split;
use crate::store::BoxError;

pub(super) struct OversizedKeys {
    row_bytes_max: usize,
    /// The rows of the keys that have a value which was passed over.
    with_value: BTreeSet<Vec<u8>>,
}

impl OversizedKeys {
    pub fn new(row_bytes_max: usize) -> OversizedKeys {
        OversizedKeys { row_bytes_max, with_value: BTreeSet::new() }
    }

    /// Takes note of the next write to the partitions, whether or not the write fits.
    pub fn note(&mut self, Write { kind, row, value, .. }: Write<'_>) {
        let is_too_long = row.len() > self.row_bytes_max;
        // A fold changes no counter's value.
        if (!is_too_long && self.with_value.is_empty()) || matches!(kind, Kind::Fold(_)) {
            return;
        }
        let is_delete = value.is_none_or(|value| value.is_empty() && kind == Kind::Counter);
        if let Some(ended) = ended_by(row, is_delete) {
            self.with_value.retain(|row| !is_in(&ended, row));
        } else if is_delete {
            self.with_value.remove(row);
        } else if is_too_long {
            self.with_value.insert(key_row(row).unwrap_or_else(|| row.to_vec()));
        }
    }

    /// Fails if a value has been left out.
    pub fn check(&self) -> Result<(), BoxError> {
        let Some(row) = self.with_value.first() else { return Ok(()) };
        let (table, key) = split(row)?;
        let (table, key) = (quote(table), quote_key(&key));
        Err(format!(
            "key {key} of table {table} is too long for these stores: choose a moment without that key, or restore to a \
             directory alone, delete the key there, and restore a backup of that directory"
        )
        .into())
    }
}
