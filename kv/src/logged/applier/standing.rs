//! Partitions that look wrong, and their way onto a new timeline.
//!
//! Store and sequencer are never read at the same moment, so a healthy partition often looks behind the tail or ahead of the feed. It
//! is refused only if it is behind a start that was read before it, or ahead of an end that was read after it, several times.
//!
//! After a restore, a partition goes on at the lower of its position and the fork. First it removes the versions that were undone,
//! which its garbage records list with later commit numbers, and takes them out of those records. It serves no read before that, so
//! nothing depends on the invalid set, which the sequencer may forget at any time.
//!
//! Meanwhile its header has a random number in place of a timeline, which refuses all other steps, and its position counts the records
//! that are done, in their order. One primary gets that number, so all nodes that have it began with the same records, and those with
//! the same count are equal. So any client can go on with the work, whichever of these nodes each of its calls reaches.

use std::time::Duration;

use seriatim_core::feed::{FeedError, FeedPosition, Follow, Timeline};
use seriatim_core::{CommitNumber, StoreName, WritePointer};

use crate::error::Error;
use crate::identity::Mismatch;
use crate::logged::garbage::dependency;
use crate::logged::garbage::{self, Encoded, Listed};
use crate::logged::io::{self, Io};
use crate::logged::{ATTEMPTS_MAX, Logged, unsteady};
use crate::store::PageLimits;
use crate::store::partitions::{Answer, Header, Partition, Position, Query, Reach, Read, Removal, Step};

/// The looks at a partition before it is refused, and the pause between them.
const LOOKS: usize = 3;
const PAUSE: Duration = Duration::from_millis(10);

/// Where a restore of the sequencer has ended a timeline.
struct Fork {
    /// The last entry that the restore has kept.
    last: CommitNumber,
    /// The settled pointer at the restore point.
    settled: WritePointer,
}

impl Fork {
    /// The error for a partition that has removed versions which the restored sequencer needs.
    fn refusal(&self, store: StoreName, stored: &Header) -> Error {
        Mismatch::CleanedBeyondRestore { store, collected: stored.bound, restored: self.settled }.into()
    }
}

async fn read_in(io: &impl Io, store: usize, partition: Partition, query: Query) -> Result<Answer, Error> {
    let mut answers = io.read(store, &[Read { partition, query }]).await?;
    Ok(answers.pop().expect("an answer for each read"))
}

impl Logged {
    pub(crate) async fn read_one(&self, io: &impl Io, partition: Partition, query: Query) -> Result<Answer, Error> {
        read_in(io, self.store_of(partition), partition, query).await
    }

    /// The header of a store's copy of a partition, and the one with which it goes on. Changes nothing.
    pub(crate) async fn standing(
        &self,
        io: &impl Io,
        store: usize,
        partition: Partition,
    ) -> Result<(Header, Header), Error> {
        let mut refusals = 0;
        for _ in 0..ATTEMPTS_MAX {
            match self.look(io, store, partition).await {
                Ok(Some(headers)) => return Ok(headers),
                Ok(None) => {}
                // The caller looks for a newer map, and readers should not wait for that.
                Err(error) if self.has_moved(io, store, partition, &error).await => return Err(error),
                Err(Error::Mismatch(_)) if refusals + 1 < LOOKS => {
                    refusals += 1;
                    io.pause(PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
        Err(unsteady())
    }

    /// As [`Logged::standing`], after reading all entries that the partition lacks: a history notices damage only when it is read.
    /// The entries after `checked_from` have been read already.
    pub(crate) async fn standing_with_history(
        &self,
        io: &impl Io,
        store: usize,
        partition: Partition,
        checked_from: &mut Option<CommitNumber>,
    ) -> Result<(Header, Header), Error> {
        let (stored, header) = self.standing(io, store, partition).await?;
        let mut after = FeedPosition { timeline: header.timeline, csn: header.position.csn };
        let until = checked_from.unwrap_or(self.end(io).await?.last);
        while after.csn < until {
            match self.fetch(io, after, None).await? {
                Some((_, page)) if page.complete_to > after.csn => after.csn = page.complete_to,
                _ => return self.standing(io, store, partition).await,
            }
        }
        *checked_from = Some(until.min(header.position.csn));
        Ok((stored, header))
    }

    async fn has_moved(&self, io: &impl Io, store: usize, partition: Partition, error: &Error) -> bool {
        error.mismatch().is_some() && self.learn_map(io).await.is_ok() && self.store_of(partition) != store
    }

    /// One attempt at [`Logged::standing`]. `None` if the timeline changed meanwhile.
    async fn look(&self, io: &impl Io, number: usize, partition: Partition) -> Result<Option<(Header, Header)>, Error> {
        let (store, before) = (self.name_of(number), self.end(io).await?);
        // A query for the header alone also makes a store check that it still talks to the primary.
        let reads = [Query::Header, dependency::query()].map(|query| Read { partition, query });
        let answer = io.read(number, &reads).await?.pop().expect("an answer for each read");
        let Some(stored) = answer.header.filter(|header| !header.is_draft()) else {
            return Err(Mismatch::PartitionMissing { store, partition }.into());
        };
        let dependency = dependency::in_page(&answer.page);
        let mut header = stored;
        if stored.timeline != before.timeline {
            self.check_dependency(io, (number, partition), &stored, dependency).await?;
            let csn = match self.fork_before(io, (number, partition), &stored, stored.position.csn).await? {
                None => stored.position.csn,
                Some(fork) if self.hooks().bound(&stored) <= fork.settled => fork.last,
                Some(fork) => return Err(fork.refusal(store, &stored)),
            };
            header =
                Header { timeline: before.timeline, position: Position { csn, writes: 0 }, undoing: None, ..stored };
        }
        let (after, position) = (self.end(io).await?, header.position.csn);
        let relied_on = position.max(dependency.unwrap_or_default());
        if after.timeline != before.timeline {
            Ok(None)
        } else if position < before.start {
            Err(Mismatch::PartitionBehind { store, partition, position, start: before.start }.into())
        } else if relied_on > after.last {
            Err(Mismatch::PartitionAhead { store, partition, position: relied_on, last: after.last }.into())
        } else {
            Ok(Some((stored, header)))
        }
    }

    /// The restore that has undone an entry of a partition's timeline. `None` if the feed still has that entry.
    async fn fork_before(
        &self,
        io: &impl Io,
        (number, partition): (usize, Partition),
        stored: &Header,
        entry: CommitNumber,
    ) -> Result<Option<Fork>, Error> {
        let (store, timeline) = (self.name_of(number), stored.undoing.unwrap_or(stored.timeline));
        let after = Some(FeedPosition { timeline, csn: entry });
        match io::follow(io, Follow { after, bytes_max: 1, ..self.follow_request() }).await {
            Ok(_) | Err(Error::Feed(FeedError::BeforeTail { .. })) => Ok(None),
            Err(Error::Feed(FeedError::Forked { at, settled })) => Ok(Some(Fork { last: at.csn, settled })),
            // The sequencer runs on an older copy of its directory, whose own commits may have these numbers by now.
            Err(Error::Feed(FeedError::Ahead { end })) => {
                Err(Mismatch::PartitionAhead { store, partition, position: entry, last: end.csn }.into())
            }
            Err(Error::Feed(FeedError::UnknownTimeline(_))) => {
                Err(Mismatch::PartitionTimeline { store, partition, timeline }.into())
            }
            Err(error) => Err(error),
        }
    }

    /// Refuses a partition of an earlier timeline that has removed rows for an entry which the feed no longer has.
    async fn check_dependency(
        &self,
        io: &impl Io,
        copy: (usize, Partition),
        stored: &Header,
        dependency: Option<CommitNumber>,
    ) -> Result<(), Error> {
        let Some(entry) = dependency else { return Ok(()) };
        match self.fork_before(io, copy, stored, entry).await? {
            Some(fork) => Err(fork.refusal(self.name_of(copy.0), stored)),
            None => Ok(()),
        }
    }

    /// Asks store and sequencer about a partition, and moves it to the current timeline. Counts the undone versions that it removes.
    pub(crate) async fn examine(&self, io: &impl Io, partition: Partition, undone: &mut u64) -> Result<Header, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let (routing, store) = (self.routing(), self.store_of(partition));
            match self.examine_in(io, store, partition, undone).await {
                Err(error) => self.reroute(io, routing, error).await?,
                header => return header,
            }
        }
        Err(unsteady())
    }

    /// The same for one store's copy.
    pub(crate) async fn examine_in(
        &self,
        io: &impl Io,
        store: usize,
        partition: Partition,
        undone: &mut u64,
    ) -> Result<Header, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let (stored, header) = self.standing(io, store, partition).await?;
            if stored == header || self.undo(io, (store, partition), stored, header, undone).await? == Some(header) {
                self.mirror().vouch(partition, &header);
                return Ok(header);
            }
        }
        Err(unsteady())
    }

    /// Takes a partition from an earlier timeline to `goal`. Returns its last header, which is another if it has changed otherwise.
    async fn undo(
        &self,
        io: &impl Io,
        (store, partition): (usize, Partition),
        mut header: Header,
        goal: Header,
        undone: &mut u64,
    ) -> Result<Option<Header>, Error> {
        let csn = goal.position.csn;
        if header.undoing.is_none() || header.position.csn != csn {
            let undoing = header.undoing.or(Some(header.timeline));
            let begun = self.hooks().forked(header, Header { timeline: Timeline(io.random()), undoing, ..goal }, goal);
            let after = io.replace_header(store, partition, header, begun).await?;
            if after != Some(begun) || begun.undoing.is_none() {
                return Ok(after);
            }
            header = begun;
        }
        let timeline = header.timeline;
        let has_reached = |done: Position| move |now: &Header| now.timeline == timeline && now.position >= done;
        // A late step of the old timeline may have recorded a dependency without changing the header. No further one is admitted now.
        let fenced = read_in(io, store, partition, dependency::query()).await?;
        if !fenced.header.as_ref().is_some_and(has_reached(header.position)) {
            return Ok(fenced.header);
        }
        self.check_dependency(io, (store, partition), &header, dependency::in_page(&fenced.page)).await?;
        let (start, end) = garbage::range(None, WritePointer::MAX);
        let (mut next, limits) = (Some(start), PageLimits { versions: 1, ..PageLimits::default() });
        while let Some(start) = next {
            let query = Query::Range { start, end: end.clone(), at_most: WritePointer::MAX, limits, share: None };
            let answer = read_in(io, store, partition, query).await?;
            let Some(read) = answer.header.filter(has_reached(header.position)) else { return Ok(answer.header) };
            let (mut records, rest) = garbage::decode(answer.page, self.settings.step_rows)?;
            records.retain(|record| !record.is_up_to(csn));
            (header, next) = (read, rest);
            if records.is_empty() {
                continue;
            }
            // An undone fold stays. The header's bound vouches for its value, and a fold that stands may have written it too.
            let items = records.iter().flat_map(|record| &record.items);
            let items = items.filter(|item| item.csn > csn && item.kind != Listed::Fold);
            let mut removals: Vec<_> =
                items.map(|item| Removal { row: &item.row, version: item.version, reach: Reach::Only }).collect();
            let (count, mut kept) = (removals.len() as u64, Vec::new());
            for record in &records {
                match record.cut_after(csn) {
                    Some(rest) => kept.push(rest),
                    None => removals.push(record.removal()),
                }
            }
            let (from, puts) = (header.position, kept.iter().map(Encoded::put).collect());
            let to = Position { writes: from.writes + records.len() as u32, ..from };
            let step = Step { partition, timeline, from, to, puts, removals, bound: WritePointer(0) };
            let after = io.apply(store, &[step]).await?.pop().flatten();
            let Some(after) = after.filter(has_reached(to)) else { return Ok(after) };
            (header, *undone) = (after, *undone + count);
        }
        Ok(io.replace_header(store, partition, header, goal).await?)
    }
}
