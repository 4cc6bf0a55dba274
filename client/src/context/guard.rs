//! What all views of a context's transaction share. "How a transaction ends" in `PROTOCOL.md` has the rules.
//!
//! The context changes the stage, and any thread may ask for a pointer. One mutex orders both, and is never held over a call
//! to a participant.

use std::fmt;
use std::panic::RefUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use seriatim_types::{ViewGuard, WritePointer};

use crate::context::service::TransactionService;
use crate::error::Error;
use crate::util::clock::Clock;
use crate::util::mutex::lock;
use crate::util::withheld::withheld;

thread_local! {
    /// Dropped when its thread ends.
    static ALIVE: Arc<()> = Arc::new(());
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Open,
    /// Its commit may have been sent.
    Committing,
    RollingBack,
    /// The participants are in `after_commit`.
    Committed,
    Ended,
}

struct State {
    stage: Stage,
    /// The thread that entered the stage.
    thread: ThreadId,
    /// The other threads that have taken the pointer while it was open.
    writers: Vec<(ThreadId, Weak<()>)>,
    /// A write may remain or still arrive, whatever the rollbacks report.
    in_flight: bool,
    /// A caller wanted the pointer after the deadline, so a commit would lack that write.
    lapsed: bool,
    committed: bool,
    /// A caller got the pointer to write under.
    taken: bool,
}

pub(super) struct Guard {
    tx: WritePointer,
    /// Weak, so that a kept view does not keep a connection open.
    service: Weak<dyn TransactionService>,
    clock: Arc<dyn Clock>,
    /// A time before the begin was sent, so the client stops no later than the sequencer.
    asked: Instant,
    deadline: Option<Instant>,
    /// The limit at the begin. A later, greater one brings no cleaned version back.
    snapshot_age: Duration,
    state: Mutex<State>,
}

// A panic in the clock or the service leaves the state whole.
impl RefUnwindSafe for Guard {}

impl Guard {
    pub fn new(
        tx: WritePointer,
        service: &Arc<dyn TransactionService>,
        clock: Arc<dyn Clock>,
        asked: Instant,
        deadline: Option<Instant>,
    ) -> Guard {
        let (stage, thread) = (Stage::Open, thread::current().id());
        let state = State {
            stage,
            thread,
            writers: Vec::new(),
            in_flight: false,
            lapsed: false,
            committed: false,
            taken: false,
        };
        let (snapshot_age, service) = (service.snapshot_age_limit(), Arc::downgrade(service));
        Guard { tx, service, clock, asked, deadline, snapshot_age, state: Mutex::new(state) }
    }

    pub fn enter(&self, stage: Stage) {
        let (mut state, thread) = (self.state(), thread::current().id());
        if stage == Stage::RollingBack {
            state.in_flight |= state.writers.iter().any(|(other, alive)| *other != thread && alive.strong_count() > 0);
        }
        state.committed |= stage == Stage::Committed;
        (state.stage, state.thread) = (stage, thread);
    }

    /// A program that commits has finished its writes.
    pub fn declare_writes_complete(&self) {
        self.state().writers.clear();
    }

    /// Whether a caller got the pointer, and no rollback has dealt with its writes.
    pub fn is_taken(&self) -> bool {
        let state = self.state();
        state.taken && state.stage != Stage::Ended
    }

    pub fn has_lapsed(&self) -> bool {
        self.state().lapsed
    }

    pub fn may_be_in_flight(&self) -> bool {
        self.state().in_flight
    }

    pub fn is_expired(&self) -> bool {
        self.deadline.is_some_and(|deadline| self.clock.now() >= deadline)
    }

    /// Fails once only the open transaction keeps its snapshot's versions from being cleaned.
    pub fn check_snapshot_age(&self) -> Result<(), Error> {
        let (age, max) = (self.clock.now().saturating_duration_since(self.asked), self.snapshot_age);
        if age > max { Err(Error::SnapshotTooOld { age, max }) } else { Ok(()) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl ViewGuard for Guard {
    fn hand_out(&self, pointer: WritePointer, to_write: bool) -> WritePointer {
        let (is_expired, thread) = (to_write && self.is_expired(), thread::current().id());
        let mut state = self.state();
        let is_stray = to_write && thread != state.thread;
        match state.stage {
            Stage::Open if is_expired => state.lapsed = true,
            Stage::Open => {
                state.taken |= to_write;
                if is_stray && state.writers.iter().all(|(known, _)| *known != thread) {
                    state.writers.push((thread, ALIVE.try_with(Arc::downgrade).unwrap_or_default()));
                }
                return pointer;
            }
            Stage::RollingBack => {
                state.in_flight |= is_stray;
                return pointer;
            }
            Stage::Committed if !is_stray => return pointer,
            Stage::Committing | Stage::Committed | Stage::Ended => {}
        }
        // A caller that removes the writes under this version removes none.
        state.in_flight = true;
        let service = self.service.upgrade().filter(|_| !state.committed);
        drop(state);
        service.inspect(|service| service.pointer_withheld(self.tx));
        withheld(pointer)
    }

    fn check_read(&self) {
        // Until then, the end of the transaction reports it as an error.
        let has_ended = self.state().stage == Stage::Ended;
        if has_ended && let Err(too_old) = self.check_snapshot_age() {
            panic!("{too_old}");
        }
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard").field("tx", &self.tx).finish_non_exhaustive()
    }
}
