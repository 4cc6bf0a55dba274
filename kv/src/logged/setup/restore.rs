//! Fills the partitions of a new database from a backup, before it is registered.
//!
//! The rows keep their versions, and come before the first entry. Meanwhile a partition is a draft that counts its steps in
//! `position.writes`, so a failover that loses one makes the next fail. No client opens an unregistered database, and [`create`]
//! registers it only when every partition durably has its first header. So a restore that is cut off leaves stores that are refused,
//! and starts over.
//!
//! That header is the last change of a partition. A replica that has left during the restore has a draft, and is refused if it is
//! ever promoted: no feed has the rows that it lacks.
//!
//! The feed may exist already, empty and forked so that it tells consumers of the restore. The partitions then start on its
//! current timeline, because they have nothing to undo.

use std::collections::BTreeMap;

use seriatim_core::WritePointer;
use seriatim_core::feed::{FeedError, Timeline};

use super::manifest::Manifest;
use super::{create, create_store};
use crate::error::Error;
use crate::identity::shards::kinds;
use crate::identity::{Mismatch, records};
use crate::logged::Settings;
use crate::logged::feed::entry::{Kind, Write};
use crate::logged::garbage::{Encoded, Garbage};
use crate::logged::io::{Io, feed_info};
use crate::read::row::Table;
use crate::store::partitions::{Confirmation, Header, Partition, Position, Put, Query, Reach, Read, Removal, Step};
use crate::store::{PageLimits, Version, is_reserved};

/// Sorts after every row, the reserved ones included.
const END: [u8; 9] = [0xff; 9];

/// A restore in progress.
pub(crate) struct Restore {
    pub(crate) manifest: Manifest,
    /// The header of a partition before the first step.
    base: Header,
    /// The number of steps in each partition.
    steps: Vec<u32>,
    /// The tables so far that have a time to live.
    expiring: Vec<Table>,
}

/// Makes the partitions of a store durable. Fails unless all its replicas confirm that.
pub(crate) async fn confirm_store(io: &impl Io, manifest: &Manifest, store: usize) -> Result<Confirmation, Error> {
    let found = io.confirm(store, &manifest.partitions_in(store), 0, Settings::default().confirm_wait).await?;
    let Confirmation { replicas, confirmed, .. } = found;
    if confirmed < replicas {
        return Err(FeedError::ReplicasAbsent { holder: manifest.stores()[store].clone(), confirmed, replicas }.into());
    }
    Ok(found)
}

impl Restore {
    /// Makes empty stores the parts of this database, and removes the rows of an earlier attempt.
    pub async fn start(io: &impl Io, manifest: Manifest) -> Result<Restore, Error> {
        let draft = Header::draft(Timeline(io.random()));
        for store in 0..manifest.stores().len() {
            create_store(io, &manifest, manifest.stores(), store, draft).await?;
        }
        let mut restore = Restore::over(manifest.clone(), draft);
        for partition in 0..restore.steps.len() as Partition {
            let store = manifest.first_store_of(partition);
            let Some(header) = io.read(store, &[Read { partition, query: Query::Header }]).await?[0].header else {
                continue;
            };
            // An earlier attempt has left its own draft or, if it got to its end, a first header.
            let own = restore.header(partition);
            if header != own {
                restore.check(partition, io.replace_header(store, partition, header, own).await?, own)?;
            }
        }
        restore.empty(io).await.map(|()| restore)
    }

    /// For partitions that all have this header.
    pub(crate) fn over(manifest: Manifest, base: Header) -> Restore {
        Restore { steps: vec![0; manifest.places.len()], manifest, base, expiring: Vec::new() }
    }

    pub(crate) async fn empty(&mut self, io: &impl Io) -> Result<(), Error> {
        let limits = PageLimits { versions: 1, ..PageLimits::default() };
        for partition in 0..self.steps.len() as Partition {
            let mut next = Some(Vec::new());
            while let Some(start) = next {
                let query = Query::Range { start, end: END.to_vec(), at_most: WritePointer::MAX, limits, share: None };
                let answer =
                    io.read(self.manifest.first_store_of(partition), &[Read { partition, query }]).await?.remove(0);
                let removals = answer.page.rows.iter().filter_map(|found| {
                    Some(Removal {
                        row: &found.row,
                        version: found.versions.newest.first()?.pointer,
                        reach: Reach::UpTo,
                    })
                });
                self.step(io, partition, Vec::new(), removals.collect()).await?;
                next = answer.page.next;
            }
        }
        Ok(())
    }

    /// The partitions that get a row. Each has the kinds of all tables.
    pub(crate) fn partitions_for(manifest: &Manifest, row: &[u8]) -> Vec<Partition> {
        match is_reserved(row) {
            true => (0..manifest.places.len() as Partition).collect(),
            false => vec![manifest.partition_of(row)],
        }
    }

    /// Writes versions. The kind of a table must come before its rows.
    pub async fn load(&mut self, io: &impl Io, versions: &[(Vec<u8>, Version)]) -> Result<(), Error> {
        let mut writes: BTreeMap<Partition, Vec<Write>> = BTreeMap::new();
        let kind_rows = records::row(kinds::TAG, &[]);
        for (row, Version { pointer, value }) in versions {
            let write = |kind| Write {
                kind,
                row: row[..].into(),
                version: *pointer,
                value: value.as_deref().map(Into::into),
                partition: None,
            };
            if let Some((prefix, kind)) = row.strip_prefix(&kind_rows[..]).zip(value.as_ref()) {
                self.expiring.extend(Some(Table::of_prefix(prefix)?.with_stored_kind(kind)?).filter(Table::expires));
            }
            let kind = if self.expiring.iter().any(|table| table.holds(row)) { Kind::Expiring } else { Kind::Plain };
            for partition in Restore::partitions_for(&self.manifest, row) {
                writes.entry(partition).or_default().push(write(kind));
            }
        }
        for (partition, writes) in writes {
            for some in writes.chunks(Settings::default().step_rows) {
                // Each row has one version, so only those that expire will become garbage.
                let mut garbage = Garbage::default();
                some.iter()
                    .filter(|write| write.kind == Kind::Expiring)
                    .for_each(|write| garbage.list(write, write.version, Default::default()));
                let records = garbage.encode(self.header(partition).position, Position::default());
                let puts = some.iter().map(|it| Put { row: &it.row, version: it.version, value: it.value.as_deref() });
                self.step(io, partition, puts.chain(records.iter().map(Encoded::put)).collect(), Vec::new()).await?;
            }
        }
        Ok(())
    }

    /// Makes the rows durable, and completes the database.
    pub async fn finish(self, io: &impl Io) -> Result<(), Error> {
        // No partition becomes whole before all are durable.
        self.confirm(io, |partition| self.header(partition)).await?;
        let mut first = self.manifest.first_header();
        first.timeline = feed_info(io, self.manifest.feed()).await?.map_or(first.timeline, |info| info.timeline);
        for partition in 0..self.steps.len() as Partition {
            let after =
                io.replace_header(self.manifest.first_store_of(partition), partition, self.header(partition), first);
            self.check(partition, after.await?, first)?;
        }
        self.confirm(io, |_| first).await?;
        create(io, &self.manifest).await.map(drop)
    }

    /// Checks that all replicas have these headers durably.
    pub(crate) async fn confirm(&self, io: &impl Io, expected: impl Fn(Partition) -> Header) -> Result<(), Error> {
        for store in 0..self.manifest.stores().len() {
            let headers = confirm_store(io, &self.manifest, store).await?.headers;
            for (partition, found) in self.manifest.partitions_in(store).into_iter().zip(headers) {
                self.check(partition, found, expected(partition))?;
            }
        }
        Ok(())
    }

    pub(crate) fn header(&self, partition: Partition) -> Header {
        let position = Position { writes: self.steps[usize::from(partition)], ..Position::default() };
        Header { position, ..self.base }
    }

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
        let step = Step { partition, timeline, from, to: expected.position, puts, removals, bound };
        let after = io.apply(self.manifest.first_store_of(partition), &[step]).await?.remove(0);
        self.check(partition, after, expected)
    }

    fn check(&self, partition: Partition, found: Option<Header>, expected: Header) -> Result<(), Error> {
        let store = self.manifest.stores()[self.manifest.first_store_of(partition)].clone();
        if found == Some(expected) { Ok(()) } else { Err(Mismatch::PartitionMissing { store, partition }.into()) }
    }
}
