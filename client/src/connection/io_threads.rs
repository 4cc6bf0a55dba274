//! The threads that serve async callers, which must not block on the shared connection.
//!
//! Two threads take the roles of [`super::link`]: one writes, the other reads. The third is the timer of all calls. A task
//! queues its calls and its waker under the link's lock, and is woken through the [`super::wake_queues`], so these threads
//! and a busy runtime wake each other once for many calls. Batching, decoding, reconnecting and retrying use the same
//! code as for blocking callers.
//!
//! A tokio socket would need a second I/O path with its own TLS, and a runtime with the I/O driver. It would also stop
//! with that runtime, and with it every caller elsewhere. The price of threads is two wake-ups for a single task: 50 µs
//! a call, against 17 µs for a blocking caller.
//!
//! Blocking callers may share the connection. They take a role when it is free and release it when they return. The
//! threads start only for an async client.
#![cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "only the async client uses these"))]

use std::io;
use std::sync::{Arc, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::connection::link::{Link, State};
use crate::connection::task_state::wake_all;

/// Read timeout of the reader thread. An idle server may stay silent, and each caller has its own deadline.
const READ_FOR: Duration = Duration::from_secs(3600);

/// A search for timeouts visits every waiter under the lock. The pause after it is this long for each waiter, and
/// at least a millisecond, so that many different deadlines cannot occupy the lock.
const SEARCH_PAUSE_PER_WAITER: Duration = Duration::from_nanos(200);
const SEARCH_PAUSE_MIN: Duration = Duration::from_millis(1);

type Work = fn(&Link);

/// In the order in which they start.
const THREADS: [(&str, Work); 3] = [
    ("seriatim-writes", Link::write_for_tasks),
    ("seriatim-reads", Link::read_for_tasks),
    ("seriatim-timer", Link::time_tasks),
];

impl Link {
    /// Starts the threads that are not running.
    pub fn start_io_threads(self: &Arc<Self>) -> io::Result<()> {
        let mut state = self.lock();
        while let Some(&(name, work)) = THREADS.get(state.tasks.threads) {
            let link = Arc::clone(self);
            thread::Builder::new().name(name.into()).spawn(move || work(&link))?;
            state.tasks.threads += 1;
        }
        Ok(())
    }

    /// Has the held calls written, also if a call that then failed has ended the hold.
    pub fn release_output(&self, state: &mut State) {
        state.tasks.is_output_held = false;
        if state.needs_writer() {
            self.wake_writer(state);
        }
    }

    fn write_for_tasks(&self) {
        let mut state = self.lock();
        while !state.is_closed {
            if state.needs_writer() {
                state = self.write(state);
            } else {
                state.tasks.writer_sleeps = true;
                state = self.writer_wake.wait(state).unwrap_or_else(PoisonError::into_inner);
            }
        }
    }

    fn read_for_tasks(&self) {
        let mut state = self.lock();
        while !state.is_closed {
            if state.stream.is_some() && !state.reading {
                state = self.read(state, READ_FOR);
            } else {
                state.tasks.reader_sleeps = true;
                state = self.reader_wake.wait(state).unwrap_or_else(PoisonError::into_inner);
            }
        }
    }

    fn time_tasks(&self) {
        let mut state = self.lock();
        state.tasks.timer = Some(thread::current());
        while !state.is_closed {
            let now = Instant::now();
            state.tasks.timer_at = state.tasks.due_at();
            if state.tasks.search_at.is_some_and(|at| at <= now) {
                state.wake_timed_out(now);
                state = self.notify(state);
                continue;
            }
            if state.tasks.queues.due_at().is_some_and(|at| at <= now) {
                let stalled = state.tasks.queues.expire(now);
                self.release_output(&mut state);
                drop(state);
                wake_all(stalled);
            } else {
                let time = state.tasks.timer_at.map(|at| at - now);
                drop(state);
                time.map_or_else(thread::park, thread::park_timeout);
            }
            state = self.lock();
        }
        // Later wake-ups bypass the queues too, because no waking task starts a turn on a closed link.
        let queued = state.tasks.queues.bypass_all();
        drop(state);
        wake_all(queued);
    }
}

impl State {
    pub fn has_all_io_threads(&self) -> bool {
        self.tasks.threads == THREADS.len()
    }

    /// Queues the tasks whose deadlines have passed, to be woken. Each then gives up its calls itself.
    fn wake_timed_out(&mut self, now: Instant) {
        let State { tasks, waiters, .. } = self;
        waiters.woken.extend(tasks.unconnected.extract_if(|_, task| task.deadline <= now).map(|(_, task)| task));
        let earliest = tasks.unconnected.values().map(|task| task.deadline).chain(waiters.wake_timed_out(now)).min();
        let searched = (waiters.len() + tasks.unconnected.len()) as u32;
        let pause = (SEARCH_PAUSE_PER_WAITER * searched).max(SEARCH_PAUSE_MIN);
        tasks.search_at = earliest.map(|deadline| deadline.max(now + pause));
    }
}
