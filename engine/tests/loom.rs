//! Loom models of the embedded sequencer's waiting: no caller needs a timeout to get its ticket released.
//!
//! The wait queue and the hand-over are the shipped files. The loops around them follow `Shared::wait_for_unreleased` and
//! `Shared::maintain_until_stopped`, with a log that makes every ticket durable at once. No sleep here has a timeout, so loom
//! reports a lost wake-up as a deadlock.
//!
//! The last model is that of a leader's round board, with loops that follow a server's event loop and workers.
//!
//! Run by `.ci/loom`; nothing of this is compiled otherwise.
#![cfg(loom)]
#![allow(dead_code, reason = "the models need only a part of the shipped files")]

#[path = "../src/embedded/hand_over.rs"]
mod hand_over;
#[path = "../src/round_board.rs"]
mod round_board;
#[path = "../src/embedded/wait_queue.rs"]
mod wait_queue;

use std::sync::Arc;
use std::time::Duration;

use hand_over::HandOver;
use loom::thread;
use round_board::RoundBoard;
use seriatim_core::{Doorbell, Ticket};
use sync::{AtomicBool, AtomicU64, Mutex, MutexGuard, Ordering, Parker};
use wait_queue::WaitQueue;

mod sync {
    use std::sync::Arc;
    use std::time::Duration;

    use loom::sync::Condvar;
    pub use loom::sync::atomic::{AtomicBool, AtomicU64, Ordering};
    pub use loom::sync::{Mutex, MutexGuard};

    /// A token that one thread sets, and another waits for and takes.
    #[derive(Clone, Default)]
    pub struct Parker(Arc<(Mutex<bool>, Condvar)>);
    pub type Unparker = Parker;

    impl Parker {
        pub fn new() -> Parker {
            Parker::default()
        }

        pub fn unparker(&self) -> &Unparker {
            self
        }

        pub fn unpark(&self) {
            *self.0.0.lock().unwrap() = true;
            self.0.1.notify_one();
        }

        pub fn park_timeout(&self, _: Duration) {
            let mut has_token = self.0.0.lock().unwrap();
            while !*has_token {
                has_token = self.0.1.wait(has_token).unwrap();
            }
            *has_token = false;
        }
    }
}

mod bell {
    use std::io;
    use std::os::fd::BorrowedFd;
    use std::time::Duration;

    use crate::sync::Parker;

    pub struct Bell(Parker);

    impl Bell {
        pub fn new(_: Option<BorrowedFd<'_>>) -> io::Result<Bell> {
            Ok(Bell(Parker::new()))
        }

        pub fn ring(&self) {
            self.0.unpark();
        }

        pub fn sleep(&self, at_most: Duration) {
            self.0.park_timeout(at_most);
        }
    }
}

const CALLERS: u64 = 2;

#[derive(Default)]
struct Shared {
    writer: Mutex<()>,
    wait_queue: WaitQueue,
    hand_over: HandOver,
    next_ticket: AtomicU64,
    released_to: AtomicU64,
    is_stopping: AtomicBool,
}

impl Shared {
    fn commit(&self) {
        let ticket = Ticket(self.next_ticket.fetch_add(1, Ordering::AcqRel));
        let is_waiting = || self.released_to.load(Ordering::Acquire) <= ticket.0;
        while is_waiting() {
            if self.hand_over.is_on() {
                self.hand_over.request(ticket);
                self.wait_queue.sleep(ticket, Duration::MAX, || is_waiting() && self.hand_over.is_on());
            } else if let Ok(writer) = self.writer.try_lock() {
                self.released_to.fetch_max(self.next_ticket.load(Ordering::Acquire), Ordering::Release);
                self.unlock(writer);
            } else {
                let has_to = || is_waiting() && !self.hand_over.is_on() && self.writer.try_lock().is_err();
                self.wait_queue.sleep(ticket, Duration::MAX, has_to);
            }
            // Loom would otherwise explore a caller that repeats this loop for ever.
            thread::yield_now();
        }
    }

    fn unlock(&self, writer: MutexGuard<'_, ()>) {
        drop(writer);
        let has_next = !self.hand_over.is_on();
        self.wait_queue.wake(self.released_to.load(Ordering::Acquire), has_next);
    }

    fn take_log(&self) {
        let writer = self.writer.lock().unwrap();
        self.hand_over.turn_on(None);
        // The read-modify-write stands for the newest value. Under loom a plain load may return any older one.
        let last = self.next_ticket.fetch_add(0, Ordering::AcqRel).checked_sub(1);
        last.into_iter().for_each(|last| self.hand_over.request(Ticket(last)));
        self.unlock(writer);
    }

    /// Writes only what callers have asked for.
    fn write_paced(&self) {
        let writer = self.writer.lock().unwrap();
        if let Some(awaited) = self.hand_over.awaited() {
            self.released_to.fetch_max(awaited.0 + 1, Ordering::Release);
        }
        self.unlock(writer);
    }

    fn give_log_back(&self) {
        let writer = self.writer.lock().unwrap();
        self.hand_over.turn_off();
        self.unlock(writer);
    }
}

/// Runs two callers beside a maintenance thread. `prepare` runs before them all.
fn model(prepare: fn(&Shared), maintain: fn(&Shared)) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(2);
    builder.check(move || {
        let shared = Arc::new(Shared::default());
        // The bell has to exist before the threads, because loom does not see the `OnceLock` that holds it.
        shared.hand_over.turn_on(None);
        shared.hand_over.turn_off();
        prepare(&shared);
        let spawn = |work: fn(&Shared)| {
            let shared = Arc::clone(&shared);
            thread::spawn(move || work(&shared))
        };
        let (maintenance, other_caller) = (spawn(maintain), spawn(Shared::commit));
        shared.commit();
        other_caller.join().unwrap();
        shared.is_stopping.store(true, Ordering::SeqCst);
        shared.hand_over.ring();
        maintenance.join().unwrap();
        assert_eq!(shared.released_to.load(Ordering::Acquire), CALLERS);
    });
}

#[test]
fn callers_wake_each_other_as_writers() {
    model(|_| (), |shared| shared.unlock(shared.writer.lock().unwrap()));
}

#[test]
fn hand_over_that_begins_at_any_moment_serves_every_caller() {
    model(
        |_| (),
        |shared| {
            shared.take_log();
            while !shared.is_stopping.load(Ordering::SeqCst) {
                shared.hand_over.sleep(Duration::MAX);
                shared.write_paced();
            }
        },
    );
}

#[test]
fn callers_write_again_once_the_hand_over_ends() {
    model(Shared::take_log, Shared::give_log_back);
}

/// A leader's event loop and one worker.
#[derive(Default)]
struct Leader {
    board: RoundBoard,
    /// The last round that was sent. The lock stands for the sockets, which order a send before a later read.
    sent: Mutex<u64>,
    event_loop: Parker,
    bell: Doorbell,
    worker: Parker,
    is_stopping: AtomicBool,
}

impl Leader {
    /// Starts round 1 unasked, as a heartbeat does, and then the wanted rounds. Each is confirmed in the next turn.
    fn run_event_loop(&self) {
        let (mut last, mut confirmed) = (0, 0);
        while !self.is_stopping.load(Ordering::Acquire) {
            last = self.board.wanted().max(1).max(last);
            if self.board.post(last + 1, confirmed) && self.bell.ring() {
                self.worker.unpark();
            }
            *self.sent.lock().unwrap() = last;
            if std::mem::replace(&mut confirmed, last) == last {
                self.event_loop.park_timeout(Duration::MAX);
            }
        }
    }

    fn answer_request(&self) {
        self.bell.clear();
        let sent_before_read = *self.sent.lock().unwrap();
        let round = self.board.next_round();
        assert!(round > sent_before_read, "a request relies on an earlier round");
        let mut is_confirmed = self.board.confirmed() >= round;
        if self.board.want(round) {
            self.event_loop.unpark();
        }
        while !is_confirmed {
            if self.bell.may_sleep() {
                self.worker.park_timeout(Duration::MAX);
            }
            self.bell.clear();
            is_confirmed = self.board.confirmed() >= round;
        }
    }
}

#[test]
fn worker_gets_a_round_that_starts_after_its_read() {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(3);
    builder.check(|| {
        let leader = Arc::new(Leader::default());
        // Workers get connections only after the first post.
        assert!(!leader.board.post(1, 0));
        let event_loop = thread::spawn({
            let leader = Arc::clone(&leader);
            move || leader.run_event_loop()
        });
        leader.answer_request();
        leader.is_stopping.store(true, Ordering::Release);
        leader.event_loop.unpark();
        event_loop.join().unwrap();
    });
}
