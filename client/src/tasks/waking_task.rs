//! The task that wakes a link's answered tasks from inside their runtime. [`crate::connection::wake_queues`] has the
//! reasons and the rules.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use crate::connection::link::Link;
use crate::connection::task_state::wake_all;
use crate::connection::wake_queues::RuntimeId;

/// It ends when the link is closed or the runtime shuts down, and keeps neither open.
pub(crate) struct WakingTask {
    pub link: Arc<Link>,
    pub runtime: RuntimeId,
}

impl Future for WakingTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.link.is_inherited() {
            return Poll::Ready(());
        }
        let mut state = self.link.lock();
        if state.tasks.queues.is_in_turn(self.runtime) {
            state = self.link.exchange(state);
        }
        if state.is_closed {
            return Poll::Ready(());
        }
        let tasks = state.tasks.queues.next_turn(self.runtime, context.waker());
        self.link.hand_over_to_threads(&mut state);
        state.tasks.set_timer();
        drop(state);
        if !tasks.is_empty() {
            wake_all(tasks);
            // This puts it behind those tasks in the runtime's queue.
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl Drop for WakingTask {
    fn drop(&mut self) {
        if !self.link.is_inherited() {
            let mut state = self.link.lock();
            // Their futures may have moved to another runtime.
            let tasks = state.tasks.queues.remove(self.runtime);
            self.link.hand_over_to_threads(&mut state);
            drop(state);
            wake_all(tasks);
        }
    }
}
