//! The end of unused spares, which are transactions at a table server that a client begins in advance.
//! [`super::spares`] has their pool.

use std::time::{Duration, Instant};

use crate::connection::call::Call;
use crate::connection::link::{Guard, Link, State};
use crate::connection::spares::{AGE, SpareOptions};
use crate::connection::table_calls::abort_call;
use crate::util::clock::Deadline;

const CLOSE_WAIT: Duration = Duration::from_millis(250);

impl Link {
    /// Notes that a commit has asked for a spare.
    pub(super) fn expect_spare(&self, state: &mut State, request: u64, options: &SpareOptions) {
        state.waiters.spares.asked.insert(request, options.clone());
        if state.waiters.spares.check_at.is_none() {
            state.waiters.spares.check_at = Some(Instant::now() + AGE);
            state.keeper.wake();
        }
    }

    /// For the keeper: aborts the spares that are too old.
    pub fn expire_spares<'l>(&'l self, mut state: Guard<'l>, now: Instant) -> Guard<'l> {
        // Without a caller, nothing else would read the reply to a commit whose caller has given up.
        if !state.waiters.spares.asked.is_empty() && state.waiters.len() == 0 && !state.reading {
            state = self.read(state, Duration::ZERO);
        }
        self.abort_spares(&mut state, now);
        let spares = &mut state.waiters.spares;
        let next_expiry = spares.ready.front().map_or(now + AGE, |oldest| oldest.expires_at);
        spares.check_at = (spares.count() > 0).then_some(next_expiry);
        self.leave(state);
        self.lock()
    }

    /// Before a close: aborts all spares, and waits briefly until the server has read that. The server would otherwise
    /// count them as abandoned.
    pub fn close_spares(&self) {
        let deadline = Deadline::after(CLOSE_WAIT);
        let mut state = self.lock();
        // Callers that are still running must not ask for more.
        state.waiters.spares.skips = u32::MAX;
        // A further round is for the spares whose commits had no reply yet.
        while state.waiters.spares.count() > 0 && Instant::now() < deadline.at {
            self.abort_spares(&mut state, Instant::now() + AGE);
            drop(state);
            if self.call(Call::Ping, deadline).is_err() {
                return;
            }
            state = self.lock();
        }
    }

    /// Queues an abort for each spare that expires by this time.
    fn abort_spares(&self, state: &mut Guard<'_>, time: Instant) {
        while state.waiters.spares.ready.front().is_some_and(|oldest| oldest.expires_at <= time) {
            if let Some(spare) = state.waiters.spares.ready.pop_front() {
                self.queue_unawaited(state, Call::Table(&abort_call(spare.tx)));
            }
        }
    }
}
