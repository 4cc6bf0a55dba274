//! The holds that keep the values of views from being overwritten.
//!
//! Appliers spare a snapshot without a transaction for only a second, but a [`View`](crate::View) may be read for the
//! whole snapshot age. So a view has a *hold*, for which the sequencer keeps its short bound from passing the view's
//! snapshot. An open transaction would do that too, but would also delay expiry and changes of table kinds.
//!
//! Views that are taken within a short time share one hold, so a program makes only a few holds a second, however many
//! views it takes. The sequencer respects a hold across its
//! own restarts and elections.
//!
//! **The thread.** Dropping a view must not wait for the sequencer, so a thread ends the holds that no view uses any
//! more. A hold that is not ended, for example because its process has died, lapses after the snapshot age.
//!
//! **Concurrency.** A new view gets a share of a listed hold only under the list's mutex. So a hold that the thread
//! finds unshared under that mutex has no view, and gets none.
//!
//! **Forks.** A child has its own list of holds and its own thread, and does not end the holds that it has inherited.
//! The parent cannot know when the child drops its copies of the views, so it lets these holds lapse.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use seriatim_core::feed::{FeedReply, FeedRequest};
use seriatim_core::{Snapshot, WritePointer};

use super::fork_witness::ForkWitness;
use super::io::Blocking;
use super::{Driver, Process};
use crate::error::Error;
use crate::lock;
use crate::replication::Io;
use crate::rows::ready;
use crate::sequencer::Coordinator;
use crate::sequencer::registry::BRIEFLY;

/// A new view shares the newest hold if that is younger than this.
const SHARED_FOR: Duration = Duration::from_millis(250);
/// The pause between two rounds of the thread, while the process has holds.
const TEND_EVERY: Duration = Duration::from_millis(250);
/// A hold on the sequencer's short bound. It lasts while a view has a share of it, for at most the snapshot age.
pub(crate) struct Hold {
    /// The random number by which the sequencer knows the hold.
    id: u64,
    /// The settled pointer of the first view's snapshot. The snapshots of later views are not below it.
    at: WritePointer,
    /// A time before that snapshot was taken.
    since: Instant,
    /// The age at which the last view that shares the hold is too old.
    age_max: Duration,
}

impl Hold {
    fn is_shareable(&self, now: Instant) -> bool {
        now < self.since + SHARED_FOR
    }

    /// Sends the hold to the sequencer, and returns the short bound.
    fn send(&self, io: &Blocking) -> Result<Option<WritePointer>, Error> {
        match ready(io.feed(FeedRequest::HoldShortBound { hold: self.id, at: Some(self.at) }))? {
            FeedReply::ShortBound(bound) => Ok(Some(bound)),
            _ => Ok(None),
        }
    }
}

/// A snapshot, with the hold that protects it if there is one.
pub(crate) struct HeldSnapshot {
    pub snapshot: Arc<Snapshot>,
    pub hold: Option<Arc<Hold>>,
}

impl HeldSnapshot {
    pub fn without_hold(sequencer: &dyn Coordinator) -> Result<HeldSnapshot, Error> {
        Ok(HeldSnapshot { snapshot: sequencer.snapshot().map_err(Error::Transport)?, hold: None })
    }
}

/// The holds that the process has not ended yet, in the order in which they were made.
type Listed = Mutex<Vec<Arc<Hold>>>;

/// The holds of one process.
#[derive(Default)]
pub(super) struct Holds {
    /// The mutex is not held during a call to the sequencer or a store.
    listed: Arc<Listed>,
    /// The thread's handle. It is unset before the first hold, and `None` if the thread could not be started.
    thread: OnceLock<Option<JoinHandle<()>>>,
    is_stopping: Arc<AtomicBool>,
}

impl Holds {
    fn shared(&self, now: Instant) -> Option<Arc<Hold>> {
        lock(&self.listed).last().filter(|newest| newest.is_shareable(now)).cloned()
    }

    /// Hands a new hold to the thread. The first call starts the thread.
    fn list(&self, hold: &Arc<Hold>, io: &Blocking) {
        let thread = self.thread.get_or_init(|| {
            let listed = Arc::clone(&self.listed);
            let io = io.in_background(&self.is_stopping);
            // Only a sequencer behind a connection has time limits, and only such a sequencer serves a forked child.
            let is_remote = io.sequencer.limited_to(BRIEFLY).is_some();
            let tender = Tender { listed, io, witness: is_remote.then(ForkWitness::start), forked_before: None };
            let spawned = thread::Builder::new().name("seriatim-views".into()).spawn(move || tender.run());
            spawned.inspect_err(|error| tracing::warn!("cannot start a thread that looks after views: {error}")).ok()
        });
        if let Some(handle) = thread {
            lock(&self.listed).push(Arc::clone(hold));
            handle.thread().unpark();
        }
    }
}

impl Drop for Holds {
    /// Waits until the thread has ended the holds. A running thread would keep the stores open.
    fn drop(&mut self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        if let Some(handle) = self.thread.take().flatten() {
            handle.thread().unpark();
            // If the thread has panicked, it has printed the panic already.
            drop(handle.join());
        }
    }
}

/// The state of the thread that ends holds.
struct Tender {
    listed: Arc<Listed>,
    io: Blocking,
    /// `None` if a forked child could not use its views anyway.
    witness: Option<ForkWitness>,
    /// When a new child was last noticed. The child may have views of all earlier holds.
    forked_before: Option<Instant>,
}

impl Tender {
    /// The loop of the thread, until the database closes.
    fn run(mut self) {
        loop {
            let is_closing = self.io.is_stopping();
            // A hold that could not be ended lapses.
            drop(self.end_unused(is_closing));
            if is_closing {
                return;
            }
            // A call to the sequencer may have used up the wake-up that was meant for the pause below.
            if self.io.is_stopping() {
                continue;
            }
            let is_idle = lock(&self.listed).is_empty();
            if is_idle {
                thread::park();
            } else {
                thread::park_timeout(TEND_EVERY);
            }
        }
    }

    /// Ends the holds that no view of this process or of a child needs any more.
    fn end_unused(&mut self, is_closing: bool) -> Result<(), Error> {
        let now = Instant::now();
        let is_unused = |hold: &mut Arc<Hold>| {
            let is_recent = now.saturating_duration_since(hold.since) < hold.age_max;
            let has_valid_view = is_recent && Arc::strong_count(hold) > 1;
            is_closing || !(has_valid_view || hold.is_shareable(now))
        };
        let unused = Vec::from_iter(lock(&self.listed).extract_if(.., is_unused));
        // The witness is asked second, because a child that is forked from now on gets no view of these holds.
        if !unused.is_empty() && self.witness.as_mut().is_some_and(ForkWitness::has_new_child) {
            self.forked_before = Some(Instant::now());
        }
        for hold in unused.iter().filter(|hold| self.forked_before.is_none_or(|forked| forked < hold.since)) {
            ready(self.io.feed(FeedRequest::HoldShortBound { hold: hold.id, at: None }))?;
        }
        Ok(())
    }
}

impl Driver {
    /// Takes a snapshot that can be read for the whole snapshot age, for as long as the caller keeps its hold.
    pub fn held_snapshot(&self) -> Result<HeldSnapshot, Error> {
        let Process { io, holds, .. } = self.process();
        let sequencer = self.sequencer();
        let since = Instant::now();
        let shared = holds.shared(since);
        let mut snapshot = ready(io.snapshot())?;
        if shared.is_some() {
            return Ok(HeldSnapshot { snapshot, hold: shared });
        }
        let age_max = sequencer.snapshot_age_max().saturating_add(SHARED_FOR);
        let hold = Arc::new(Hold { id: io.random(), at: snapshot.settled(), since, age_max });
        let bound = hold.send(io)?;
        holds.list(&hold, io);
        if bound > Some(hold.at) {
            // The hold came too late for this snapshot. It keeps the bound where it is, which no new snapshot is below.
            snapshot = ready(io.snapshot())?;
        }
        Ok(HeldSnapshot { snapshot, hold: Some(hold) })
    }
}
