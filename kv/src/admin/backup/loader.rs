//! Turns the rows and entries of a backup into the writes of a [`Draft`]. A restore and a rebuild both
//! fill their partitions in this way.
//!
//! **Versions.** Each version keeps its write pointer. A draft has no readers, so an ordinary put *overwrites* the
//! row's earlier value at once, and only the last put of a row in one batch is sent. A delete overwrites too, if its
//! table has always been plain. In other tables, the tombstone may be needed to hide an add (`applier/steps.rs`). All
//! other writes become versions, and are listed in garbage records as an applier lists them. So the ordinary collection
//! later folds the counters, and removes what is deleted or has expired.
//!
//! A filled partition therefore serves only snapshots that see all loaded commits. If older snapshots exist, the
//! caller must give the partition a header whose bound is at least [`Loader::newest`].

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::ops::Range;

use foldhash::{HashMap, HashMapExt};
use seriatim_core::{CommitNumber, WritePointer};

use super::oversized::OversizedKeys;
use crate::driver::io::Blocking;
use crate::error::Error;
use crate::replication::Settings;
use crate::replication::draft::{Draft, Writes};
use crate::replication::feed::entry::{Decoded, Kind, Write};
use crate::replication::garbage::{Encoded, Garbage};
use crate::replication::generations::ended_by;
use crate::replication::io::Io;
use crate::replication::setup::manifest::Manifest;
use crate::replication::setup::source::BackupSource;
use crate::rows::counter::horizon::Horizon;
use crate::rows::counter::rows::is_beside;
use crate::rows::kinds;
use crate::rows::ready;
use crate::rows::reserved;
use crate::rows::row::{Table, table_end};
use crate::store::partitions::{Partition, Position, Put};
use crate::store::{BoxError, Version, is_reserved};

/// A batch ends at either size. With the default number of partitions, a batch then needs only a few rounds of steps.
const BATCH_WRITES: usize = 16 << 10;
const BATCH_BYTES: usize = 8 << 20;

/// The feed that the filled partitions will follow. It decides which commit numbers the garbage records carry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Follows {
    /// A new feed. All that is loaded counts as written before the first entry of that feed.
    NewFeed,
    /// The feed from which the loaded entries come, so they keep their commit numbers.
    SameFeed,
}

/// How much of a [`BackupSource`] has been read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Loaded {
    /// The rows of the copy, whether or not they were wanted.
    pub rows: u64,
    /// The entries after the copy.
    pub entries: u64,
    /// The last commit that the rows and entries include.
    pub position: CommitNumber,
    /// The greatest write pointer in the rows and entries. It is set only at the end.
    pub newest: WritePointer,
}

/// The size of the batch that is being read from a source.
#[derive(Default)]
struct BatchSize {
    writes: usize,
    bytes: usize,
}

impl BatchSize {
    /// Counts further writes. If they fill the batch, returns true and begins to count the next batch.
    fn fills_with(&mut self, writes: usize, bytes: usize) -> bool {
        self.writes += writes;
        self.bytes += bytes;
        let is_full = self.writes >= BATCH_WRITES || self.bytes >= BATCH_BYTES;
        if is_full {
            *self = BatchSize::default();
        }
        is_full
    }
}

/// What the reserved rows have told about a table so far.
struct KnownTable {
    /// The table with its newest kind.
    table: Table,
    /// Whether the table has had no other kind than plain, and has no horizon.
    is_always_plain: bool,
}

/// A write on its way to a partition.
#[derive(Clone, Copy)]
struct Pending<'a> {
    write: Write<'a>,
    /// The transaction that made the write, and the commit number for the write's garbage record.
    writer: WritePointer,
    csn: CommitNumber,
    form: Form,
}

/// How a write is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// The write replaces the row's newest version.
    Overwrite,
    /// The write is its row's only version, and leaves no work for garbage collection.
    OnlyVersion,
    /// The write adds a version, which a garbage record lists.
    ListedVersion,
}

/// The changes of one step.
#[derive(Default)]
struct Changes<'a> {
    puts: Vec<Put<'a>>,
    overwrites: Vec<Put<'a>>,
    records: Vec<Encoded>,
}

/// One attempt to fill some or all partitions of a database. The rows of other partitions are passed over.
pub(crate) struct Loader {
    pub manifest: Manifest,
    pub draft: Draft,
    /// The draft's partitions.
    partitions: BTreeSet<Partition>,
    follows: Follows,
    /// The tables by their prefixes.
    tables: BTreeMap<Vec<u8>, KnownTable>,
    newest: WritePointer,
}

/// The partitions to which a row is written. A reserved row, such as the record of a table's kind, goes to all
/// partitions. Any other row goes to one partition.
pub(crate) fn partitions_for(manifest: &Manifest, row: &[u8]) -> Range<Partition> {
    if is_reserved(row) {
        return 0..manifest.places.len() as Partition;
    }
    let partition = manifest.partition_of(row);
    partition..partition + 1
}

/// Drops each overwrite that a later overwrite of its row replaces. The overwrites of a row that also gets a version
/// become versions, so that the order of the remaining writes does not matter.
fn keep_last_overwrites(writes: Vec<Pending<'_>>) -> Vec<Pending<'_>> {
    // For each row, the index of its last write, or `None` if the row gets a version.
    let mut last_overwrites = HashMap::<&[u8], Option<usize>>::with_capacity(writes.len());
    for (index, pending) in writes.iter().enumerate() {
        let last = last_overwrites.entry(pending.write.row).or_insert(Some(index));
        *last = (last.is_some() && pending.form == Form::Overwrite).then_some(index);
    }
    let mut kept = Vec::with_capacity(last_overwrites.len());
    for (index, pending) in writes.iter().enumerate() {
        match last_overwrites[pending.write.row] {
            Some(last) if last == index => kept.push(*pending),
            Some(_) => {}
            None => kept.push(Pending { form: Form::ListedVersion, ..*pending }),
        }
    }
    kept
}

impl Loader {
    /// A loader for the partitions of `draft`.
    pub fn new(manifest: Manifest, draft: Draft, follows: Follows) -> Loader {
        let partitions = draft.targets().iter().map(|target| target.partition).collect();
        Loader { manifest, draft, partitions, follows, tables: BTreeMap::new(), newest: WritePointer(0) }
    }

    /// The greatest write pointer of the rows and entries that this loader was given, for whichever partition.
    pub fn newest(&self) -> WritePointer {
        self.newest
    }

    /// Writes the copy of `source`, and then its entries, in batches of a limited size. Only the reserved rows and the
    /// rows for which `is_wanted` returns true are written. `progress` is called after each batch, and can end the
    /// loading with an error.
    pub fn load_source(
        &mut self,
        io: &Blocking,
        source: &mut dyn BackupSource,
        is_wanted: &dyn Fn(&[u8]) -> bool,
        progress: &mut dyn FnMut(&Loaded) -> Result<(), BoxError>,
    ) -> Result<Loaded, BoxError> {
        let mut loaded = Loaded { position: source.extent().copied_at.csn, ..Loaded::default() };
        let mut row_bytes_max = usize::MAX;
        for target in self.draft.targets() {
            row_bytes_max = row_bytes_max.min(io.store(target.store).map_err(Error::from)?.driver().row_bytes_max());
        }
        let mut oversized = OversizedKeys::new(row_bytes_max);
        let is_loaded = |row: &[u8]| row.len() <= row_bytes_max && is_wanted(row);
        let mut rows = Vec::new();
        let mut batch = BatchSize::default();
        source.read_rows(&mut |row, version| {
            loaded.rows += 1;
            self.newest = self.newest.max(version.pointer);
            if is_reserved(row) || (self.partitions.contains(&self.manifest.partition_of(row)) && is_wanted(row)) {
                let value = version.value.as_deref();
                self.learn(row, value)?;
                let is_counter = self.table_of(row).is_some_and(|known| known.table.is_counters());
                let kind = if is_counter { Kind::Counter } else { Kind::Plain };
                oversized.note(Write { kind, row, version: version.pointer, value, partition: None });
                if row.len() <= row_bytes_max {
                    rows.push((row.to_vec(), version.clone()));
                }
            }
            if batch.fills_with(1, row.len() + version.value.as_ref().map_or(0, Vec::len)) {
                ready(self.load_rows(io, &take(&mut rows)))?;
                progress(&loaded)?;
            }
            Ok(())
        })?;
        ready(self.load_rows(io, &take(&mut rows)))?;
        let mut entries = Vec::new();
        source.read_entries(&mut |piece| {
            loaded.entries += 1;
            loaded.position = piece.csn;
            let entry = Decoded::new(&self.manifest, piece.csn, piece.tx, &piece.bytes)?;
            let is_full = batch.fills_with(entry.write_count().max(1), entry.written_bytes());
            for write in entry.writes() {
                if write.partition.is_none_or(|number| self.partitions.contains(&number) && is_wanted(write.row)) {
                    oversized.note(write);
                }
            }
            entries.push(entry);
            if is_full {
                ready(self.load_entries(io, &take(&mut entries), &is_loaded))?;
                progress(&loaded)?;
            }
            Ok(())
        })?;
        ready(self.load_entries(io, &entries, &is_loaded))?;
        oversized.check()?;
        Ok(Loaded { newest: self.newest, ..loaded })
    }

    /// Writes the next rows of a copy, each with its only version. The reserved rows of a table must come before the
    /// table's other rows, because the table's kind tells which rows garbage collection must learn of.
    pub async fn load_rows(&mut self, io: &impl Io, versions: &[(Vec<u8>, Version)]) -> Result<(), Error> {
        let mut writes = BTreeMap::<Partition, Vec<Pending<'_>>>::new();
        for (row, version) in versions {
            let value = version.value.as_deref();
            self.learn(row, value)?;
            self.newest = self.newest.max(version.pointer);
            let kind = match self.table_of(row) {
                Some(known) if known.table.expires() => Kind::Expiring,
                Some(known) if known.table.is_counters() => Kind::Counter,
                _ => Kind::Plain,
            };
            let is_deleted_counter = kind == Kind::Counter && value.is_some_and(<[u8]>::is_empty);
            let is_add = !is_reserved(row) && is_beside(row);
            let ends_generation = ended_by(row, value.is_none()).is_some();
            let needs_collection = kind == Kind::Expiring || is_deleted_counter || is_add || ends_generation;
            let write = Write { kind, row, version: version.pointer, value, partition: None };
            for &partition in self.partitions.range(partitions_for(&self.manifest, row)) {
                let form = if needs_collection {
                    Form::ListedVersion
                } else if !is_reserved(row) {
                    // An overwrite spares the store the search for an earlier version.
                    Form::Overwrite
                } else {
                    Form::OnlyVersion
                };
                let pending = Pending { write, writer: version.pointer, csn: CommitNumber(0), form };
                writes.entry(partition).or_default().push(pending);
            }
        }
        self.write(io, writes).await
    }

    /// Writes the next entries of the feed, which must follow the copy and the entries so far. Only the reserved rows
    /// and the rows for which `is_wanted` returns true are written.
    pub async fn load_entries(
        &mut self,
        io: &impl Io,
        entries: &[Decoded],
        is_wanted: &dyn Fn(&[u8]) -> bool,
    ) -> Result<(), Error> {
        let mut writes = BTreeMap::<Partition, Vec<Pending<'_>>>::new();
        for entry in entries {
            self.newest = self.newest.max(entry.tx);
            let csn = if self.follows == Follows::SameFeed { entry.csn } else { CommitNumber(0) };
            for write in entry.writes().filter(|write| write.partition.is_none()) {
                self.learn(write.row, write.value)?;
            }
            for write in entry.writes() {
                let partitions = match write.partition {
                    Some(partition) if is_wanted(write.row) => partition..partition + 1,
                    Some(_) => continue,
                    None => partitions_for(&self.manifest, write.row),
                };
                let needs_tombstone = || !self.table_of(write.row).is_some_and(|known| known.is_always_plain);
                let may_overwrite = write.is_ordinary() && (write.value.is_some() || !needs_tombstone());
                for &partition in self.partitions.range(partitions) {
                    let form = if may_overwrite { Form::Overwrite } else { Form::ListedVersion };
                    writes.entry(partition).or_default().push(Pending { write, writer: entry.tx, csn, form });
                }
            }
        }
        let writes = writes.into_iter().map(|(partition, writes)| (partition, keep_last_overwrites(writes)));
        self.write(io, writes.collect()).await
    }

    /// Takes note of a write, if it is that of a table's kind or horizon.
    fn learn(&mut self, row: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
        if !is_reserved(row) {
            return Ok(());
        }
        let kind_rows = reserved::row(kinds::TAG, &[]);
        let is_kind = row.starts_with(&kind_rows);
        if !is_kind && !Horizon::is_row(row) {
            return Ok(());
        }
        // In both rows, the table's prefix follows a tag of one byte.
        let prefix = &row[kind_rows.len()..];
        let plain = Table::of_prefix(prefix)?;
        let new = KnownTable { table: plain.clone(), is_always_plain: true };
        let known = self.tables.entry(prefix.to_vec()).or_insert(new);
        match value.filter(|_| is_kind) {
            Some(kind) => {
                known.table = plain.with_stored_kind(kind)?;
                known.is_always_plain &= known.table == plain;
            }
            None => known.is_always_plain = false,
        }
        Ok(())
    }

    /// The table of a key's row. `None` for an add, for a reserved row, and if the table has no stored kind.
    fn table_of(&self, row: &[u8]) -> Option<&KnownTable> {
        self.tables.get(&row[..=table_end(row)?])
    }

    /// Writes to all partitions in rounds. A round has one step for each partition that still has writes.
    async fn write(&mut self, io: &impl Io, writes: BTreeMap<Partition, Vec<Pending<'_>>>) -> Result<(), Error> {
        let mut unwritten = BTreeMap::from_iter(writes.iter().map(|(partition, writes)| (*partition, &writes[..])));
        while !unwritten.is_empty() {
            let mut round = BTreeMap::new();
            for (&partition, rest) in &mut unwritten {
                let position = self.draft.header(partition).position;
                round.insert(partition, take_step(position, rest));
            }
            let mut steps = Vec::with_capacity(round.len());
            for (&partition, Changes { puts, overwrites, records }) in &round {
                let puts = puts.iter().copied().chain(records.iter().map(Encoded::put)).collect();
                steps.push(Writes { partition, puts, overwrites: overwrites.clone() });
            }
            self.draft.write(io, steps).await?;
            unwritten.retain(|_, rest| !rest.is_empty());
        }
        Ok(())
    }
}

/// Takes as many writes from the start of `rest` as fill the next step of a partition that is at `position`.
fn take_step<'a>(position: Position, rest: &mut &[Pending<'a>]) -> Changes<'a> {
    let settings = Settings::default();
    let mut changes = Changes::default();
    let mut garbage = Garbage::default();
    let mut rows = 0;
    let mut bytes = 0;
    while rows < settings.step_rows
        && bytes < settings.step_bytes
        && let Some(&Pending { write, writer, csn, form }) = rest.split_off_first()
    {
        rows += 1;
        bytes += write.bytes();
        if form == Form::Overwrite {
            changes.overwrites.push(write.to_put());
        } else {
            changes.puts.push(write.to_put());
        }
        if form == Form::ListedVersion {
            garbage.list(&write, writer, csn);
        }
    }
    // No step of an applier ends at the start of the feed, so these records replace none of an applier's records.
    changes.records = garbage.encode(position, Position::default());
    changes
}
