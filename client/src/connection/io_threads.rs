//! I/O threads for async callers, which must not block on the shared connection.
//!
//! Two threads take the roles of [`super::link`]: one writes, the other reads. A task queues its calls
//! and its waker under the link's lock, and is woken when the replies arrive. Batching, decoding, reconnecting and
//! retrying use the same code as for blocking callers.
//!
//! A tokio socket would need a second I/O path with its own TLS, and would die with its runtime. The price of threads
//! is two wake-ups for a single task: 50 µs a call, against 17 µs for a blocking caller. Under load both threads stay
//! awake: 1000 tasks commit 130 000 transactions a second on two cores, including the server's work.
//!
//! Blocking callers may share the connection. They take a role when it is free and release it when they return. The
//! threads start only for an async client.
#![cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "only the async client uses these"))]

use std::io;
use std::mem::take;
use std::pin::Pin;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use crate::connection::call::{Call, Done, Failure};
use crate::connection::link::{Link, State};
use crate::error::Cause;
use crate::util::clock::Deadline;

/// Read timeout of the reader thread. An idle server may stay silent, and each caller has its own deadline.
const READ_FOR: Duration = Duration::from_secs(3600);

impl Link {
    /// Starts the two threads if they are not running.
    pub fn start_io_threads(self: &Arc<Self>) -> io::Result<()> {
        let mut state = self.lock();
        if !state.io_threads.started {
            let (writer, reader) = (Arc::clone(self), Arc::clone(self));
            std::thread::Builder::new().name("seriatim-writes".into()).spawn(move || writer.write_for_tasks())?;
            // Set now, so that the writer is stopped even if the reader fails to start.
            state.io_threads.started = true;
            std::thread::Builder::new().name("seriatim-reads".into()).spawn(move || reader.read_for_tasks())?;
        }
        Ok(())
    }

    fn write_for_tasks(&self) {
        let mut state = self.lock();
        while !state.is_closed {
            if state.needs_writer() {
                state = self.write(state);
            } else {
                state.io_threads.writer_sleeps = true;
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
                state.io_threads.reader_sleeps = true;
                state = self.reader_wake.wait(state).unwrap_or_else(PoisonError::into_inner);
            }
        }
    }
}

/// A future that queues a task's calls together, and returns their replies in order.
///
/// Dropping it removes its waiters. A transaction that still begins for it is aborted.
pub(crate) struct PendingCalls<'l, 'c> {
    link: &'l Link,
    calls: &'c [Call<'c>],
    /// While disconnected: its ID in `unconnected`, and the number of failed connects when it began to wait.
    unconnected: Option<(u64, u64)>,
    /// The waiter ID of each queued call.
    callers: Vec<Result<u64, Failure>>,
    /// The number of leading calls that are known to have a reply.
    answered: usize,
    asked: Instant,
}

impl<'l, 'c> PendingCalls<'l, 'c> {
    pub fn new(link: &'l Link, calls: &'c [Call<'c>]) -> PendingCalls<'l, 'c> {
        PendingCalls { link, calls, unconnected: None, callers: Vec::new(), answered: 0, asked: Instant::now() }
    }

    /// After a timeout: returns the replies that have arrived, and failures for the other calls.
    pub fn give_up(mut self, deadline: Deadline) -> Vec<Result<Done, Failure>> {
        if self.callers.is_empty() {
            return self.calls.iter().map(|_| Err(Failure::TimedOut { sent: false })).collect();
        }
        let mut state = self.link.lock();
        let mut answers = Vec::with_capacity(self.callers.len());
        for caller in take(&mut self.callers) {
            let answer;
            match caller.map(|me| (me, state.waiters.take_done(me))) {
                Ok((_, Some(done))) => answer = done,
                Ok((me, None)) => (state, answer) = self.link.give_up(state, me, self.asked, deadline),
                Err(failure) => answer = Err(failure),
            }
            answers.push(answer);
        }
        self.link.leave(state);
        answers
    }
}

impl Future for PendingCalls<'_, '_> {
    type Output = Vec<Result<Done, Failure>>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let (this, task) = (self.get_mut(), context.waker());
        if this.link.is_inherited() {
            let lost = |_| Err(Failure::Lost { cause: Cause::Forked, sent: true });
            return Poll::Ready(this.calls.iter().map(lost).collect());
        }
        let mut state = this.link.lock();
        if this.callers.is_empty() {
            if this.link.reply_timeout().is_none() {
                state.time_out_cancelled(this.link.options().request_timeout);
            }
            state = this.link.notify(state);
            if state.is_closed {
                return Poll::Ready(this.calls.iter().map(|_| Err(Failure::Connect(Cause::ClientClosed))).collect());
            }
            if state.stream.is_none() {
                let State { io_threads, connect_failures, connect_failure, .. } = &mut *state;
                let (number, refused_before) = *this.unconnected.get_or_insert_with(|| {
                    io_threads.next += 1;
                    (io_threads.next, *connect_failures)
                });
                if let Some(cause) = connect_failure.as_ref().filter(|_| *connect_failures != refused_before) {
                    return Poll::Ready(this.calls.iter().map(|_| Err(Failure::Connect(cause.clone()))).collect());
                }
                io_threads.unconnected.insert(number, task.clone());
                state.keeper.wake();
                return Poll::Pending;
            }
            this.callers = this.calls.iter().map(|call| this.link.put(&mut state, *call)).collect();
            this.asked = Instant::now();
            if !state.writing {
                this.link.wake_writer(&mut state);
            }
        }
        while let Some(caller) = this.callers.get(this.answered) {
            if let Ok(me) = caller
                && !state.waiters.is_done(*me, task)
            {
                return Poll::Pending;
            }
            this.answered += 1;
        }
        let mut answer =
            |me| state.waiters.take_done(me).expect("all are answered, and only this one takes the answers");
        Poll::Ready(take(&mut this.callers).into_iter().map(|caller| caller.and_then(&mut answer)).collect())
    }
}

impl Drop for PendingCalls<'_, '_> {
    fn drop(&mut self) {
        if (self.unconnected.is_none() && self.callers.is_empty()) || self.link.is_inherited() {
            return;
        }
        let mut state = self.link.lock();
        if let Some((number, _)) = self.unconnected {
            state.io_threads.unconnected.remove(&number);
        }
        for me in self.callers.drain(..).flatten() {
            state.waiters.leave(me);
            state.note_cancelled(self.asked);
        }
        drop(self.link.notify(state));
    }
}
