//! Partitions that look wrong, and their way onto a new timeline.
//!
//! Store and sequencer are never read at the same moment, so a healthy partition often looks behind the tail or ahead of the feed. It
//! is refused only if it is behind a start that was read before it, or ahead of an end that was read after it, several times.
//!
//! After a restore, a partition goes on at the lower of its position and the fork. First it removes the versions that were undone,
//! which its garbage records list. Meanwhile its header has the complement of the timeline, so no other step is accepted, and its
//! position counts the records that are done. Each removal thus needs those before it, and a failover cannot lose one unnoticed.

use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_core::feed::{FeedError, FeedPosition, Follow, Timeline};

use super::garbage::{self, Listed};
use super::io::{self, Io};
use super::mirror::timeline_of;
use super::{ATTEMPTS_MAX, Logged, unsteady};
use crate::error::Error;
use crate::identity::Mismatch;
use crate::store::PageLimits;
use crate::store::partitions::{Answer, Header, Partition, Position, Query, Reach, Read, Removal, Step};

/// The looks at a partition before it is refused, and the pause between them.
const LOOKS: usize = 3;
const PAUSE: Duration = Duration::from_millis(10);

impl Logged {
    pub(super) async fn read_one(&self, io: &impl Io, partition: Partition, query: Query) -> Result<Answer, Error> {
        let mut answers = io.read(self.manifest.store_of(partition), &[Read { partition, query }]).await?;
        Ok(answers.pop().expect("an answer for each read"))
    }

    /// The header of a partition, and the one with which it goes on. Changes nothing.
    pub(super) async fn standing(&self, io: &impl Io, partition: Partition) -> Result<(Header, Header), Error> {
        let mut refusals = 0;
        for _ in 0..ATTEMPTS_MAX {
            match self.look(io, partition).await {
                Ok(Some(headers)) => return Ok(headers),
                Ok(None) => {}
                Err(Error::Mismatch(_)) if refusals + 1 < LOOKS => {
                    refusals += 1;
                    io.pause(PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
        Err(unsteady())
    }

    /// One attempt at [`Logged::standing`]. `None` if the timeline changed meanwhile.
    async fn look(&self, io: &impl Io, partition: Partition) -> Result<Option<(Header, Header)>, Error> {
        let store = self.manifest.stores()[self.manifest.store_of(partition)].clone();
        let before = self.end(io).await?;
        let Some(stored) = self.read_one(io, partition, Query::Header).await?.header else {
            return Err(Mismatch::PartitionMissing { store, partition }.into());
        };
        let (timeline, mut header) = (timeline_of(&stored), stored);
        if timeline != before.timeline {
            let after = Some(FeedPosition { timeline, csn: stored.position.csn });
            let csn = match io::follow(io, Follow { after, bytes_max: 1, ..self.follow_request() }).await {
                Ok(_) | Err(Error::Feed(FeedError::BeforeTail { .. } | FeedError::Ahead { .. })) => stored.position.csn,
                Err(Error::Feed(FeedError::Forked { settled, .. })) if self.hooks().bound(&stored) > settled => {
                    let mismatch = Mismatch::CleanedBeyondRestore { store, collected: stored.bound, restored: settled };
                    return Err(mismatch.into());
                }
                Err(Error::Feed(FeedError::Forked { at, .. })) => at.csn,
                Err(Error::Feed(FeedError::UnknownTimeline(_))) => {
                    return Err(Mismatch::PartitionTimeline { store, partition, timeline }.into());
                }
                Err(error) => return Err(error),
            };
            let (timeline, position) = (Timeline(!before.timeline.0), Position { csn, writes: 0 });
            header = self.hooks().forked(stored, Header { timeline, position, has_undone: true, ..stored });
        }
        let (after, position) = (self.end(io).await?, header.position.csn);
        if after.timeline != before.timeline {
            Ok(None)
        } else if position < before.start {
            Err(Mismatch::PartitionBehind { store, partition, position, start: before.start }.into())
        } else if position > after.last {
            Err(Mismatch::PartitionAhead { store, partition, position, last: after.last }.into())
        } else {
            Ok(Some((stored, header)))
        }
    }

    /// Asks store and sequencer about a partition, and moves it to the current timeline.
    pub(super) async fn examine(&self, io: &impl Io, partition: Partition) -> Result<Header, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let ((stored, header), store) = (self.standing(io, partition).await?, self.manifest.store_of(partition));
            if stored == header || io.replace_header(store, partition, stored, header).await? == Some(header) {
                self.mirror().vouch(partition, &header);
                return Ok(header);
            }
        }
        Err(unsteady())
    }

    /// The header of a partition once it accepts steps, given its latest answer. Counts the undone versions that it removes.
    pub(super) async fn prepare(
        &self,
        io: &impl Io,
        partition: Partition,
        mut answered: Option<Header>,
        undone: &mut u64,
    ) -> Result<Header, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let heard = self.mirror().hear(partition, answered);
            let header = match heard {
                Some(header) => header,
                None => self.examine(io, partition).await?,
            };
            if !header.has_undone {
                return Ok(header);
            }
            answered = self.remove_undone(io, partition, header, undone).await?;
        }
        Err(unsteady())
    }

    /// Returns the header afterwards, or `None` if the partition has changed otherwise.
    async fn remove_undone(
        &self,
        io: &impl Io,
        partition: Partition,
        mut header: Header,
        undone: &mut u64,
    ) -> Result<Option<Header>, Error> {
        let (store, snapshot) = (self.manifest.store_of(partition), io.snapshot().await?);
        let (timeline, first) = (header.timeline, Position { writes: 0, ..header.position });
        match self.cover(io, &snapshot).await {
            Ok(current) if current == timeline_of(&header) => {}
            Ok(_) | Err(Error::SnapshotUndone) => return Ok(None),
            Err(error) => return Err(error),
        }
        let has_reached = |done: Position| {
            move |now: &Header| now.timeline == timeline && now.position.csn == done.csn && now.position >= done
        };
        let (start, end) = garbage::range(None, WritePointer::MAX);
        let (mut next, mut from, limits) = (Some(start), first, PageLimits { versions: 1, ..PageLimits::default() });
        while let Some(start) = next {
            let query = Query::Range { start, end: end.clone(), at_most: WritePointer::MAX, limits, share: None };
            let answer = self.read_one(io, partition, query).await?;
            if answer.header.filter(has_reached(from)).is_none() {
                return Ok(None);
            }
            let (records, rest) = garbage::decode(answer.page, self.settings.step_rows)?;
            // An undone fold stays. The header's bound vouches for its value, and a fold that stands may have written it too.
            let items = records.iter().flat_map(|record| &record.items).filter(|item| item.kind != Listed::Fold);
            let items = items.filter(|item| snapshot.invalid.contains(item.writer));
            let removals: Vec<_> =
                items.map(|item| Removal { row: &item.row, version: item.version, reach: Reach::Only }).collect();
            let (to, count) = (Position { writes: from.writes + records.len() as u32, ..from }, removals.len());
            let step = Step { partition, timeline, from, to, puts: Vec::new(), removals, bound: WritePointer(0) };
            let Some(after) = io.apply(store, &[step]).await?.pop().flatten().filter(has_reached(to)) else {
                return Ok(None);
            };
            (header, from, next, *undone) = (after, to, rest, *undone + count as u64);
        }
        let cleaned = Header { timeline: timeline_of(&header), position: first, has_undone: false, ..header };
        Ok(io.replace_header(store, partition, header, cleaned).await?)
    }
}
