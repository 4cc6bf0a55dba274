//! Copies a partition from one store to another, and finds the copies that can be dropped. While a copy is filled or
//! emptied, it is a *draft* (`replication/draft.rs`). Only the last change of its header makes the copy *whole*, or usable.
//!
//! The source is read page by page while it changes. The draft therefore also gets every entry of the feed, from a
//! position that all pages have reached up to a position that no page has passed. So the draft has each version, unless
//! the source has removed that version. In that case the draft has the version that made it obsolete, and its header
//! gets the source's `bound`, the write pointer up to which old versions may be gone. Garbage records are copied before
//! the rows that they list, so that no record is missed. `source.rs` keeps that true through a failover of the source.
//!
//! To a draft, an overwrite in the source is a put and a removal like any other: the draft gets the new version from
//! the feed, and the source's bound covers the version that is gone. The draft itself takes no overwrites, because a
//! page may have given it a newer version than the entry has.

use seriatim_core::WritePointer;
use seriatim_core::feed::{FeedPosition, Timeline};

use super::mover::{Halt, Mover};
use super::source::CopySource;
use crate::error::Error;
use crate::error::Mismatch;
use crate::replication::applier::release::Releaser;
use crate::replication::applier::steps::{NextStep, Terms, next_steps};
use crate::replication::applier::{Applier, PartitionCopy};
use crate::replication::draft::{Draft, END, MOVE_CALLS_MAX, Purpose, Takeover, Target, range};
use crate::replication::garbage::{Encoded, left_out};
use crate::replication::io::Io;
use crate::replication::{ATTEMPTS_MAX, Replicator, unsteady};
use crate::store::partitions::{Answer, Header, Partition, Position, Put, Query, Read};
use crate::store::{Page, PageLimits, StoreError};

/// A bound for ranges of rows. It sorts after all rows of tables, and before the rows that this crate reserves for
/// itself, such as garbage records.
const RESERVED: [u8; 1] = [0xff];
/// The most versions of each row in a page that is copied. A row's older versions are read with further calls.
const VERSIONS_FIRST: usize = 8;

async fn read(io: &impl Io, copy: PartitionCopy, query: Query) -> Result<Answer, StoreError> {
    let reads = [Read { partition: copy.partition, query }];
    Ok(Purpose::Move.call(async || io.read(copy.store, &reads).await).await?.remove(0))
}

/// A mover's access to a complete copy of a partition, whether or not that copy is in service. Before a read, the copy
/// is given the entries of the feed that the read needs.
pub(crate) struct WholeCopy<'a, I> {
    db: &'a Replicator,
    io: &'a I,
    copy: PartitionCopy,
}

impl<I: Io> WholeCopy<'_, I> {
    /// Reads from the copy at the position `reached` or later. If the copy is behind, the missing entries are written
    /// to it first.
    pub async fn read_reached(&self, reached: FeedPosition, query: &Query) -> Result<(Header, Page), Error> {
        let WholeCopy { db, io, copy } = *self;
        for _ in 0..ATTEMPTS_MAX {
            let Answer { header, page } = read(io, copy, query.clone()).await?;
            if let Some(header) = header
                && header.timeline == reached.timeline
                && header.position.csn >= reached.csn
            {
                return Ok((header, page));
            }
            Applier::new(db, io).apply_to(copy.store, &[copy.partition], reached, None).await?;
        }
        Err(unsteady())
    }

    /// Brings the copy up to the position `end`, and returns `end`. If the store refuses entries, as a full store does,
    /// the call returns the position at which the copy has stopped.
    pub async fn reach(&self, end: FeedPosition) -> Result<FeedPosition, Error> {
        match self.read_reached(self.db.hooks().copied(end), &Query::Header).await {
            Ok(_) => Ok(end),
            Err(refusal @ Error::Store(StoreError::Refused { .. })) => {
                let header = read(self.io, self.copy, Query::Header).await?.header;
                let stopped = header.filter(|header| header.timeline == end.timeline).ok_or(refusal)?;
                Ok(FeedPosition { csn: stopped.position.csn.min(end.csn), ..end })
            }
            Err(error) => Err(error),
        }
    }
}

impl<'a, I: Io> Mover<'a, I> {
    pub fn whole_copy(&self, copy: PartitionCopy) -> WholeCopy<'a, I> {
        WholeCopy { db: self.db, io: self.io, copy }
    }

    /// Reads the header of a copy. `None` if the store does not have that partition.
    pub async fn header(&self, copy: PartitionCopy) -> Result<Option<Header>, Halt> {
        Ok(read(self.io, copy, Query::Header).await?.header)
    }

    /// Returns the header of a copy. If the store does not have the partition yet, it first gets an empty copy that no
    /// client accepts, a draft.
    pub async fn header_or_draft(&self, copy: PartitionCopy) -> Result<Header, Halt> {
        let PartitionCopy { store, partition } = copy;
        // A store may add the partition and read its header in two requests, and a failover between them takes the new
        // partition away again. Only a header that stays absent means that the store has a damaged rest of the partition.
        for _ in 0..MOVE_CALLS_MAX {
            if let Some(header) = self.io.add(store, partition, Header::empty_draft(Timeline(self.io.random()))).await?
            {
                return Ok(header);
            }
        }
        Err(Error::from(Mismatch::PartitionMissing { store: self.db.name_of(store), partition }).into())
    }

    /// Returns those of `partitions` for which a store has something to drop: a complete copy, or an unfinished copy
    /// that has rows. The store is synced first, so that a copy which is found empty stays empty after a crash.
    pub async fn copies_among(&self, store: usize, partitions: Vec<Partition>) -> Result<Vec<Partition>, Error> {
        if partitions.is_empty() {
            return Ok(partitions);
        }
        Releaser::new(self.db, self.io).confirm(store, &partitions, 0).await?;
        let limits = PageLimits { rows: self.db.settings.step_rows, versions: 1 };
        let read_from = |partition, start: &[u8]| Read { partition, query: range(start, &END, limits) };
        let of_headers = Vec::from_iter(partitions.iter().map(|&partition| Read { partition, query: Query::Header }));
        let headers = Purpose::Move.call(async || self.io.read(store, &of_headers).await).await?;
        let mut reads = Vec::new();
        for (partition, Answer { header, .. }) in partitions.into_iter().zip(headers) {
            if header.is_some_and(|header| !header.is_empty_draft()) {
                reads.push(read_from(partition, &[]));
            }
        }
        let mut copies = Vec::new();
        while !reads.is_empty() {
            let answers = Purpose::Move.call(async || self.io.read(store, &reads).await).await?;
            for (Read { partition, .. }, Answer { header, page }) in std::mem::take(&mut reads).into_iter().zip(answers)
            {
                let Some(header) = header else { continue };
                if !header.is_draft() || !page.rows.is_empty() {
                    copies.push(partition);
                } else if let Some(next) = page.next {
                    // The store has ended the page after passing over the rows of other partitions.
                    reads.push(read_from(partition, &next));
                }
            }
        }
        Ok(copies)
    }

    /// Watches an unfinished copy whose header was `found`, and returns whether another mover changes the header. Such
    /// a copy must be left alone, because two movers that kept taking it from each other would never finish.
    ///
    /// The watch lasts two periods of `Settings::release_every`, and up to ten if this mover has had to start over.
    pub async fn is_changing(&mut self, copy: PartitionCopy, found: Header) -> Result<bool, Halt> {
        for _ in 0..16 * (1 + self.setbacks.min(4)) {
            self.io.pause(self.db.settings.release_every / 8).await;
            self.report()?;
            if self.header(copy).await? != Some(found) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The takeover of a copy whose header was `found`.
    fn takeover(&self, copy: PartitionCopy, found: Header) -> Takeover<'a> {
        let PartitionCopy { store, partition } = copy;
        let db = self.db;
        Takeover {
            purpose: Purpose::Move,
            manifest: &db.manifest,
            settings: &db.settings,
            targets: vec![Target { store, store_name: db.name_of(store), partition, header: found }],
            is_known_empty: found.is_empty_draft(),
        }
    }

    fn report_removals(&mut self, rows: usize) -> Result<(), Halt> {
        self.moved.dropped += rows as u64;
        self.report()
    }

    /// Takes a copy out of use, and removes all its rows. Returns false if the copy's header is no longer `found`.
    pub async fn discard(&mut self, copy: PartitionCopy, found: Header) -> Result<bool, Halt> {
        Draft::discard(self.io, self.takeover(copy, found), async |rows| self.report_removals(rows)).await
    }

    /// Makes `destination` a complete copy of `source`. The destination must be an unfinished copy with the header
    /// `found`. Any rows that an earlier mover has left there are removed first.
    pub async fn copy(&mut self, source: PartitionCopy, destination: PartitionCopy, found: Header) -> Result<(), Halt> {
        assert!(found.is_draft(), "a whole copy is filled again");
        let takeover = self.takeover(destination, found);
        let mut draft = Draft::take_over(self.io, takeover, async |rows| self.report_removals(rows)).await?;
        let filled = self.fill(source, destination, &mut draft).await;
        // The copy may have filled up a store that also has partitions in service, so its rows are removed again. If
        // that fails too, the next mover removes them.
        if matches!(filled, Err(Halt::Failed(Error::Store(StoreError::Refused { .. })))) {
            drop(draft.abandon(self.io, async |rows| self.report_removals(rows)).await);
        }
        filled
    }

    /// Copies all rows of `source` into an empty draft, writes the entries that are committed meanwhile to the
    /// copy too, and finally gives the copy a header that clients accept.
    async fn fill(&mut self, source: PartitionCopy, destination: PartitionCopy, draft: &mut Draft) -> Result<(), Halt> {
        let source = self.whole_copy(source);
        let held = self.begin_hold().await?;
        // A full source may stop before `held`. The entries in between are still there for the new copy, because the
        // sequencer keeps them for the source's store until that store has them durably.
        let first = source.reach(held).await?;
        let reached = self.db.hooks().copied(first);
        let (header, _) = source.read_reached(reached, &Query::Header).await?;
        let mut source = CopySource::begin(self.io, source.copy, reached, header).await;
        let position = Position { csn: first.csn, writes: 0 };
        let mut whole = Header { timeline: first.timeline, position, bound: WritePointer(0), undoing: None };
        let limits = PageLimits { rows: self.db.settings.step_rows, versions: VERSIONS_FIRST };
        // The queries are taken from the end, so the reserved rows, which include the garbage records, are copied
        // first.
        let mut queries = vec![range(&[], &RESERVED, limits), range(&RESERVED, &END, limits)];
        while let Some(query) = queries.pop() {
            let (header, page) = source.read(&query).await?;
            whole.bound = whole.bound.max(header.bound);
            if let Query::Range { end, .. } = &query
                && let Some(next) = &page.next
            {
                queries.push(range(next, end, limits));
            }
            let mut puts = Vec::new();
            // The copy will have the folds for which the source has left out adds, so it needs no list of these adds.
            for found in page.rows.iter().filter(|found| left_out::fold_of(&found.row).is_none()) {
                let versions = found.versions.newest.iter();
                puts.extend(versions.map(|version| Put {
                    row: &found.row,
                    version: version.pointer,
                    value: version.value.as_deref(),
                }));
                queries.extend(Query::older_versions(found, limits.rows));
            }
            self.moved.copied += puts.len() as u64;
            draft.put(self.io, destination.partition, puts).await?;
            self.catch_up(destination, draft, &mut whole).await?;
            self.report()?;
        }
        Ok(draft.publish(self.io, destination.partition, whole).await?)
    }

    /// Writes the entries up to the end of the feed to a copy that is being filled. `whole` is the header that the copy
    /// will get when it is complete. Its position says which entries the copy has, and this call advances it.
    async fn catch_up(
        &mut self,
        destination: PartitionCopy,
        draft: &mut Draft,
        whole: &mut Header,
    ) -> Result<(), Halt> {
        let end = self.db.refresh(self.io).await?;
        if end.timeline != whole.timeline {
            return Err(Halt::Setback);
        }
        let applier = Applier::new(self.db, self.io);
        let terms = Terms::versions_only();
        while whole.position.csn < end.csn {
            let entries = applier.entries_after(FeedPosition { csn: whole.position.csn, ..end }).await?;
            let last = entries.last().ok_or(Halt::Setback)?.csn;
            while whole.position.csn < last {
                let mut steps = next_steps(self.db, &terms, &[destination.partition], &[*whole], &entries);
                let NextStep { mut step, garbage } = steps.pop().expect("a step for each partition");
                whole.position = step.to;
                whole.bound = whole.bound.max(step.bound);
                step.puts.extend(garbage.iter().map(Encoded::put));
                if !step.puts.is_empty() {
                    draft.put(self.io, destination.partition, step.puts).await?;
                }
            }
        }
        self.advance_hold(end).await
    }
}
