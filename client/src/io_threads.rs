//! Tasks on a connection of threads: they call as threads do, but must not block, so others lend them a hand.
//!
//! Two threads take the roles of `link.rs` for them: one writes, and connects again where there is no connection; one
//! reads. A task puts its calls into the session under the lock, leaves its waker beside them, and is woken when the
//! answers are there. All that is hard stays where it was, once: the session gathers and decodes, the link loses a
//! connection and makes it again, `call_retry.rs` repeats and settles.
//!
//! Why not a socket of the runtime's: it would be a second way for every byte, with an encryption of its own, and would
//! die with the runtime that it was made in. In return a lone task pays for waking two threads: 50 µs a call where a
//! thread needs 17. Among many, most find both at work: a thousand tasks commit 130 000 transactions a second on two cores,
//! the server's work included.
//!
//! Threads that block may share the connection. Whoever of them finds a role free takes it, and gives it back when it
//! leaves. Without tasks there are no such threads, and nobody pays for them.
#![cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "only tasks call for these"))]

use std::io;
use std::mem::take;
use std::pin::Pin;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;

use crate::error::Cause;
use crate::link::{Call, Link, State};
use crate::waiters::{Done, Failure};

/// The server may be silent for as long as nobody waits; who does has a deadline of its own.
const READ_FOR: Duration = Duration::from_secs(3600);

/// What a link knows of the threads that work for tasks; guarded by its lock.
#[derive(Debug, Default)]
pub(crate) struct IoThreads {
    hired: bool,
    pub dismissed: bool,
    writer_sleeps: bool,
    reader_sleeps: bool,
    /// Tasks that wait for a connection, by the number of their calls.
    pub unconnected: FxHashMap<u64, Waker>,
    next: u64,
}

impl Link {
    /// Starts the two threads, unless they are there.
    pub fn start_io_threads(self: &Arc<Self>) -> io::Result<()> {
        let mut state = self.lock();
        if !state.io_threads.hired {
            let (writer, reader) = (Arc::clone(self), Arc::clone(self));
            std::thread::Builder::new().name("seriatim-writes".into()).spawn(move || writer.write_for_tasks())?;
            // Already, so that the first is dismissed where the system gives no second.
            state.io_threads.hired = true;
            std::thread::Builder::new().name("seriatim-reads".into()).spawn(move || reader.read_for_tasks())?;
        }
        Ok(())
    }

    /// Ends them.
    pub fn stop_io_threads(&self) {
        let mut state = self.lock();
        state.io_threads.dismissed = true;
        // A thread may be reading, and a forked process may hold the socket open.
        state.stream.iter().for_each(|stream| stream.shutdown());
        if state.io_threads.hired {
            [&self.connected, &self.writer_wake, &self.reader_wake].iter().for_each(|wake| wake.notify_all());
        }
    }

    /// Has the writing thread look for work; false if there is none.
    pub fn wake_writer(&self, state: &mut State) -> bool {
        if take(&mut state.io_threads.writer_sleeps) {
            self.writer_wake.notify_one();
        }
        state.io_threads.hired
    }

    /// Has the reading thread look for work.
    pub fn wake_reader(&self, state: &mut State) {
        if take(&mut state.io_threads.reader_sleeps) {
            self.reader_wake.notify_one();
        }
    }

    fn write_for_tasks(&self) {
        let mut state = self.lock();
        while !state.io_threads.dismissed {
            if state.stream.is_some() && !state.writing && state.session.has_output() {
                state = self.write(state);
            } else if state.stream.is_none() && !state.io_threads.unconnected.is_empty() {
                drop(state);
                // However it goes, the tasks are told by whoever tried.
                state = self.ready(self.deadline()).unwrap_or_else(|_| self.lock());
            } else {
                state.io_threads.writer_sleeps = true;
                state = self.writer_wake.wait(state).unwrap_or_else(PoisonError::into_inner);
            }
        }
    }

    fn read_for_tasks(&self) {
        let mut state = self.lock();
        while !state.io_threads.dismissed {
            if state.stream.is_some() && !state.reading {
                state = self.read(state, READ_FOR);
            } else {
                state.io_threads.reader_sleeps = true;
                state = self.reader_wake.wait(state).unwrap_or_else(PoisonError::into_inner);
            }
        }
    }
}

/// Calls of a task, put into the session together. Done when all have their answers, in their order.
///
/// Dropped before, it leaves nobody behind who waits; a transaction that begins for it all the same is aborted.
pub(crate) struct Asking<'l, 'c> {
    link: &'l Link,
    calls: &'c [Call<'c>],
    /// While there is no connection: its number, and how many attempts had failed when it came.
    unconnected: Option<(u64, u64)>,
    /// Who waits for each answer, once the calls are made.
    callers: Vec<Result<u64, Failure>>,
    /// So many of them have theirs, at least.
    answered: usize,
    asked: Instant,
}

impl<'l, 'c> Asking<'l, 'c> {
    pub fn new(link: &'l Link, calls: &'c [Call<'c>]) -> Asking<'l, 'c> {
        Asking { link, calls, unconnected: None, callers: Vec::new(), answered: 0, asked: Instant::now() }
    }

    /// The time is over: the answers that are there, and why there are no others.
    pub fn give_up(mut self) -> Vec<Result<Done, Failure>> {
        if self.callers.is_empty() {
            return self.calls.iter().map(|_| Err(Failure::TimedOut { sent: false })).collect();
        }
        let mut state = self.link.lock();
        let mut answers = Vec::with_capacity(self.callers.len());
        for caller in take(&mut self.callers) {
            let answer;
            match caller.map(|me| (me, state.waiters.take_done(me))) {
                Ok((_, Some(done))) => answer = done,
                Ok((me, None)) => (state, answer) = self.link.give_up(state, me, self.asked),
                Err(failure) => answer = Err(failure),
            }
            answers.push(answer);
        }
        self.link.leave(state);
        answers
    }
}

impl Future for Asking<'_, '_> {
    type Output = Vec<Result<Done, Failure>>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let (this, task) = (self.get_mut(), context.waker());
        if this.link.is_inherited() {
            let lost = |_| Err(Failure::Lost { cause: Cause::Forked, sent: true });
            return Poll::Ready(this.calls.iter().map(lost).collect());
        }
        let mut state = this.link.lock();
        if this.callers.is_empty() {
            state.time_out_cancelled(this.link.options().request_timeout);
            state = this.link.tell(state);
            if state.stream.is_none() {
                let State { io_threads, refusals, refusal, .. } = &mut *state;
                let (number, refused_before) = *this.unconnected.get_or_insert_with(|| {
                    io_threads.next += 1;
                    (io_threads.next, *refusals)
                });
                if let Some(cause) = refusal.as_ref().filter(|_| *refusals != refused_before) {
                    return Poll::Ready(this.calls.iter().map(|_| Err(Failure::Connect(cause.clone()))).collect());
                }
                io_threads.unconnected.insert(number, task.clone());
                this.link.wake_writer(&mut state);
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

impl Drop for Asking<'_, '_> {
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
        drop(self.link.tell(state));
    }
}
