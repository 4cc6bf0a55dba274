//! The workers and their processes, which behave as "What a worker does" in `formats/wire/JOBS.md` says.

use seriatim_kv::jobs::Policy;

use super::QueueRun;
use super::calls::{Attempt, Reply, Request};
use super::knobs::Kind;
use crate::probes::JobProbe;
use crate::violation::CheckResult;

/// The longest time for a job. A slow job takes less.
const TIME_LIMIT_MS: u64 = 4_500;
/// A worker's pause after an error.
const PAUSE_MS: (u64, u64) = (50, 500);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Life {
    Running,
    /// The process takes no further job, and ends those that it has.
    Stopping,
    Dead,
}

pub(super) struct Process {
    pub policy: Policy,
    pub server: usize,
    life: Life,
    paused_until_ms: u64,
    /// A server may count the process as busy with a suspect until this time.
    pub suspect_until_ms: u64,
    /// The same for a suspect that runs alone.
    pub reserved_until_ms: u64,
}

impl Process {
    pub fn wants_jobs(&self) -> bool {
        self.life == Life::Running
    }
}

pub(super) struct Worker {
    pub process: usize,
    /// The job that it performs or reports on.
    pub attempt: Option<Attempt>,
}

impl<'b> QueueRun<'b> {
    pub(super) fn process_of(&self, worker: usize) -> &Process {
        &self.processes[self.workers[worker].process]
    }

    pub(super) fn start_process(&mut self) {
        let process = self.processes.len();
        let policy = self.knobs.policies[self.rng.usize(..self.knobs.policies.len())];
        let server = self.rng.usize(..self.servers.len());
        let values = [("process", process as u64), ("server", server as u64), ("lease", policy.lease_ms.get())];
        self.note("process starts", &values);
        let life = Life::Running;
        self.processes.push(Process {
            policy,
            server,
            life,
            paused_until_ms: 0,
            suspect_until_ms: 0,
            reserved_until_ms: 0,
        });
        for _ in 0..self.rng.usize(1..=self.knobs.concurrency) {
            self.workers.push(Worker { process, attempt: None });
            self.ask_for_job(self.workers.len() - 1);
        }
    }

    fn choose_process(&mut self) -> Option<usize> {
        self.rng.choice(Vec::from_iter((0..self.processes.len()).filter(|index| self.processes[*index].wants_jobs())))
    }

    /// Stops or kills a process. Another one takes its place.
    fn end_process(&mut self, index: usize, life: Life) {
        self.note(if life == Life::Dead { "process dies" } else { "process stops" }, &[("process", index as u64)]);
        let before = self.processes[index].life;
        self.processes[index].life = life;
        for worker in self.workers.iter_mut().filter(|worker| worker.process == index) {
            worker.attempt = worker.attempt.filter(|_| life != Life::Dead);
        }
        if before == Life::Running {
            self.after(PAUSE_MS, move |run| {
                run.start_process();
                Ok(())
            });
        }
    }

    pub(super) fn stop_process(&mut self) {
        if let Some(process) = self.choose_process() {
            self.end_process(process, Life::Stopping);
        }
    }

    pub(super) fn kill_some_process(&mut self) {
        if let Some(process) = self.choose_process() {
            self.end_process(process, Life::Dead);
        }
    }

    pub(super) fn pause_process(&mut self) {
        let Some(process) = self.choose_process() else { return };
        let time_ms = self.rng.u64(..3 * self.processes[process].policy.lease_ms.get());
        self.note("process pauses", &[("process", process as u64), ("ms", time_ms)]);
        self.processes[process].paused_until_ms = self.now_ms() + time_ms;
    }

    /// Schedules a step of a worker. A pause of its process delays the step, and a kill drops it.
    pub(super) fn in_worker(
        &mut self,
        worker: usize,
        delay_ms: (u64, u64),
        step: impl FnOnce(&mut Self) -> CheckResult + 'b,
    ) {
        self.after(delay_ms, move |run| {
            let pause_ms = run.process_of(worker).paused_until_ms.saturating_sub(run.now_ms());
            let if_alive = move |run: &mut Self| match run.process_of(worker).life {
                Life::Dead => Ok(()),
                _ => step(run),
            };
            if pause_ms == 0 {
                return if_alive(run);
            }
            run.after((pause_ms, pause_ms + 1), if_alive);
            Ok(())
        });
    }

    /// After an error, a process may connect to another server.
    fn reconnect(&mut self, worker: usize) {
        if !self.knobs.is_calm {
            self.processes[self.workers[worker].process].server = self.rng.usize(..self.servers.len());
        }
    }

    fn ask_for_job(&mut self, worker: usize) {
        self.workers[worker].attempt = None;
        if !self.process_of(worker).wants_jobs() {
            return;
        }
        self.call(worker, Request::Take, move |run, reply| {
            let pause_ms = match reply {
                Reply::Taken(attempt) => {
                    run.perform(worker, attempt);
                    return Ok(());
                }
                Reply::Error => {
                    run.reconnect(worker);
                    PAUSE_MS
                }
                _ => (0, 0),
            };
            run.in_worker(worker, pause_ms, move |run| {
                run.ask_for_job(worker);
                Ok(())
            });
            Ok(())
        });
    }

    fn perform(&mut self, worker: usize, attempt: Attempt) {
        self.workers[worker].attempt = Some(attempt);
        let Process { policy, life, .. } = *self.process_of(worker);
        self.renew_after(worker, attempt, policy.lease_ms.get() / 3);
        if life == Life::Stopping {
            return self.end_attempt(worker, Request::Release(attempt));
        }
        let kind = self.jobs[attempt.job].kind;
        let time_ms = match kind {
            Kind::Slow => (policy.lease_ms.get(), TIME_LIMIT_MS.min(4 * policy.lease_ms.get())),
            Kind::Hanging => (TIME_LIMIT_MS, TIME_LIMIT_MS),
            _ => (0, if self.rng.bool() { 10 } else { 300 }),
        };
        self.in_worker(worker, time_ms, move |run| {
            if kind == Kind::Fatal {
                run.check_neighbours(worker, attempt.job)?;
                run.end_process(run.workers[worker].process, Life::Dead);
                return Ok(());
            }
            let has_failed = matches!(kind, Kind::Failing | Kind::Hanging) || (kind == Kind::Flaky && run.rng.bool());
            let is_interrupted = run.process_of(worker).life == Life::Stopping && run.rng.bool();
            run.hit(JobProbe::TimedOut, kind == Kind::Hanging);
            let request = if is_interrupted {
                Request::Release(attempt)
            } else if has_failed {
                Request::Fail(attempt, format!("error {}", run.events))
            } else if run.rng.bool() {
                Request::Complete(attempt)
            } else {
                Request::Save(attempt)
            };
            run.end_attempt(worker, request);
            Ok(())
        });
    }

    fn renew_after(&mut self, worker: usize, attempt: Attempt, delay_ms: u64) {
        self.in_worker(worker, (delay_ms, delay_ms), move |run| {
            if run.workers[worker].attempt != Some(attempt) {
                return Ok(());
            }
            run.call(worker, Request::Renew(attempt), move |run, reply| {
                let third_ms = run.process_of(worker).policy.lease_ms.get() / 3;
                match reply {
                    Reply::Error => {
                        run.reconnect(worker);
                        run.renew_after(worker, attempt, third_ms.min(PAUSE_MS.1));
                    }
                    // Not every language can stop the job, so the worker goes on and tries to save it.
                    Reply::Nothing => {}
                    _ => run.renew_after(worker, attempt, third_ms),
                }
                Ok(())
            });
            Ok(())
        });
    }

    /// Sends the last request of an attempt until it has an answer.
    fn end_attempt(&mut self, worker: usize, request: Request) {
        self.call(worker, request.clone(), move |run, reply| {
            if matches!(reply, Reply::Error) {
                run.reconnect(worker);
                run.in_worker(worker, (0, PAUSE_MS.1), move |run| {
                    run.end_attempt(worker, request);
                    Ok(())
                });
            } else {
                run.ask_for_job(worker);
            }
            Ok(())
        });
    }
}
