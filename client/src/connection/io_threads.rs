//! How async callers use the shared connection, on which they must not block.
//!
//! A task queues its calls and its waker under the link's lock, and is woken through the [`super::wake_queues`]. While a runtime
//! has many answered tasks, its waking task takes the roles of [`super::link`] between two turns, without blocking. No other thread
//! is involved then. Batching, decoding, reconnecting and retrying use the same code as for blocking callers.
//!
//! Three threads do the waiting: one writes, one reads, and the third is the timer of all calls. They take over whenever no runtime
//! is in a turn, and they also read all input with TLS.
//!
//! A tokio socket could wait without those threads. But it would need a second I/O path with its own TLS, and a runtime with the I/O
//! driver. It would also stop with that runtime, and with it every caller elsewhere. The price of threads is two wake-ups for a
//! single task: 50 µs a call, against 17 µs for a blocking caller.
//!
//! Blocking callers may share the connection. They take a role when it is free and release it when they return. The
//! threads start only for an async client.
#![cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "only the async client uses these"))]

use std::io;
use std::sync::{Arc, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::connection::link::{Guard, Link, State};
use crate::connection::stream::Stream;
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

    /// For a waking task at the end of its turn: writes the held calls, and reads the replies that have arrived. Never blocks.
    pub fn exchange<'l>(&'l self, mut state: Guard<'l>) -> Guard<'l> {
        state.tasks.is_output_held = false;
        if state.needs_writer() {
            state = self.write_by(state, Stream::try_write_sealed);
        }
        // No other thread can take the input in between, because the lock is held until this thread is the reader.
        if !state.reading && state.stream.as_deref().is_some_and(Stream::is_readable) {
            state = self.read(state, READ_FOR);
        }
        state
    }

    /// Leaves to the threads what no turn will do: the held calls, also if a call that then failed has ended the hold, and the
    /// reading.
    pub fn hand_over_to_threads(&self, state: &mut State) {
        state.tasks.is_output_held = false;
        if state.needs_writer() {
            self.wake_writer(state);
        }
        if state.needs_reader_thread() {
            self.wake_reader(state);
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
            if state.needs_reader_thread() {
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
                self.hand_over_to_threads(&mut state);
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

    fn needs_reader_thread(&self) -> bool {
        let is_read_by_runtime = |stream: &Stream| stream.can_peek() && self.tasks.queues.has_turn();
        !self.reading && self.stream.as_deref().is_some_and(|stream| !is_read_by_runtime(stream))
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
