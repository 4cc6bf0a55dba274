//! The feed's history: faults of its files, faults of stores that only it can repair, and a reader of old entries.

use seriatim_core::CommitNumber;
use seriatim_core::feed::{FeedError, FeedPosition, FeedReply, FeedRequest, Follow};
use seriatim_kv::Error;
use seriatim_kv::replication::{Io, Pieces};
use seriatim_kv::store::partitions::Header;
use seriatim_wal::HistoryFiles;

use super::io::SimIo;
use crate::logged::history_knobs::HistoryKnobs;
use crate::mutex::lock;
use crate::probes::{LoggedProbe, Probe};
use crate::reference::FEED;
use crate::violation::CheckResult;
use crate::world::tasks::Handle;
use crate::world::{Phase, World};

/// The error number of a failing disk.
const IO_ERROR: i32 = 5;

impl World {
    pub fn history_knobs(&self) -> Option<&HistoryKnobs> {
        self.logged.as_ref()?.knobs.history.as_ref()
    }

    /// Whether a release may pass without the replicas of its store.
    pub fn may_leave_replicas(&self) -> bool {
        self.history_knobs().is_some_and(|history| !history.settings.strict_replicas)
    }

    /// The latest start that a sequencer may report for the feed. An ample history has every entry, except those from before a
    /// restore, and those that a member has got only as part of an image.
    pub fn latest_start(&self) -> CommitNumber {
        let is_whole = self.history_knobs().is_some_and(|it| it.is_ample) && self.probes.count(Probe::StateSent) == 0;
        if is_whole { self.reference.feed.start_at_restore } else { self.reference.feed.start }
    }

    /// Notes the start that a sequencer has reported. Once the faults have ended, a primary that is before it is refused for good.
    pub fn note_feed_start(&mut self, start: CommitNumber) {
        if self.phase == Phase::Safety || self.history_knobs().is_none() {
            return;
        }
        let (feed, logged) = (&self.reference.feed, self.logged.as_mut().expect("the run has a logged database"));
        // A partition that has missed a restore goes back to the fork, and needs the entries from there on.
        let goes_on_from =
            |header: &Header| header.position.csn.min(feed.shared_with(header.timeline).unwrap_or(header.position.csn));
        let primaries = logged.stores.iter().map(|store| store.nodes[store.primary].state());
        let mut headers = primaries.flat_map(|state| state.partitions.values().map(|contents| contents.header));
        logged.is_refused |= logged.has_fallen_back && headers.any(|it| !it.is_draft() && goes_on_from(&it) < start);
    }

    /// Damages a file of one member's short history, or changes whether its disk is full or fails.
    pub(super) fn fail_history(&mut self) {
        let node = self.rng.usize(..self.nodes.len());
        let files = lock(&self.nodes[node].disk).history.clone();
        let Some(files) = files.filter(|_| self.history_knobs().is_some_and(|history| !history.is_ample)) else {
            return;
        };
        let kind = self.rng.u64(..8);
        match kind {
            0 => files.set_write_error(Some(IO_ERROR)),
            1 => files.set_capacity_bytes(Some(self.rng.u64(..20_000))),
            2 | 3 => {
                let all = files.list().expect("memory can be listed");
                let Some((name, bytes)) = self.rng.choice(&all) else { return };
                match kind {
                    2 => files.damage(name, self.rng.u64(..=*bytes)),
                    _ => files.remove(name).expect("memory can be changed"),
                }
            }
            _ => {
                files.set_write_error(None);
                files.set_capacity_bytes(None);
            }
        }
        self.note("history fault", &[("node", node as u64), ("kind", kind)]);
    }

    /// Replaces a replica by a new one, copies a store, or puts its copy back.
    pub(super) fn replace_in_store(&mut self) {
        if !self.history_knobs().is_some_and(|history| history.stores_are_replaced) || !self.logged().is_created {
            return;
        }
        let (mut rng, logged) = (self.rng.fork(), self.logged());
        let index = rng.usize(..logged.stores.len());
        let store = &mut logged.stores[index];
        let probe = if rng.u8(..3) == 0 {
            store.replace_replica(&mut rng).then_some(LoggedProbe::ReplicaReplaced)
        } else {
            store.copy_or_put_back().then_some(LoggedProbe::OldCopyPutBack)
        };
        if let Some(probe) = probe {
            logged.has_fallen_back |= matches!(probe, LoggedProbe::OldCopyPutBack);
            self.probes.hit_logged(probe, true);
            self.note("store replaced", &[("store", index as u64), ("kind", probe as u64)]);
        }
    }
}

/// Reads a few pages from any earlier position, again and again. The model checks each reply.
pub(super) async fn read_old_entries(world: Handle, client: usize) -> CheckResult {
    let io = SimIo::new(world, client).await;
    let draw = |world: &mut World| {
        let csn = CommitNumber(world.rng.u64(..=world.reference.feed.start.0));
        let timeline = world.reference.feed.timeline.filter(|_| world.phase == Phase::Safety)?;
        Some((FeedPosition { timeline, csn }, world.rng.fork()))
    };
    while let Some((mut position, mut rng)) = io.world.with(draw).await {
        let mut pieces = Pieces::default();
        for _ in 0..rng.usize(1..6) {
            let (after, skip, bytes_max) = (Some(position), pieces.skip(), 100 << rng.u32(..8));
            let follow = Follow { feed: FEED, after, skip, needs: None, wait_ms: 0, bytes_max };
            let page = match io.feed(FeedRequest::Follow(follow)).await {
                Ok(FeedReply::Page(page)) if page.timeline == position.timeline => page,
                Err(Error::Feed(FeedError::BeforeTail { .. })) => break,
                other => {
                    io.judge(other).await?;
                    break;
                }
            };
            for piece in page.pieces {
                io.judge(pieces.push(piece)).await?;
            }
            position.csn = position.csn.max(page.complete_to);
        }
        io.stall().await;
        io.rest().await;
    }
    Ok(())
}
