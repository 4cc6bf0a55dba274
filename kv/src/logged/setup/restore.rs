//! Fills the partitions of a new database from a backup, before the database is *registered*: entered in the
//! sequencer's registry of stores.
//!
//! The rows keep the versions that they have in the backup, and count as written before the feed's first entry. While
//! it is being filled, a partition has the header of a *draft*, which no client accepts. The draft counts its steps
//! (atomic batches of writes) in `position.writes`, so if a failover loses a step, the next step fails.
//!
//! No client opens an unregistered database, and [`create`] registers the database only when every partition durably
//! has the header of a new partition. So an interrupted restore leaves stores that clients refuse, and the next attempt
//! starts over.
//!
//! Setting that header is the restore's last change to a partition. A replica that disconnected during the restore
//! therefore still has a draft, and is refused if it is ever promoted. That is necessary because the feed does not have
//! the rows that the replica lacks.
//!
//! The feed may exist already, without entries and on a new timeline, so that its consumers learn of the restore. The
//! partitions then start on that timeline, because they have no versions to undo.

use std::collections::BTreeMap;

use seriatim_core::feed::{FeedError, Timeline};
use seriatim_core::{CommitNumber, WritePointer};

use super::manifest::Manifest;
use super::{create, create_store};
use crate::admin::catalog;
use crate::error::Error;
use crate::identity::shards::kinds;
use crate::identity::{Mismatch, records};
use crate::logged::Settings;
use crate::logged::feed::entry::{Kind, Write};
use crate::logged::garbage::{Encoded, Garbage};
use crate::logged::io::{Io, feed_info};
use crate::read::row::Table;
use crate::store::partitions::{
    Confirmation, Header, Layout, Partition, Position, Put, Query, Reach, Read, Removal, Step, StoreScan,
};
use crate::store::{PAGE_BYTES_MAX, PageLimits, Row, Version, is_reserved};

/// A key that sorts after every row, including the reserved rows. It ends a range that covers a whole partition.
const END: [u8; 9] = [0xff; 9];

/// The state of an attempt to fill the partitions of a new database. Restores and conversions both use it.
pub(crate) struct Restore {
    pub(crate) manifest: Manifest,
    /// The header that every partition had before this attempt wrote to it.
    base: Header,
    /// For each partition, the number of steps (atomic batches of writes) that this attempt has sent to it.
    steps: Vec<u32>,
    /// The tables with a time to live among the tables whose kind has been loaded so far.
    expiring: Vec<Table>,
}

/// Makes the partitions of a store durable, and returns their headers. Fails unless all replicas of the store confirm
/// that they have the partitions durably too.
pub(crate) async fn confirm_store(io: &impl Io, manifest: &Manifest, store: usize) -> Result<Confirmation, Error> {
    let found = io.confirm(store, &manifest.partitions_in(store), 0, Settings::default().confirm_wait).await?;
    let Confirmation { replicas, confirmed, .. } = found;
    if confirmed < replicas {
        return Err(FeedError::ReplicasAbsent { holder: manifest.stores()[store].clone(), confirmed, replicas }.into());
    }
    Ok(found)
}

/// The removal of all versions of a row.
fn removal_of(found: &Row) -> Option<Removal<'_>> {
    Some(Removal { row: &found.row, version: found.versions.newest.first()?.pointer, reach: Reach::UpTo })
}

impl Restore {
    /// Begins a restore. It gives each empty store the manifest (the record of its database) and its partitions, and
    /// removes any rows that an earlier attempt has left.
    pub async fn start(io: &impl Io, manifest: Manifest) -> Result<Restore, Error> {
        let draft = Header::draft(Timeline(io.random()));
        for store in 0..manifest.stores().len() {
            create_store(io, Layout::Two, &manifest, manifest.stores(), store, draft).await?;
        }
        let mut restore = Restore::over(manifest.clone(), draft);
        for partition in 0..restore.steps.len() as Partition {
            let store = manifest.first_store_of(partition);
            let Some(header) = io.read(store, &[Read { partition, query: Query::Header }]).await?[0].header else {
                continue;
            };
            // A draft is the header of a partition that is still being filled. If the header differs from this
            // attempt's draft, an earlier attempt has left it: either that attempt's draft or, if it nearly finished,
            // the header of a new partition. This attempt takes the partition over.
            let own = restore.header(partition);
            if header != own {
                let after = io.replace_header(store, partition, header, own).await?;
                restore.check(partition, after, own)?;
            }
        }
        restore.empty(io).await?;
        Ok(restore)
    }

    /// Creates the state for filling partitions that exist already and all have the header `base`.
    pub(crate) fn over(manifest: Manifest, base: Header) -> Restore {
        Restore { steps: vec![0; manifest.places.len()], manifest, base, expiring: Vec::new() }
    }

    /// Removes all rows from all partitions.
    pub(crate) async fn empty(&mut self, io: &impl Io) -> Result<(), Error> {
        // A store of the second layout keeps the rows of all partitions in one order. Reading its tables partition by
        // partition would pass over each row many times, so the loop below is left with only the reserved rows.
        for store in 0..self.manifest.stores().len() {
            if io.layout(store).await? == Some(Layout::Two) {
                self.empty_tables(io, store).await?;
            }
        }
        let limits = PageLimits { versions: 1, ..PageLimits::default() };
        for partition in 0..self.steps.len() as Partition {
            let mut next = Some(Vec::new());
            while let Some(start) = next {
                let query = Query::Range { start, end: END.to_vec(), at_most: WritePointer::MAX, limits, share: None };
                let store = self.manifest.first_store_of(partition);
                let answer = io.read(store, &[Read { partition, query }]).await?.remove(0);
                let removals = answer.page.rows.iter().filter_map(removal_of).collect();
                self.step(io, partition, Vec::new(), removals).await?;
                next = answer.page.next;
            }
        }
        Ok(())
    }

    /// Removes the rows of tables from all partitions of a store, in one pass over the store.
    async fn empty_tables(&mut self, io: &impl Io, store: usize) -> Result<(), Error> {
        let partitions = &self.manifest.partitions_in(store);
        let limits = PageLimits { rows: Settings::default().step_rows, versions: 1 };
        let mut next = Some(Vec::new());
        while let Some(start) = &next {
            let at_most = WritePointer::MAX;
            let scan = StoreScan { partitions, start, end: &catalog::END, at_most, limits, bytes: PAGE_BYTES_MAX };
            let page = io.scan(store, &scan).await?.page;
            let mut by_partition: BTreeMap<Partition, Vec<Removal<'_>>> = BTreeMap::new();
            for removal in page.rows.iter().filter_map(removal_of) {
                by_partition.entry(self.manifest.partition_of(removal.row)).or_default().push(removal);
            }
            for (partition, removals) in by_partition {
                self.step(io, partition, Vec::new(), removals).await?;
            }
            next = page.next;
        }
        Ok(())
    }

    /// The partitions to which a row is written. A reserved row, such as the record of a table's kind, goes to all
    /// partitions. Any other row goes to one partition.
    pub(crate) fn partitions_for(manifest: &Manifest, row: &[u8]) -> Vec<Partition> {
        if is_reserved(row) {
            (0..manifest.places.len() as Partition).collect()
        } else {
            vec![manifest.partition_of(row)]
        }
    }

    /// Writes rows, each with one version, to their partitions. The row that records a table's kind must be loaded
    /// before the table's rows, because the kind tells whether these rows expire.
    pub async fn load(&mut self, io: &impl Io, versions: &[(Vec<u8>, Version)]) -> Result<(), Error> {
        let mut writes: BTreeMap<Partition, Vec<Write<'_>>> = BTreeMap::new();
        let kind_rows = records::row(kinds::TAG, &[]);
        for (row, Version { pointer, value }) in versions {
            if let Some(table_prefix) = row.strip_prefix(&kind_rows[..])
                && let Some(table_kind) = value
            {
                let table = Table::of_prefix(table_prefix)?.with_stored_kind(table_kind)?;
                if table.expires() {
                    self.expiring.push(table);
                }
            }
            let expires = self.expiring.iter().any(|table| table.holds(row));
            for partition in Restore::partitions_for(&self.manifest, row) {
                writes.entry(partition).or_default().push(Write {
                    kind: if expires { Kind::Expiring } else { Kind::Plain },
                    row,
                    version: *pointer,
                    value: value.as_deref(),
                    partition: None,
                });
            }
        }
        for (partition, writes) in writes {
            for batch in writes.chunks(Settings::default().step_rows) {
                // Each restored row has only one version, so there are no older versions to collect. Only the rows that
                // will expire need to be listed for the garbage collector.
                let mut garbage = Garbage::default();
                for write in batch.iter().filter(|write| write.kind == Kind::Expiring) {
                    garbage.list(write, write.version, CommitNumber(0));
                }
                let records = garbage.encode(self.header(partition).position, Position::default());
                let rows = batch.iter().map(|write| write.to_put());
                let puts = rows.chain(records.iter().map(Encoded::put)).collect();
                self.step(io, partition, puts, Vec::new()).await?;
            }
        }
        Ok(())
    }

    /// Makes the loaded rows durable, gives the partitions valid headers, and completes the creation of the database.
    pub async fn finish(self, io: &impl Io) -> Result<(), Error> {
        // All partitions must be durable before any of them gets a header that clients accept.
        self.confirm(io, |partition| self.header(partition)).await?;
        let mut first = self.manifest.first_header();
        if let Some(info) = feed_info(io, self.manifest.feed()).await? {
            first.timeline = info.timeline;
        }
        for partition in 0..self.steps.len() as Partition {
            let store = self.manifest.first_store_of(partition);
            let after = io.replace_header(store, partition, self.header(partition), first).await?;
            self.check(partition, after, first)?;
        }
        self.confirm(io, |_| first).await?;
        create(io, Layout::Two, &self.manifest).await?;
        Ok(())
    }

    /// Makes all partitions durable on all replicas, and fails unless each partition has the header that `expected`
    /// returns for it.
    pub(crate) async fn confirm(&self, io: &impl Io, expected: impl Fn(Partition) -> Header) -> Result<(), Error> {
        for store in 0..self.manifest.stores().len() {
            let headers = confirm_store(io, &self.manifest, store).await?.headers;
            for (partition, found) in self.manifest.partitions_in(store).into_iter().zip(headers) {
                self.check(partition, found, expected(partition))?;
            }
        }
        Ok(())
    }

    /// The header that a partition has if it has applied all batches of writes that this attempt has sent to it.
    pub(crate) fn header(&self, partition: Partition) -> Header {
        let position = Position { writes: self.steps[usize::from(partition)], ..Position::default() };
        Header { position, ..self.base }
    }

    /// Applies puts and removals to a partition in one atomic step. Fails if the partition has lost an earlier step, or
    /// if another attempt has taken the partition over.
    async fn step(
        &mut self,
        io: &impl Io,
        partition: Partition,
        puts: Vec<Put<'_>>,
        removals: Vec<Removal<'_>>,
    ) -> Result<(), Error> {
        let Header { timeline, position: from, bound, .. } = self.header(partition);
        self.steps[usize::from(partition)] += 1;
        let expected = self.header(partition);
        let step =
            Step { partition, timeline, from, to: expected.position, puts, overwrites: Vec::new(), removals, bound };
        let after = io.apply(self.manifest.first_store_of(partition), &[step]).await?.remove(0);
        self.check(partition, after, expected)
    }

    fn check(&self, partition: Partition, found: Option<Header>, expected: Header) -> Result<(), Error> {
        let store = self.manifest.stores()[self.manifest.first_store_of(partition)].clone();
        if found == Some(expected) { Ok(()) } else { Err(Mismatch::PartitionMissing { store, partition }.into()) }
    }
}
