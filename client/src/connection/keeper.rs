//! The thread that keeps a link connected, while a caller waits for it or a transaction is open. It also aborts
//! unused [`super::spares`].
//!
//! It alone takes turns, so all callers share one backoff, and none is held beyond its deadline by a connect. It parks
//! without the link's lock. A caller changes the state first and unparks it afterwards, so no wake-up is lost.

use std::io;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use seriatim_wire::Op;

use crate::connection::call::Call;
use crate::connection::handshake::Turn;
use crate::connection::link::{Guard, Link};
use crate::connection::route::Step;
use crate::util::clock::Deadline;

/// How often an idle connection with open transactions is checked. A read that stayed blocked on it would cost the next
/// call a thread switch.
const CHECK_EVERY: Duration = Duration::from_millis(250);

impl Link {
    pub fn start_keeper(self: &Arc<Self>) -> io::Result<()> {
        let (mut state, link) = (self.lock(), Arc::clone(self));
        let thread = thread::Builder::new().name("seriatim-keeps".into()).spawn(move || link.keep())?;
        state.keeper.thread = Some(thread.thread().clone());
        Ok(())
    }

    fn keep(&self) {
        let (mut state, mut check_at) = (self.lock(), Instant::now());
        while !state.is_closed {
            let now = Instant::now();
            state = if state.stream.is_none() {
                if !state.has_unconnected_callers() && state.waiters.open.any(now).is_none() {
                    state.route.rest();
                    state = self.park(state, None);
                    continue;
                }
                match state.route.next(self.options(), now) {
                    Step::Connect(turn) => {
                        // A caller's own request will show whether the server leads.
                        let is_awaited = state.has_unconnected_callers();
                        let state = self.connect_again(state, turn);
                        check_at = if is_awaited { Instant::now() + CHECK_EVERY } else { now };
                        state
                    }
                    Step::Wait(time) => self.park(state, Some(time)),
                    Step::Failed(cause) => self.fail_unconnected(state, cause),
                }
            } else if state.write_buffer.has_rest() && state.needs_writer() {
                while state.needs_writer() {
                    state = self.write(state);
                }
                state
            } else if state.waiters.spares.check_at.is_some_and(|at| at <= now) {
                self.expire_spares(state, now)
            } else if now < check_at {
                self.park(state, Some(check_at - now))
            } else {
                check_at = now + CHECK_EVERY;
                self.check(state, now)
            };
        }
    }

    /// Parks for at most `time`, and at most until the spares need a check.
    fn park<'l>(&'l self, state: Guard<'l>, time: Option<Duration>) -> Guard<'l> {
        let until_spares = state.waiters.spares.check_at.map(|at| at.saturating_duration_since(Instant::now()));
        drop(state);
        time.into_iter().chain(until_spares).min().map_or_else(thread::park, thread::park_timeout);
        self.lock()
    }

    fn connect_again<'l>(&'l self, state: Guard<'l>, turn: Turn) -> Guard<'l> {
        let store = state.hello.store;
        drop(state);
        let turn = Turn { time: turn.time.min(self.reply_timeout().unwrap_or(Duration::MAX)), ..turn };
        let opened = turn.take(self.options(), Some(store), false, &mut |socket| {
            let mut state = self.lock();
            if state.is_closed {
                socket.shutdown();
            }
            state.keeper.socket = Some(socket);
        });
        let mut state = self.lock();
        state.keeper.socket = None;
        match opened {
            _ if state.is_closed => {}
            Ok(opened) => self.install(&mut state, opened),
            Err(cause) => state.route.failed(&cause, Instant::now()),
        }
        self.notify(state)
    }

    /// Finds out whether the open transactions still have a connection to the leader.
    fn check<'l>(&'l self, mut state: Guard<'l>, now: Instant) -> Guard<'l> {
        let (quiet, options) = (now.saturating_duration_since(state.silence.last_received()), self.options());
        let Some(tx) = state.waiters.open.any(now) else {
            // The reply to a caller that has left may bring a transaction, which has to be aborted.
            let is_due = state.waiters.expect_answers();
            if is_due && quiet >= CHECK_EVERY && !state.reading {
                self.leave(self.read(state, Duration::ZERO));
                return self.lock();
            }
            state.keeper.is_dormant = !is_due && quiet >= CHECK_EVERY;
            return if state.keeper.is_dormant { self.park(state, None) } else { state };
        };
        let tx = [tx];
        let probe = if !state.is_leader {
            Some(Call::Name(Op::Status, &tx))
        } else {
            // A machine that has failed closes no connection. The next leader, or the same server after a reboot, keeps the
            // transactions only if this client reconnects in time.
            (quiet >= options.silence_max).then_some(Call::Ping)
        };
        if let Some(probe) = probe.filter(|_| state.waiters.len() == 0) {
            if let Ok(me) = self.put(&mut state, probe, now) {
                let deadline = Deadline::after(options.request_timeout.max(options.connect_timeout));
                state = self.wait(state, me, now, deadline).0;
            }
        } else if quiet >= CHECK_EVERY && !state.reading {
            state = self.read(state, Duration::ZERO);
        }
        self.leave(state);
        self.lock()
    }
}
