//! What a transaction has read and written, which its commit declares.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use seriatim_core::ChangeId;

use crate::error::Error;
use crate::read::Buffer;
use crate::read::row::Table;
use crate::tx::predicate::Predicate;

/// The buffer limit of a transaction: 64 MiB of written keys, values and messages. A serializable transaction may also read 64
/// MiB of keys.
pub const TX_BYTES_MAX: usize = 64 << 20;

/// The read set of a serializable transaction, and the counters that any transaction depends on.
#[derive(Default)]
pub(crate) struct Reads {
    pub rows: BTreeSet<Vec<u8>>,
    pub ranges: BTreeMap<ChangeId, Predicate>,
    /// The rows of the counters whose concurrent adds are a conflict.
    pub adds: BTreeSet<Vec<u8>>,
    /// The ranges of counters that were read.
    pub counters: BTreeSet<(Vec<u8>, Vec<u8>)>,
    pub bytes: usize,
}

/// The writes, marks, reads and messages to commit.
#[derive(Default)]
pub(crate) struct Touched {
    pub writes: Buffer,
    pub marks: BTreeSet<ChangeId>,
    pub reads: Reads,
    /// The written tables that the database [needs](crate::db::backend::Mode::needs_table).
    pub tables: Vec<Table>,
    /// Topics and payloads.
    pub messages: Vec<(String, Vec<u8>)>,
}

impl Touched {
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.messages.is_empty()
    }
}

impl Reads {
    pub fn note_row(&mut self, row: &[u8]) -> Result<(), Error> {
        if !self.rows.contains(row) {
            self.reserve(row.len())?;
            self.rows.insert(row.to_vec());
        }
        Ok(())
    }

    pub fn check_adds(&mut self, row: &[u8]) -> Result<(), Error> {
        if !self.adds.contains(row) {
            self.reserve(row.len())?;
            self.adds.insert(row.to_vec());
        }
        Ok(())
    }

    pub fn note_counters(&mut self, rows: Range<Vec<u8>>) -> Result<(), Error> {
        let rows = (rows.start, rows.end);
        if !self.counters.contains(&rows) {
            self.reserve(rows.0.len() + rows.1.len())?;
            self.counters.insert(rows);
        }
        Ok(())
    }

    pub fn note_range(&mut self, predicate: Predicate) -> Result<(), Error> {
        let id = predicate.id()?;
        if !self.ranges.contains_key(&id) {
            self.reserve(predicate.prefix.len())?;
            self.ranges.insert(id, predicate);
        }
        Ok(())
    }

    fn reserve(&mut self, more: usize) -> Result<(), Error> {
        let bytes = self.bytes + more;
        if bytes > TX_BYTES_MAX {
            return Err(Error::TransactionTooLarge { bytes, max: TX_BYTES_MAX });
        }
        self.bytes = bytes;
        Ok(())
    }
}
