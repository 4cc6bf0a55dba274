//! The owners of tables. A consumer that may empty a table to rebuild it *owns* that table, and only the owner's
//! transactions may write to the table. A rebuild therefore cannot remove the rows of another program.
//!
//! ```text
//! FF×8 'b' escaped(table) 00 01      the name of the consumer, or nothing once the consumer is removed
//! ```
//!
//! The row stays for ever. If the row were removed, the rebuild of a partition from an old backup could bring the owner back.
//!
//! A transaction belongs to a consumer if it writes that consumer's record. Each commit looks up the owners of its
//! tables at its snapshot, normally in the mirror, which keeps the owners together with the generations. The commit that
//! gives a table an owner marks the same change IDs as a drop (`generations.rs`). So a writer whose snapshot has no owner
//! either commits before that commit, or is refused.
//!
//! The price is that an operator cannot repair such a table by hand. The owner may write to no other table, because a
//! rebuild would repeat that write.

use std::sync::LazyLock;

use rustc_hash::FxHashMap;
use seriatim_core::text::quote;
use seriatim_core::{Snapshot, WritePointer};

use super::Replicator;
use super::io::Io;
use crate::error::Error;
use crate::rows::Buffer;
use crate::rows::counter::rows::is_in;
use crate::rows::internal::CONSUMERS;
use crate::rows::reserved;
use crate::rows::row::Table;
use crate::store::StoreError;

/// The byte that follows the reserved prefix in the row of a table's owner.
pub(crate) const TAG: u8 = b'b';
static OWNER_ROWS: LazyLock<Vec<u8>> = LazyLock::new(|| reserved::row(TAG, &[]));

/// The row that has the owner of the table with this name.
pub(crate) fn row_of(table: &str) -> Vec<u8> {
    reserved::row(TAG, Table::new(table).prefix())
}

pub(crate) fn is_row(row: &[u8]) -> bool {
    row.starts_with(&OWNER_ROWS)
}

/// If `row` is that of a table's owner, returns the table.
pub(crate) fn table_of(row: &[u8]) -> Result<Option<Table>, StoreError> {
    row.strip_prefix(&OWNER_ROWS[..]).map(Table::of_prefix).transpose()
}

fn decode(value: Option<&[u8]>) -> Result<Option<Box<str>>, StoreError> {
    let corrupt = |bytes: &[u8]| StoreError::Corrupt { what: "owner of a table", bytes: bytes.to_vec() };
    value
        .filter(|name| !name.is_empty())
        .map(|bytes| str::from_utf8(bytes).map(Box::from).map_err(|_| corrupt(bytes)))
        .transpose()
}

/// The error for a write to a table that the consumer `owner` owns.
pub(crate) fn refusal(table: &str, owner: &str) -> Error {
    Error::argument(format!(
        "table {} holds the effects of consumer {}, whose next rebuild would remove this write: write to another \
         table, or end the consumer with a client's remove_holder or `seriatim tables remove-consumer`",
        quote(table),
        quote(owner)
    ))
}

/// One version of the row of a table's owner.
#[derive(Clone)]
struct Ownership {
    writer: WritePointer,
    /// `None` if this version has ended the ownership.
    consumer: Option<Box<str>>,
}

/// The newest ownership of each table that has ever had an owner.
#[derive(Clone, Default)]
pub(crate) struct Owners {
    by_table: FxHashMap<Box<str>, Ownership>,
}

impl Owners {
    /// Enters a version of any reserved row. An older version than the known version changes nothing.
    pub fn enter(&mut self, row: &[u8], writer: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        let Some(table) = table_of(row)? else { return Ok(()) };
        if self.by_table.get(table.name()).is_none_or(|known| known.writer < writer) {
            self.by_table.insert(table.name().into(), Ownership { writer, consumer: decode(value)? });
        }
        Ok(())
    }

    /// The names of the tables that a consumer owns.
    pub fn tables_of<'a>(&'a self, consumer: &'a str) -> impl Iterator<Item = &'a str> {
        let owned = self.by_table.iter().filter(move |(_, newest)| newest.consumer.as_deref() == Some(consumer));
        owned.map(|(table, _)| &**table)
    }

    /// The owner of a table at a snapshot whose commits have all been entered. The outer `None` says that the snapshot
    /// is older than the table's newest ownership.
    fn at(&self, table: &str, snapshot: &Snapshot) -> Option<Option<&str>> {
        match self.by_table.get(table) {
            Some(newest) => snapshot.is_visible(newest.writer).then_some(newest.consumer.as_deref()),
            None => Some(None),
        }
    }
}

impl Replicator {
    /// Whether the mirror shows that none of these tables has an owner, at `snapshot` and at all later snapshots that the
    /// mirror covers.
    #[inline]
    pub(crate) fn are_unowned(&self, tables: &[Table], snapshot: &Snapshot) -> bool {
        let mirror = self.mirror();
        let Some(generations) = mirror.generations_covering(snapshot) else { return false };
        let owners = &generations.owners;
        owners.by_table.is_empty() || tables.iter().all(|table| owners.at(table.name(), snapshot) == Some(None))
    }

    /// Whether the mirror shows that a consumer owns a table.
    pub(crate) fn is_known_owner(&self, consumer: &str) -> bool {
        let mirror = self.mirror();
        mirror.generations.current().is_some_and(|current| current.owners.tables_of(consumer).next().is_some())
    }

    /// The consumer that owns a table at `snapshot`.
    pub(crate) async fn owner(
        &self,
        io: &impl Io,
        snapshot: &Snapshot,
        table: &str,
    ) -> Result<Option<Box<str>>, Error> {
        let in_memory = || {
            let mirror = self.mirror();
            let owner = mirror.generations_covering(snapshot)?.owners.at(table, snapshot)?;
            Some(owner.map(Box::from))
        };
        if let Some(owner) = in_memory() {
            return Ok(owner);
        }
        self.load_generations(io, snapshot).await?;
        if let Some(owner) = in_memory() {
            return Ok(owner);
        }
        let stored = self.reader(io, snapshot).newest_version(&row_of(table), snapshot.read_pointer).await?;
        Ok(decode(stored.and_then(|version| version.value).as_deref())?)
    }

    /// Fails if a transaction has written to a table that a consumer owns at `snapshot`, unless the transaction is the
    /// owner's. `tables` are the tables of `writes`, in their generations.
    pub(crate) async fn check_owners(
        &self,
        io: &impl Io,
        snapshot: &Snapshot,
        tables: &[Table],
        writes: &Buffer,
    ) -> Result<(), Error> {
        for table in tables {
            let Some(owner) = self.owner(io, snapshot, table.name()).await? else { continue };
            // A transaction that creates the table writes none of its rows.
            let writes_rows = writes.rows().any(|row| is_in(table, row));
            let is_of_owner = writes.contains(&Table::new(CONSUMERS).row(owner.as_bytes())?);
            if writes_rows && !is_of_owner {
                return Err(refusal(table.name(), &owner));
            }
        }
        Ok(())
    }
}
