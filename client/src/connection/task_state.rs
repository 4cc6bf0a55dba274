//! The state that a link keeps for async callers, guarded by its lock.
//!
//! All tasks share one timer, which is a parked thread. A caller sets the time under the lock, and unparks the thread if
//! that would sleep past it. The thread reads the times under the lock before it parks, and an unpark that comes in
//! between makes the park return, so no time is missed.
#![cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "only the async client uses these"))]

use std::task::Waker;
use std::thread::Thread;
use std::time::Instant;

use rustc_hash::FxHashMap;

use crate::connection::wake_queues::{Task, WakeQueues};
use crate::util::panic::caught;

#[derive(Debug, Default)]
pub(crate) struct TaskState {
    /// The number of I/O threads that have been started.
    pub threads: usize,
    pub writer_sleeps: bool,
    pub reader_sleeps: bool,
    /// Tasks that wait for a connection, by an ID taken from `next`.
    pub unconnected: FxHashMap<u64, Task>,
    pub next: u64,
    pub queues: WakeQueues,
    /// All unsent calls are held until the end of a turn. See [`super::wake_queues`].
    pub is_output_held: bool,
    /// When to look for tasks that have timed out. An answered call leaves it unchanged, so most calls only compare it.
    pub search_at: Option<Instant>,
    pub timer: Option<Thread>,
    /// When the timer thread wakes by itself.
    pub timer_at: Option<Instant>,
}

impl TaskState {
    /// Has the timer search the waiting tasks at this time, at the latest.
    pub fn watch_deadline(&mut self, deadline: Instant) {
        if self.search_at.is_none_or(|at| deadline < at) {
            self.search_at = Some(deadline);
            self.set_timer();
        }
    }

    /// The next time at which the timer thread has work.
    pub fn due_at(&self) -> Option<Instant> {
        self.search_at.into_iter().chain(self.queues.due_at()).min()
    }

    /// Call it after a change that may have made [`TaskState::due_at`] earlier.
    pub fn set_timer(&mut self) {
        if let Some(due_at) = self.due_at().filter(|due_at| self.timer_at.is_none_or(|at| *due_at < at)) {
            self.timer_at = Some(due_at);
            self.wake_timer();
        }
    }

    pub fn wake_timer(&self) {
        self.timer.iter().for_each(Thread::unpark);
    }
}

/// Call it without the link's lock. A waker is foreign code: its panic must not end a thread that serves other tasks.
pub(crate) fn wake_all(wakers: Vec<Waker>) {
    wakers.into_iter().for_each(|waker| drop(caught(|| waker.wake())));
}
