//! Tracks the callers that wait on a link, and dispatches replies to them.

use std::iter::once;
use std::mem::replace;
use std::sync::Arc;
use std::time::Instant;

use rustc_hash::FxHashMap;
use seriatim_types::WritePointer;
use seriatim_wire::ImagePage;
use smallvec::SmallVec;

use crate::connection::call::{Call, Done, Failure, Page};
use crate::connection::open_transactions::{Effect, OpenTransactions};
use crate::connection::signal::Signal;
use crate::connection::spares::Spares;
use crate::connection::wake_queues::Task;
use crate::error::Cause;
use crate::protocol::requests::AnswerPlace;
use crate::protocol::session::feeds::AnyAnswer;
use crate::protocol::session::{Answer, Begun, Mismatch, ProtocolError};
use crate::util::slots::Slots;

/// Waiting for up to this many woken threads costs more than the system calls that it saves.
const WAKING_FEW: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sleep {
    /// A task, or a thread that does socket I/O.
    Awake,
    Yielding,
    Asleep,
    /// Notified, but it has not run yet.
    Waking,
}

#[derive(Debug)]
struct Waiter {
    request: u64,
    effect: Effect,
    done: Option<Result<Done, Failure>>,
    sleep: Sleep,
    wake: Arc<Signal>,
    /// An async caller that has not been woken.
    task: Option<Task>,
}

/// The callers of one client; guarded by its lock.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    waiters: Slots<Waiter>,
    /// For each request ID: item indices and their waiter IDs, ascending.
    by_request: FxHashMap<u64, SmallVec<(u32, u64), 4>>,
    /// The number of waiters that are [`Sleep::Waking`].
    waking: usize,
    /// The IDs of those that are not [`Sleep::Awake`].
    pub resting: Vec<u64>,
    /// For reuse.
    unused_signals: Vec<Arc<Signal>>,
    /// Tasks to be woken when the lock is free.
    pub woken: Vec<Task>,
    /// The same for threads, which would otherwise wake only to wait for the lock.
    pub woken_threads: Vec<Arc<Signal>>,
    /// Transactions that began after their caller left. They must be aborted.
    pub orphans: Vec<WritePointer>,
    pub open: OpenTransactions,
    pub spares: Spares,
}

impl Waiters {
    pub fn len(&self) -> usize {
        self.waiters.len()
    }

    /// True if any reply is due, even to a caller that has left.
    pub fn expect_answers(&self) -> bool {
        !self.by_request.is_empty()
    }

    /// Adds a waiter and returns its ID. IDs are never reused, so a late reply cannot reach another caller.
    pub fn add(&mut self, place: AnswerPlace, call: Call<'_>, asked: Instant) -> u64 {
        let effect = self.open.asked(call, asked);
        let wake = self.unused_signals.pop().unwrap_or_default();
        let waiter = Waiter { request: place.request, effect, done: None, sleep: Sleep::Awake, wake, task: None };
        let me = self.waiters.insert(waiter);
        self.by_request.entry(place.request).or_default().push((place.index, me));
        me
    }

    /// Notes a reply that is due and has no waiter.
    pub fn ignore(&mut self, place: AnswerPlace) {
        self.by_request.entry(place.request).or_default();
    }

    /// Removes the waiter and returns its result, if it has one.
    pub fn take_done(&mut self, me: u64) -> Option<Result<Done, Failure>> {
        let done = self.waiters.get_mut(me)?.done.take()?;
        self.unused_signals.extend(self.waiters.remove(me).map(|waiter| waiter.wake));
        Some(done)
    }

    /// Removes a waiter that no longer wants its reply. Returns its request ID.
    pub fn leave(&mut self, me: u64) -> Option<u64> {
        let waiter = self.waiters.remove(me)?;
        self.unused_signals.push(waiter.wake);
        if let Some(Ok(done)) = waiter.done {
            self.orphans.extend(done.orphan());
        }
        Some(waiter.request)
    }

    /// True if the waiter has a result.
    #[cfg(feature = "tokio")]
    pub fn is_done(&mut self, me: u64) -> bool {
        self.waiters.get_mut(me).is_none_or(|waiter| waiter.done.is_some())
    }

    /// Sets the task to be woken for the waiter's result.
    #[cfg(feature = "tokio")]
    pub fn set_task(&mut self, me: u64, task: Task) {
        if let Some(waiter) = self.waiters.get_mut(me) {
            waiter.task = Some(task);
        }
    }

    /// Queues the tasks whose deadlines have passed, to be woken. Returns the earliest deadline of the others.
    pub fn wake_timed_out(&mut self, now: Instant) -> Option<Instant> {
        let tasks = self.waiters.values_mut().map(|waiter| &mut waiter.task);
        let remaining_deadline = |task: &mut Option<Task>| {
            self.woken.extend(task.take_if(|task| task.deadline <= now));
            task.as_ref().map(|task| task.deadline)
        };
        tasks.filter_map(remaining_deadline).min()
    }

    /// Marks the waiter as yielding or asleep, until [`Waiters::wake_up`].
    pub fn rest(&mut self, me: u64, how: Sleep) -> Option<Arc<Signal>> {
        let waiter = self.waiters.get_mut(me)?;
        waiter.sleep = how;
        waiter.wake.set(false);
        self.resting.push(me);
        Some(Arc::clone(&waiter.wake))
    }

    pub fn wake_up(&mut self, me: u64) {
        if let Some(at) = self.resting.iter().position(|resting| *resting == me) {
            self.resting.swap_remove(at);
        }
        if let Some(waiter) = self.waiters.get_mut(me) {
            self.waking -= usize::from(replace(&mut waiter.sleep, Sleep::Awake) == Sleep::Waking);
        }
    }

    /// True if several threads are about to run. Each looks for work before it sleeps again or returns.
    pub fn are_many_waking(&self) -> bool {
        self.waking > WAKING_FEW
    }

    /// Wakes one unanswered caller to do socket I/O. Returns false if none sleeps.
    pub fn wake_one(&mut self) -> bool {
        for resting in &self.resting {
            if let Some(waiter) = self.waiters.get_mut(*resting).filter(|waiter| waiter.needs_waking()) {
                self.waking += waiter.wake_thread(|signal| signal.asleep.notify_one());
                return true;
            }
        }
        false
    }

    /// Fails every call after a lost connection. `is_unsent` identifies requests that were never sent.
    pub fn fail_all(&mut self, cause: &Cause, is_unsent: impl Fn(u64) -> bool) {
        self.by_request.clear();
        self.spares = Spares::default();
        for waiter in self.waiters.values_mut().filter(|waiter| waiter.done.is_none()) {
            waiter.done = Some(Err(Failure::Lost { cause: cause.clone(), sent: !is_unsent(waiter.request) }));
            self.waking += waiter.wake(&mut self.woken, &mut self.woken_threads);
        }
    }

    /// Dispatches a reply to its waiters.
    pub fn answer(&mut self, request: u64, answer: AnyAnswer<'_>) {
        let spare = if let AnyAnswer::Table(_, _, spare) = answer { spare } else { None };
        self.spares.arrived(request, spare);
        let Some(waiting) = self.by_request.remove(&request) else { return };
        let answer = match answer {
            AnyAnswer::Plain(answer) => answer,
            AnyAnswer::CommittedWithWrites(outcomes) => {
                return self.in_order(waiting, outcomes, Done::of_commit_with_writes);
            }
            AnyAnswer::Table(op, body, _) => return self.each(waiting, |_| Done::Table(op, body.to_vec())),
            // It has one caller, so a page needs no copy.
            AnyAnswer::Feed(reply) => {
                return self.in_order(waiting, once(reply), |reply| reply.map_or_else(Done::FeedRefused, Done::Feed));
            }
        };
        match answer {
            Answer::Begun(Ok(Begun { block, snapshot })) => self.each(waiting, |index| Done::Begun {
                pointer: WritePointer(block.first.0 + u64::from(index)),
                snapshot: Arc::clone(&snapshot),
            }),
            Answer::Begun(Err(error)) | Answer::Timestamps(Err(error)) => self.each(waiting, |_| Done::Refused(error)),
            Answer::Committed(outcomes) => self.in_order(waiting, outcomes, Done::Outcome),
            Answer::Aborted(statuses) | Answer::Status(statuses) | Answer::Settled(statuses) => {
                self.in_order(waiting, statuses, Done::Status)
            }
            Answer::Checked(checks) => self.in_order(waiting, checks, Done::Checked),
            Answer::Checkpoints(pointers) => self.in_order(waiting, pointers, Done::Checkpoint),
            Answer::Store(reply) => self.each(waiting, |_| Done::Store(reply.clone())),
            Answer::TruncatedBefore(truncated) => self.each(waiting, |_| Done::TruncatedBefore(truncated)),
            Answer::Fenced(fenced) => self.each(waiting, |_| Done::Fenced(fenced)),
            Answer::Image(ImagePage { number, total, bytes }) => {
                self.each(waiting, |_| Done::Image { number, total, bytes: bytes.to_vec() })
            }
            Answer::Invalidated(ended) | Answer::Truncated(ended) => self.in_order(waiting, ended.iter(), Done::Ended),
            Answer::Snapshot(snapshot) => self.each(waiting, |_| Done::Snapshot(Arc::clone(&snapshot))),
            Answer::Timestamps(Ok(block)) => {
                self.each(waiting, |index| Done::Timestamps { first: WritePointer(block.first.0 + u64::from(index)) })
            }
            Answer::State(state) => self.each(waiting, |_| Done::State(Box::new(state.clone()))),
            Answer::HotIds(hot) => self.each(waiting, |_| Done::HotIds(hot.clone())),
            Answer::Batch(reply) => self.each(waiting, |_| Done::Batch(reply.clone())),
            Answer::Members(members) => self.each(waiting, |_| Done::Members(members.clone())),
            Answer::MembersChanged(changed) => self.each(waiting, |_| Done::MembersChanged(changed)),
            Answer::List(listing) => {
                let page = Page { more: listing.more, entries: listing.collect() };
                self.each(waiting, |_| Done::Page(page.clone()));
            }
            Answer::Reset(floor) => self.each(waiting, |_| Done::Reset { floor }),
            Answer::Hello(_) | Answer::Pong(_) => self.each(waiting, |_| Done::Pong),
            Answer::Error(error) => self.each(waiting, |_| Done::Server(error.into())),
        }
    }

    /// Makes the waiters of an unusable reply ask again.
    pub fn repeat(&mut self, Mismatch { request, begun }: Mismatch, error: ProtocolError) {
        if let Some(block) = begun {
            self.orphans.extend((0..block.count).map(|index| WritePointer(block.first.0.saturating_add(index))));
        }
        let waiting = self.by_request.remove(&request).unwrap_or_default();
        self.each(waiting, |_| Done::Mismatch(error));
    }

    fn each(&mut self, waiting: SmallVec<(u32, u64), 4>, done: impl Fn(u32) -> Done) {
        for (index, waiter) in waiting {
            self.finish(waiter, done(index));
        }
    }

    /// Matches the items of a reply with their waiters. Both are in ascending order.
    fn in_order<I>(
        &mut self,
        waiting: SmallVec<(u32, u64), 4>,
        items: impl Iterator<Item = I>,
        done: impl Fn(I) -> Done,
    ) {
        let mut waiting = waiting.into_iter().peekable();
        for (at, item) in items.enumerate() {
            if let Some((_, waiter)) = waiting.next_if(|(index, _)| *index as usize == at) {
                self.finish(waiter, done(item));
            }
        }
    }

    fn finish(&mut self, waiter: u64, done: Done) {
        match (self.waiters.get_mut(waiter), done) {
            (Some(waiter), done) => {
                self.open.answered(waiter.effect, &done);
                waiter.done = Some(Ok(done));
                self.waking += waiter.wake(&mut self.woken, &mut self.woken_threads);
            }
            // The caller timed out or was cancelled.
            (None, done) => self.orphans.extend(done.orphan()),
        }
    }
}

impl Waiter {
    /// Queues its task or sleeping thread, to be woken when the lock is free. Returns the number of threads.
    fn wake(&mut self, tasks: &mut Vec<Task>, threads: &mut Vec<Arc<Signal>>) -> usize {
        tasks.extend(self.task.take());
        self.wake_thread(|signal| threads.push(Arc::clone(signal)))
    }

    fn needs_waking(&self) -> bool {
        matches!(self.sleep, Sleep::Yielding | Sleep::Asleep)
    }

    fn wake_thread(&mut self, notify: impl FnOnce(&Arc<Signal>)) -> usize {
        match self.sleep {
            Sleep::Yielding => self.wake.set(true),
            Sleep::Asleep => notify(&self.wake),
            Sleep::Awake | Sleep::Waking => return 0,
        }
        self.sleep = Sleep::Waking;
        1
    }
}
