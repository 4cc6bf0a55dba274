//! Reads the rows of a database from its stores alone, because its sequencer is lost.
//!
//! A store holds only committed versions, so the newest version of each row is right without a snapshot. And each
//! partition's header says which commits the partition has. What the stores cannot tell is whether later commits
//! existed. [`Remains::survey`] reads the headers, and [`Remains::read`] the rows. Neither writes to a store.
//!
//! Partitions get their commits one after the other, so a crash can leave them at different positions. They cannot be
//! taken back to a common position, because overwritten values are gone. The commits between the lowest and the highest
//! position may then be *partial*: some of their writes are there, and others are not.
//!
//! The rows of a store's partitions with the same position are read together, as a *group*. Each group is read with its
//! own copy of the tables' kinds and of the counters' horizons, which are right for exactly that position. The adds that a
//! partition has left out for a later fold come from their lists (`replication/garbage/left_out.rs`).

use std::collections::BTreeMap;

use seriatim_core::feed::Timeline;
use seriatim_core::{CommitNumber, Snapshot, StoreName, WritePointer};

use crate::admin::backup::EachRow;
#[cfg(feature = "_servers")]
pub use crate::db::moved_stores::FILE as MOVED_STORES_FILE;
use crate::error::Error;
use crate::error::Mismatch;
use crate::replication::Manifest;
use crate::replication::garbage::dependency;
use crate::replication::garbage::left_out::Unfolded;
use crate::replication::generations::{Generation, former_expiry};
use crate::replication::reads::pages::merge;
use crate::replication::{expiry, owners};
use crate::rows::catalog::{all_tables, is_current};
use crate::rows::counter::horizon::Horizon;
use crate::rows::internal::is_internal_table;
use crate::rows::kinds;
use crate::rows::reserved;
use crate::rows::row::Table;
use crate::rows::{Entry, NO_WRITES, Reader, Source, ready};
use crate::store::partitions::{Header, Order, Partition, Position, Query, Read, Store, StoreScan};
use crate::store::{AnyStore, BoxError, PAGE_BYTES_MAX, Page, PageLimits, StoreError, Version, Versions, is_reserved};

/// Why the stores cannot be salvaged as they are.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// No store has a manifest, or no store has a whole partition.
    #[error("the stores hold no rows of a database: check their addresses")]
    NoDatabase,
    /// A partition has changed since the survey.
    #[error(
        "store {store} is still being written to, so a sequencer is running: use `seriatim tables backup`, or stop the \
         table servers and repeat the command"
    )]
    InUse {
        /// The store of the partition.
        store: StoreName,
    },
    /// A store has failed.
    #[error("store {store}: {source}; start the store, or leave it out of the stores file to give up its rows")]
    Store {
        /// The name under which the store was passed.
        store: StoreName,
        /// The failure.
        source: Box<Error>,
    },
    /// The stores belong to different databases.
    #[error(transparent)]
    Mismatch(#[from] Box<Mismatch>),
}

/// A store with the database's manifest, under the name that the operator has given it.
type LoggedStore<'a> = (StoreName, &'a dyn Store);

/// A whole copy of a partition.
#[derive(Clone, Copy)]
struct Found {
    /// The index of the copy's store.
    store: usize,
    header: Header,
    /// The last commit of which the copy may have any effect.
    reached: CommitNumber,
}

/// What the stores have of a database.
pub struct Remains<'a> {
    stores: Vec<LoggedStore<'a>>,
    manifest: Manifest,
    /// For each partition, its most advanced whole copy.
    partitions: Vec<Option<Found>>,
}

/// The state of a partition that one of the stores has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    /// The number of the partition.
    pub partition: Partition,
    /// The store with the partition's most advanced copy.
    pub store: StoreName,
    /// The partition has all its writes of the commits up to this one.
    pub commit: CommitNumber,
}

fn failed(store: &StoreName, error: impl Into<Error>) -> SalvageError {
    SalvageError::Store { store: store.clone(), source: Box::new(error.into()) }
}

/// The manifest of the stores that have any, and these stores.
fn common_manifest(stores: &[(StoreName, AnyStore)]) -> Result<(Manifest, Vec<LoggedStore<'_>>), SalvageError> {
    let mut common: Option<Manifest> = None;
    let mut found = Vec::new();
    for (name, store) in stores {
        let store = &*store.0;
        let Some(bytes) = store.manifest().map_err(|error| failed(name, error))? else { continue };
        let (manifest, _) = Manifest::decode(name, &bytes).map_err(|error| failed(name, error))?;
        let expected = common.get_or_insert_with(|| manifest.clone()).identity.database;
        let stored = manifest.identity.database;
        if stored != expected {
            return Err(Box::new(Mismatch::Database { store: name.clone(), stored, expected }).into());
        }
        found.push((name.clone(), store));
    }
    Ok((common.ok_or(SalvageError::NoDatabase)?, found))
}

impl<'a> Remains<'a> {
    /// Looks for each partition in all of these stores, because only the lost sequencer knew where it had moved to.
    ///
    /// # Errors
    /// See [`SalvageError`].
    pub fn survey(stores: &'a [(StoreName, AnyStore)]) -> Result<Remains<'a>, SalvageError> {
        let (manifest, stores) = common_manifest(stores)?;
        let mut partitions: Vec<Option<Found>> = vec![None; manifest.places.len()];
        let numbers = 0..partitions.len() as Partition;
        let reads = Vec::from_iter(numbers.map(|partition| Read { partition, query: dependency::query() }));
        for (index, (name, store)) in stores.iter().enumerate() {
            let answers = store.read(&reads).map_err(|error| failed(name, error))?;
            for (best, answer) in partitions.iter_mut().zip(answers) {
                let Some(header) = answer.header.filter(|header| !header.is_draft()) else { continue };
                let Position { csn, writes } = header.position;
                let begun = CommitNumber(csn.0 + u64::from(writes > 0));
                let reached = begun.max(dependency::in_page(&answer.page).unwrap_or_default());
                if best.is_none_or(|best| best.header.position < header.position) {
                    *best = Some(Found { store: index, header, reached });
                }
            }
        }
        if partitions.iter().all(Option::is_none) {
            return Err(SalvageError::NoDatabase);
        }
        Ok(Remains { stores, manifest, partitions })
    }

    /// The ID of the database.
    pub fn database(&self) -> u64 {
        self.manifest.identity.database
    }

    /// The ID by which the clients of a table server knew the database, if the stores name their sequencer. Not a
    /// stable API.
    #[doc(hidden)]
    pub fn served_id(&self) -> Option<seriatim_wire::SequencerId> {
        self.manifest.identity.sequencer.map(|sequencer| crate::identity::served_id(sequencer, self.database()))
    }

    /// The number of the database's partitions, kept or not.
    pub fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    fn found(&self) -> impl Iterator<Item = (Partition, Found)> {
        (0..).zip(&self.partitions).filter_map(|(partition, found)| Some((partition, (*found)?)))
    }

    /// The partitions that the stores have.
    pub fn kept(&self) -> Vec<Kept> {
        let describe = |(partition, found): (Partition, Found)| Kept {
            partition,
            store: self.stores[found.store].0.clone(),
            commit: found.header.position.csn,
        };
        self.found().map(describe).collect()
    }

    /// The partitions that no store has.
    pub fn missing(&self) -> Vec<Partition> {
        (0..).zip(&self.partitions).filter(|(_, found)| found.is_none()).map(|(partition, _)| partition).collect()
    }

    /// The last commit that all kept partitions have.
    pub fn whole_to(&self) -> CommitNumber {
        self.found().map(|(_, found)| found.header.position.csn).min().unwrap_or_default()
    }

    /// The last commit of which any partition may have a write.
    pub fn reached(&self) -> CommitNumber {
        self.found().map(|(_, found)| found.reached).max().unwrap_or_default()
    }

    /// Whether a restore of the sequencer was under way in the stores, so that only some partitions have removed the
    /// commits that it has undone.
    pub fn is_half_undone(&self) -> bool {
        let timelines: Vec<Timeline> = self.found().map(|(_, found)| found.header.timeline).collect();
        timelines.iter().any(|timeline| *timeline != timelines[0])
            || self.found().any(|(_, found)| found.header.undoing.is_some())
    }

    /// The groups, from the highest position to the lowest.
    fn groups(&self) -> Vec<Group<'_>> {
        let mut groups: BTreeMap<(Position, u64, usize), Group<'_>> = BTreeMap::new();
        for (partition, Found { store, header, .. }) in self.found() {
            let (name, partitions) = self.stores[store].clone();
            let new = || Group { name, manifest: &self.manifest, store: partitions, partitions: Vec::new(), header };
            groups.entry((header.position, header.timeline.0, store)).or_insert_with(new).partitions.push(partition);
        }
        groups.into_values().rev().collect()
    }

    /// Calls `each` with the kind and the owner of every table, and then with every value. A counter comes as its sum, and a value
    /// with a time to live comes with its age, even if it has expired.
    ///
    /// # Errors
    /// [`SalvageError`], or the error of `each`.
    pub fn read(&self, each: EachRow<'_>) -> Result<(), BoxError> {
        let groups = self.groups();
        let mut kinds_of_groups = Vec::new();
        let mut newest_tables = BTreeMap::new();
        for group in &groups {
            let tables = group.tables().map_err(|error| group.explain(error))?;
            for table in &tables {
                if groups[0].has_generation_of(table)? {
                    newest_tables.entry(table.name().to_owned()).or_insert_with(|| table.without_generation());
                }
            }
            kinds_of_groups.push(tables);
        }
        for table in newest_tables.values() {
            each(&kinds::row_of(table), &Version { pointer: WritePointer(1), value: Some(table.encode_kind()) })?;
        }
        if let Some(newest) = groups.first() {
            for (row, owner) in newest.reserved_rows(owners::TAG).map_err(|error| newest.explain(error))? {
                each(&row, &Version { pointer: WritePointer(1), value: Some(owner) })?;
            }
            // A dropped table that had a time to live has no rows. It keeps its generation, which the note of the drop names.
            for (row, noted) in newest.reserved_rows(former_expiry::TAG).map_err(|error| newest.explain(error))? {
                let table = Table::of_prefix(&row[reserved::row(former_expiry::TAG, &[]).len()..])?;
                let Ok(generation) = noted.as_slice().try_into().map(u64::from_be_bytes) else { continue };
                if !newest_tables.contains_key(table.name())
                    && newest.has_generation_of(&table.in_generation(generation))?
                {
                    let record = Generation::encode(generation, true);
                    each(&Generation::row(&table), &Version { pointer: WritePointer(1), value: Some(record) })?;
                    each(&row, &Version { pointer: WritePointer(1), value: Some(noted) })?;
                }
            }
        }
        // The salvaged reminders may name another generation, and those of a lost partition are missing.
        if newest_tables.contains_key(expiry::INDEX.name()) {
            for table in newest_tables.values().filter(|table| !table.is_counters() && !is_internal_table(table.name()))
            {
                let (start, end) = table.rows(&..)?;
                let (row, search) = expiry::search(table, start..end, WritePointer(1))?;
                each(&row, &Version { pointer: WritePointer(1), value: Some(search) })?;
            }
        }
        for (group, tables) in groups.iter().zip(kinds_of_groups) {
            group.read(tables, &groups[0], each)?;
        }
        Ok(())
    }
}

/// The partitions of one store that have the same position.
struct Group<'a> {
    name: StoreName,
    manifest: &'a Manifest,
    store: &'a dyn Store,
    partitions: Vec<Partition>,
    /// The header of the first partition at the survey.
    header: Header,
}

/// The cause of a read's failure if a partition has changed since the survey.
#[derive(Debug, thiserror::Error)]
#[error("a partition has changed")]
struct Changed;

impl Group<'_> {
    fn explain(&self, error: Error) -> SalvageError {
        match &error {
            Error::Store(StoreError::Refused { source, .. }) if source.is::<Changed>() => {
                SalvageError::InUse { store: self.name.clone() }
            }
            _ => failed(&self.name, error),
        }
    }

    /// Fails unless the header that came with an answer is as it was at the survey.
    fn check(&self, answered: Option<Header>) -> Result<(), Error> {
        let is_unchanged =
            |header: Header| header.timeline == self.header.timeline && header.position == self.header.position;
        match answered.is_some_and(is_unchanged) {
            true => Ok(()),
            false => Err(StoreError::refused("read a partition", Changed).into()),
        }
    }

    fn ask(&self, partition: Partition, query: Query) -> Result<Page, Error> {
        let answer = self.store.read(&[Read { partition, query }])?.remove(0);
        self.check(answer.header)?;
        Ok(answer.page)
    }

    /// The tables that have a stored kind.
    fn tables(&self) -> Result<Vec<Table>, Error> {
        let prefix_start = reserved::row(kinds::TAG, &[]).len();
        let table_of =
            |(row, kind): (Vec<u8>, Vec<u8>)| Ok(Table::of_prefix(&row[prefix_start..])?.with_stored_kind(&kind)?);
        self.reserved_rows(kinds::TAG)?.into_iter().map(table_of).collect()
    }

    /// The reserved rows with this tag, each with its newest value.
    fn reserved_rows(&self, tag: u8) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, Error> {
        let end = reserved::row(tag + 1, &[]);
        let limits = PageLimits { versions: 1, ..PageLimits::default() };
        let mut values = BTreeMap::new();
        let mut next = Some(reserved::row(tag, &[]));
        while let Some(start) = next {
            let query = Query::Range { start, end: end.clone(), at_most: WritePointer::MAX, limits, share: None };
            let page = self.ask(self.partitions[0], query)?;
            for found in page.rows {
                if let Some(value) = found.versions.newest.into_iter().next().and_then(|version| version.value) {
                    values.insert(found.row, value);
                }
            }
            next = page.next;
        }
        Ok(values)
    }

    /// Whether `table` has the generation that is current at the group's position.
    fn has_generation_of(&self, table: &Table) -> Result<bool, SalvageError> {
        let snapshot = &Snapshot { read_pointer: WritePointer::MAX, ..Snapshot::default() };
        let reader = Reader {
            source: GroupSource { group: self, horizon: WritePointer(0), unfolded: &Unfolded::default() },
            snapshot,
        };
        ready(is_current(reader, table)).map_err(|error| self.explain(error))
    }

    /// Reads the group's values, without those of a table that the group `newest` shows as emptied or dropped since. The
    /// restored database has no old rows, so each of these tables starts there in its first generation.
    fn read(&self, stored: Vec<Table>, newest: &Group<'_>, each: EachRow<'_>) -> Result<(), BoxError> {
        let explain = |error| self.explain(error);
        let snapshot = &Snapshot { read_pointer: WritePointer::MAX, ..Snapshot::default() };
        let mut unfolded = Unfolded::default();
        for &partition in &self.partitions {
            unfolded.read(self.header.position.csn, |query| self.ask(partition, query)).map_err(explain)?;
        }
        let reader = |horizon| Reader { source: GroupSource { group: self, horizon, unfolded: &unfolded }, snapshot };
        let (tables, _) = ready(all_tables(reader(WritePointer(0)), stored)).map_err(explain)?;
        for found in tables {
            if !newest.has_generation_of(&found.table)? {
                continue;
            }
            let copied = found.table.without_generation();
            let horizon = ready(Horizon::read(reader(WritePointer(0)), found.table.prefix())).map_err(explain)?;
            // This snapshot has no time, so the restored database must judge which values have expired.
            let table = if found.table.expires() { found.table.without_kind() } else { found.table };
            let mut entries = reader(horizon.pointer).range(&table, .., &NO_WRITES).map_err(explain)?;
            while let Some(Entry { key, value, version }) = ready(entries.advance()).map_err(explain)? {
                let pointer = version.expect("no write is the reader's own");
                each(&copied.row(&key).map_err(explain)?, &Version { pointer, value: Some(value) })?;
            }
        }
        Ok(())
    }
}

/// The versions in a group, for reading one table.
#[derive(Clone, Copy)]
struct GroupSource<'a> {
    group: &'a Group<'a>,
    /// The table's horizon.
    horizon: WritePointer,
    unfolded: &'a Unfolded,
}

impl Source for GroupSource<'_> {
    async fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, Error> {
        let group = self.group;
        let partition = if is_reserved(row) { group.partitions[0] } else { group.manifest.partition_of(row) };
        let mut page = group.ask(partition, Query::Row { row: row.to_vec(), at_most, limit })?;
        Ok(page.rows.pop().map(|found| found.versions).unwrap_or_default())
    }

    async fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, Error> {
        let Group { store, partitions, .. } = self.group;
        let (order, bytes) = (Order::Ascending, PAGE_BYTES_MAX);
        let scanned = store.scan_partitions(&StoreScan { partitions, start, end, order, at_most, limits, bytes })?;
        scanned.headers.into_iter().try_for_each(|header| self.group.check(header))?;
        Ok(merge(vec![scanned.page, self.unfolded.page(start, end, at_most, limits.rows)], limits.rows.max(1), order))
    }

    async fn keep_total(&self, _row: &[u8], _pointer: WritePointer, _value: &[u8]) {}

    async fn horizon(&self, _row: &[u8]) -> Result<WritePointer, Error> {
        Ok(self.horizon)
    }

    fn check(&self) -> Result<(), Error> {
        Ok(())
    }
}
