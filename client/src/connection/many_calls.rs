//! Many calls of one caller, which share a round trip.

use std::time::{Duration, Instant};

use crate::connection::call::{Call, Done, Failure};
use crate::connection::link::Link;
use crate::util::clock::Deadline;

/// How long the answers to some calls wait for those to the optional calls behind them.
const OPTIONAL_WAIT_MAX: Duration = Duration::from_millis(10);

impl Link {
    /// Makes many calls at once and waits for all answers.
    pub fn call_all(&self, calls: &[Call<'_>], deadline: Deadline) -> Vec<Result<Done, Failure>> {
        self.call_some_optionally(calls, calls.len(), deadline)
    }

    /// As [`Link::call_all`], but the calls after the first `needed` time out shortly after those have their answers. Such a timeout says
    /// nothing about the connection, because a saturated server keeps begins back. A transaction that begins too late is aborted.
    pub fn call_some_optionally(
        &self,
        calls: &[Call<'_>],
        needed: usize,
        deadline: Deadline,
    ) -> Vec<Result<Done, Failure>> {
        let connected = self.ready(if needed == 0 { Deadline::after(Duration::ZERO) } else { deadline });
        let mut state = match connected {
            Ok(state) => state,
            Err(failure) => return calls.iter().map(|_| Err(failure.clone())).collect(),
        };
        let (asked, mut optional_end) = (Instant::now(), None);
        let callers: Vec<_> = calls.iter().map(|call| self.put(&mut state, *call, asked)).collect();
        let mut answers = Vec::with_capacity(callers.len());
        for caller in callers {
            let answer;
            match caller {
                Ok(me) if answers.len() < needed => (state, answer) = self.wait(state, me, asked, deadline),
                Ok(me) => {
                    let end = *optional_end.get_or_insert_with(|| Instant::now() + OPTIONAL_WAIT_MAX);
                    let in_time;
                    (state, in_time) = self.wait_until(state, me, end);
                    answer = in_time.unwrap_or_else(|| {
                        state.waiters.leave(me);
                        // The keeper reads the late reply if no caller does.
                        state.keeper.wake();
                        Err(Failure::TimedOut { sent: true })
                    });
                }
                Err(failure) => answer = Err(failure),
            }
            answers.push(answer);
        }
        self.leave(state);
        answers
    }
}
