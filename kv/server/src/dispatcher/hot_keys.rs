//! Tells the callers that have left the queue of a hot key from those that still wait.
//!
//! A client sends nothing when its caller gives up. But it lowers the timeout of each begin to the time that the caller's deadline
//! leaves. A caller without a deadline may set a short timeout too, so a begin whose timeout has passed does not fail: its client is told to send it
//! again. A begin that does come again has no deadline, and then waits for as long as it takes.

use std::time::{Duration, Instant};

use seriatim_net::port::Port;

use super::{Dispatcher, RunId};
use crate::failure::again;
use crate::job::{ClientRun, Job, Task};
use crate::lanes::Wish;

/// Is told of each attempt that ends without a commit request. Such an attempt usually has only read its key, and a few
/// readers make first attempts skip the key's queue. Callers that give up must not do that, just when the queue is needed most.
#[inline]
pub(super) fn note_abort(run: &mut ClientRun) {
    if run.half_time.is_some_and(|half_time| Instant::now() >= half_time) {
        run.attempts.withdraw_guess();
    }
}

impl<'h> Dispatcher<'h> {
    /// Queues a begin that is to wait for a hot key.
    pub(super) fn push_for_turn(&mut self, mut job: Box<Job<'h>>) {
        let Job { request, work } = &mut *job;
        let run = work.run.as_mut().expect("only an attempt of a run waits for a hot key");
        let timeout_ms = work.start.as_ref().and_then(|start| start.timeout_ms).filter(|_| !run.is_patient);
        // The sequencer refuses an absurd timeout later, and until then it must not overflow a point in time.
        let patience = timeout_ms.map(|ms| Duration::from_millis(ms.min(u32::MAX.into())));
        run.half_time = patience.map(|patience| request.arrived + patience / 2);
        let turn = run.attempts.turn().expect("the attempt has lost a key, or guesses one");
        // If the key cooled down, callers that give up together would all begin at once, and might never get as far as a conflict.
        if self.lanes.has_waiters(turn.queue) {
            run.attempts.note_contention();
        }
        self.lanes.push_for_turn(Wish { turn, arrived: request.arrived, patience }, Task::Request(job));
    }

    /// Answers the begins whose timeout has passed while they waited for a hot key.
    pub(super) fn return_outwaited_begins(&mut self, now: Instant, port: &mut Port) {
        for task in self.lanes.take_outwaited(now) {
            let Task::Request(mut job) = task else { unreachable!("only requests wait for a hot key") };
            let run = job.work.run.as_mut().expect("only an attempt of a run waits for a hot key");
            if self.sent_back.len() < self.limits.open_max {
                self.sent_back.insert(RunId { connection: job.request.connection, number: run.number }, now);
            }
            // A first attempt has no conflicts to remember, and must leave room for the runs that have some.
            if !run.attempts.is_retry() {
                run.attempts.withdraw_guess();
                run.number = 0;
            }
            let why = "the wait for a hot key is longer than the timeout: allow more time, or use a counter";
            job.request.fail(again(why), &mut job.work.reply);
            self.reply(job, port);
        }
    }
}
