//! The future of a task's calls, from queueing them to their replies or their deadline.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use smallvec::SmallVec;
use tokio::runtime::Handle;

use crate::connection::call::{Call, Failure};
use crate::connection::call_retry::Answer;
use crate::connection::link::{Guard, Link, State};
use crate::connection::wake_queues::{RuntimeId, TASKS_FEW, Task};
use crate::error::Cause;
use crate::tasks::waking_task::WakingTask;
use crate::util::clock::Deadline;

/// The result of each call. A single one needs no allocation.
pub(crate) type Answers = SmallVec<Answer, 1>;

/// A future that queues a task's calls together, and returns their replies in order. At the deadline it returns the
/// replies that have arrived, and failures for the other calls.
///
/// Dropping it removes its waiters. A transaction that still begins for it is aborted.
pub(crate) struct PendingCalls<'l, 'c> {
    link: &'l Arc<Link>,
    calls: &'c [Call<'c>],
    deadline: Deadline,
    /// While disconnected: its ID in `unconnected`, and the number of failed connects when it began to wait.
    unconnected: Option<(u64, u64)>,
    /// The waiter ID of each queued call.
    callers: SmallVec<Result<u64, Box<Failure>>, 1>,
    /// The number of leading calls that are known to have a reply.
    answered: usize,
    asked: Instant,
}

impl<'l, 'c> PendingCalls<'l, 'c> {
    /// `asked` is the start of this attempt.
    pub fn new(link: &'l Arc<Link>, calls: &'c [Call<'c>], asked: Instant, deadline: Deadline) -> Self {
        PendingCalls { link, calls, deadline, unconnected: None, callers: SmallVec::new(), answered: 0, asked }
    }

    fn fail(&self, failure: &Failure) -> Poll<Answers> {
        Poll::Ready(self.calls.iter().map(|_| Err(failure.clone())).collect())
    }

    fn task(&self, waker: &Waker, runtime: Option<RuntimeId>) -> Task {
        Task { waker: waker.clone(), runtime, deadline: self.deadline.at }
    }

    fn poll_unqueued(&mut self, waker: &Waker) -> Poll<Answers> {
        let (link, runtime) = (self.link, Handle::try_current().ok());
        let mut state = link.lock();
        if link.reply_timeout().is_none() {
            state.time_out_cancelled(link.options().request_timeout);
        }
        state = link.notify(state);
        if state.is_closed {
            return self.fail(&Failure::Connect(Cause::ClientClosed));
        }
        if !state.has_all_io_threads() {
            let error = io::Error::other("the forked process could not start the client's threads");
            return self.fail(&Failure::Connect(error.into()));
        }
        if state.stream.is_none() {
            return self.wait_for_connection(&mut state, waker);
        }
        let id = runtime.as_ref().map(Handle::id);
        self.queue(&mut state, id);
        let Some(me) = self.first_unanswered(&mut state) else { return Poll::Ready(self.finish(state)) };
        self.wait(&mut state, me, waker, id);
        let needs_waking_task = state.waiters.len() > TASKS_FEW && id.is_some_and(|id| state.tasks.queues.add(id));
        drop(state);
        // Without the lock, because a runtime that is shutting down drops the task at once.
        if let Some(runtime) = runtime.filter(|_| needs_waking_task) {
            runtime.spawn(WakingTask { link: Arc::clone(link), runtime: runtime.id() });
        }
        Poll::Pending
    }

    fn wait_for_connection(&mut self, state: &mut State, waker: &Waker) -> Poll<Answers> {
        let (number, refused_before) = *self.unconnected.get_or_insert_with(|| {
            state.tasks.next += 1;
            (state.tasks.next, state.connect_failures)
        });
        if let Some(cause) = state.connect_failure.as_ref().filter(|_| state.connect_failures != refused_before) {
            return self.fail(&Failure::Connect(cause.clone()));
        }
        state.keeper.wake();
        if Instant::now() >= self.deadline.at {
            return self.fail(&Failure::TimedOut { sent: false });
        }
        state.tasks.unconnected.insert(number, self.task(waker, None));
        state.tasks.watch_deadline(self.deadline.at);
        Poll::Pending
    }

    fn queue(&mut self, state: &mut State, runtime: Option<RuntimeId>) {
        if self.unconnected.is_some() {
            self.asked = Instant::now();
        }
        // The calls of other callers must not wait for this runtime.
        let is_held = runtime.is_some_and(|runtime| state.tasks.queues.is_in_turn(runtime))
            && (state.tasks.is_output_held || !state.session.has_output());
        self.callers.extend(self.calls.iter().map(|call| self.link.put(state, *call, self.asked).map_err(Box::new)));
        state.tasks.is_output_held = is_held;
        if state.needs_writer() {
            self.link.wake_writer(state);
        }
    }

    /// The waiter ID of the first call without a reply.
    fn first_unanswered(&mut self, state: &mut State) -> Option<u64> {
        while let Some(caller) = self.callers.get(self.answered) {
            match caller {
                Ok(me) if !state.waiters.is_done(*me) => return Some(*me),
                _ => self.answered += 1,
            }
        }
        None
    }

    /// Takes the replies, and gives up the calls that have none.
    fn finish(&mut self, mut state: Guard<'l>) -> Answers {
        let (mut answers, mut has_given_up) = (Answers::with_capacity(self.callers.len()), false);
        for caller in self.callers.drain(..) {
            let answer;
            match caller.map(|me| (me, state.waiters.take_done(me))) {
                Ok((_, Some(done))) => answer = done,
                Ok((me, None)) => {
                    (state, answer) = self.link.give_up(state, me, self.asked, self.deadline);
                    has_given_up = true;
                }
                Err(failure) => answer = Err(*failure),
            }
            answers.push(answer);
        }
        if has_given_up {
            self.link.leave(state);
        }
        answers
    }

    /// Waits for the reply to waiter `me`. The timer wakes the task if its deadline comes first.
    fn wait(&self, state: &mut State, me: u64, waker: &Waker, runtime: Option<RuntimeId>) {
        state.waiters.set_task(me, self.task(waker, runtime));
        state.tasks.watch_deadline(self.deadline.at);
    }

    fn poll_queued(&mut self, waker: &Waker) -> Poll<Answers> {
        let mut state = self.link.lock();
        match self.first_unanswered(&mut state) {
            Some(me) if Instant::now() < self.deadline.at => {
                self.wait(&mut state, me, waker, Handle::try_current().ok().map(|runtime| runtime.id()));
                Poll::Pending
            }
            _ => Poll::Ready(self.finish(state)),
        }
    }
}

impl Future for PendingCalls<'_, '_> {
    type Output = Answers;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Answers> {
        let this = self.get_mut();
        if this.link.is_inherited() {
            this.fail(&Failure::Lost { cause: Cause::Forked, sent: true })
        } else if this.callers.is_empty() {
            this.poll_unqueued(context.waker())
        } else {
            this.poll_queued(context.waker())
        }
    }
}

impl Drop for PendingCalls<'_, '_> {
    fn drop(&mut self) {
        if (self.unconnected.is_none() && self.callers.is_empty()) || self.link.is_inherited() {
            return;
        }
        let mut state = self.link.lock();
        if let Some((number, _)) = self.unconnected {
            state.tasks.unconnected.remove(&number);
        }
        for me in self.callers.drain(..).flatten() {
            state.waiters.leave(me);
            state.note_cancelled(self.asked);
        }
        drop(self.link.notify(state));
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use seriatim_kit::{ScriptedServer, wait_until};
    use tokio::runtime::Builder;

    use super::*;
    use crate::blocking::client::Client;
    use crate::config::options::ClientOptions;

    /// The timer ends a turn that a busy machine has interrupted, so the test waits for one good round.
    #[test]
    fn call_of_a_turn_is_held_unless_another_caller_joins() {
        let (server, runtime) = (ScriptedServer::tcp(), Builder::new_current_thread().build().unwrap());
        let client = Client::connect(server.address(), ClientOptions::default()).unwrap();
        client.connection().serve_tasks().unwrap();
        let (link, id, _entered) = (client.connection().shared_link(), runtime.handle().id(), runtime.enter());
        let is_held = |state: &State| state.session.has_output() && !state.writing && !state.needs_writer();
        link.lock().tasks.queues.add(id);
        wait_until("a call is held", || {
            let deadline = client.connection().deadline();
            let task = |_| Task { waker: Waker::noop().clone(), runtime: Some(id), deadline: deadline.at };
            let mut state = link.lock();
            state.tasks.queues.next_turn(id, Waker::noop());
            state.tasks.queues.distribute(&mut (0..=TASKS_FEW).map(task).collect());
            state.tasks.queues.next_turn(id, Waker::noop());
            drop(state);
            let call = pin!(PendingCalls::new(link, &[Call::Ping], Instant::now(), deadline));
            assert!(call.poll(&mut Context::from_waker(Waker::noop())).is_pending());
            let mut state = link.lock();
            let was_held = is_held(&state);
            link.queue_unawaited(&mut state, Call::Ping);
            assert!(!is_held(&state));
            drop(state);
            client.ping().unwrap();
            was_held
        });
    }
}
