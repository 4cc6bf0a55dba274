//! The merged view: the versions of the partitions, and those of the mirror.
//!
//! An answer is used only if the mirror has every entry from the answer's position to the snapshot. That is checked under the lock
//! under which the mirror is read, because it may be trimmed at any other time. So each call has all versions that the snapshot needs,
//! whatever happens to a store between two calls.

use std::sync::atomic::Ordering;

use seriatim_core::feed::FeedPosition;
use seriatim_core::{CommitNumber, Snapshot, WritePointer};

use super::overflow::Found;
use crate::counter::rows::{all_of, key_row};
use crate::error::Error;
use crate::identity::records;
use crate::identity::shards::kinds;
use crate::logged::feed::follow::Extension;
use crate::logged::feed::mirror::Mirror;
use crate::logged::io::Io;
use crate::logged::{ATTEMPTS_MAX, Logged, lock, unsteady};
use crate::read::row::Table;
use crate::read::{Had, Reader, Source};
use crate::store::partitions::{Answer, Partition, Query, Read};
use crate::store::{Page, PageLimits, Row, VERSIONS_FIRST, Version, Versions, is_reserved};

/// The first page of a scan, from all partitions together. Later ones grow with what the caller has taken.
const SCAN_FIRST: Had = Had { rows: 32, bytes: 1 << 20, expected: 0 };
/// The most that a page takes from all partitions together, besides one larger value.
const SCAN_BYTES_MAX: usize = 16 << 20;
/// The single rows that one call reads.
const ROWS_PER_CALL: usize = 512;

/// A logged database as one snapshot needs it. It does not check the snapshot's age.
pub struct Merged<'a, I> {
    logged: &'a Logged,
    io: &'a I,
    snapshot: &'a Snapshot,
    /// False only with an injected bug.
    pub(crate) uses_mirror: bool,
}

impl<I> Clone for Merged<'_, I> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<I> Copy for Merged<'_, I> {}

/// Why answers cannot be used yet.
enum Obstacle {
    /// The mirror has moved away from the snapshot.
    Uncovered,
    /// These partitions look wrong, or may have undone versions.
    Doubtful(Vec<Partition>),
    /// The partition is before the start of the mirror.
    Lagging(Partition, FeedPosition),
}

impl Logged {
    /// The source for reads at a snapshot.
    pub fn view<'a, I: Io>(&'a self, io: &'a I, snapshot: &'a Snapshot) -> Merged<'a, I> {
        Merged { logged: self, io, snapshot, uses_mirror: true }
    }

    /// The reader at a snapshot.
    pub fn reader<'a, I: Io>(&'a self, io: &'a I, snapshot: &'a Snapshot) -> Reader<'a, Merged<'a, I>> {
        Reader { source: self.view(io, snapshot), snapshot }
    }

    /// The table of this name with its stored kind, if it has one. While its row is cached, a store that hangs does not stop
    /// the transactions that need no store.
    pub async fn kind(&self, io: &impl Io, snapshot: &Snapshot, table: &Table) -> Result<Option<Table>, Error> {
        let (reader, row, mut newest) = (self.reader(io, snapshot), kinds::row_of(table), None);
        if !reader.source.take_cached(&[&row], std::slice::from_mut(&mut newest)).await?.is_empty() {
            newest = reader.newest_version(&row, snapshot.read_pointer).await?;
            self.mirror().keep(&row, snapshot, newest.as_ref());
        }
        Ok(newest.and_then(|version| version.value).map(|kind| table.with_stored_kind(&kind)).transpose()?)
    }

    /// The tables whose kind is stored.
    pub async fn tables(&self, io: &impl Io, snapshot: &Snapshot) -> Result<Vec<Table>, Error> {
        stored_tables(self.reader(io, snapshot)).await
    }

    /// Reads with one call to each store.
    async fn read_all(&self, io: &impl Io, reads: &[Read]) -> Result<Vec<Answer>, Error> {
        if let [read] = reads {
            return Ok(io.read(self.store_of(read.partition), reads).await?);
        }
        // A partition may move at any time, so each is looked up once.
        let stores: Vec<_> = reads.iter().map(|read| self.store_of(read.partition)).collect();
        if let Some(store) = stores.first().filter(|first| stores.iter().all(|store| store == *first)) {
            return Ok(io.read(*store, reads).await?);
        }
        let mut answers = Vec::new();
        for store in 0..stores.iter().max().map_or(0, |highest| highest + 1) {
            let part: Vec<_> =
                reads.iter().zip(&stores).filter(|(_, of)| **of == store).map(|(read, _)| read.clone()).collect();
            answers.push(if part.is_empty() { Vec::new() } else { io.read(store, &part).await? }.into_iter());
        }
        Ok(stores.into_iter().map(|store| answers[store].next().expect("an answer for each read")).collect())
    }
}

impl<I: Io> Merged<'_, I> {
    /// Whether a read of these rows needs no store now.
    pub(crate) async fn has_cached(&self, rows: &[&[u8]]) -> Result<bool, Error> {
        Ok(self.take_cached(rows, &mut vec![None; rows.len()]).await?.is_empty())
    }

    /// Fills in the rows that the cache has. Returns the places of the others.
    async fn take_cached(&self, rows: &[&[u8]], found: &mut [Option<Version>]) -> Result<Vec<usize>, Error> {
        let Merged { logged, io, snapshot, .. } = *self;
        let mut look = || {
            let mut mirror = logged.mirror();
            mirror.covers(snapshot.id.boot, logged.hooks().awaited(snapshot.csn)).ok()?;
            let is_missing = |at: &usize| mirror.cached(rows[*at], snapshot).map(|it| found[*at] = it).is_none();
            Some((0..rows.len()).filter(is_missing).collect())
        };
        if let Some(missing) = look() {
            return Ok(missing);
        }
        logged.cover(io, snapshot).await?;
        Ok(look().unwrap_or_else(|| (0..rows.len()).collect()))
    }

    /// As [`Source::visible`], with one call to each store for what the cache lacks. Rows with many invisible versions take more.
    async fn read_visible(&self, table: &Table, rows: &[&[u8]]) -> Result<Vec<Option<Version>>, Error> {
        let (Merged { logged, snapshot, .. }, mut found) = (*self, vec![None; rows.len()]);
        let reader = Reader { source: *self, snapshot };
        // Expired values leave the stores without an entry.
        let is_cached = !table.expires();
        let missing = if is_cached { self.take_cached(rows, &mut found).await? } else { (0..rows.len()).collect() };
        let read = |&at: &usize| Read {
            partition: logged.manifest.partition_of(rows[at]),
            query: Query::Row { row: rows[at].to_vec(), at_most: snapshot.read_pointer, limit: VERSIONS_FIRST },
        };
        for some in missing.chunks(ROWS_PER_CALL) {
            for (&at, page) in some.iter().zip(self.fetch(&some.iter().map(read).collect::<Vec<_>>()).await?) {
                found[at] = reader.choose(rows[at], only_row(Some(page)), reader.oldest_unexpired(table)).await?;
            }
            if is_cached {
                // If the snapshot has expired meanwhile, so have all others that lack the versions which it has missed.
                let mut mirror = logged.mirror();
                some.iter().for_each(|&at| mirror.keep(rows[at], snapshot, found[at].as_ref()));
            }
        }
        Ok(found)
    }

    /// A page for each read. The reads are of single rows, which get the mirror's version, or all of one range, whose page from the
    /// mirror comes last.
    async fn fetch(&self, reads: &[Read]) -> Result<Vec<Page>, Error> {
        let Merged { logged, io, snapshot, .. } = *self;
        let mut answers = None;
        for _ in 0..2 * ATTEMPTS_MAX {
            let (start, current) = match answers.take() {
                Some(kept) => kept,
                None => {
                    logged.cover(io, snapshot).await?;
                    let (start, routing) =
                        (logged.hooks().start_at_request(|| logged.mirror().start), logged.routing());
                    match logged.read_all(io, reads).await {
                        Ok(answers) => (start, answers),
                        Err(error) => {
                            logged.reroute(io, routing, error).await?;
                            continue;
                        }
                    }
                }
            };
            let obstacle = {
                let mut mirror = logged.mirror();
                match self.obstacle(&mut mirror, start, reads, &current) {
                    None => return Ok(self.join(&mut mirror, reads, current)),
                    Some(obstacle) => obstacle,
                }
            };
            match obstacle {
                Obstacle::Uncovered => {}
                Obstacle::Doubtful(partitions) => {
                    for partition in partitions {
                        logged.examine(io, partition, &mut 0).await?;
                    }
                }
                // The mirror could cover the loss for now, but only as long as the history does.
                Obstacle::Lagging(partition, position) if self.repair(partition, position).await => {}
                Obstacle::Lagging(partition, position) => match io.in_turn(logged.extend(io, position)).await? {
                    Extension::Done => answers = Some((start, current)),
                    Extension::Refused => drop(logged.examine(io, partition, &mut 0).await?),
                    Extension::TooLarge => {
                        let end = logged.refresh(io).await?;
                        match logged.apply_store(io, logged.store_of(partition), end, None).await {
                            // The store has just answered the read, so it may only be full.
                            Err(Error::Store(_)) => match self.join_with_feed(position, reads, current).await? {
                                Some(pages) => return Ok(pages),
                                None => continue,
                            },
                            applied => _ = applied?,
                        }
                    }
                },
            }
        }
        Err(unsteady())
    }

    /// Brings a partition's store up to date if the partition is behind what that store has released. Returns whether it has.
    /// After a failure the caller goes on through the mirror, which needs no right to write.
    async fn repair(&self, partition: Partition, position: FeedPosition) -> bool {
        let (Merged { logged, io, .. }, store) = (*self, self.logged.store_of(partition));
        let is_ahead = |released: FeedPosition| released.timeline == position.timeline && released.csn > position.csn;
        if !logged.released_by(store).is_some_and(is_ahead) {
            logged.refresh_releases(io, store).await;
        }
        if !logged.released_by(store).is_some_and(is_ahead) {
            return false;
        }
        let Ok(end) = logged.refresh(io).await else { return false };
        logged.apply_store(io, store, end, None).await.is_ok()
    }

    fn obstacle(
        &self,
        mirror: &mut Mirror,
        forged_start: Option<CommitNumber>,
        reads: &[Read],
        answers: &[Answer],
    ) -> Option<Obstacle> {
        let Ok(timeline) = mirror.covers(self.snapshot.id.boot, self.logged.hooks().awaited(self.snapshot.csn)) else {
            return Some(Obstacle::Uncovered);
        };
        let mut lowest = (forged_start.unwrap_or(mirror.start).min(self.snapshot.csn), None);
        let mut doubtful = Vec::new();
        for (read, answer) in reads.iter().zip(answers) {
            match mirror.hear(read.partition, answer.header) {
                None if doubtful.contains(&read.partition) => {}
                None => doubtful.push(read.partition),
                Some(header) if header.position.csn < lowest.0 => lowest = (header.position.csn, Some(read.partition)),
                Some(_) => {}
            }
        }
        if !doubtful.is_empty() {
            return Some(Obstacle::Doubtful(doubtful));
        }
        let (csn, partition) = lowest;
        partition
            .filter(|_| self.uses_mirror)
            .map(|partition| Obstacle::Lagging(partition, FeedPosition { timeline, csn }))
    }

    fn join(&self, mirror: &mut Mirror, reads: &[Read], answers: Vec<Answer>) -> Vec<Page> {
        let mut pages: Vec<_> = answers.into_iter().map(|answer| answer.page).collect();
        if !self.uses_mirror {
            return pages;
        }
        for (read, page) in reads.iter().zip(&mut pages) {
            if let Query::Row { row, at_most, .. } = &read.query
                && let Some(version) = mirror.version(row, *at_most, self.snapshot)
            {
                insert_in_page(page, version);
            }
        }
        if let Some(Query::Range { start, end, at_most, limits, .. }) = reads.first().map(|read| &read.query) {
            // Otherwise each page would pass over all further rows that the snapshot does not see.
            let end = pages.iter().filter_map(|page| page.next.as_ref()).fold(end, Ord::min);
            pages.push(mirror.page(start, end.max(start), *at_most, limits.rows * reads.len(), self.snapshot));
        }
        pages
    }

    /// As [`Merged::join`], with the entries after `lowest` from the feed. `None` if that does not go on from there.
    async fn join_with_feed(
        &self,
        lowest: FeedPosition,
        reads: &[Read],
        answers: Vec<Answer>,
    ) -> Result<Option<Vec<Page>>, Error> {
        let mut pages: Vec<_> = answers.into_iter().map(|answer| answer.page).collect();
        let mut found = Found::new(reads, pages.iter().filter_map(|page| page.next.as_deref()).min(), self.snapshot);
        if !self.logged.search_feed(self.io, lowest, &mut found).await? {
            return Ok(None);
        }
        for (read, page) in reads.iter().zip(&mut pages) {
            if let Query::Row { row, .. } = &read.query
                && let Some(version) = found.version(row)
            {
                insert_in_page(page, version);
            }
        }
        pages.extend(found.into_page());
        Ok(Some(pages))
    }

    /// A page of a range, for which the partitions together send at most `bytes`.
    async fn page(
        &self,
        start: &[u8],
        end: &[u8],
        at_most: WritePointer,
        limits: PageLimits,
        bytes: usize,
    ) -> Result<Page, Error> {
        if start >= end {
            return Ok(Page::default());
        }
        let (manifest, rows_max) = (&self.logged.manifest, limits.rows.max(1));
        let query = |rows, share| Query::Range {
            start: start.to_vec(),
            end: end.to_vec(),
            at_most,
            limits: PageLimits { rows, ..limits },
            share,
        };
        let pages = if is_reserved(start) {
            self.fetch_reserved(query(rows_max, None)).await?
        } else if let Some(counter) = key_row(start).filter(|counter| end <= &all_of(counter).end[..]) {
            let read = Read { partition: manifest.partition_of(&counter), query: query(rows_max, None) };
            let mut pages = self.fetch(&[read]).await?;
            pages.push(lock(&self.logged.totals).page(start, end));
            pages
        } else {
            // The page ends where the first partition's does, so each gets somewhat more than its share.
            let count = manifest.places.len();
            let rows = rows_max.min(rows_max.div_ceil(count) * 3 / 2 + 2);
            let reads =
                (0..count as Partition).map(|partition| Read { partition, query: query(rows, Some(bytes / count)) });
            self.fetch(&reads.collect::<Vec<_>>()).await?
        };
        Ok(merge(pages, rows_max))
    }

    /// Reads reserved rows from any store that answers.
    async fn fetch_reserved(&self, query: Query) -> Result<Vec<Page>, Error> {
        let Logged { manifest, answering, .. } = self.logged;
        let (first, count) = (answering.load(Ordering::Relaxed), manifest.places.len());
        let (mut failure, mut failed) = (None, Vec::new());
        for partition in (first..count).chain(0..first) {
            let store = self.logged.store_of(partition as Partition);
            if failed.contains(&store) {
                continue;
            }
            match self.fetch(&[Read { partition: partition as Partition, query: query.clone() }]).await {
                Err(error @ (Error::Store(_) | Error::Mismatch(_))) => {
                    failure = failure.or(Some(error));
                    failed.push(store);
                }
                result => {
                    answering.store(partition, Ordering::Relaxed);
                    return result;
                }
            }
        }
        Err(failure.expect("a database has a store"))
    }
}

impl<I: Io> Source for Merged<'_, I> {
    async fn visible(&self, table: &Table, rows: &[&[u8]]) -> Option<Result<Vec<Option<Version>>, Error>> {
        Some(self.read_visible(table, rows).await)
    }

    async fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, Error> {
        // A version that hides others is in every snapshot before they go, so it does no harm to read a row in several calls.
        self.versions_page(row, at_most, limit).await
    }

    async fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, Error> {
        let query = Query::Row { row: row.to_vec(), at_most, limit };
        let mut pages = match is_reserved(row) {
            true => self.fetch_reserved(query).await?,
            false => self.fetch(&[Read { partition: self.logged.manifest.partition_of(row), query }]).await?,
        };
        Ok(only_row(pages.pop()))
    }

    async fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, Error> {
        self.page(start, end, at_most, limits, SCAN_BYTES_MAX).await
    }

    async fn read_ahead(&self, start: &[u8], end: &[u8], at_most: WritePointer, had: Had) -> Result<Page, Error> {
        let whole = PageLimits::default();
        let rows = if had.rows < had.expected { had.expected - had.rows } else { SCAN_FIRST.rows + 4 * had.rows };
        let limits = PageLimits { rows: whole.rows.min(rows), ..whole };
        self.page(start, end, at_most, limits, SCAN_BYTES_MAX.min(SCAN_FIRST.bytes + 2 * had.bytes)).await
    }

    async fn keep_total(&self, row: &[u8], pointer: WritePointer, value: &[u8]) {
        lock(&self.logged.totals).keep(row, Version { pointer, value: Some(value.to_vec()) });
    }

    fn check(&self) -> Result<(), Error> {
        Ok(())
    }
}

/// The tables whose kind a source has.
pub(crate) async fn stored_tables(reader: Reader<'_, impl Source>) -> Result<Vec<Table>, Error> {
    Ok(stored_kinds(reader).await?.into_iter().map(|kind| kind.table).collect())
}

/// A table, and the version of the row that has its kind.
pub(crate) struct StoredKind {
    pub table: Table,
    pub version: WritePointer,
}

/// As [`stored_tables`], with the versions.
pub(crate) async fn stored_kinds(reader: Reader<'_, impl Source>) -> Result<Vec<StoredKind>, Error> {
    let (snapshot, mut tables) = (reader.snapshot, Vec::new());
    let [first, end] = [kinds::TAG, kinds::TAG + 1].map(|tag| records::row(tag, &[]));
    let mut next = Some(first.clone());
    while let Some(start) = next {
        let page = reader.source.scan(&start, &end, snapshot.read_pointer, PageLimits::default()).await?;
        for Row { row, versions } in page.rows {
            if let Some(Version { value: Some(kind), pointer }) = reader.choose(&row, versions, WritePointer(0)).await?
            {
                let table = Table::of_prefix(&row[first.len()..])?.with_stored_kind(&kind)?;
                tables.push(StoredKind { table, version: pointer });
            }
        }
        next = page.next;
    }
    Ok(tables)
}

fn only_row(page: Option<Page>) -> Versions {
    page.and_then(|mut page| page.rows.pop()).map(|found| found.versions).unwrap_or_default()
}

/// As [`insert`], for the answer to a read of one row.
fn insert_in_page(page: &mut Page, version: Version) {
    if page.rows.is_empty() {
        page.rows.push(Row { row: Vec::new(), versions: Versions::default() });
    }
    insert(&mut page.rows[0].versions, version);
}

/// Adds the mirror's version to a partition's, unless it belongs to a later page of them.
fn insert(versions: &mut Versions, version: Version) {
    if let Err(at) = versions.newest.binary_search_by(|other| version.pointer.cmp(&other.pointer))
        && (at < versions.newest.len() || !versions.more)
    {
        versions.newest.insert(at, version);
    }
}

/// Merges pages of one range, as far as all are complete. Those of partitions come first.
fn merge(pages: Vec<Page>, rows_max: usize) -> Page {
    let mut next = pages.iter().filter_map(|page| page.next.as_ref()).min().cloned();
    let all = pages.into_iter().flat_map(|page| page.rows);
    let mut rows: Vec<_> = all.filter(|found| next.as_ref().is_none_or(|next| found.row < *next)).collect();
    rows.sort_by(|one, other| one.row.cmp(&other.row));
    rows.dedup_by(|mirrored, stored| {
        let is_same = mirrored.row == stored.row;
        if is_same {
            mirrored.versions.newest.drain(..).for_each(|version| insert(&mut stored.versions, version));
        }
        is_same
    });
    if rows.len() > rows_max {
        next = rows.drain(rows_max..).next().map(|found| found.row);
    }
    Page { rows, next }
}
