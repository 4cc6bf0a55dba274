//! Takes the requests of job queues' workers, and keeps the takes that have found no job.
//!
//! Such a take costs nothing until its queue may have a job for it. The thread that follows the feed, each batch of workers'
//! requests and each tick call [`Dispatcher::wake_workers`] after they have changed the queues or let time pass. A take
//! joins the idle ones before such a call and under the same mutex, so it misses no job.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::Instant;

use rustc_hash::FxHashMap;
use seriatim_kv::jobs::JobKey;
use seriatim_net::port::Port;
use seriatim_net::{ConnectionId, Grant};
use seriatim_wire::tables::jobs::{WorkerAction, WorkerAnswer, WorkerCall};
use seriatim_wire::tables::{Failure, TableOp};
use seriatim_wire::{DecodeError, Frame, Role};

use super::{Dispatcher, Sender};
use crate::failure::{again, invalid};
use crate::job::{Job, Request, Wait, Work};
use crate::lanes::Lane;
use crate::waiting::WAIT_MAX;
use crate::workers::end_of_wait;

/// The most workers whose leave is remembered. A further worker that leaves may still get a job, which it gives back.
const LEFT_MAX: usize = 1 << 16;

#[derive(Default)]
pub(super) struct IdleWorkers<'h> {
    /// By queue, the takes in the order of their arrival here.
    takes: BTreeMap<String, VecDeque<IdleTake<'h>>>,
    /// The workers that have left, and when. A take of such a worker may still be on its way.
    left: FxHashMap<u64, Instant>,
    /// Tells the thread that follows the feed that a take waits. Dropping it ends that thread.
    pub signal: Option<SyncSender<()>>,
}

struct IdleTake<'h> {
    job: Box<Job<'h>>,
    worker: u64,
    process: u64,
    until: Instant,
}

impl<'h> Dispatcher<'h> {
    /// Queues a worker's request, or else writes its reply to `out`.
    #[inline(never)]
    pub(super) fn take_workers_request(
        &mut self,
        connection: ConnectionId,
        role: Role,
        grant: Option<&Arc<Grant>>,
        frame: &Frame<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        let call = WorkerCall::decode(frame)?;
        let time = self.counts.time_of_worker(&call);
        let mut request = self.new_request(Sender { connection, role, grant }, frame.id, TableOp::Worker, time);
        request.bytes = size_of::<Job<'_>>() + frame.body.len();
        let mut work = Work::default();
        match self.admit_worker(&request, &call, &mut work) {
            Err(failure) => request.fail(failure, out),
            Ok(()) if matches!(call.action, WorkerAction::Leave(_)) => request.answer_worker(WorkerAnswer::Left, out),
            Ok(()) => {
                self.count_pending(&request, &work);
                let job = self.spare_jobs.job(request, frame.body, work);
                self.push(job);
            }
        }
        Ok(())
    }

    fn admit_worker(
        &mut self,
        request: &Request<'h>,
        call: &WorkerCall<'_>,
        work: &mut Work<'h>,
    ) -> Result<(), Failure> {
        if let Some(limited) = request.limited() {
            limited.check_worker(call)?;
        }
        match call.action {
            WorkerAction::Leave(worker) => {
                if self.idle_workers.left.len() < LEFT_MAX {
                    self.idle_workers.left.insert(worker, request.arrived);
                }
                self.wake_workers_if(|_, take| take.worker == worker);
                return Ok(());
            }
            WorkerAction::Report(receipt, _) => {
                JobKey::of_receipt(receipt).map_err(invalid)?;
                self.check_pending(request)?;
                work.lane = Lane::Report;
            }
            _ => {
                self.admit_wait(Wait::Job, work)?;
                work.lane = Lane::Take;
            }
        }
        self.check_memory(request, 0).map_err(again)
    }

    /// Keeps a take that has found no job.
    pub(super) fn keep_idle(&mut self, mut job: Box<Job<'h>>) {
        job.work.lane = Lane::Take;
        let WorkerCall { queue, action: WorkerAction::Take(take) } = job.request.worker_call() else {
            unreachable!("only a take waits for a job")
        };
        let until = end_of_wait(&job.request, &take);
        if self.idle_workers.left.contains_key(&take.worker) || until <= Instant::now() {
            return self.push(job);
        }
        let takes = self.idle_workers.takes.entry(queue.to_owned()).or_default();
        takes.push_back(IdleTake { job, worker: take.worker, process: take.process, until });
        if let Some(signal) = &self.idle_workers.signal {
            // A full channel has a signal already.
            let _ = signal.try_send(());
        }
    }

    /// Whether a take is of a worker that has left, and so must get no job.
    pub(super) fn has_left(&self, job: &Job<'_>) -> bool {
        let left = &self.idle_workers.left;
        !left.is_empty()
            && matches!(job.request.worker_call().action, WorkerAction::Take(take) if left.contains_key(&take.worker))
    }

    pub(super) fn answer_without_job(&mut self, mut job: Box<Job<'h>>, port: &mut Port) {
        job.request.answer_worker(WorkerAnswer::Taken(None), &mut job.work.reply);
        self.reply(job, port);
    }

    /// Takes back a batch of workers' requests.
    pub(super) fn finish_for_workers(&mut self, jobs: impl IntoIterator<Item = Box<Job<'h>>>, port: &mut Port) {
        for mut job in jobs {
            if job.work.leased.is_some() && !self.clients.contains_key(&job.request.connection) {
                // Without a release, the job would lose an attempt, and wait for the end of its lease.
                job.work.reply.clear();
                job.work.lane = Lane::Report;
            }
            match job.work.lane {
                _ if !job.work.reply.is_empty() => self.reply(job, port),
                Lane::Idle => self.keep_idle(job),
                _ => self.push(job),
            }
        }
        self.wake_workers();
    }

    /// Sets the channel on which the dispatcher says that a take waits.
    pub fn signal_idle_workers(&mut self, signal: Option<SyncSender<()>>) {
        self.idle_workers.signal = signal;
    }

    pub fn has_idle_workers(&self) -> bool {
        !self.idle_workers.takes.is_empty()
    }

    /// Queues the idle takes for which their queue may have a job.
    pub fn wake_workers(&mut self) {
        let mut woken = Vec::new();
        for (queue, takes) in &mut self.idle_workers.takes {
            let prospects = self.host.job_prospects(queue, takes.iter().map(|take| take.process));
            let mut passed = 0;
            for has_prospect in prospects {
                if has_prospect { woken.extend(takes.remove(passed)) } else { passed += 1 }
            }
        }
        self.queue_again(woken);
    }

    /// Queues the idle takes whose time is over, or whose connection has ended.
    pub(super) fn wake_overdue_workers(&mut self, now: Instant) {
        self.idle_workers.left.retain(|_, left_at| now < *left_at + WAIT_MAX);
        self.wake_workers_if(|it, take| take.until <= now || !it.clients.contains_key(&take.job.request.connection));
        self.wake_workers();
    }

    fn wake_workers_if(&mut self, is_woken: impl Fn(&Self, &IdleTake<'h>) -> bool) {
        let mut all = std::mem::take(&mut self.idle_workers.takes);
        let mut woken = Vec::new();
        for takes in all.values_mut().filter(|takes| takes.iter().any(|take| is_woken(self, take))) {
            let (ended, kept): (VecDeque<_>, _) = takes.drain(..).partition(|take| is_woken(self, take));
            woken.extend(ended);
            *takes = kept;
        }
        self.idle_workers.takes = all;
        self.queue_again(woken);
    }

    fn queue_again(&mut self, woken: Vec<IdleTake<'h>>) {
        if !woken.is_empty() {
            self.idle_workers.takes.retain(|_, takes| !takes.is_empty());
        }
        for take in woken {
            self.push(take.job);
        }
    }
}
