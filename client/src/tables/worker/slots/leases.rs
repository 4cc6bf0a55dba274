//! The thread that renews the leases of a worker's running jobs, and tells the server when the worker ends.
//!
//! The thread never sleeps for longer than a new job may run before it needs attention. So a slot only notes its job here
//! and wakes nobody, and a short job costs no request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use seriatim_wire::tables::jobs::{Report, WorkerAction, WorkerAnswer, WorkerCall};

use super::{Job, Setback, Worker};
use crate::connection::table_calls;
use crate::util::clock::{Deadline, finite};
use crate::util::mutex::lock;

const RENEWAL_PAUSE_MIN: Duration = Duration::from_millis(10);
/// The longest pause after a renewal that has failed.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(500);

/// The leases that a worker renews, by their receipts.
pub(super) type Leases = BTreeMap<Arc<[u8]>, Lease>;

pub(super) struct Lease {
    job: Arc<Job>,
    renew_at: Instant,
    /// The end of the time limit, while `perform` runs on the caller's thread. A slot with a thread for `perform` watches
    /// the limit itself.
    overdue_at: Option<Instant>,
}

impl Worker<'_> {
    fn renewal_pause(&self) -> Duration {
        finite(Duration::from_millis(self.settings.policy.lease_ms.get()) / 3).max(RENEWAL_PAUSE_MIN)
    }

    /// Has the lease of a job renewed, from the start of its `perform` on.
    pub(super) fn keep_lease(&self, receipt: &Arc<[u8]>, job: &Arc<Job>) {
        let now = Instant::now();
        let overdue_at = (!self.settings.abandons).then(|| now + self.settings.time_limit);
        let lease = Lease { job: Arc::clone(job), renew_at: now + self.renewal_pause(), overdue_at };
        lock(&self.leases).insert(Arc::clone(receipt), lease);
    }

    /// Notes that `perform` has returned. The time limit does not apply to what follows.
    pub(super) fn end_time_limit(&self, receipt: &[u8]) {
        if let Some(lease) = lock(&self.leases).get_mut(receipt) {
            lease.overdue_at = None;
        }
    }

    pub(super) fn forget_lease(&self, receipt: &[u8]) {
        lock(&self.leases).remove(receipt);
    }

    /// The work of the thread. It returns once all slots have ended.
    pub(super) fn watch_leases(&self) {
        let _registration = self.db.connection.worker_stop().wake_on_stop();
        let sleep_max = self.renewal_pause().min(self.settings.time_limit.max(RENEWAL_PAUSE_MIN));
        let mut has_left = false;
        while !self.has_ended() {
            if !has_left && self.is_ending() {
                has_left = true;
                self.leave();
            }
            self.fail_overdue_job();
            self.renew_due_leases();
            let now = Instant::now();
            let next_event = |lease: &Lease| lease.overdue_at.map_or(lease.renew_at, |at| at.min(lease.renew_at));
            let wake_at = lock(&self.leases).values().map(next_event).fold(now + sleep_max, Instant::min);
            // A blocking call of the client never parks its thread, and so cannot use up a wake-up.
            thread::park_timeout(wake_at.saturating_duration_since(now));
        }
    }

    /// Has the server answer the waiting takes. If that fails, they end with their connection or their wait.
    fn leave(&self) {
        if self.has_waiting_takes() {
            drop(self.ask(self.db, WorkerAction::Leave(self.number)));
        }
    }

    fn fail_overdue_job(&self) {
        let now = Instant::now();
        let is_overdue = |_: &Arc<[u8]>, lease: &mut Lease| lease.overdue_at.is_some_and(|at| at <= now);
        let Some((receipt, lease)) = lock(&self.leases).extract_if(.., is_overdue).next() else { return };
        self.report_failure(&receipt, &lease.job, &Setback::over_time_limit(self.settings.time_limit));
        self.warn(format_args!(
            "the worker takes no other job until `perform` returns for job {}: use Tables::work_on_threads, which goes \
             on at the time limit",
            lease.job.id
        ));
    }

    /// Renews all due leases in one round trip.
    fn renew_due_leases(&self) {
        let sent_at = Instant::now();
        let due: Vec<Arc<[u8]>> = {
            let leases = lock(&self.leases);
            leases.iter().filter(|(_, lease)| lease.renew_at <= sent_at).map(|(receipt, _)| receipt.clone()).collect()
        };
        if due.is_empty() {
            return;
        }
        let (queue, renewal) = (self.settings.queue, Report::Renew(self.settings.policy.lease_ms));
        let calls = due.iter().map(|receipt| WorkerCall { queue, action: WorkerAction::Report(receipt, renewal) });
        let (connection, pause) = (&self.open_client().connection, self.renewal_pause());
        let deadline = Deadline::after(connection.timeout().min(pause.max(RETRY_PAUSE_MAX)));
        let answers = table_calls::try_as_worker(connection.link(), &Vec::from_iter(calls), deadline);
        let mut leases = lock(&self.leases);
        for (receipt, answer) in due.iter().zip(answers) {
            let Some(lease) = leases.get_mut(receipt) else { continue };
            match answer {
                Some(WorkerAnswer::Found(true)) => lease.renew_at = sent_at + pause,
                // The job is cancelled or finished. Its lease stays here for the time limit.
                Some(_) => lease.renew_at = sent_at + finite(Duration::MAX),
                None => lease.renew_at = Instant::now() + (pause / 2).clamp(RENEWAL_PAUSE_MIN, RETRY_PAUSE_MAX),
            }
        }
    }
}
