//! Drafts: copies of a partition that are being filled or emptied.
//!
//! A draft's header has a random number in place of a timeline, so clients refuse it, and so does every step but those of the mover
//! that drew the number. Its position counts those steps: if a failover loses one, the next is refused. Only the last change of the
//! header makes it whole. Removals are made again when a step is repeated, so a draft gets a new number once it is empty.
//!
//! The source is read page by page while it changes. The draft also gets every entry after a position that all pages have reached,
//! up to one that no page has passed. So it has each version, unless the source has removed it, and then it has the version that made
//! it obsolete, and the source's bound. Garbage records are copied before the rows that they list, so that none is missed.

use seriatim_core::feed::{FeedPosition, Timeline};
use seriatim_core::{CommitNumber, WritePointer};

use super::mover::{Halt, Mover};
use crate::error::Error;
use crate::identity::Mismatch;
use crate::logged::garbage::Encoded;
use crate::logged::io::Io;
use crate::logged::{ATTEMPTS_MAX, Logged, unsteady};
use crate::store::partitions::{Answer, Header, Partition, Position, Put, Query, Reach, Read, Removal, Step};
use crate::store::{Page, PageLimits, Row, StoreError};

/// Sorts after the rows of tables, and before the reserved ones.
const RESERVED: [u8; 1] = [0xff];
/// Sorts after every row.
const END: [u8; 9] = [0xff; 9];
/// The versions of each row in a page. The others take further calls.
const VERSIONS_FIRST: usize = 8;
/// The attempts at a call whose failure would waste the draft.
const CALLS_MAX: usize = 3;

/// A draft that this mover has numbered.
pub(crate) struct Draft {
    store: usize,
    partition: Partition,
    header: Header,
}

fn range(start: &[u8], end: &[u8], limits: PageLimits) -> Query {
    Query::Range { start: start.to_vec(), end: end.to_vec(), at_most: WritePointer::MAX, limits, share: None }
}

async fn retried<T>(call: impl AsyncFn() -> Result<T, StoreError>) -> Result<T, StoreError> {
    for _ in 1..CALLS_MAX {
        match call().await {
            Err(StoreError::Doubtful { .. }) => {}
            answered => return answered,
        }
    }
    call().await
}

async fn read(io: &impl Io, store: usize, partition: Partition, query: Query) -> Result<Answer, StoreError> {
    let reads = [Read { partition, query }];
    Ok(retried(async || io.read(store, &reads).await).await?.remove(0))
}

impl Logged {
    /// Reads from a whole copy that has reached a position, and applies entries to it if it has not.
    pub(crate) async fn read_reached(
        &self,
        io: &impl Io,
        (store, partition): (usize, Partition),
        reached: FeedPosition,
        query: &Query,
    ) -> Result<(Header, Page), Error> {
        for _ in 0..ATTEMPTS_MAX {
            let Answer { header, page } = read(io, store, partition, query.clone()).await?;
            match header.filter(|it| it.timeline == reached.timeline && it.position.csn >= reached.csn) {
                Some(header) => return Ok((header, page)),
                None => self.apply_to(io, store, &[partition], reached, None).await?,
            };
        }
        Err(unsteady())
    }

    /// Brings a whole copy to `end`, and returns that. If its store refuses, as a full one does, it returns where the copy has stopped.
    pub(crate) async fn reach(
        &self,
        io: &impl Io,
        (store, partition): (usize, Partition),
        end: FeedPosition,
    ) -> Result<FeedPosition, Error> {
        match self.read_reached(io, (store, partition), self.hooks().copied(end), &Query::Header).await {
            Err(refusal @ Error::Store(StoreError::Refused { .. })) => {
                let header = read(io, store, partition, Query::Header).await?.header;
                let stopped = header.filter(|it| it.timeline == end.timeline).ok_or(refusal)?.position.csn;
                Ok(FeedPosition { csn: stopped.min(end.csn), ..end })
            }
            reached => reached.map(|_| end),
        }
    }
}

impl<I: Io> Mover<'_, I> {
    pub async fn header(&self, store: usize, partition: Partition) -> Result<Option<Header>, Halt> {
        Ok(read(self.io, store, partition, Query::Header).await?.header)
    }

    /// The header of a store's copy. A store without one gets an empty draft.
    pub async fn header_or_draft(&self, store: usize, partition: Partition) -> Result<Header, Halt> {
        let header = self.io.add(store, partition, Header::draft(Timeline(self.io.random()))).await?;
        Ok(header
            .ok_or_else(|| Error::from(Mismatch::PartitionMissing { store: self.db.name_of(store), partition }))?)
    }

    /// Those of these partitions of which a store has a whole copy, or rows. It first makes earlier drops durable.
    pub async fn copies_among(&self, store: usize, partitions: Vec<Partition>) -> Result<Vec<Partition>, Error> {
        if partitions.is_empty() {
            return Ok(partitions);
        }
        self.db.confirm(self.io, store, &partitions, 0).await?;
        let query = range(&[], &END, PageLimits { rows: 1, versions: 1 });
        let reads: Vec<_> = partitions.iter().map(|&partition| Read { partition, query: query.clone() }).collect();
        let answers = retried(async || self.io.read(store, &reads).await).await?;
        let is_copy =
            |answer: &Answer| answer.header.is_some_and(|it| !it.is_draft() || answer.page != Page::default());
        Ok(partitions.into_iter().zip(answers).filter(|(_, answer)| is_copy(answer)).map(|(it, _)| it).collect())
    }

    /// Whether another mover changes a draft within a while. Two that took it from each other would never end.
    pub async fn is_changing(&mut self, store: usize, partition: Partition, found: Header) -> Result<bool, Halt> {
        for _ in 0..16 * (1 + self.setbacks.min(4)) {
            self.io.pause(self.db.settings.release_every / 8).await;
            self.report()?;
            if self.header(store, partition).await? != Some(found) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Makes a copy this mover's draft, if it still has this header.
    pub async fn seize(&mut self, store: usize, partition: Partition, found: Header) -> Result<Option<Draft>, Halt> {
        if self.db.hooks().empties_whole_copy() && !found.is_draft() {
            self.empty(&mut Draft { store, partition, header: found }).await?;
        }
        let header = Header::draft(Timeline(self.io.random()));
        let after = self.io.replace_header(store, partition, found, header).await?;
        Ok((after == Some(header)).then_some(Draft { store, partition, header }))
    }

    async fn write(&self, draft: &mut Draft, puts: Vec<Put<'_>>, removals: Vec<Removal<'_>>) -> Result<(), Halt> {
        let (partition, Header { timeline, position: from, bound, .. }) = (draft.partition, draft.header);
        let to = Position { csn: CommitNumber(from.csn.0 + u64::from(draft.header.is_draft())), ..from };
        let steps = [Step { partition, timeline, from, to, puts, removals, bound }];
        let after = retried(async || self.io.apply(draft.store, &steps).await).await?;
        draft.header.position = to;
        if after == [Some(draft.header)] { Ok(()) } else { Err(Halt::Setback) }
    }

    /// Removes all rows, a page at a time, so that the store goes on serving.
    pub async fn empty(&mut self, draft: &mut Draft) -> Result<(), Halt> {
        let (mut next, limits) = (Some(Vec::new()), PageLimits { rows: self.db.settings.step_rows, versions: 1 });
        while let Some(start) = next {
            let Answer { header, page } =
                read(self.io, draft.store, draft.partition, range(&start, &END, limits)).await?;
            if header != Some(draft.header) {
                return Err(Halt::Setback);
            }
            let removals = page.rows.iter().filter_map(|found| {
                Some(Removal { row: &found.row, version: found.versions.newest.first()?.pointer, reach: Reach::UpTo })
            });
            self.write(draft, Vec::new(), removals.collect()).await?;
            (self.moved.dropped, next) = (self.moved.dropped + page.rows.len() as u64, page.next);
            self.report()?;
        }
        Ok(())
    }

    /// Makes the destination's draft, which has the header `found`, a whole copy.
    pub async fn copy(&mut self, source: usize, store: usize, partition: Partition, found: Header) -> Result<(), Halt> {
        let mut draft = self.seize(store, partition, found).await?.ok_or(Halt::Setback)?;
        self.empty(&mut draft).await?;
        draft = self.seize(store, partition, draft.header).await?.ok_or(Halt::Setback)?;
        let filled = self.fill(source, &mut draft).await;
        // The draft may have filled a store that also has partitions in service. If it cannot go now, the next mover removes it.
        if matches!(filled, Err(Halt::Failed(Error::Store(StoreError::Refused { .. })))) {
            drop(self.empty(&mut draft).await);
        }
        filled
    }

    async fn fill(&mut self, source: usize, draft: &mut Draft) -> Result<(), Halt> {
        let Draft { store, partition, .. } = *draft;
        let (db, held) = (self.db, self.begin_hold().await?);
        // The source's own holder keeps the entries that it lacks.
        let first = db.reach(self.io, (source, partition), held).await?;
        let position = Position { csn: first.csn, writes: 0 };
        let mut whole = Header { timeline: first.timeline, position, bound: WritePointer(0), undoing: None };
        let limits = PageLimits { rows: db.settings.step_rows, versions: VERSIONS_FIRST };
        let mut queries = vec![range(&[], &RESERVED, limits), range(&RESERVED, &END, limits)];
        while let Some(query) = queries.pop() {
            let (header, page) =
                db.read_reached(self.io, (source, partition), db.hooks().copied(first), &query).await?;
            whole.bound = whole.bound.max(header.bound);
            if let (Query::Range { end, .. }, Some(next)) = (&query, &page.next) {
                queries.push(range(next, end, limits));
            }
            let mut puts = Vec::new();
            for Row { row, versions } in &page.rows {
                puts.extend(versions.newest.iter().map(|it| Put {
                    row,
                    version: it.pointer,
                    value: it.value.as_deref(),
                }));
                let below = versions.newest.last().filter(|_| versions.more).and_then(|it| it.pointer.0.checked_sub(1));
                let older = |below| Query::Row { row: row.clone(), at_most: WritePointer(below), limit: limits.rows };
                queries.extend(below.map(older));
            }
            self.moved.copied += puts.len() as u64;
            self.write(draft, puts, Vec::new()).await?;
            self.catch_up(draft, &mut whole).await?;
            self.report()?;
        }
        let after = self.io.replace_header(store, partition, draft.header, whole).await?;
        if after == Some(whole) { Ok(()) } else { Err(Halt::Setback) }
    }

    /// Writes the entries up to the end of the feed. `whole` is the header that the draft would have as a whole copy.
    async fn catch_up(&mut self, draft: &mut Draft, whole: &mut Header) -> Result<(), Halt> {
        let (db, end) = (self.db, self.db.refresh(self.io).await?);
        if end.timeline != whole.timeline {
            return Err(Halt::Setback);
        }
        while whole.position.csn < end.csn {
            let entries = db.entries_after(self.io, FeedPosition { csn: whole.position.csn, ..end }).await?;
            let last = entries.last().ok_or(Halt::Setback)?.csn;
            while whole.position.csn < last {
                let (mut step, garbage) = db.step(draft.partition, whole, &entries);
                (whole.position, whole.bound) = (step.to, whole.bound.max(step.bound));
                step.puts.extend(garbage.iter().map(Encoded::put));
                if !step.puts.is_empty() {
                    self.write(draft, step.puts, Vec::new()).await?;
                }
            }
        }
        self.advance_hold(end).await
    }
}
