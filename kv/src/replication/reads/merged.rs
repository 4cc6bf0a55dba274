//! The merged view, through which a snapshot reads the versions in the stores together with those in the mirror.
//!
//! The mirror is this process's copy of the recent entries of the feed. Each answer from a store says up to which entry
//! the partition has applied the feed. The answer is used only if the mirror has every entry from that position up to
//! the snapshot. The mirror may drop entries whenever it is unlocked, so this check and the search of the mirror happen
//! under one lock. Each call thus returns all versions that the snapshot needs, even if a store fails over or falls
//! back between two calls.
//!
//! An answer is also refused if the partition may have overwritten values of the snapshot (`overwritten.rs`).

mod together;
mod unstored;

use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::{mem, slice};

use rustc_hash::FxHashSet;
use seriatim_core::feed::FeedPosition;
use seriatim_core::{CommitNumber, Snapshot, WritePointer};

use super::SCAN_BYTES_MAX;
use super::catalog::Catalog;
use super::overflow::Found;
use super::overwritten;
use super::pages::{insert, insert_in_page, merge, only_row};
use super::rounds::Rounds;
use super::spans::Reached;
use crate::error::Error;
use crate::lock;
use crate::replication::feed::entry::VersionRef;
use crate::replication::feed::follow::Extension;
use crate::replication::feed::mirror::Mirror;
use crate::replication::io::{Io, advance_expiry_time};
use crate::replication::{ATTEMPTS_MAX, Replicator, unsteady};
use crate::rows::NO_WRITES;
use crate::rows::counter::horizon::Horizon;
use crate::rows::counter::rows::counter_of_range;
use crate::rows::expiry::Envelopes;
use crate::rows::internal::{RECORDS, declares_queue, mark_key};
use crate::rows::kinds;
use crate::rows::reserved;
use crate::rows::row::Table;
use crate::rows::{Choice, Had, Reader, Source};
use crate::store::partitions::{Answer, Order, Partition, Query, Read, StoreScan};
use crate::store::{PAGE_BYTES_MAX, Page, PageLimits, Row, VERSIONS_FIRST, Version, Versions, is_reserved};

/// The size of a scan's first page, from all partitions together. Later pages grow with the amount that the caller has
/// already taken, so that a scan that stops early reads little.
const SCAN_FIRST: Had = Had { rows: 32, bytes: 1 << 20, expected: 0, order: Order::Ascending };
/// A read of many single rows asks the stores for at most this many rows in one call.
const ROWS_PER_CALL: usize = 512;
/// A scan stops caching its pages once it has read `1 / SCAN_SHARE_MAX` of the cache's memory, so that an export does
/// not push out what other readers need.
const SCAN_SHARE_MAX: usize = 8;

/// The source of versions for reads at one snapshot of a database. It merges the stores' answers with the recent
/// commits in this process's memory. It does not notice if the snapshot has outlived its lifetime and its versions may
/// be gone, so the caller has to fail such a read.
pub struct Merged<'a, I> {
    replicator: &'a Replicator,
    io: &'a I,
    snapshot: &'a Snapshot,
    /// Whether reads merge the recent commits in memory into the stores' answers. It is false only if a test injects a
    /// bug.
    pub(crate) uses_mirror: bool,
    /// Whether the rows that are read belong to a table with a time to live.
    reads_expiring_rows: bool,
    /// Whether the reader judges expiry by the snapshot's settled pointer, and not by a time of its own.
    is_timeless: bool,
    /// A transaction that began no later than the snapshot was taken, and keeps its values from being overwritten.
    holder: Option<WritePointer>,
    /// Whether `holder` was found open after the answers that are being checked had arrived.
    is_vouched_for: bool,
    accepts_overwrites: bool,
    /// Whether the cache learns of the absent rows among many that are read together.
    keeps_absent_rows: bool,
    envelopes: Envelopes,
    /// Set if this read shares its calls to the stores with other reads.
    rounds: Option<&'a Rounds>,
}

impl<I> Clone for Merged<'_, I> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<I> Copy for Merged<'_, I> {}

/// The reason why the stores' answers cannot be merged yet with the mirror, the in-memory copy of the feed.
enum Obstacle {
    /// The mirror may no longer have the snapshot's commits, for example because it changed its timeline during the
    /// read.
    Uncovered,
    /// The headers of these partitions are missing, may be ahead of the feed, or are of another timeline. In the last
    /// case a partition may still have versions that a restore has undone.
    Doubtful(Vec<Partition>),
    /// The partition has applied the feed only up to this position, and the mirror does not reach back that far.
    Lagging(Partition, FeedPosition),
    /// A partition may have removed values as expired that the snapshot takes for alive.
    ExpiredLater,
    /// A partition may have overwritten values that the snapshot sees, with the commits up to this pointer.
    Overwritten(WritePointer),
}

impl Replicator {
    /// The source of versions for reads at `snapshot`.
    pub fn view<'a, I: Io>(&'a self, io: &'a I, snapshot: &'a Snapshot) -> Merged<'a, I> {
        Merged {
            replicator: self,
            io,
            snapshot,
            uses_mirror: true,
            reads_expiring_rows: false,
            is_timeless: false,
            holder: None,
            is_vouched_for: false,
            accepts_overwrites: false,
            keeps_absent_rows: true,
            envelopes: Envelopes::Ignored,
            rounds: None,
        }
    }

    /// A reader that returns the keys and values that `snapshot` sees.
    pub fn reader<'a, I: Io>(&'a self, io: &'a I, snapshot: &'a Snapshot) -> Reader<'a, Merged<'a, I>> {
        Reader { source: self.view(io, snapshot), snapshot }
    }

    /// Returns `table` with the table kind that is stored in the database for its name, or `None` if no kind is stored.
    /// The table kind says whether the table has counters or a time to live.
    ///
    /// The row with the table kind goes through the row cache. While it is cached, a store that hangs does not stop
    /// transactions that otherwise need no store.
    pub async fn kind(&self, io: &impl Io, snapshot: &Snapshot, table: &Table) -> Result<Option<Table>, Error> {
        let newest = self.view(io, snapshot).read_reserved(&kinds::row_of(table)).await?;
        match newest.and_then(|version| version.value) {
            Some(table_kind) => Ok(Some(table.with_stored_kind(&table_kind)?)),
            None => Ok(None),
        }
    }

    /// Lists the tables whose kind (counters, time to live) is stored in the database, as of `snapshot`.
    pub async fn tables(&self, io: &impl Io, snapshot: &Snapshot) -> Result<Vec<Table>, Error> {
        stored_tables(self.reader(io, snapshot)).await
    }

    /// Reads the kinds of all tables into memory, where the feed then keeps them up to date. Does nothing if they are
    /// there already. Under a heavy load the call may leave them unread without failing, so repeat it now and then.
    pub async fn load_catalog(&self, io: &impl Io) -> Result<(), Error> {
        if self.mirror().catalog().is_some() {
            return Ok(());
        }
        let snapshot = io.snapshot().await?;
        let tables = stored_tables(self.reader(io, &snapshot)).await?;
        let mut queues = FxHashSet::default();
        if tables.iter().any(|table| table.name() == RECORDS.name()) {
            let keys = Vec::from_iter(tables.iter().map(|table| mark_key(table.name())));
            let marks = self.reader(io, &snapshot).get_many(&RECORDS, &keys, &NO_WRITES).await?;
            let declared =
                tables.iter().zip(marks).filter(|(_, mark)| declares_queue(mark.as_ref().map(|it| &it.value)));
            queues.extend(declared.map(|(table, _)| table.name().to_owned()));
        }
        let catalog = Catalog::of(tables, queues, snapshot.csn);
        self.mirror().keep_catalog(catalog, &snapshot);
        Ok(())
    }
}

impl<I: Io> Merged<'_, I> {
    /// Names the transaction that protects the snapshot, if there is one. No read is refused as too old while that
    /// transaction is open, unless a partition was rebuilt from a newer backup.
    #[must_use]
    pub fn held_by(self, holder: Option<WritePointer>) -> Self {
        Merged { holder, ..self }
    }

    /// Makes reads return values as an application sees them: without their own deadlines, and only until then.
    #[must_use]
    pub fn opening_envelopes(self) -> Self {
        Merged { envelopes: Envelopes::Opened, ..self }
    }

    /// For a reader that shows values to an application, and has neither a transaction nor a clock to judge their expiry.
    #[must_use]
    pub fn timeless(self, is_timeless: bool) -> Self {
        Merged { is_timeless, ..self }
    }

    /// Makes reads go on where a later commit has overwritten the snapshot's version. Such a row is then missing, or has
    /// an older version. So the caller must apply the later commits itself, and must use no read that fills the cache.
    #[must_use]
    pub(crate) fn accepting_overwrites(self) -> Self {
        Merged { accepts_overwrites: true, ..self }
    }

    /// Reads the newest visible version of a reserved row through the row cache.
    async fn read_reserved(&self, row: &[u8]) -> Result<Option<Version>, Error> {
        let Merged { replicator, io, snapshot, .. } = *self;
        let mut newest = None;
        let is_cached = self.take_cached(&[row], slice::from_mut(&mut newest)).await?.is_empty();
        if !is_cached {
            newest = replicator.reader(io, snapshot).newest_version(row, snapshot.read_pointer).await?;
            replicator.mirror().keep(row, snapshot, newest.as_ref());
        }
        Ok(newest)
    }

    /// Looks up `rows` in the row cache, and writes each hit to the same index of `found`. Returns the indexes of the
    /// rows that have to be read from the stores. If this process lacks commits of the snapshot, they are fetched
    /// first.
    async fn take_cached(&self, rows: &[&[u8]], found: &mut [Option<Version>]) -> Result<Vec<usize>, Error> {
        self.take_cached_by(rows, found, |mirror, row| {
            Some(mirror.cached(row, self.snapshot)?.map(VersionRef::to_version))
        })
        .await
    }

    /// Does the work of [`Merged::take_cached`]. `cached` looks up one row, as [`Mirror::cached`] does.
    async fn take_cached_by(
        &self,
        rows: &[&[u8]],
        found: &mut [Option<Version>],
        cached: impl Fn(&Mirror, &[u8]) -> Option<Option<Version>>,
    ) -> Result<Vec<usize>, Error> {
        let Merged { replicator, io, snapshot, .. } = *self;
        let mut look_up = || {
            let mirror = replicator.mirror();
            mirror.covers(snapshot.id.boot, replicator.hooks().awaited(snapshot.csn)).ok()?;
            let mut missing = Vec::new();
            for (at, row) in rows.iter().enumerate() {
                match cached(&mirror, row) {
                    Some(version) => found[at] = version,
                    None => missing.push(at),
                }
            }
            Some(missing)
        };
        if let Some(missing) = look_up() {
            return Ok(missing);
        }
        replicator.cover(io, snapshot).await?;
        Ok(look_up().unwrap_or_else(|| (0..rows.len()).collect()))
    }

    /// Returns the newest visible and unexpired version of each row, for [`Source::visible`]. The rows that are not
    /// cached are read together, with one call to each store for each batch. A row needs further calls if the snapshot
    /// sees none of its newest versions.
    async fn read_visible(&self, table: &Table, rows: &[&[u8]]) -> Result<Vec<Option<Version>>, Error> {
        let Merged { replicator, snapshot, .. } = *self;
        let mut found = vec![None; rows.len()];
        let source = Merged { reads_expiring_rows: table.expires(), ..*self };
        let reader = Reader { source, snapshot };
        // Tables with a time to live bypass the cache. Their values expire without any entry in the feed, so the cache
        // would not notice. The plain version of a counter bypasses it too, because it must be read after the counter's adds.
        let uses_cache = !table.expires() && !table.is_counters();
        let missing = if uses_cache { self.take_cached(rows, &mut found).await? } else { (0..rows.len()).collect() };
        for batch in missing.chunks(ROWS_PER_CALL) {
            let reads: Vec<_> = batch.iter().map(|&at| self.read_of(rows[at])).collect();
            let pages = source.fetch(&reads).await?;
            for (&at, page) in batch.iter().zip(pages) {
                found[at] = reader.choose(rows[at], only_row(Some(page)), reader.oldest_unexpired(table)).await?;
            }
            if uses_cache {
                // If the snapshot has expired during the read, garbage collection may have removed its version of a row
                // in favour of a newer version. Caching the wrong result does no harm: the cache serves it only to
                // snapshots that lack the newer version, and all such snapshots have expired too.
                let mut mirror = replicator.mirror();
                for &at in batch.iter().filter(|at| self.keeps_absent_rows || found[**at].is_some()) {
                    mirror.keep(rows[at], snapshot, found[at].as_ref());
                }
            }
        }
        Ok(found)
    }

    /// The request to a store for the newest versions of a row that the snapshot may see.
    pub(super) fn read_of(&self, row: &[u8]) -> Read {
        let query = Query::Row { row: row.to_vec(), at_most: self.snapshot.read_pointer, limit: VERSIONS_FIRST };
        Read { partition: self.replicator.manifest.partition_of(row), query }
    }

    /// Finds a row's visible and unexpired version in a store's answer to [`Merged::read_of`] and in the mirror, and
    /// caches the version. Returns `None` if that would take further calls, which [`Merged::read_visible`] would make.
    pub(super) fn settle_row(
        &self,
        table: &Table,
        row: &[u8],
        read: &Read,
        answer: Answer,
        forged_start: Option<CommitNumber>,
    ) -> Option<Option<Version>> {
        let Merged { replicator, snapshot, .. } = *self;
        let source = Merged { reads_expiring_rows: table.expires(), ..*self };
        let reader = Reader { source, snapshot };
        let mut mirror = replicator.mirror();
        if source.obstacle(&mut mirror, forged_start, slice::from_ref(read), slice::from_ref(&answer)).is_some() {
            return None;
        }
        let mut versions = only_row(Some(answer.page));
        if let Some(version) = mirror.version(row, snapshot.read_pointer, snapshot) {
            insert(&mut versions, version);
        }
        let Choice::Made(found) = reader.choose_among(versions, reader.oldest_unexpired(table)) else { return None };
        if !table.expires() {
            mirror.keep(row, snapshot, found.as_ref());
        }
        Some(found)
    }

    /// Returns the next page of a scan of a plain table, for [`Source::read_ahead_plain`]: from the cache as far as that has
    /// the range, and otherwise from the stores. A page from the stores is offered to the cache.
    async fn read_visible_page(&self, start: &[u8], end: &[u8], had: Had) -> Result<Page, Error> {
        let Merged { replicator, io, snapshot, .. } = *self;
        replicator.cover(io, snapshot).await?;
        if let Some(page) = self.cached_page(start, end, had.order, rows_ahead(had)) {
            return Ok(page);
        }
        let mut page = self.read_ahead(start, end, snapshot.read_pointer, had).await?;
        let reader = Reader { source: *self, snapshot };
        let mut bytes = 0;
        for Row { row, versions } in &mut page.rows {
            if !versions.newest.first().is_some_and(|newest| snapshot.is_visible(newest.pointer)) {
                let visible = reader.choose(row, mem::take(versions), WritePointer(0)).await?;
                versions.newest.extend(visible);
            }
            versions.newest.truncate(1);
            versions.more = false;
            let value = versions.newest.first().and_then(|version| version.value.as_ref());
            bytes += value.map_or(0, |value| row.len() + value.len());
        }
        // As in `read_visible`, a snapshot that has expired meanwhile does no harm to the cache.
        let mut mirror = replicator.mirror();
        let rows = page.rows.iter().map(|found| &found.row[..]);
        if had.bytes <= mirror.cache.bytes_max() / SCAN_SHARE_MAX && mirror.cache.spans.admits(rows, bytes) {
            mirror.keep_range(had.order.covered(start..end, page.next.as_deref()), had.order, snapshot, &page.rows);
        }
        Ok(page)
    }

    /// The first rows of a range in this order, as far as the cache has them. `None` if it lacks even the first.
    fn cached_page(&self, start: &[u8], end: &[u8], order: Order, rows_max: usize) -> Option<Page> {
        let Merged { replicator, snapshot, .. } = *self;
        let mirror = replicator.mirror();
        mirror.covers(snapshot.id.boot, replicator.hooks().awaited(snapshot.csn)).ok()?;
        let mut page = Page::default();
        let mut bytes = 0;
        let reached = mirror.cache.spans.scan(start..end, order, snapshot.csn, |row, pointer, value| {
            if page.rows.len() >= rows_max || bytes >= PAGE_BYTES_MAX {
                page.next = Some(order.bound_before(row.to_vec()));
                return ControlFlow::Break(());
            }
            bytes += row.len() + value.len();
            let newest = vec![Version { pointer, value: Some(value.to_vec()) }];
            page.rows.push(Row { row: row.to_vec(), versions: Versions { newest, more: false } });
            ControlFlow::Continue(())
        });
        match reached {
            Reached::Gap(bound) if *bound == *order.origin(start..end) => return None,
            Reached::Gap(bound) => page.next = Some(bound.into_vec()),
            Reached::End | Reached::Stop => {}
        }
        Some(page)
    }

    /// Reads from the stores, adds the versions that the stores have not applied yet, and returns one page for each
    /// read. If a partition lacks entries that the mirror (the in-memory copy of the feed) lacks too, or looks wrong,
    /// this function deals with that and tries again.
    ///
    /// Either all reads are of single rows, or the first is of a range and any others are of headers. For a single row,
    /// the mirror's version is inserted into the row's page. For a range, the mirror's rows follow as one additional
    /// page, after the pages of all reads.
    async fn fetch(&self, reads: &[Read]) -> Result<Vec<Page>, Error> {
        self.fetch_by(reads, None).await
    }

    /// Does the work of [`Merged::fetch`]. If there is a `scan`, the stores get that scan in place of the reads, which
    /// must then name each partition in turn.
    async fn fetch_by(&self, reads: &[Read], scan: Option<StoreScan<'_>>) -> Result<Vec<Page>, Error> {
        debug_assert!(
            scan.is_none_or(|scan| reads.iter().map(|read| &read.partition).eq(scan.partitions)),
            "the reads do not name the partitions of the scan"
        );
        let Merged { replicator, io, snapshot, .. } = *self;
        // When an attempt has only fetched older entries of the feed into memory, the next attempt uses the same
        // answers from the stores.
        let mut reusable = None;
        let mut is_vouched_for = false;
        for _ in 0..2 * ATTEMPTS_MAX {
            is_vouched_for &= reusable.is_some();
            let (forged_start, answers) = match reusable.take() {
                Some(kept) => kept,
                None => {
                    replicator.cover(io, snapshot).await?;
                    let forged_start = replicator.hooks().start_at_request(|| replicator.mirror().start);
                    let routing = replicator.routing();
                    let answered = match (self.rounds, scan) {
                        (Some(rounds), _) => Ok(rounds.ask(reads, scan).await),
                        (None, Some(scan)) => replicator.scan_all(io, scan).await,
                        (None, None) => replicator.read_all(io, reads).await,
                    };
                    match answered {
                        Ok(answers) => (forged_start, answers),
                        Err(error) => {
                            replicator.reroute(io, routing, error).await?;
                            continue;
                        }
                    }
                }
            };
            let obstacle = {
                let mut mirror = replicator.mirror();
                match (Merged { is_vouched_for, ..*self }).obstacle(&mut mirror, forged_start, reads, &answers) {
                    None => return Ok(self.join(&mut mirror, reads, answers)),
                    Some(obstacle) => obstacle,
                }
            };
            match obstacle {
                Obstacle::Uncovered => {}
                Obstacle::ExpiredLater => {
                    advance_expiry_time(io).await;
                    return Err(Error::SnapshotUndone);
                }
                Obstacle::Overwritten(bound) => {
                    overwritten::check(io, replicator.manifest.feed(), snapshot, self.holder, reads, bound).await?;
                    is_vouched_for = true;
                    reusable = Some((forged_start, answers));
                }
                Obstacle::Doubtful(partitions) => {
                    for partition in partitions {
                        replicator.examine(io, partition, &mut 0).await?;
                    }
                }
                // A store that has lost entries is repaired first. Fetching these entries into memory would hide the
                // loss, but only for as long as the sequencer's history still has these entries.
                Obstacle::Lagging(partition, position) if self.repair(partition, position).await => {}
                Obstacle::Lagging(partition, position) => match io.in_turn(replicator.extend(io, position)).await? {
                    Extension::Done => reusable = Some((forged_start, answers)),
                    Extension::Refused => {
                        replicator.examine(io, partition, &mut 0).await?;
                    }
                    Extension::TooLarge => {
                        let end = replicator.refresh(io).await?;
                        match replicator.apply_store(io, replicator.store_of(partition), end, None).await {
                            Ok(_) => {}
                            // The store refuses the entries although it has just answered the read, so it may merely be
                            // full. The read then takes the missing versions from the feed.
                            Err(Error::Store(_)) => {
                                if let Some(pages) = self.join_with_feed(position, reads, answers).await? {
                                    return Ok(pages);
                                }
                            }
                            // The intact partitions of the store have got their entries.
                            Err(loss) if io.outlasts(&loss) => {}
                            Err(error) => return Err(error),
                        }
                    }
                },
            }
        }
        Err(unsteady())
    }

    /// Repairs the partition's store if the store has lost entries, and returns whether a repair has succeeded. A store
    /// has lost entries if the partition's `position` is behind what the store has released, that is, reported to the
    /// sequencer as durable. The repair applies the missing entries again.
    ///
    /// A failure is not an error. The caller then takes the missing entries from the sequencer's feed, which needs no
    /// permission to write to the store.
    async fn repair(&self, partition: Partition, position: FeedPosition) -> bool {
        let Merged { replicator, io, .. } = *self;
        let store = replicator.store_of(partition);
        let is_ahead = |released: FeedPosition| released.timeline == position.timeline && released.csn > position.csn;
        if !replicator.released_by(store).is_some_and(is_ahead) {
            replicator.refresh_releases(io, store).await;
        }
        if !replicator.released_by(store).is_some_and(is_ahead) {
            return false;
        }
        let Ok(end) = replicator.refresh(io).await else { return false };
        replicator.apply_store(io, store, end, None).await.is_ok()
    }

    /// Checks that the mirror, the in-memory copy of the feed, has every entry between the positions in the stores'
    /// answers and the snapshot. Returns `None` if it has, so that the answers can be merged, and otherwise what the
    /// caller must resolve before it tries again. `forged_start` is set only by an injected bug, and then replaces the
    /// mirror's start.
    fn obstacle(
        &self,
        mirror: &mut Mirror,
        forged_start: Option<CommitNumber>,
        reads: &[Read],
        answers: &[Answer],
    ) -> Option<Obstacle> {
        let Ok(timeline) = mirror.covers(self.snapshot.id.boot, self.replicator.hooks().awaited(self.snapshot.csn))
        else {
            return Some(Obstacle::Uncovered);
        };
        // A partition lags if it has reached neither the start of the mirror nor the snapshot.
        let mut lowest_csn = forged_start.unwrap_or(mirror.start).min(self.snapshot.csn);
        let mut most_lagging = None;
        let mut doubtful = Vec::new();
        for (read, answer) in reads.iter().zip(answers) {
            match mirror.hear(read.partition, answer.header) {
                None if doubtful.contains(&read.partition) => {}
                None => doubtful.push(read.partition),
                Some(header) if header.position.csn < lowest_csn => {
                    lowest_csn = header.position.csn;
                    most_lagging = Some(read.partition);
                }
                Some(_) => {}
            }
        }
        if !doubtful.is_empty() {
            return Some(Obstacle::Doubtful(doubtful));
        }
        // A reader's time may be as early as the read pointer. After a restore that time has gone back, but the values
        // that have expired meanwhile are already gone from some partitions. A header's `bound` tells how far that
        // removal may have gone. Reading on would show a transaction's values in one partition and not in another.
        if self.reads_expiring_rows && timeline != self.replicator.manifest.first_timeline() {
            let mut headers = answers.iter().filter_map(|answer| answer.header);
            let earliest_time = if self.is_timeless { self.snapshot.settled() } else { self.snapshot.read_pointer };
            if headers.any(|header| header.bound > earliest_time) {
                return Some(Obstacle::ExpiredLater);
            }
        }
        debug_assert!(
            answers.iter().filter_map(|answer| answer.header).all(|header| header.timeline == timeline),
            "an answer from another timeline was accepted"
        );
        if let Some(bound) = overwritten::suspect_bound(self.snapshot, reads, answers, self.replicator.hooks())
            && !self.is_vouched_for
            && !self.accepts_overwrites
            && self.replicator.hooks().reader_checks_bound()
        {
            return Some(Obstacle::Overwritten(bound));
        }
        match most_lagging {
            Some(partition) if self.uses_mirror => {
                Some(Obstacle::Lagging(partition, FeedPosition { timeline, csn: lowest_csn }))
            }
            _ => None,
        }
    }

    /// Adds the versions in the mirror (the in-memory copy of the feed) to the stores' answers, and returns the pages
    /// that [`Merged::fetch`] describes.
    fn join(&self, mirror: &mut Mirror, reads: &[Read], answers: Vec<Answer>) -> Vec<Page> {
        let mut pages: Vec<_> = answers.into_iter().map(|answer| answer.page).collect();
        // A search of a range makes the mirror keep its rows in order, which slows every commit of this process.
        let has_only_later_commits = mirror.start >= self.snapshot.csn;
        if !self.uses_mirror || (self.accepts_overwrites && has_only_later_commits) {
            return pages;
        }
        for read in reads.iter().skip(1) {
            if let Query::Row { row, .. } = &read.query {
                mirror.prefetch_row(row);
            }
        }
        for (read, page) in reads.iter().zip(&mut pages) {
            if let Query::Row { row, at_most, .. } = &read.query
                && let Some(version) = mirror.version(row, *at_most, self.snapshot)
            {
                insert_in_page(page, version);
            }
        }
        if let Some(Read { query, .. }) = reads.first()
            && let Query::Range { start, end, at_most, limits, .. }
            | Query::ReverseRange { start, end, at_most, limits, .. } = query
        {
            // The search of the mirror ends where the shortest page from a store ends. Without that bound, every
            // page of a scan would pass over all later rows in the mirror that the snapshot does not see.
            let order = query.order();
            let shortest_page_end = order.nearest(pages.iter().filter_map(|page| page.next.as_deref()));
            let rows = order.covered(&start[..]..&end.max(start)[..], shortest_page_end);
            pages.push(mirror.page(rows, order, *at_most, limits.rows, self.snapshot));
        }
        pages
    }

    /// Does the work of [`Merged::join`] without the in-memory copy of the feed, by fetching the entries after the
    /// position `lowest` from the sequencer. Returns `None` if the sequencer cannot supply these entries.
    async fn join_with_feed(
        &self,
        lowest: FeedPosition,
        reads: &[Read],
        answers: Vec<Answer>,
    ) -> Result<Option<Vec<Page>>, Error> {
        let mut pages: Vec<_> = answers.into_iter().map(|answer| answer.page).collect();
        let page_ends = pages.iter().filter_map(|page| page.next.as_deref());
        let shortest_page_end = reads[0].query.order().nearest(page_ends);
        let mut found = Found::new(reads, shortest_page_end, self.snapshot);
        if !self.replicator.search_feed(self.io, lowest, &mut found).await? {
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

    /// Reads the first page of the rows from `start` up to but not including `end`, in this order. If the range spans
    /// all partitions, the stores together send at most `bytes`, apart from a single larger value from each. The page
    /// may be empty and still be followed by another. Reserved rows are read only in ascending order.
    async fn page(
        &self,
        start: &[u8],
        end: &[u8],
        order: Order,
        at_most: WritePointer,
        limits: PageLimits,
        bytes: usize,
    ) -> Result<Page, Error> {
        if start >= end {
            return Ok(Page::default());
        }
        let manifest = &self.replicator.manifest;
        let rows_max = limits.rows.max(1);
        let limits = PageLimits { rows: rows_max, ..limits };
        let query = Query::range(start..end, order, at_most, limits, None);
        let pages = if is_reserved(start) {
            self.fetch_reserved(query).await?
        } else if order == Order::Ascending
            && let Some(counter) = counter_of_range(start..end)
        {
            // The range lies within the rows of one counter: its adds, and the cached totals of these adds. The adds
            // are all in the counter's partition, and the totals are in this process's memory.
            let read = Read { partition: manifest.partition_of(&counter), query };
            let mut pages = self.fetch(&[read]).await?;
            let since = if self.io.may_lose_rows() { self.replicator.mirror().lossless_since } else { CommitNumber(0) };
            pages.push(lock(&self.replicator.totals).page(start, end, since));
            pages
        } else {
            // The rows of a table are spread over all partitions, so the headers of all of them have to be checked.
            let partitions = &Vec::from_iter(0..manifest.places.len() as Partition);
            let mut reads =
                Vec::from_iter(partitions.iter().map(|&partition| Read { partition, query: Query::Header }));
            reads[0].query = query;
            self.fetch_by(&reads, Some(StoreScan { partitions, start, end, order, at_most, limits, bytes })).await?
        };
        let page = merge(pages, rows_max, order);
        Ok(Page { next: page.next.map(|next| self.replicator.hooks().page_end(next)), ..page })
    }

    /// Reads reserved rows, which hold the database's own data. Every partition has a copy of them, so this function
    /// starts with the partition that answered last time, and tries each other store in turn if that fails.
    async fn fetch_reserved(&self, query: Query) -> Result<Vec<Page>, Error> {
        let Replicator { manifest, answering, .. } = self.replicator;
        let first = answering.load(Ordering::Relaxed);
        let count = manifest.places.len();
        let mut first_error = None;
        let mut failed_stores = Vec::new();
        // The partitions that are still worth a try although their store has failed.
        let mut intact = Vec::new();
        for partition in (first..count).chain(0..first) {
            let store = self.replicator.store_of(partition as Partition);
            if failed_stores.contains(&store) && !intact.contains(&(partition as Partition)) {
                continue;
            }
            match self.fetch(&[Read { partition: partition as Partition, query: query.clone() }]).await {
                Err(error @ (Error::Store(_) | Error::Mismatch(_))) => {
                    if self.io.outlasts(&error) && !failed_stores.contains(&store) {
                        intact.extend(
                            Box::pin(self.replicator.intact_partitions(self.io, store)).await.unwrap_or_default(),
                        );
                    }
                    first_error = first_error.or(Some(error));
                    failed_stores.push(store);
                }
                result => {
                    answering.store(partition, Ordering::Relaxed);
                    return result;
                }
            }
        }
        Err(first_error.expect("a database has a store"))
    }
}

impl<I: Io> Source for Merged<'_, I> {
    async fn visible(&self, table: &Table, rows: &[&[u8]]) -> Option<Result<Vec<Option<Version>>, Error>> {
        Some(self.read_visible(table, rows).await)
    }

    async fn sums(&self, rows: &[&[u8]]) -> Option<Result<Vec<Option<Version>>, Error>> {
        Some(self.sum_together(rows, || self.check()).await)
    }

    async fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, Error> {
        let query = Query::Row { row: row.to_vec(), at_most, limit };
        let mut pages = if is_reserved(row) {
            self.fetch_reserved(query).await?
        } else {
            self.fetch(&[Read { partition: self.replicator.manifest.partition_of(row), query }]).await?
        };
        Ok(only_row(pages.pop()))
    }

    async fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, Error> {
        self.page(start, end, Order::Ascending, at_most, limits, SCAN_BYTES_MAX).await
    }

    async fn read_ahead(&self, start: &[u8], end: &[u8], at_most: WritePointer, had: Had) -> Result<Page, Error> {
        let limits = PageLimits { rows: rows_ahead(had), ..PageLimits::default() };
        let bytes = SCAN_BYTES_MAX.min(SCAN_FIRST.bytes + 2 * had.bytes);
        self.page(start, end, had.order, at_most, limits, bytes).await
    }

    async fn read_ahead_plain(
        &self,
        start: &[u8],
        end: &[u8],
        _at_most: WritePointer,
        had: Had,
    ) -> Result<Page, Error> {
        self.read_visible_page(start, end, had).await
    }

    async fn read_ahead_expiring(
        &self,
        start: &[u8],
        end: &[u8],
        at_most: WritePointer,
        had: Had,
    ) -> Result<Page, Error> {
        Merged { reads_expiring_rows: true, ..*self }.read_ahead(start, end, at_most, had).await
    }

    async fn keep_total(&self, row: &[u8], pointer: WritePointer, value: &[u8]) {
        lock(&self.replicator.totals).keep(row, Version { pointer, value: Some(value.to_vec()) }, self.snapshot.csn);
    }

    async fn horizon(&self, row: &[u8]) -> Result<WritePointer, Error> {
        let version = self.read_reserved(&Horizon::row(row)).await?;
        Ok(Horizon::decode(version.as_ref())?.pointer)
    }

    fn now(&self) -> Result<Option<WritePointer>, Error> {
        Ok(self.holder.filter(|_| self.replicator.hooks().expires_by_own_pointer()))
    }

    fn envelopes(&self) -> Envelopes {
        self.envelopes
    }

    fn check(&self) -> Result<(), Error> {
        Ok(())
    }
}

/// The most rows in the next page of a scan that has come as far as `had` says.
fn rows_ahead(had: Had) -> usize {
    let rows = if had.rows < had.expected { had.expected - had.rows } else { SCAN_FIRST.rows + 4 * had.rows };
    rows.min(PageLimits::default().rows)
}

/// Lists the tables for which the reader's snapshot sees a stored table kind (counters, time to live).
pub(crate) async fn stored_tables(reader: Reader<'_, impl Source>) -> Result<Vec<Table>, Error> {
    Ok(stored_kinds(reader).await?.into_iter().map(|kind| kind.table).collect())
}

/// A table with its stored table kind, which says whether the table has counters or a time to live.
pub(crate) struct StoredKind {
    pub table: Table,
    /// The version of the reserved row that records the table kind.
    pub version: WritePointer,
}

/// Reads all table kinds that the reader's snapshot sees, each with the version under which it is stored.
pub(crate) async fn stored_kinds(reader: Reader<'_, impl Source>) -> Result<Vec<StoredKind>, Error> {
    let snapshot = reader.snapshot;
    let mut tables = Vec::new();
    let first = reserved::row(kinds::TAG, &[]);
    let end = reserved::row(kinds::TAG + 1, &[]);
    let mut next = Some(first.clone());
    while let Some(start) = next {
        let page = reader.source.scan(&start, &end, snapshot.read_pointer, PageLimits::default()).await?;
        for Row { row, versions } in page.rows {
            let visible = reader.choose(&row, versions, WritePointer(0)).await?;
            if let Some(Version { value: Some(table_kind), pointer }) = visible {
                let table = Table::of_prefix(&row[first.len()..])?.with_stored_kind(&table_kind)?;
                tables.push(StoredKind { table, version: pointer });
            }
        }
        next = page.next;
    }
    Ok(tables)
}
