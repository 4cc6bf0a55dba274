//! Recorded batches while they are applied: who has which, and what comes of it.
//!
//! That a batch is recorded, and which parts of it are applied, is in the log. Who has it at the moment is not: appliers are not
//! trusted to be the only one, for every write of a batch may be put again. A lease only keeps them out of each other's
//! way; after a restart or a change of the leader all are free again.
//!
//! Batches that nobody has applied are handed out oldest first, and not faster than [`Options::replay_bytes_s`]: when a store comes
//! back, what has piled up for it does not take it down again. One that fails comes again after a pause that doubles, and others
//! do not wait for it.

use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashMap;
use seriatim_core::event::Event;
use seriatim_core::{
    BATCH_LEASE_MS_MAX, BATCH_PARTS_MAX, Batch, BatchPart, Changes, CommitError, Decision, Full, Published,
    RecordedBatch, Scratch, Status, StoreName, Ticket, WritePointer,
};
use seriatim_wal::Storage;
use seriatim_wire::{BatchAction, BatchInfo, BatchReply, BatchRequest, PartInfo, RecordRequest, Recorded};

use super::GroupCommit;
use crate::clock::Now;
use crate::options::Options;

/// For so long after it was recorded a batch is left to the client that did: 4 s.
pub const BATCH_GRACE_MS: u64 = 4_000;
/// After so many failures a batch waits for an operator: 20, which takes an hour.
const FAILURES_MAX: u32 = 20;
/// The pause after the first failure, and the longest one.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// Batches that are handed out or listed at once, and bytes of their writes: 4 MiB, but for a single larger one.
const LINES_MAX: usize = 1_000;
const PAGE_BYTES: usize = 4 << 20;
/// Batches that are looked at in one walk, which others wait for: some milliseconds of it.
const WALK_MAX: usize = 1 << 14;
/// Appliers of which it is remembered where their walk stopped.
const WALKS_MAX: usize = 1_000;
/// How often it is said that a batch is large: every 10 s.
const LARGE_SAID_EVERY: Duration = Duration::from_secs(10);
/// What a batch counts for beside its writes where bytes are budgeted.
const LINE_BYTES: usize = 512;

/// What is remembered of those who apply; see the head of this file.
pub(crate) struct Appliers {
    /// Of batches that are recorded in the published state.
    works: FxHashMap<WritePointer, Work>,
    /// The last batch that was looked at for these stores, where some were left for the next time. Each has a walk of its own, so
    /// that nobody always gets the part in which there is nothing for him.
    walks: FxHashMap<String, WritePointer>,
    bytes_s: u64,
    /// Nothing is handed out before: so long what was handed out last counts for.
    paced_until: Duration,
    /// Nothing is said of large batches before.
    silent_until: Duration,
}

/// A batch that somebody has or had.
#[derive(Default)]
struct Work {
    /// Nobody is given it before.
    free_at: Duration,
    is_leased: bool,
    failed: u32,
    /// The parts that are applied, those included whose event is not durable yet.
    applied: u64,
    /// Its end, which is decided and not published.
    ended: Option<Ticket>,
}

impl Work {
    fn fail(&mut self, now: Duration) {
        self.failed += 1;
        self.is_leased = false;
        self.free_at = now + PAUSE_MAX.min(PAUSE_MIN * (1 << (self.failed - 1).min(16)));
    }
}

impl Appliers {
    pub(crate) fn new(options: &Options) -> Appliers {
        Appliers {
            works: FxHashMap::default(),
            walks: FxHashMap::default(),
            bytes_s: options.replay_bytes_s,
            paced_until: Duration::ZERO,
            silent_until: Duration::ZERO,
        }
    }

    fn pace(&mut self, now: Duration, bytes: usize) {
        let time = Duration::from_nanos((bytes as u64).saturating_mul(1_000_000_000) / self.bytes_s.max(1));
        self.paced_until = self.paced_until.max(now) + time;
    }

    /// The end of a transaction is published, which may have been a batch.
    pub(crate) fn ended(&mut self, tx: WritePointer) {
        if !self.works.is_empty() {
            self.works.remove(&tx);
        }
    }

    /// Another run begins, or a reset has dropped everything: all are free, or gone.
    pub(crate) fn forget_all(&mut self) {
        self.works.clear();
        self.walks.clear();
    }
}

/// What is said of a batch once a ticket is released.
pub(crate) enum Said {
    /// This.
    Known(BatchReply),
    /// Whether this transaction is recorded with these writes, as the published state has it then.
    WhetherRecorded(WritePointer, Arc<Batch>),
    /// How this transaction stands then.
    Standing(fn(Status) -> BatchReply, WritePointer),
}

impl Said {
    pub(crate) fn by(self, published: &Published) -> BatchReply {
        match self {
            Said::Known(reply) => reply,
            Said::Standing(reply, tx) => reply(published.status(tx)),
            Said::WhetherRecorded(tx, batch) => BatchReply::Recorded(match published.batch(tx) {
                Some(recorded) if recorded.batch.has_same_writes(&batch) => {
                    Ok(Recorded { version: recorded.version, lease_ms: 0 })
                }
                _ => Err(CommitError::NotInProgress { tx, ended: published.status(tx) }),
            }),
        }
    }
}

pub(super) type Answer = (Said, Option<Ticket>);

fn refused(error: CommitError, ticket: Option<Ticket>) -> Answer {
    (Said::Known(BatchReply::Recorded(Err(error))), ticket)
}

impl<S: Storage> GroupCommit<S> {
    /// Does what is asked about a batch. What is said of it may leave when the ticket is released.
    pub(crate) fn batch(&mut self, request: BatchRequest<'_>, now: Now, scratch: &mut Scratch) -> Result<Answer, Full> {
        match request {
            BatchRequest::Record(request) => Ok(self.record(*request, now, scratch)),
            BatchRequest::Lease { stores, max, lease_ms } => {
                let leased = self.lease(&stores, max, lease_ms, now)?;
                Ok((Said::Known(BatchReply::Leased(leased)), None))
            }
            BatchRequest::Applied { tx, parts } => self.applied(tx, parts, scratch),
            BatchRequest::Failed { tx, unreadable } => self.failed(tx, unreadable, now),
            BatchRequest::List { after, max, with_writes } => {
                let lines = self.list_batches(after, max, with_writes);
                Ok((Said::Known(BatchReply::Listed(lines)), None))
            }
            BatchRequest::Manage { tx, act } => self.manage_batch(tx, act),
        }
    }

    fn record(&mut self, request: RecordRequest<'_>, now: Now, scratch: &mut Scratch) -> Answer {
        let RecordRequest { tx, blind, checkpoints, changes, parts } = request;
        // Its writes are copied meanwhile.
        self.core().prefetch(tx, Changes::Given(&changes));
        let part = |(store, writes): (&str, &[u8])| BatchPart { store: name(store), writes: writes.into() };
        let batch = Arc::new(Batch { changes, parts: parts.into_iter().map(part).collect(), at_ms: now.wall_ms });
        if self.published().batch(tx).is_some() {
            // Asked again after a lost answer: whatever is full by now does not matter.
            return (Said::WhetherRecorded(tx, batch), self.last_ticket());
        }
        if self.has_no_room() {
            return refused(CommitError::Overloaded(Full::Disk), None);
        }
        let (core, bytes, parts) = (self.core().clone(), batch.bytes(), batch.parts.len());
        let max = core.limits().batch_bytes_max;
        if bytes > max || !(1..=BATCH_PARTS_MAX).contains(&parts) {
            return refused(CommitError::BatchSize { bytes: bytes as u64, parts: parts as u64, max: max as u64 }, None);
        }
        if self.published().batches_bytes() + batch.cost() > core.limits().batches_bytes_max {
            return refused(CommitError::Overloaded(Full::Batches), None);
        }
        match core.record(now.sequencer, tx, checkpoints, &batch, blind, scratch) {
            Ok((version, ticket)) => {
                let appliers = &mut self.appliers;
                if bytes >= core.limits().batch_bytes_warn && now.monotonic >= appliers.silent_until {
                    appliers.silent_until = now.monotonic + LARGE_SAID_EVERY;
                    tracing::warn!("batch {tx} takes {bytes} bytes, which are in memory until it is applied");
                }
                (Said::Known(BatchReply::Recorded(Ok(Recorded { version, lease_ms: BATCH_GRACE_MS }))), Some(ticket))
            }
            Err(Decision::Refused { error, ticket }) => refused(error, Some(ticket)),
            Err(Decision::Denied(error)) => refused(error, None),
            Err(Decision::Ending { ticket }) => (Said::WhetherRecorded(tx, batch), Some(ticket)),
            Err(Decision::Unknown) => (Said::WhetherRecorded(tx, batch), self.last_ticket()),
            Err(Decision::Committed { .. }) => unreachable!("what is recorded commits later"),
        }
    }

    /// Hands out batches that write to one of these stores and that nobody has: from where it stopped for them, once around.
    fn lease(&mut self, stores: &[&str], max: u32, lease_ms: u64, now: Now) -> Result<Vec<BatchInfo>, Full> {
        let at = now.monotonic;
        let (published, appliers) = (&self.published, &mut self.appliers);
        if at < appliers.paced_until {
            return Ok(Vec::new());
        }
        let until = at + Duration::from_millis(lease_ms.min(BATCH_LEASE_MS_MAX));
        let (mut lines, mut bytes, mut hopeless) = (Vec::new(), 0, Vec::new());
        let walk = stores.join("\n");
        let from = appliers.walks.remove(&walk).unwrap_or(WritePointer(0));
        let older = published.batches_after(WritePointer(0)).take_while(|(tx, _)| *tx <= from);
        let mut last = from;
        for (number, (tx, recorded)) in published.batches_after(from).chain(older).enumerate() {
            if lines.len() >= LINES_MAX.min(max as usize) || bytes >= PAGE_BYTES || number == WALK_MAX {
                if appliers.walks.len() == WALKS_MAX {
                    appliers.walks.clear();
                }
                appliers.walks.insert(walk, last);
                break;
            }
            last = tx;
            // A clock that went back says nothing about its age.
            let is_left = (now.wall_ms.saturating_sub(BATCH_GRACE_MS)..=now.wall_ms).contains(&recorded.batch.at_ms);
            let work = appliers.works.get(&tx);
            let is_free = work.map_or(!is_left, |work| work.free_at <= at && work.ended.is_none());
            if recorded.is_aside || !is_free {
                continue;
            }
            let applied = recorded.applied | work.map_or(0, |work| work.applied);
            let wants = |part: usize, store: &StoreName| applied >> part & 1 == 0 && stores.contains(&store.as_str());
            let is_wanted = recorded.batch.parts.iter().enumerate().any(|(part, written)| wants(part, &written.store));
            if !is_wanted {
                continue;
            }
            let work = appliers.works.entry(tx).or_default();
            if work.is_leased {
                // Whoever had it last did not say a word.
                work.fail(at);
                if work.failed >= FAILURES_MAX {
                    hopeless.push(tx);
                }
                continue;
            }
            (work.is_leased, work.free_at) = (true, until);
            let line = line(tx, recorded, work.failed, wants);
            bytes += budgeted(&line);
            lines.push(line);
        }
        appliers.pace(at, bytes);
        for tx in hopeless {
            self.set_aside(tx, "nobody could apply it")?;
        }
        Ok(lines)
    }

    /// Parts of a batch are applied, durably. The last ones commit it.
    fn applied(&mut self, tx: WritePointer, parts: u64, scratch: &mut Scratch) -> Result<Answer, Full> {
        let (core, is_dropped) = (self.core().clone(), self.reset_is_on_its_way(tx));
        let (published, appliers) = (&self.published, &mut self.appliers);
        let standing = Said::Standing(BatchReply::Applied, tx);
        let Some(recorded) = published.batch(tx).filter(|_| !is_dropped) else {
            return Ok((standing, self.last_ticket()));
        };
        let (batch, before) = (recorded.batch.clone(), recorded.applied);
        let work = appliers.works.entry(tx).or_default();
        if let Some(ticket) = work.ended {
            return Ok((standing, Some(ticket)));
        }
        let applied = (before | work.applied | parts) & batch.all_parts();
        if applied == batch.all_parts() {
            let (_, ticket) = core.commit_recorded(tx, &batch, scratch)?;
            work.ended = Some(ticket);
            return Ok((standing, Some(ticket)));
        }
        // Others may have the parts that are left: they may be for stores that this one does not reach.
        (work.applied, work.is_leased, work.free_at) = (applied, false, Duration::ZERO);
        if applied == before {
            // It is given back, or said again, and all that is durable.
            return Ok((standing, None));
        }
        let ticket = self.push(Event::BatchApplied { tx, parts: applied })?;
        Ok((standing, Some(ticket)))
    }

    /// Somebody could not apply a batch.
    fn failed(&mut self, tx: WritePointer, unreadable: bool, now: Now) -> Result<Answer, Full> {
        let (published, appliers) = (&self.published, &mut self.appliers);
        let standing = Said::Standing(BatchReply::Failed, tx);
        if published.batch(tx).is_none_or(|recorded| recorded.is_aside) {
            return Ok((standing, None));
        }
        let work = appliers.works.entry(tx).or_default();
        work.fail(now.monotonic);
        if work.ended.is_some() || !(unreadable || work.failed >= FAILURES_MAX) {
            return Ok((standing, None));
        }
        let why = if unreadable { "its writes do not read" } else { "it has failed too often" };
        Ok((standing, Some(self.set_aside(tx, why)?)))
    }

    fn set_aside(&mut self, tx: WritePointer, why: &str) -> Result<Ticket, Full> {
        let ticket = self.push(Event::BatchAside { tx, is_aside: true })?;
        tracing::error!("batch {tx} waits for an operator, and what it writes stays excluded: {why}");
        Ok(ticket)
    }

    fn manage_batch(&mut self, tx: WritePointer, act: BatchAction) -> Result<Answer, Full> {
        let (core, is_dropped) = (self.core().clone(), self.reset_is_on_its_way(tx));
        let (published, appliers) = (&self.published, &mut self.appliers);
        let standing = Said::Standing(BatchReply::Managed, tx);
        let Some(recorded) = published.batch(tx).filter(|_| !is_dropped) else {
            return Ok((standing, self.last_ticket()));
        };
        let batch = recorded.batch.clone();
        if let Some(ticket) = appliers.works.get(&tx).and_then(|work| work.ended) {
            return Ok((standing, Some(ticket)));
        }
        let ticket = match act {
            BatchAction::SetAside => self.set_aside(tx, "somebody set it aside")?,
            BatchAction::Retry => {
                let work = appliers.works.entry(tx).or_default();
                *work = Work { applied: work.applied, ..Work::default() };
                self.push(Event::BatchAside { tx, is_aside: false })?
            }
            BatchAction::Discard => {
                let ticket = core.discard_recorded(tx, &batch)?;
                appliers.works.entry(tx).or_default().ended = Some(ticket);
                tracing::warn!("batch {tx} is given up on an operator's word: what stands of it is excluded for good");
                ticket
            }
        };
        Ok((standing, Some(ticket)))
    }

    fn list_batches(&mut self, after: WritePointer, max: u32, with_writes: bool) -> Vec<BatchInfo> {
        let (published, appliers) = (&self.published, &mut self.appliers);
        let mut bytes = 0;
        let lines = published.batches_after(after).take(LINES_MAX.min(max as usize)).map(|(tx, recorded)| {
            line(tx, recorded, appliers.works.get(&tx).map_or(0, |work| work.failed), |_, _| with_writes)
        });
        let fits = |line: &BatchInfo| {
            let is_first = bytes == 0;
            bytes += budgeted(line);
            is_first || bytes <= PAGE_BYTES
        };
        lines.take_while(fits).collect()
    }
}

/// What a batch counts for where bytes are budgeted.
fn budgeted(line: &BatchInfo) -> usize {
    LINE_BYTES + line.parts.iter().map(|part| part.writes.as_ref().map_or(0, Vec::len)).sum::<usize>()
}

/// The name of a store out of a request, where it was checked.
pub(crate) fn name(store: &str) -> StoreName {
    StoreName::new(store).expect("a name that was read has a length that may be")
}

fn line(
    tx: WritePointer,
    recorded: &RecordedBatch,
    failed: u32,
    with_writes: impl Fn(usize, &StoreName) -> bool,
) -> BatchInfo {
    let RecordedBatch { batch, version, applied, is_aside, .. } = recorded;
    let part = |(number, part): (usize, &BatchPart)| PartInfo {
        store: part.store.clone(),
        bytes: part.writes.len() as u64,
        writes: with_writes(number, &part.store).then(|| part.writes.to_vec()),
    };
    let parts = batch.parts.iter().enumerate().map(part).collect();
    BatchInfo { tx, version: *version, at_ms: batch.at_ms, failed, applied: *applied, is_aside: *is_aside, parts }
}
