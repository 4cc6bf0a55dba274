//! A worker's next job, whose begin is chained to the commit of the current one.

use seriatim_core::Kind;

use crate::call::Call;
use crate::job::Job;
use crate::queue::Event;
use crate::world::{Phase, World};

/// A job whose begin was sent with a commit. The worker takes it up if that very request commits.
pub(crate) struct NextJob {
    job: Job,
    /// The step under which the begin awaits its reply.
    pub step: u64,
    requested_us: u64,
}

impl World {
    /// Sometimes chains a begin to the commit that a worker has just put into the session.
    pub fn chain_sometimes(&mut self, client: usize, worker: usize) {
        let Some(one_in) = self.knobs.work.chain_one_in else { return };
        if self.phase != Phase::Safety || self.now() < self.disturbances.quiet_to_us || !self.once_in(one_in) {
            return;
        }
        let job = Job { priority: None, ..self.draw_job(client) };
        // As in the real client, a LONG begin is not chained: its abort would leave it invalid.
        if job.first_call != Call::Begin(1) || job.options.kind == Kind::Long {
            return;
        }
        self.last_step += 1;
        let (step, requested_us) = (self.last_step, self.now());
        if self.put_chained(client, worker, &job, step) {
            self.worker(client, worker).next = Some(NextJob { job, step, requested_us });
        }
    }

    /// Makes an idle worker wait for the reply to the begin of `next`.
    pub(super) fn take_up(&mut self, client: usize, worker: usize, next: NextJob) {
        let NextJob { job, step, requested_us } = next;
        let state = self.worker(client, worker);
        (state.step, state.job) = (step, Some(job));
        state.set_call(Call::Begin(1), requested_us);
        state.set_sent();
        let at = self.now() + self.knobs.work.call_us;
        self.queue.push(at, Event::TimeOut { client, worker, step });
    }
}
