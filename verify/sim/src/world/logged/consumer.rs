//! A consumer of the feed, which stalls, resumes from its holder, and starts again when it is dropped. It stores no position, so
//! only its holder can tell it of a restore.

use seriatim_core::StoreName;
use seriatim_core::feed::{FeedError, FeedPiece, FeedPosition, FeedReply, FeedRequest, Follow, Release};
use seriatim_kv::Error;
use seriatim_kv::replication::{self, Change, Io, Pieces};

use super::io::SimIo;
use crate::invariants;
use crate::logged::tables::INDEX_OF_EXPIRIES;
use crate::probes::LoggedProbe;
use crate::reference::FEED;
use crate::violation::{CheckResult, Violation, ensure};
use crate::world::tasks::Handle;
use crate::world::{Phase, World};

pub(super) fn holder_name(consumer: usize) -> StoreName {
    StoreName::new(&format!("consumer-{consumer}")).expect("a valid name")
}

/// The changes in an entry that an application's consumer gets.
pub(super) fn changes_of_tables(entry: &[u8]) -> Result<Vec<Change>, Error> {
    let mut changes = replication::changes(entry)?;
    changes.retain(|change| {
        !matches!(change, Change::Put { table, .. } | Change::Delete { table, .. } if table == INDEX_OF_EXPIRIES)
    });
    Ok(changes)
}

pub(super) async fn consume(world: Handle, client: usize, consumer: usize) -> CheckResult {
    let (io, holder, mut from) = (SimIo::new(world, client).await, holder_name(consumer), None);
    while io.world.with(|world| world.phase == Phase::Safety).await {
        let held = io.feed(FeedRequest::Hold { feed: FEED, holder: holder.clone(), from: from.take(), limits: None });
        let name = holder.clone();
        let ended = match held.await {
            Ok(FeedReply::Held(position)) => {
                io.world.with(move |world| world.check_resumed(&name, position)).await?;
                follow(&io, &holder, position).await?
            }
            Err(Error::Feed(FeedError::Restored { at, .. })) => {
                io.world.with(move |world| world.logged().consumed.remove(&name)).await;
                io.stall().await;
                release(&io, &holder, at).await
            }
            other => other.map(drop),
        };
        match ended {
            Err(Error::Feed(FeedError::Dropped { start, .. } | FeedError::BeforeTail { start })) => {
                let name = holder.clone();
                io.world.with(move |world| world.logged().consumed.remove(&name)).await;
                from = Some(start);
            }
            // These were checked as replies. The consumer dies of them, and the next one must be told too.
            Err(Error::Feed(FeedError::Forked { .. } | FeedError::UnknownHolder(_))) => {}
            ended => drop(io.judge(ended).await?),
        }
        io.rest().await;
    }
    Ok(())
}

async fn release(io: &SimIo, holder: &StoreName, to: FeedPosition) -> Result<(), Error> {
    let release = Release { feed: FEED, holder: holder.clone(), to, replicas: 0, confirmed: 0, map: 0 };
    io.feed(FeedRequest::Release(release)).await.map(drop)
}

/// Follows the feed until an error, another timeline or the end of the faults.
async fn follow(io: &SimIo, holder: &StoreName, mut position: FeedPosition) -> Result<Result<(), Error>, Violation> {
    let (mut pieces, mut rng) = (Pieces::default(), io.world.with(|world| world.rng.fork()).await);
    while io.world.with(|world| world.phase == Phase::Safety).await {
        let (after, skip, wait_ms, bytes_max) = (Some(position), pieces.skip(), rng.u32(..200), 100 << rng.u32(..6));
        let page = match io
            .feed(FeedRequest::Follow(Follow { feed: FEED, after, skip, needs: None, wait_ms, bytes_max }))
            .await
        {
            Ok(FeedReply::Page(page)) if page.timeline == position.timeline => page,
            other => return Ok(other.map(drop)),
        };
        for piece in page.pieces {
            let Some(entry) = io.judge(pieces.push(piece)).await?.flatten() else { continue };
            let after = FeedPosition { csn: std::mem::replace(&mut position.csn, entry.csn), ..position };
            let name = holder.clone();
            io.world.with(move |world| world.check_consumed(name, after, &entry)).await?;
        }
        position.csn = position.csn.max(page.complete_to);
        if rng.u8(..3) == 0
            && let Err(error) = release(io, holder, position).await
        {
            return Ok(Err(error));
        }
        io.rest().await;
    }
    Ok(Ok(()))
}

impl World {
    /// A consumer must not resume unaware that an entry which it has acted on was undone.
    fn check_resumed(&mut self, holder: &StoreName, at: FeedPosition) -> CheckResult {
        let (consumed, feed) = (self.logged().consumed.get(holder).copied(), &self.reference.feed);
        // There may have been another restore since the reply.
        let is_right = Some(at.timeline) != feed.timeline || consumed.is_none_or(|consumed| feed.has(consumed));
        ensure(is_right, invariants::FOLLOW, || {
            format!("{holder} resumes at {at}, and is not told that {consumed:?} was undone")
        })
    }

    /// A consumer must get the entry that follows its position, with all changes and messages of its transaction.
    fn check_consumed(&mut self, holder: StoreName, after: FeedPosition, entry: &FeedPiece) -> CheckResult {
        let position = FeedPosition { csn: entry.csn, ..after };
        let consumed = self.logged().consumed.entry(holder).or_insert(position);
        if consumed.csn < entry.csn {
            *consumed = position;
        }
        let feed = &self.reference.feed;
        // A restore may have undone it since the reply.
        let is_undone = !feed.has(position);
        let next = feed.after(after.csn).first().map(|next| (next.tx, next.count));
        ensure(is_undone || next.is_some_and(|(tx, _)| tx == entry.tx), invariants::FOLLOW, || {
            format!("a consumer at {after} got {} instead of {next:?}", entry.tx)
        })?;
        self.probes.hit_logged(LoggedProbe::ConsumedInPieces, next.is_some_and(|(_, count)| count > 1));
        let (found, sent) = (changes_of_tables(&entry.bytes), self.logged().changes.get(&entry.tx));
        ensure(found.as_ref().is_ok_and(|found| found == sent.unwrap_or(&Vec::new())), invariants::FOLLOW, || {
            format!("a consumer got {found:?} of {}, which made {sent:?}", entry.tx)
        })
    }
}
