//! Atomic batches: recording them, leasing them to appliers, and committing them once they are applied.
//!
//! The log holds each batch and which of its parts are applied. Leases are not logged: every write of a batch is
//! idempotent, so correctness does not depend on a single applier. A lease only avoids duplicate work, and all leases
//! end at a restart or a leader change.
//!
//! Unapplied batches are leased oldest first, at no more than [`replay_bytes_s`](crate::Options::replay_bytes_s), so that the backlog does not
//! overload a store that has just recovered. A failed batch is retried with exponential backoff and does not block
//! others.

use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashMap;
use seriatim_core::event::Event;
use seriatim_core::{
    BATCH_LEASE_MS_MAX, BATCH_PARTS_MAX, Batch, BatchPart, Changes, CommitError, Decision, Full, Published, Publisher,
    RecordedBatch, Scratch, Status, StoreName, Ticket, WritePointer,
};
use seriatim_wal::Storage;
use seriatim_wire::{BatchAction, BatchInfo, BatchReply, BatchRequest, PartInfo, RecordRequest, Recorded};

use super::{GroupCommit, RunState};
use crate::clock::Now;
use crate::decide::Due;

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
/// Bytes charged for each batch in addition to its writes, in page and rate limits.
const BATCH_OVERHEAD_BYTES: usize = 512;

/// Leases and backoff of appliers. They end with the run, or with a reset.
#[derive(Default)]
pub(super) struct Appliers {
    /// Only for batches that are recorded in the published state.
    progress: FxHashMap<WritePointer, Progress>,
    /// For each set of stores, the last batch that an unfinished scan visited. With a shared position, an applier could
    /// always get the range that has no work for it.
    scans: FxHashMap<String, WritePointer>,
}

/// The rate limit of leases.
pub(super) struct Pacer {
    bytes_s: u64,
    /// No lease is granted before this time.
    paced_until: Duration,
}

impl Pacer {
    pub fn new(bytes_s: u64) -> Pacer {
        Pacer { bytes_s, paced_until: Duration::ZERO }
    }

    fn allows(&self, now: Duration) -> bool {
        now >= self.paced_until
    }

    fn pace(&mut self, now: Duration, bytes: usize) {
        let time = Duration::from_nanos((bytes as u64).saturating_mul(1_000_000_000) / self.bytes_s.max(1));
        self.paced_until = self.paced_until.max(now) + time;
    }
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
    /// Called for each published end of a transaction, whether or not it was a batch.
    #[inline]
    pub fn ended(&mut self, tx: WritePointer) {
        if !self.progress.is_empty() {
            self.progress.remove(&tx);
        }
    }

    /// Leases free batches that write to one of these stores. Resumes the last scan for these stores and wraps around
    /// once. Also returns the batches that have failed too often.
    fn lease(
        &mut self,
        published: &Published,
        pacer: &mut Pacer,
        stores: &[&str],
        max: u32,
        lease_ms: u64,
        now: Now,
    ) -> (Vec<BatchInfo>, Vec<WritePointer>) {
        let at = now.monotonic;
        if !pacer.allows(at) {
            return Default::default();
        }
        let until = at + Duration::from_millis(lease_ms.min(BATCH_LEASE_MS_MAX));
        let (mut page, mut bytes, mut exhausted) = (Vec::new(), 0, Vec::new());
        let scan = stores.join("\n");
        let from = self.scans.remove(&scan).unwrap_or(WritePointer(0));
        let older = published.batches_after(WritePointer(0)).take_while(|(tx, _)| *tx <= from);
        let mut last = from;
        for (number, (tx, recorded)) in published.batches_after(from).chain(older).enumerate() {
            if page.len() >= PAGE_BATCHES.min(max as usize) || bytes >= PAGE_BYTES || number == SCAN_BATCHES_MAX {
                if self.scans.len() == SCANS_MAX {
                    self.scans.clear();
                }
                self.scans.insert(scan, last);
                break;
            }
            last = tx;
            // After the clock has stepped back the age is unknown, and the batch gets no grace period.
            let is_in_grace =
                (now.wall_ms.saturating_sub(BATCH_GRACE_MS)..=now.wall_ms).contains(&recorded.batch.at_ms);
            let work = self.progress.get(&tx);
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
            let work = self.progress.entry(tx).or_default();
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
        pacer.pace(at, bytes);
        (page, exhausted)
    }

    /// Records that parts of a batch are durable in their stores. The last part commits the batch.
    fn applied(
        &mut self,
        publisher: &mut Publisher,
        tx: WritePointer,
        recorded: &RecordedBatch,
        parts: u64,
        scratch: &mut Scratch,
    ) -> Result<Due<BatchAnswer>, Full> {
        let status = BatchAnswer::Status(BatchReply::Applied, tx);
        let (batch, before) = (&recorded.batch, recorded.applied);
        let work = self.progress.entry(tx).or_default();
        if let Some(ticket) = work.ended {
            return Ok(Due::after(ticket, status));
        }
        let applied = (before | work.applied | parts) & batch.all_parts();
        if applied == batch.all_parts() {
            let (csn, ticket) = publisher.sequencer().commit_recorded(tx, batch, scratch)?;
            work.ended = Some(ticket);
            // Looking the outcome up would scan the recent ones.
            return Ok(Due::after(ticket, BatchAnswer::Known(BatchReply::Applied(Status::Committed(csn)))));
        }
        // End the lease: the remaining parts may be for stores that this applier cannot reach.
        (work.applied, work.is_leased, work.free_at) = (applied, false, Duration::ZERO);
        if applied == before {
            // A returned lease or a repeated report: there is nothing new to log.
            return Ok(Due::now(status));
        }
        let ticket = publisher.push(Event::BatchApplied { tx, parts: applied })?;
        Ok(Due::after(ticket, status))
    }

    /// Records that an applier could not apply a batch.
    fn failed(
        &mut self,
        publisher: &mut Publisher,
        published: &Published,
        tx: WritePointer,
        unreadable: bool,
        now: Now,
    ) -> Result<Due<BatchAnswer>, Full> {
        let status = BatchAnswer::Status(BatchReply::Failed, tx);
        if published.batch(tx).is_none_or(|recorded| recorded.is_aside) {
            return Ok(Due::now(status));
        }
        let work = self.progress.entry(tx).or_default();
        work.fail(now.monotonic);
        if work.ended.is_some() || !(unreadable || work.failed >= FAILURES_MAX) {
            return Ok(Due::now(status));
        }
        let why = if unreadable { "its writes cannot be decoded" } else { "it has failed too often" };
        Ok(Due::after(set_aside(publisher, tx, why)?, status))
    }

    fn manage(
        &mut self,
        publisher: &mut Publisher,
        tx: WritePointer,
        batch: &Batch,
        act: BatchAction,
    ) -> Result<Due<BatchAnswer>, Full> {
        let status = BatchAnswer::Status(BatchReply::Managed, tx);
        if let Some(ticket) = self.progress.get(&tx).and_then(|work| work.ended) {
            return Ok(Due::after(ticket, status));
        }
        let ticket = match act {
            BatchAction::SetAside => set_aside(publisher, tx, "an operator set it aside")?,
            BatchAction::Retry => {
                let work = self.progress.entry(tx).or_default();
                *work = Progress { applied: work.applied, ..Progress::default() };
                publisher.push(Event::BatchAside { tx, is_aside: false })?
            }
            BatchAction::Discard => {
                let ticket = publisher.sequencer().discard_recorded(tx, batch)?;
                self.progress.entry(tx).or_default().ended = Some(ticket);
                warn!("batch {tx} was discarded by an operator: its writes are excluded permanently");
                ticket
            }
        };
        Ok(Due::after(ticket, status))
    }

    fn list(&self, published: &Published, after: WritePointer, max: u32, with_writes: bool) -> Vec<BatchInfo> {
        let mut bytes = 0;
        let page = published.batches_after(after).take(PAGE_BATCHES.min(max as usize)).map(|(tx, recorded)| {
            info(tx, recorded, self.progress.get(&tx).map_or(0, |work| work.failed), |_, _| with_writes)
        });
        let fits = |info: &BatchInfo| {
            let is_first = bytes == 0;
            bytes += budgeted(info);
            is_first || bytes <= PAGE_BYTES
        };
        page.take_while(fits).collect()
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

fn refused(error: CommitError) -> BatchAnswer {
    BatchAnswer::Known(BatchReply::Recorded(Err(error)))
}

impl<S: Storage> GroupCommit<S> {
    /// Handles a batch request.
    pub fn batch(
        &mut self,
        request: BatchRequest<'_>,
        now: Now,
        scratch: &mut Scratch,
    ) -> Result<Due<BatchAnswer>, Full> {
        let is_dropped = matches!(request, BatchRequest::Applied { tx, .. } | BatchRequest::Manage { tx, .. } if self.is_reset_pending(tx));
        let (published, RunState { appliers, publisher, .. }) = (&self.published, &mut self.run);
        let recorded = |tx| published.batch(tx).filter(|_| !is_dropped);
        match request {
            BatchRequest::Record(request) => Ok(self.record(*request, now, scratch)),
            BatchRequest::Lease { stores, max, lease_ms } => {
                let (leased, exhausted) = appliers.lease(published, &mut self.pacer, &stores, max, lease_ms, now);
                for tx in exhausted {
                    set_aside(publisher, tx, "no applier could apply it")?;
                }
                Ok(Due::now(BatchAnswer::Known(BatchReply::Leased(leased))))
            }
            BatchRequest::Applied { tx, parts } => match recorded(tx) {
                Some(recorded) => appliers.applied(publisher, tx, recorded, parts, scratch),
                None => Ok(Due::after_all(self, BatchAnswer::Status(BatchReply::Applied, tx))),
            },
            BatchRequest::Failed { tx, unreadable } => appliers.failed(publisher, published, tx, unreadable, now),
            BatchRequest::List { after, max, with_writes } => {
                let page = appliers.list(published, after, max, with_writes);
                Ok(Due::now(BatchAnswer::Known(BatchReply::Listed(page))))
            }
            BatchRequest::Manage { tx, act } => match recorded(tx) {
                Some(recorded) => appliers.manage(publisher, tx, &recorded.batch, act),
                None => Ok(Due::after_all(self, BatchAnswer::Status(BatchReply::Managed, tx))),
            },
        }
    }

    fn record(&mut self, request: RecordRequest<'_>, now: Now, scratch: &mut Scratch) -> Due<BatchAnswer> {
        let RecordRequest { tx, blind, checkpoints, changes, parts } = request;
        // The prefetch overlaps with copying the writes.
        self.core().prefetch(tx, Changes::Given(&changes));
        let part = |(store, writes): (&str, &[u8])| BatchPart { store: name(store), writes: writes.into() };
        let batch = Arc::new(Batch { changes, parts: parts.into_iter().map(part).collect(), at_ms: now.wall_ms });
        if self.published().batch(tx).is_some() {
            // A retry after a lost reply must succeed even if a limit has been reached since.
            return Due::after_all(self, BatchAnswer::WhetherRecorded(tx, batch));
        }
        if self.is_out_of_space() {
            return Due::now(refused(CommitError::Overloaded(Full::Disk)));
        }
        let (core, bytes, parts) = (self.core().clone(), batch.bytes(), batch.parts.len());
        let max = core.limits().batch_bytes_max;
        if bytes > max || !(1..=BATCH_PARTS_MAX).contains(&parts) {
            return Due::now(refused(CommitError::BatchSize {
                bytes: bytes as u64,
                parts: parts as u64,
                max: max as u64,
            }));
        }
        if self.published().batches_bytes() + batch.cost() > core.limits().batches_bytes_max {
            return Due::now(refused(CommitError::Overloaded(Full::Batches)));
        }
        match core.record(now.sequencer, tx, checkpoints, &batch, blind, scratch) {
            Ok((version, ticket)) => {
                if bytes >= core.limits().batch_bytes_warn {
                    self.reporter.warn_of_large_batch(tx, bytes, now);
                }
                let recorded = Recorded { version, lease_ms: BATCH_GRACE_MS };
                Due::after(ticket, BatchAnswer::Known(BatchReply::Recorded(Ok(recorded))))
            }
            Err(Decision::Refused { error, ticket }) => Due::after(ticket, refused(error)),
            Err(Decision::Denied(error)) => Due::now(refused(error)),
            Err(Decision::Ending { ticket }) => Due::after(ticket, BatchAnswer::WhetherRecorded(tx, batch)),
            Err(Decision::Unknown) => Due::after_all(self, BatchAnswer::WhetherRecorded(tx, batch)),
            Err(Decision::Committed { .. }) => unreachable!("a batch commits only after it is applied"),
        }
    }
}

fn set_aside(publisher: &mut Publisher, tx: WritePointer, why: &str) -> Result<Ticket, Full> {
    let ticket = publisher.push(Event::BatchAside { tx, is_aside: true })?;
    error!("batch {tx} is quarantined, and its writes stay invisible: {why}");
    Ok(ticket)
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
