//! The answered tasks of each runtime, which a task on that runtime wakes.
//!
//! A wake-up from outside a runtime takes the runtime's lock and a system call. One from inside is a push on a local
//! queue. So the reader puts the tasks of a large reply into their runtime's queue, and wakes only that queue's *waking
//! task*. The waking task works in *turns*: it wakes some tasks, and yields to them. Calls that they make during the
//! turn are *held*, and leave in one write when it ends. The replies that have arrived meanwhile are read then too.
//!
//! A program may block its runtime, or poll its futures elsewhere. So nothing depends on a waking task. The timer thread
//! ends a turn after [`HOLD`]. If the waking task then has not run for [`STALL`], the timer thread wakes the queue's
//! tasks, and the queue is bypassed until its waking task runs again.
//!
//! The link's lock guards everything here, and wakers are called after it is released. A queue with tasks or a turn
//! always has a due time, and the thread that sets one also sets the timer under the same hold of the lock.
#![cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "only the async client uses these"))]

use std::collections::VecDeque;
use std::task::Waker;
use std::time::{Duration, Instant};

/// Up to this many tasks are woken directly, because a waking task would save nothing.
pub(crate) const TASKS_FEW: usize = 2;
/// The tasks of one turn. The server works on their calls while the next turn runs.
const TURN_TASKS_MAX: usize = 256;
/// Several times as long as a turn whose tasks only make calls.
const HOLD: Duration = Duration::from_millis(5);
/// Longer than a busy machine usually keeps a thread from running. A bypass would only add to its load.
const STALL: Duration = Duration::from_millis(25);

#[cfg(feature = "tokio")]
pub(crate) type RuntimeId = tokio::runtime::Id;
#[cfg(not(feature = "tokio"))]
pub(crate) type RuntimeId = u64;

/// A task that waits for a reply or a connection.
#[derive(Debug)]
pub(crate) struct Task {
    pub waker: Waker,
    /// `None` if it is to be woken directly.
    pub runtime: Option<RuntimeId>,
    pub deadline: Instant,
}

#[derive(Debug)]
enum Stage {
    /// The waking task waits for answered tasks.
    Idle(Waker),
    /// It is ready to run, and should do so by this time.
    Woken(Instant),
    /// It has yielded to the tasks that it woke. The turn ends when it runs again, or at this time.
    Turn(Instant),
    /// It has not run yet, or not in time.
    Bypassed,
}

#[derive(Debug)]
struct Queue {
    runtime: RuntimeId,
    tasks: VecDeque<Waker>,
    stage: Stage,
}

impl Queue {
    fn due_at(&self) -> Option<Instant> {
        if let Stage::Woken(at) | Stage::Turn(at) = self.stage { Some(at) } else { None }
    }

    fn bypass(&mut self, wakers: &mut Vec<Waker>) {
        wakers.extend(self.tasks.drain(..));
        if let Stage::Idle(waking_task) = std::mem::replace(&mut self.stage, Stage::Bypassed) {
            wakers.push(waking_task);
        }
    }
}

/// One queue for each runtime that has a waking task. A method that returns wakers leaves it to its caller to wake them.
#[derive(Debug, Default)]
pub(crate) struct WakeQueues(Vec<Queue>);

impl WakeQueues {
    /// Returns false if the runtime has a queue already. Otherwise the caller must spawn the waking task.
    pub fn add(&mut self, runtime: RuntimeId) -> bool {
        let is_new = self.find(runtime).is_none();
        if is_new {
            self.0.push(Queue { runtime, tasks: VecDeque::new(), stage: Stage::Bypassed });
        }
        is_new
    }

    /// Removes the queue of a waking task that has ended.
    pub fn remove(&mut self, runtime: RuntimeId) -> Vec<Waker> {
        self.0.extract_if(.., |queue| queue.runtime == runtime).flat_map(|queue| queue.tasks).collect()
    }

    /// True if the calls of this runtime's tasks are held.
    pub fn is_in_turn(&self, runtime: RuntimeId) -> bool {
        self.0.iter().any(|queue| queue.runtime == runtime && matches!(queue.stage, Stage::Turn(_)))
    }

    /// True if some waking task is about to read the socket, at the end of its turn.
    pub fn has_turn(&self) -> bool {
        self.0.iter().any(|queue| matches!(queue.stage, Stage::Turn(_)))
    }

    /// Queues tasks, and returns those that need a direct wake-up, waking tasks included.
    pub fn distribute(&mut self, tasks: &mut Vec<Task>) -> Vec<Waker> {
        let (are_many, mut direct) = (tasks.len() > TASKS_FEW, Vec::new());
        for Task { waker, runtime, .. } in tasks.drain(..) {
            match runtime.filter(|_| are_many).and_then(|runtime| self.find(runtime)) {
                None | Some(Queue { stage: Stage::Bypassed, .. }) => direct.push(waker),
                Some(queue) => {
                    queue.tasks.push_back(waker);
                    if let Stage::Idle(waking_task) = &queue.stage {
                        direct.push(waking_task.clone());
                        queue.stage = Stage::Woken(Instant::now() + STALL);
                    }
                }
            }
        }
        direct
    }

    /// For a waking task: ends its turn, and returns the tasks of the next. Without any, it has to wait for its waker.
    pub fn next_turn(&mut self, runtime: RuntimeId, waking_task: &Waker) -> Vec<Waker> {
        let Some(queue) = self.find(runtime) else { return Vec::new() };
        let count = queue.tasks.len().min(TURN_TASKS_MAX);
        queue.stage = if count == 0 { Stage::Idle(waking_task.clone()) } else { Stage::Turn(Instant::now() + HOLD) };
        queue.tasks.drain(..count).collect()
    }

    /// The earliest time at which a waking task is late.
    pub fn due_at(&self) -> Option<Instant> {
        self.0.iter().filter_map(Queue::due_at).min()
    }

    /// Ends the turns that are overdue, and bypasses the queues whose waking tasks have stalled. Returns their tasks.
    pub fn expire(&mut self, now: Instant) -> Vec<Waker> {
        let mut wakers = Vec::new();
        for queue in &mut self.0 {
            match queue.stage {
                Stage::Turn(at) if at <= now => queue.stage = Stage::Woken(now + STALL),
                Stage::Woken(at) if at <= now => queue.bypass(&mut wakers),
                _ => {}
            }
        }
        wakers
    }

    /// After a close: returns all tasks, and the waking tasks so that they end.
    pub fn bypass_all(&mut self) -> Vec<Waker> {
        let mut wakers = Vec::new();
        self.0.iter_mut().for_each(|queue| queue.bypass(&mut wakers));
        wakers
    }

    fn find(&mut self, runtime: RuntimeId) -> Option<&mut Queue> {
        self.0.iter_mut().find(|queue| queue.runtime == runtime)
    }
}
