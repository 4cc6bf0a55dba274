//! Atomic batches: recording them, leasing them to appliers, and committing them once they are applied.
//!
//! The log holds each batch and which of its parts are applied. Leases are not logged: every write of a batch is
//! idempotent, so correctness does not depend on a single applier. A lease only avoids duplicate work, and all leases
//! end at a restart or a leader change.
//!
//! Unapplied batches are leased oldest first, at no more than [`Options::replay_bytes_s`], so that the backlog does not
//! overload a store that has just recovered. A failed batch is retried with exponential backoff and does not block
//! others.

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

/// Time for which a new batch is left to the client that recorded it: 4 s.
pub const BATCH_GRACE_MS: u64 = 4_000;
/// After 20 failures, which take an hour, a batch is set aside for an operator.
const FAILURES_MAX: u32 = 20;
/// The backoff after the first failure, and its maximum.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// One reply leases or lists at most 1000 batches and 4 MiB of writes, except for a single larger batch.
const PAGE_BATCHES: usize = 1_000;
const PAGE_BYTES: usize = 4 << 20;
/// Maximum number of batches visited in one scan, which delays other requests by a few milliseconds.
const SCAN_BATCHES_MAX: usize = 1 << 14;
/// Maximum number of scan positions kept; at the limit all are dropped.
const SCANS_MAX: usize = 1_000;
/// Minimum interval between warnings about large batches: 10 s.
const LARGE_WARNING_EVERY: Duration = Duration::from_secs(10);
/// Bytes charged for each batch in addition to its writes, in page and rate limits.
const BATCH_OVERHEAD_BYTES: usize = 512;

/// Leases, backoff and the rate limit of appliers. None of it is durable.
pub(crate) struct Appliers {
    /// Only for batches that are recorded in the published state.
    progress: FxHashMap<WritePointer, Progress>,
    /// For each set of stores, the last batch that an unfinished scan visited. With a shared position, an applier could
    /// always get the range that has no work for it.
    scans: FxHashMap<String, WritePointer>,
    bytes_s: u64,
    /// The rate limit allows no lease before this time.
    paced_until: Duration,
    /// No warning about a large batch is logged before this time.
    silent_until: Duration,
}

/// The progress of a batch that an applier has worked on.
#[derive(Default)]
struct Progress {
    /// End of the lease or of the backoff.
    free_at: Duration,
    is_leased: bool,
    failed: u32,
    /// The applied parts, including those whose event is not durable yet.
    applied: u64,
    /// The ticket of its commit or discard, which is not published yet.
    ended: Option<Ticket>,
}

impl Progress {
    fn fail(&mut self, now: Duration) {
        self.failed += 1;
        self.is_leased = false;
        self.free_at = now + BACKOFF_MAX.min(BACKOFF_MIN * (1 << (self.failed - 1).min(16)));
    }
}

impl Appliers {
    pub(crate) fn new(options: &Options) -> Appliers {
        Appliers {
            progress: FxHashMap::default(),
            scans: FxHashMap::default(),
            bytes_s: options.replay_bytes_s,
            paced_until: Duration::ZERO,
            silent_until: Duration::ZERO,
        }
    }

    fn pace(&mut self, now: Duration, bytes: usize) {
        let time = Duration::from_nanos((bytes as u64).saturating_mul(1_000_000_000) / self.bytes_s.max(1));
        self.paced_until = self.paced_until.max(now) + time;
    }

    /// Called for each published end of a transaction, whether or not it was a batch.
    pub(crate) fn ended(&mut self, tx: WritePointer) {
        if !self.progress.is_empty() {
            self.progress.remove(&tx);
        }
    }

    /// Drops all leases, at the start of a run or after a reset.
    pub(crate) fn forget_all(&mut self) {
        self.progress.clear();
        self.scans.clear();
    }
}

/// The answer to a batch request, to be resolved against the published state once its ticket is released.
pub enum BatchAnswer {
    /// The reply is known already.
    Known(BatchReply),
    /// Whether this transaction is recorded with these writes.
    WhetherRecorded(WritePointer, Arc<Batch>),
    /// The status of this transaction.
    Status(fn(Status) -> BatchReply, WritePointer),
}

impl BatchAnswer {
    /// The reply, given the state after its ticket.
    pub fn resolve(self, published: &Published) -> BatchReply {
        match self {
            BatchAnswer::Known(reply) => reply,
            BatchAnswer::Status(reply, tx) => reply(published.status(tx)),
            BatchAnswer::WhetherRecorded(tx, batch) => BatchReply::Recorded(match published.batch(tx) {
                Some(recorded) if recorded.batch.has_same_writes(&batch) => {
                    Ok(Recorded { version: recorded.version, lease_ms: 0 })
                }
                _ => Err(CommitError::NotInProgress { tx, ended: published.status(tx) }),
            }),
        }
    }
}

pub(super) type Answer = (BatchAnswer, Option<Ticket>);

fn refused(error: CommitError, ticket: Option<Ticket>) -> Answer {
    (BatchAnswer::Known(BatchReply::Recorded(Err(error))), ticket)
}

impl<S: Storage> GroupCommit<S> {
    /// Handles a batch request. The answer may be sent once the returned ticket is released.
    pub fn batch(&mut self, request: BatchRequest<'_>, now: Now, scratch: &mut Scratch) -> Result<Answer, Full> {
        match request {
            BatchRequest::Record(request) => Ok(self.record(*request, now, scratch)),
            BatchRequest::Lease { stores, max, lease_ms } => {
                let leased = self.lease(&stores, max, lease_ms, now)?;
                Ok((BatchAnswer::Known(BatchReply::Leased(leased)), None))
            }
            BatchRequest::Applied { tx, parts } => self.applied(tx, parts, scratch),
            BatchRequest::Failed { tx, unreadable } => self.failed(tx, unreadable, now),
            BatchRequest::List { after, max, with_writes } => {
                let page = self.list_batches(after, max, with_writes);
                Ok((BatchAnswer::Known(BatchReply::Listed(page)), None))
            }
            BatchRequest::Manage { tx, act } => self.manage_batch(tx, act),
        }
    }

    fn record(&mut self, request: RecordRequest<'_>, now: Now, scratch: &mut Scratch) -> Answer {
        let RecordRequest { tx, blind, checkpoints, changes, parts } = request;
        // The prefetch overlaps with copying the writes.
        self.core().prefetch(tx, Changes::Given(&changes));
        let part = |(store, writes): (&str, &[u8])| BatchPart { store: name(store), writes: writes.into() };
        let batch = Arc::new(Batch { changes, parts: parts.into_iter().map(part).collect(), at_ms: now.wall_ms });
        if self.published().batch(tx).is_some() {
            // A retry after a lost reply must succeed even if a limit has been reached since.
            return (BatchAnswer::WhetherRecorded(tx, batch), self.last_ticket());
        }
        if self.is_out_of_space() {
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
                    appliers.silent_until = now.monotonic + LARGE_WARNING_EVERY;
                    warn!("batch {tx} takes {bytes} bytes, which are in memory until it is applied");
                }
                (
                    BatchAnswer::Known(BatchReply::Recorded(Ok(Recorded { version, lease_ms: BATCH_GRACE_MS }))),
                    Some(ticket),
                )
            }
            Err(Decision::Refused { error, ticket }) => refused(error, Some(ticket)),
            Err(Decision::Denied(error)) => refused(error, None),
            Err(Decision::Ending { ticket }) => (BatchAnswer::WhetherRecorded(tx, batch), Some(ticket)),
            Err(Decision::Unknown) => (BatchAnswer::WhetherRecorded(tx, batch), self.last_ticket()),
            Err(Decision::Committed { .. }) => unreachable!("a batch commits only after it is applied"),
        }
    }

    /// Leases free batches that write to one of these stores. Resumes the last scan for these stores and wraps around
    /// once.
    fn lease(&mut self, stores: &[&str], max: u32, lease_ms: u64, now: Now) -> Result<Vec<BatchInfo>, Full> {
        let at = now.monotonic;
        let (published, appliers) = (&self.published, &mut self.appliers);
        if at < appliers.paced_until {
            return Ok(Vec::new());
        }
        let until = at + Duration::from_millis(lease_ms.min(BATCH_LEASE_MS_MAX));
        let (mut page, mut bytes, mut exhausted) = (Vec::new(), 0, Vec::new());
        let scan = stores.join("\n");
        let from = appliers.scans.remove(&scan).unwrap_or(WritePointer(0));
        let older = published.batches_after(WritePointer(0)).take_while(|(tx, _)| *tx <= from);
        let mut last = from;
        for (number, (tx, recorded)) in published.batches_after(from).chain(older).enumerate() {
            if page.len() >= PAGE_BATCHES.min(max as usize) || bytes >= PAGE_BYTES || number == SCAN_BATCHES_MAX {
                if appliers.scans.len() == SCANS_MAX {
                    appliers.scans.clear();
                }
                appliers.scans.insert(scan, last);
                break;
            }
            last = tx;
            // After the clock has stepped back the age is unknown, and the batch gets no grace period.
            let is_in_grace =
                (now.wall_ms.saturating_sub(BATCH_GRACE_MS)..=now.wall_ms).contains(&recorded.batch.at_ms);
            let work = appliers.progress.get(&tx);
            let is_free = work.map_or(!is_in_grace, |work| work.free_at <= at && work.ended.is_none());
            if recorded.is_aside || !is_free {
                continue;
            }
            let applied = recorded.applied | work.map_or(0, |work| work.applied);
            let wants = |part: usize, store: &StoreName| applied >> part & 1 == 0 && stores.contains(&store.as_str());
            let is_wanted = recorded.batch.parts.iter().enumerate().any(|(part, written)| wants(part, &written.store));
            if !is_wanted {
                continue;
            }
            let work = appliers.progress.entry(tx).or_default();
            if work.is_leased {
                // The previous lease expired without a report.
                work.fail(at);
                if work.failed >= FAILURES_MAX {
                    exhausted.push(tx);
                }
                continue;
            }
            (work.is_leased, work.free_at) = (true, until);
            let info = info(tx, recorded, work.failed, wants);
            bytes += budgeted(&info);
            page.push(info);
        }
        appliers.pace(at, bytes);
        for tx in exhausted {
            self.set_aside(tx, "no applier could apply it")?;
        }
        Ok(page)
    }

    /// Records that parts of a batch are durable in their stores. The last part commits the batch.
    fn applied(&mut self, tx: WritePointer, parts: u64, scratch: &mut Scratch) -> Result<Answer, Full> {
        let (core, is_dropped) = (self.core().clone(), self.is_reset_pending(tx));
        let (published, appliers) = (&self.published, &mut self.appliers);
        let status = BatchAnswer::Status(BatchReply::Applied, tx);
        let Some(recorded) = published.batch(tx).filter(|_| !is_dropped) else {
            return Ok((status, self.last_ticket()));
        };
        let (batch, before) = (recorded.batch.clone(), recorded.applied);
        let work = appliers.progress.entry(tx).or_default();
        if let Some(ticket) = work.ended {
            return Ok((status, Some(ticket)));
        }
        let applied = (before | work.applied | parts) & batch.all_parts();
        if applied == batch.all_parts() {
            let (csn, ticket) = core.commit_recorded(tx, &batch, scratch)?;
            work.ended = Some(ticket);
            // Looking the outcome up would scan the recent ones.
            return Ok((BatchAnswer::Known(BatchReply::Applied(Status::Committed(csn))), Some(ticket)));
        }
        // End the lease: the remaining parts may be for stores that this applier cannot reach.
        (work.applied, work.is_leased, work.free_at) = (applied, false, Duration::ZERO);
        if applied == before {
            // A returned lease or a repeated report: there is nothing new to log.
            return Ok((status, None));
        }
        let ticket = self.push(Event::BatchApplied { tx, parts: applied })?;
        Ok((status, Some(ticket)))
    }

    /// Records that an applier could not apply a batch.
    fn failed(&mut self, tx: WritePointer, unreadable: bool, now: Now) -> Result<Answer, Full> {
        let (published, appliers) = (&self.published, &mut self.appliers);
        let status = BatchAnswer::Status(BatchReply::Failed, tx);
        if published.batch(tx).is_none_or(|recorded| recorded.is_aside) {
            return Ok((status, None));
        }
        let work = appliers.progress.entry(tx).or_default();
        work.fail(now.monotonic);
        if work.ended.is_some() || !(unreadable || work.failed >= FAILURES_MAX) {
            return Ok((status, None));
        }
        let why = if unreadable { "its writes cannot be decoded" } else { "it has failed too often" };
        Ok((status, Some(self.set_aside(tx, why)?)))
    }

    fn set_aside(&mut self, tx: WritePointer, why: &str) -> Result<Ticket, Full> {
        let ticket = self.push(Event::BatchAside { tx, is_aside: true })?;
        error!("batch {tx} is quarantined, and its writes stay invisible: {why}");
        Ok(ticket)
    }

    fn manage_batch(&mut self, tx: WritePointer, act: BatchAction) -> Result<Answer, Full> {
        let (core, is_dropped) = (self.core().clone(), self.is_reset_pending(tx));
        let (published, appliers) = (&self.published, &mut self.appliers);
        let status = BatchAnswer::Status(BatchReply::Managed, tx);
        let Some(recorded) = published.batch(tx).filter(|_| !is_dropped) else {
            return Ok((status, self.last_ticket()));
        };
        let batch = recorded.batch.clone();
        if let Some(ticket) = appliers.progress.get(&tx).and_then(|work| work.ended) {
            return Ok((status, Some(ticket)));
        }
        let ticket = match act {
            BatchAction::SetAside => self.set_aside(tx, "an operator set it aside")?,
            BatchAction::Retry => {
                let work = appliers.progress.entry(tx).or_default();
                *work = Progress { applied: work.applied, ..Progress::default() };
                self.push(Event::BatchAside { tx, is_aside: false })?
            }
            BatchAction::Discard => {
                let ticket = core.discard_recorded(tx, &batch)?;
                appliers.progress.entry(tx).or_default().ended = Some(ticket);
                warn!("batch {tx} was discarded by an operator: its writes are excluded permanently");
                ticket
            }
        };
        Ok((status, Some(ticket)))
    }

    fn list_batches(&mut self, after: WritePointer, max: u32, with_writes: bool) -> Vec<BatchInfo> {
        let (published, appliers) = (&self.published, &mut self.appliers);
        let mut bytes = 0;
        let page = published.batches_after(after).take(PAGE_BATCHES.min(max as usize)).map(|(tx, recorded)| {
            info(tx, recorded, appliers.progress.get(&tx).map_or(0, |work| work.failed), |_, _| with_writes)
        });
        let fits = |info: &BatchInfo| {
            let is_first = bytes == 0;
            bytes += budgeted(info);
            is_first || bytes <= PAGE_BYTES
        };
        page.take_while(fits).collect()
    }
}

/// The bytes that a batch is charged in page and rate limits.
fn budgeted(info: &BatchInfo) -> usize {
    BATCH_OVERHEAD_BYTES + info.parts.iter().map(|part| part.writes.as_ref().map_or(0, Vec::len)).sum::<usize>()
}

/// Converts a store name from a request that was already validated.
pub fn name(store: &str) -> StoreName {
    StoreName::new(store).expect("the request was validated")
}

fn info(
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
