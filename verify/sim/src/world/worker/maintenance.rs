//! Store maintenance. A store requests the clean bound, removes invalid versions up to it, and acknowledges. An
//! operator cleans all stores in the same way and then truncates the invalid transactions.

use std::sync::Arc;

use seriatim_core::Snapshot;
use seriatim_wire::{ListKind, StoreRefusal, StoreReply, StoreRequest, TransactionInfo};

use crate::call::{Call, LISTED_MAX};
use crate::invariants;
use crate::job::Stage;
use crate::knobs::JobKind;
use crate::probes::Probe;
use crate::store::{SPARE, STORES};
use crate::violation::{CheckResult, violation};
use crate::world::World;

/// Keys cleaned in one step.
const KEYS_AT_ONCE: usize = 6;

impl World {
    /// Handles the reply to a store request. All stores with data are registered before any of them acknowledges.
    pub(super) fn store_answered(
        &mut self,
        client: usize,
        worker: usize,
        asked: &StoreRequest<'static>,
        reply: StoreReply,
    ) -> CheckResult {
        let [(left, _), (right, _)] = STORES;
        match (*asked, reply) {
            (StoreRequest::Register { name }, StoreReply::Registered(Ok(_))) => {
                if name == left {
                    self.call_now(client, worker, Call::Store(StoreRequest::Register { name: right }));
                } else if name == right {
                    self.call_now(client, worker, Call::Store(StoreRequest::CleanBound));
                } else {
                    self.idle(client, worker);
                }
            }
            (StoreRequest::CleanBound, StoreReply::CleanBound(bounds)) => {
                let job = self.job(client, worker);
                job.cleaning.bound = bounds.clean;
                let call = match job.kind {
                    JobKind::Spare => Call::Store(StoreRequest::Cleaned { name: SPARE, bound: bounds.clean }),
                    // The snapshot for cleaning must be newer than the bound.
                    _ => Call::Snapshot,
                };
                self.call_now(client, worker, call);
            }
            (StoreRequest::Cleaned { .. }, StoreReply::Cleaned(Ok(()))) => {
                self.probes.hit(Probe::StoreAcknowledged);
                if self.once_in(4) {
                    self.call_now(client, worker, Call::Store(StoreRequest::Pruning));
                } else {
                    self.idle(client, worker);
                }
            }
            (StoreRequest::Cleaned { .. }, StoreReply::Cleaned(Err(StoreRefusal::NotHandedOut { .. }))) => {
                self.probes.hit(Probe::BoundUnknown);
                self.call_now(client, worker, Call::Store(StoreRequest::CleanBound));
            }
            (StoreRequest::Cleaned { name: SPARE, .. }, StoreReply::Cleaned(Err(StoreRefusal::Unknown))) => {
                self.probes.hit(Probe::StoreUnknown);
                self.idle(client, worker);
            }
            (StoreRequest::Remove { .. }, StoreReply::Removed(_)) | (StoreRequest::Pruning, StoreReply::Pruning(_)) => {
                self.idle(client, worker);
            }
            (asked, reply) => return violation(invariants::TABLE, format!("unexpected reply to {asked:?}: {reply:?}")),
        }
        Ok(())
    }

    /// Starts cleaning with this snapshot.
    pub(super) fn begin_cleaning(&mut self, client: usize, worker: usize, snapshot: Arc<Snapshot>) {
        let think_us = self.knobs.work.think_us;
        let job = self.job(client, worker);
        job.snapshot = Some(snapshot);
        let first = job.cleaning.keys.start;
        match job.kind {
            JobKind::Truncate => self.call_now(client, worker, Call::List(ListKind::Invalid)),
            _ => self.resume_later(client, worker, Stage::Clean(first), think_us),
        }
    }

    /// Lowers the bound to where truncation is safe. A transaction with checkpoints may have an uncleaned pointer above
    /// the bound, and an incomplete list says nothing about later transactions.
    pub(super) fn limit_truncation(&mut self, client: usize, worker: usize, entries: &[TransactionInfo]) {
        let think_us = self.knobs.work.think_us;
        let job = self.job(client, worker);
        let cut = entries.last().filter(|_| entries.len() >= LISTED_MAX as usize);
        let stays =
            entries.iter().find(|entry| entry.checkpoints > 0).into_iter().chain(cut).map(|entry| entry.tx).min();
        if let Some(stays) = stays {
            job.cleaning.bound.0 = job.cleaning.bound.0.min(stays.0 - 1);
        }
        let first = job.cleaning.keys.start;
        self.resume_later(client, worker, Stage::Clean(first), think_us);
    }

    /// Removes invalid versions from the next keys. After the last key it reports to the server, or simulates a client
    /// that dies first.
    pub(super) fn clean(&mut self, client: usize, worker: usize, from: usize) {
        let think_us = self.knobs.work.think_us;
        let job = self.clients[client].workers[worker].job.as_ref().expect("a cleaning worker has a job");
        let (end, bound, store_name) = (job.cleaning.keys.end, job.cleaning.bound, job.cleaning.store_name);
        let snapshot = job.snapshot.clone().expect("a cleaning worker has a snapshot");
        let to = end.min(from + KEYS_AT_ONCE);
        let cleaned: u64 = (from..to).map(|key| self.store.clean(key, bound, &snapshot)).sum();
        self.probes.add(Probe::CleanedInvalid, cleaned);
        self.note("cleaned", &[("from", from as u64), ("bound", bound.0), ("versions", cleaned)]);
        if to < end {
            return self.resume_later(client, worker, Stage::Clean(to), think_us);
        }
        if self.once_in(10) {
            self.probes.hit(Probe::LeftUncleaned);
            return self.idle(client, worker);
        }
        let call = match store_name {
            Some(name) => Call::Store(StoreRequest::Cleaned { name, bound }),
            None => {
                let mut below = bound;
                below.0 += 1;
                Call::TruncateBefore(below)
            }
        };
        self.call_now(client, worker, call);
    }
}
