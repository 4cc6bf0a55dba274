//! Turns the rows of an old format into the rows of a backup.
//!
//! Each format supplies the newest committed version of every stored row, and the *later* writes that its stores lack.
//! Those are kept in memory, and the stored rows stream past them, twice. The first pass finds the tables, and any
//! reason to refuse before something is written. The second pass hands the rows out, and must meet the same rows.
//!
//! Versions keep their write pointers, so times to live run on. The adds to a counter stay rows of their own, as in
//! any backup, and the new database sums them up in the background. So no pass needs the rows in any order.

use std::collections::{BTreeMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use seriatim_core::feed::{FeedPosition, Timeline};
use seriatim_core::{CommitNumber, StoreName, WritePointer};
use seriatim_kv::backup::{BackupSource, EachEntry, EachRow, Extent};
use seriatim_kv::encodings::{
    EXPIRY, in_generation, is_internal_table, key_row, seal, search, split, split_generation,
};
use seriatim_kv::replication::kind_write;
use seriatim_kv::{BoxError, Table, Version};
use seriatim_wire::SequencerId;

use crate::error::Error;
use crate::store::{RESERVED, reserved_rows};

/// The tags of the reserved rows with the kind of a table, and with the horizon of its counters.
pub(crate) const KIND: u8 = b't';
pub(crate) const HORIZON: u8 = b'f';
/// The tag of the reserved rows with the generation of a table that was emptied or dropped.
pub(crate) const GENERATION: u8 = b'c';
/// A version below that of every transaction.
pub(crate) const BEFORE_ALL: WritePointer = WritePointer(1);

/// Rows, each with one version.
pub(crate) type Versions = BTreeMap<Vec<u8>, Version>;
pub(crate) type EachStored<'a> = &'a mut dyn FnMut(&[u8], Version) -> Result<(), Error>;

/// The format in which a database was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A direct database, in its stores or in an older backup. Its rows need a new sequencer and a new feed.
    Direct,
    /// A logged database with a store in layout 1. Its rows fit its feed, so a rebuild can use them.
    FirstLayout,
    /// A logged database in an older backup.
    LoggedBackup,
}

/// The stored rows of the tables.
pub(crate) trait Stored {
    /// Calls `each` once for every row, with its newest committed version. That may be a tombstone.
    fn read(&self, each: EachStored<'_>) -> Result<(), Error>;
}

/// What the reader of a format has found.
pub(crate) struct Found {
    pub format: Format,
    pub database: u64,
    pub sequencer: SequencerId,
    pub partitions: usize,
    /// The position of the rows in the database's feed.
    pub position: FeedPosition,
    /// The database's time had reached this pointer.
    pub reached: WritePointer,
    pub stored: Box<dyn Stored>,
    /// The reserved rows that the new database takes over.
    pub reserved: Versions,
    /// The committed writes to tables that `stored` may lack.
    pub later: Versions,
    pub leftovers: Leftovers,
}

/// What a migration does not take along.
#[derive(Clone, Debug, Default)]
pub struct Leftovers {
    /// The old database's entry in its sequencer's registry, which keeps that sequencer from forgetting any invalid
    /// transaction once nothing cleans the old stores. For stores without identity records, all entries that may be it.
    pub registrations: Vec<StoreName>,
    /// The pending batches whose writes the rows include. The old sequencer still waits for them.
    pub batches: Vec<WritePointer>,
    /// The pending batches that have a part for a store of this name, which holds no rows of tables.
    pub foreign_batches: Vec<WritePointer>,
    /// The values in the stores that belong to no table.
    pub foreign_rows: u64,
    /// The tables that have adds, although they have no counters. No read counts those adds.
    pub tables_with_stray_adds: Vec<String>,
}

/// The size of a table.
#[derive(Clone, Copy, Debug, Default)]
pub struct TableSize {
    /// The rows with a value, expired or not. Each add to a counter is a row.
    pub rows: u64,
    /// Their keys and values.
    pub bytes: u64,
}

/// What the rows of a table need in order to be copied.
#[derive(Default)]
struct Rules {
    has_counters: bool,
    /// The adds up to this pointer count no more.
    horizon: WritePointer,
}

/// An old database that has been read once, and found fit to migrate.
pub struct OldDatabase {
    found: Found,
    rules: BTreeMap<String, Rules>,
    sizes: BTreeMap<String, TableSize>,
    /// A hash of all rows of the first pass.
    digest: u64,
}

/// A position that fits no feed, for rows to which no feed's entries may be applied.
pub(crate) fn position_of_its_own(csn: CommitNumber) -> FeedPosition {
    FeedPosition { timeline: Timeline(fastrand::u64(..)), csn }
}

/// Adds a version unless the row has a newer one. A repeated version replaces the first.
pub(crate) fn keep_newest(versions: &mut Versions, row: &[u8], version: Version) {
    if versions.get(row).is_none_or(|known| known.pointer <= version.pointer) {
        versions.insert(row.to_vec(), version);
    }
}

/// Whether a row holds a sum that a reader has left between the adds to a counter. No later reader needs it.
pub(crate) fn is_running_total(row: &[u8]) -> bool {
    row.last() == Some(&0) && key_row(row).is_some()
}

/// The name of a row's table, and whether the row is an add. `None` if the row belongs to no table.
pub(crate) fn table_of(row: &[u8]) -> Option<(String, bool)> {
    let counter = key_row(row);
    let (name, _) = split(counter.as_deref().unwrap_or(row)).ok()?;
    (name.len() <= seriatim_kv::TABLE_BYTES_MAX).then_some((name, counter.is_some()))
}

/// The bytes with which the rows of a table's keys begin.
fn prefix_of(table: &Table) -> Vec<u8> {
    kind_write(table).0.split_off(RESERVED.len() + 1)
}

impl Found {
    /// Calls `each` with the newest version of every row, stored or later. Returns a hash of them all.
    fn read(&self, each: EachStored<'_>) -> Result<u64, Error> {
        let mut digest = DefaultHasher::new();
        let has_generations = self.reserved.range(reserved_rows(GENERATION)).next().is_some();
        let mut pass_on = |row: &[u8], version: Version| {
            if has_generations && self.is_cleared(row) {
                return Ok(());
            }
            (row, version.pointer.0, &version.value).hash(&mut digest);
            each(row, version)
        };
        let mut outdated = HashSet::new();
        self.stored.read(&mut |row, version| match self.later.get_key_value(row) {
            _ if is_running_total(row) => Ok(()),
            Some((_, later)) if later.pointer >= version.pointer => Ok(()),
            later => {
                outdated.extend(later.map(|(row, _)| row));
                pass_on(row, version)
            }
        })?;
        for (row, version) in self.later.iter().filter(|(row, _)| !outdated.contains(row)) {
            pass_on(row, version.clone())?;
        }
        Ok(digest.finish())
    }

    /// The value of a table's reserved row with this tag.
    fn record(&self, tag: u8, table: &Table) -> Option<&[u8]> {
        self.reserved.get(&[reserved_rows(tag).start, prefix_of(table)].concat())?.value.as_deref()
    }

    fn generation(&self, name: &str) -> u64 {
        let record = self.record(GENERATION, &Table::new(name)).and_then(<[u8]>::first_chunk);
        record.map_or(0, |number| u64::from_be_bytes(*number))
    }

    /// Whether the row is from before its table was emptied or dropped.
    fn is_cleared(&self, row: &[u8]) -> bool {
        table_of(row).is_some_and(|(name, _)| split_generation(row).0 != self.generation(&name))
    }

    fn store_kind(&mut self, table: &Table) {
        let (row, value) = kind_write(table);
        self.reserved.entry(row).or_insert(Version { pointer: BEFORE_ALL, value });
    }

    /// Has the new database look through the tables with a time to live. Their values have no reminders, without
    /// which its feed would not report their expiry.
    fn ask_for_reminders(&mut self) {
        let kinds = self.reserved.range(reserved_rows(KIND));
        // Only a time to live makes a kind longer than a byte.
        let expiring = kinds.filter(|(_, kind)| kind.value.as_ref().is_some_and(|kind| kind.len() > 1));
        let prefixes = Vec::from_iter(expiring.map(|(row, _)| row[RESERVED.len() + 1..].to_vec()));
        for prefix in prefixes {
            let name = table_of(&[&prefix[..], &[0, 1]].concat()).map(|(name, _)| name);
            let Some(name) = name.filter(|name| !is_internal_table(name)) else { continue };
            let end = [&prefix[..prefix.len() - 1], &[2]].concat();
            let (row, value) = search(&Table::new(&name), prefix..end, BEFORE_ALL).expect("its key is short");
            keep_newest(&mut self.later, &row, Version { pointer: BEFORE_ALL, value: Some(value) });
            self.store_kind(&Table::new(EXPIRY));
        }
    }
}

impl OldDatabase {
    /// Makes the first pass.
    pub(crate) fn survey(mut found: Found, progress: &mut dyn FnMut(u64)) -> Result<OldDatabase, Error> {
        found.ask_for_reminders();
        let mut sizes = BTreeMap::<String, TableSize>::new();
        let mut newest_adds = BTreeMap::<String, WritePointer>::new();
        let mut reached = found.reached;
        let mut foreign_rows = 0;
        let mut rows = 0;
        let digest = found.read(&mut |row, Version { pointer, value }| {
            rows += 1;
            progress(rows);
            reached = reached.max(pointer);
            let Some((name, is_add)) = table_of(row) else {
                foreign_rows += u64::from(value.is_some());
                return Ok(());
            };
            if is_add {
                let newest = newest_adds.entry(name.clone()).or_default();
                *newest = pointer.max(*newest);
            }
            if let Some(value) = value {
                let size = sizes.entry(name).or_default();
                size.rows += 1;
                size.bytes += (row.len() + value.len()) as u64;
            }
            Ok(())
        })?;
        found.reached = found.reserved.values().map(|version| version.pointer).fold(reached, WritePointer::max);
        found.leftovers.foreign_rows = foreign_rows;
        let mut rules = BTreeMap::new();
        for (name, newest_add) in newest_adds {
            let table = in_generation(&Table::new(&name), found.generation(&name));
            // The first two releases stored no kinds.
            found.store_kind(&table.clone().with_adds());
            let has_counters = found.record(KIND, &table) == Some(&[1]);
            let horizon = found.record(HORIZON, &table).and_then(<[u8]>::first_chunk);
            let horizon = WritePointer(horizon.map_or(0, |bytes| u64::from_be_bytes(*bytes)));
            if !has_counters && newest_add > horizon {
                found.leftovers.tables_with_stray_adds.push(name.clone());
            }
            rules.insert(name, Rules { has_counters, horizon });
        }
        tracing::debug!("has checked {rows} rows");
        Ok(OldDatabase { found, rules, sizes, digest })
    }

    /// The format in which the database was found.
    pub fn format(&self) -> Format {
        self.found.format
    }

    /// The ID by which the clients of a table server have known the database.
    pub fn served_id(&self) -> SequencerId {
        SequencerId(self.found.sequencer.0 ^ u128::from(self.found.database))
    }

    /// The applications' tables that have a value, in the order of their names.
    pub fn tables(&self) -> impl Iterator<Item = (&str, TableSize)> {
        self.sizes.iter().filter(|(name, _)| !is_internal_table(name)).map(|(name, size)| (name.as_str(), *size))
    }

    /// What stays behind.
    pub fn leftovers(&self) -> &Leftovers {
        &self.found.leftovers
    }

    /// The value that a backup has for this version of a row, if it has the row.
    fn value_to_copy(&self, row: &[u8], Version { pointer, value }: Version) -> Option<Vec<u8>> {
        let (name, is_add) = table_of(row)?;
        let counters = self.rules.get(&name).filter(|rules| rules.has_counters);
        match value {
            _ if is_add => value.filter(|_| counters.is_some_and(|rules| pointer > rules.horizon)),
            // A backup has no tombstones, and this one may hide earlier adds. An empty value does the same.
            None => (counters.is_some() && pointer > BEFORE_ALL).then(Vec::new),
            // A direct database stores any bytes as they are, even those that look like a value with a deadline.
            Some(value) if self.found.format == Format::Direct => Some(seal(&value, None).into_owned()),
            value => value,
        }
    }
}

impl BackupSource for OldDatabase {
    fn extent(&self) -> Extent {
        let Found { database, partitions, position, reached, .. } = self.found;
        Extent { database, partitions, copied_at: position, end: position, newest: reached }
    }

    fn read_rows(&mut self, each: EachRow<'_>) -> Result<(), BoxError> {
        for (row, version) in self.found.reserved.iter().filter(|(_, version)| version.value.is_some()) {
            each(row, version)?;
        }
        let read = self.found.read(&mut |row, version| {
            let pointer = version.pointer;
            match self.value_to_copy(row, version) {
                None => Ok(()),
                value => each(row, &Version { pointer, value }).map_err(Error::Receiver),
            }
        });
        match read {
            Ok(digest) if digest == self.digest => Ok(()),
            Ok(_) => Err(Error::Changed.into()),
            Err(Error::Receiver(error)) => Err(error),
            Err(error) => Err(error.into()),
        }
    }

    fn read_entries(&mut self, _: EachEntry<'_>) -> Result<(), BoxError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Stored for Versions {
        fn read(&self, each: EachStored<'_>) -> Result<(), Error> {
            self.iter().try_for_each(|(row, version)| each(row, version.clone()))
        }
    }

    #[test]
    fn emptied_table_has_only_its_later_rows() {
        let table = Table::new("orders");
        let row = |generation| [&prefix_of(&in_generation(&table, generation))[..], b"key\0\x01"].concat();
        let version = |value: &[u8]| Version { pointer: WritePointer(7), value: Some(value.to_vec()) };
        let record = [reserved_rows(GENERATION).start, prefix_of(&table)].concat();
        assert!(crate::store::table_rows().contains(&row(2)));
        let found = Found {
            format: Format::FirstLayout,
            database: 1,
            sequencer: SequencerId(1),
            partitions: 1,
            position: position_of_its_own(CommitNumber(9)),
            reached: WritePointer(9),
            stored: Box::new(Versions::from_iter([0, 1, 2].map(|generation| (row(generation), version(b"value"))))),
            reserved: Versions::from([(record.clone(), version(&[0, 0, 0, 0, 0, 0, 0, 2, 0]))]),
            later: Versions::new(),
            leftovers: Leftovers::default(),
        };
        let mut rows = Vec::new();
        let mut collect = |row: &[u8], _: &Version| {
            rows.push(row.to_vec());
            Ok(())
        };
        OldDatabase::survey(found, &mut |_| {}).unwrap().read_rows(&mut collect).unwrap();
        assert_eq!(rows, [record, row(2)]);
    }
}
