//! A logged database behind a [`Db`](crate::Db): drives the logged core with blocking I/O.
//!
//! | file | job |
//! |---|---|
//! | `driver/io.rs` | the core's I/O, as calls to the coordinator and the stores |
//! | `driver/shared_reads.rs` | round trips that concurrent readers share |
//! | `driver/commit.rs` | the commit, with the kinds of its tables |
//! | `driver/batches.rs` | atomic batches that arrive after a conversion |
//! | `driver/own_commits.rs` | the commits that are on their way into the mirror |
//! | `driver/applier.rs` | the background threads |
//! | `driver/failures.rs` | warnings, and the check after a mismatch |
//! | `driver/unlisted.rs` | the stores that were added after the program started |
//! | `driver/probe.rs` | which stores answer |
//! | `driver/report.rs` | the comparison of the stores with the feed |
//!
//! The core and the threads belong to one process. A forked child may inherit their locks held, so it never touches them, and
//! appends its own to the list.

mod batches;
mod commit;
mod failures;
pub(crate) mod io;
mod own_commits;
pub(crate) mod probe;
pub(crate) mod report;
mod shared_reads;
mod threads;
mod unlisted;

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use seriatim_core::feed::{FeedId, FeedRequest, Timeline};
use seriatim_core::{Snapshot, StoreName};

use self::io::Blocking;
use self::threads::Applier;
use crate::db::cleaned::{Cleaned, register_alias};
use crate::db::fork::process_id;
use crate::error::Error;
use crate::identity::Identity;
use crate::identity::shards::Shards;
use crate::identity::shards::kinds::Kinds;
use crate::logged::{self, Logged, Manifest, Merged, Settings};
use crate::read::ready;
use crate::read::row::Table;
use crate::sequencer::Coordinator;
use crate::sequencer::registry::briefly;

pub(crate) struct Driver {
    /// The state of the process that opened the database. `None` only during the drop.
    first: Option<Box<Process>>,
    kinds: Kinds,
    /// For forked children. Relaxed: it guards no other memory.
    cache_bytes: AtomicUsize,
    opened: Instant,
    /// The second, counted from `opened`, of the newest snapshot. Relaxed: it only spaces the reads of kinds.
    second: AtomicU64,
    /// The run of the sequencer in which the full check passed, plus 1; or 0. Its release publishes a clearing of `kinds`.
    verified_in: AtomicU64,
    /// The timeline of that run.
    timeline: AtomicU64,
    /// Whether the rows end with this value, because all stores are in its memory alone.
    is_temporary: bool,
}

/// What one process has of the database.
struct Process {
    pid: u32,
    core: Arc<Logged>,
    io: Blocking,
    applier: Applier,
    /// The state of the forked child, as that child sees it.
    child: OnceLock<Box<Process>>,
}

impl Process {
    fn new(core: Logged, io: Blocking) -> Box<Process> {
        let (applier, child) = Default::default();
        Box::new(Process { pid: process_id(), core: Arc::new(core), io, applier, child })
    }
}

impl Driver {
    /// Creates the database, or completes its creation.
    pub fn create(shards: &Shards, sequencer: &Arc<dyn Coordinator>, partitions: usize) -> Result<(), Error> {
        let proposal = Manifest::of(shards.new_identity(), partitions)?;
        let io = Blocking::of(shards, sequencer);
        ready(logged::create(&io, &proposal)).map(drop).map_err(|error| io.explain(error))
    }

    /// `None` if no store is logged.
    pub fn open(
        shards: &Shards,
        sequencer: &Arc<dyn Coordinator>,
        cache_bytes: usize,
    ) -> Result<Option<Driver>, Error> {
        let io = Blocking::of(shards, sequencer);
        let core =
            ready(Logged::open(&io, &io.names(), io.sequencer_id(), Settings { cache_bytes, ..Settings::default() }))?;
        Ok(core.map(|core| Driver {
            first: Some(Process::new(core, io)),
            kinds: Kinds::default(),
            cache_bytes: cache_bytes.into(),
            opened: Instant::now(),
            second: AtomicU64::new(0),
            verified_in: AtomicU64::new(0),
            timeline: AtomicU64::new(0),
            is_temporary: shards.is_temporary(),
        }))
    }

    /// The last of the list, whichever process it belongs to. Its manifest and its coordinator never change, and have no lock.
    fn last(&self) -> &Process {
        let first = self.first.as_deref().expect("it is not dropped");
        std::iter::successors(Some(first), |parent| parent.child.get().map(Box::as_ref)).last().unwrap_or(first)
    }

    fn process(&self) -> &Process {
        let last = self.last();
        if last.pid == process_id() {
            return last;
        }
        last.child.get_or_init(|| {
            let settings = Settings { cache_bytes: self.cache_bytes.load(Ordering::Relaxed), ..last.core.settings() };
            let io = last.io.for_child();
            Process::new(last.core.for_child(&io, settings), io)
        })
    }

    pub fn set_cache_bytes(&self, bytes: usize) {
        self.cache_bytes.store(bytes, Ordering::Relaxed);
        self.process().core.set_cache_bytes(bytes);
    }

    /// The identity, with the stores that the database has now.
    pub fn identity(&self) -> Result<Identity, Error> {
        let Process { core, io, .. } = self.process();
        let shards = ready(core.learn_map(io))?.1.stores.iter().cloned().collect();
        Ok(Identity { shards, ..core.manifest().identity.clone() })
    }

    pub fn partitions(&self) -> usize {
        self.last().core.manifest().places.len()
    }

    pub fn feed(&self) -> FeedId {
        self.last().core.manifest().feed()
    }

    fn sequencer(&self) -> &dyn Coordinator {
        &*self.last().io.sequencer
    }

    /// The mirror and the partitions, merged for one snapshot.
    pub fn view<'a>(&'a self, snapshot: &'a Snapshot) -> Merged<'a, Blocking> {
        let Process { core, io, .. } = self.process();
        core.view(io, snapshot)
    }

    /// Checks the stores in each run of the sequencer, before anything is committed in it. Commits to an older copy of the sequencer
    /// would otherwise take its feed past the partitions, which would then no longer be seen to be ahead.
    pub fn admit(&self, snapshot: &Snapshot, now: Instant) -> Result<(), Error> {
        let (second, run) = (now.saturating_duration_since(self.opened).as_secs(), snapshot.id.boot.wrapping_add(1));
        if self.second.load(Ordering::Relaxed) < second {
            self.second.fetch_max(second, Ordering::Relaxed);
        }
        if self.verified_in.load(Ordering::Acquire) != run {
            let Process { core, io, .. } = self.process();
            // A store that is down is checked by its next read.
            let (timeline, looks_sound) = report::glance(io, core)?.unwrap_or((Timeline(0), false));
            if !looks_sound {
                self.check(|problem| problem.mismatch().is_some())?;
            }
            // A restore may have undone the commit that stored a kind.
            if self.timeline.load(Ordering::Acquire) != timeline.0 {
                self.kinds.clear();
                self.timeline.store(timeline.0, Ordering::Release);
            }
            self.verified_in.store(run, Ordering::Release);
        }
        Ok(())
    }

    /// The full check. Every store must answer.
    pub fn verify(&self) -> Result<Identity, Error> {
        self.check(|_| true).and_then(|()| self.identity())
    }

    /// Fails with the first problem that counts.
    #[cold]
    fn check(&self, counts: impl Fn(&Error) -> bool) -> Result<(), Error> {
        let Process { core, io, .. } = self.process();
        report::problems(io, core)?.into_iter().find(counts).map_or(Ok(()), Err)
    }

    pub fn tables(&self, snapshot: &Snapshot) -> Result<Vec<Table>, Error> {
        let Process { core, io, .. } = self.process();
        ready(core.tables(io, snapshot))
    }

    /// Applies the feed to every store that answers, and releases what is durable there.
    pub fn catch_up(&self) -> Result<(), Error> {
        let Process { core, io, .. } = self.process();
        match ready(core.apply(io)).inspect_err(|error| io.failures.note(error)) {
            unanswered @ Err(Error::Transport(_)) => unanswered,
            applied => applied.and(ready(core.release(io)).map_err(|error| io.explain(error))),
        }
    }

    /// The first failure of a store to apply, release or collect.
    pub fn store_failure(&self) -> Option<&str> {
        self.process().io.failures.first_of_store.get().map(String::as_str)
    }

    pub fn collect(&self) -> Result<Cleaned, Error> {
        let Process { core, io, .. } = self.process();
        ready(core.collect(io))
    }

    /// As [`clean`](crate::direct::clean::clean). Values expire by the stored times to live, so `expiring` is only checked.
    pub fn clean(
        &self,
        alias: Option<&StoreName>,
        expiring: &[Table],
        progress: &mut dyn FnMut(&Cleaned) -> ControlFlow<()>,
    ) -> Result<Cleaned, Error> {
        let (Process { core, io, .. }, sequencer) = (self.process(), self.sequencer());
        self.verify()?;
        let (taken, snapshot) = (Instant::now(), sequencer.snapshot().map_err(Error::Transport)?);
        self.admit(&snapshot, taken)?;
        expiring.iter().try_for_each(|table| self.check_kind(table, &snapshot).map(drop))?;
        alias.into_iter().try_for_each(|alias| register_alias(sequencer, alias))?;
        let cleaned = ready(core.sweep(io, progress))?;
        alias.into_iter().try_for_each(|alias| sequencer.store_cleaned(alias, cleaned.bounds.clean))?;
        Ok(cleaned)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let mut next = self.first.take();
        let is_temporary = self.is_temporary && next.as_ref().is_some_and(|first| first.pid == process_id());
        while let Some(mut one) = next {
            next = one.child.take();
            if one.pid != process_id() || next.is_some() {
                // Another thread may have been changing it during the fork.
                std::mem::forget(one);
                continue;
            }
            one.applier.stop();
            one.io.sequencer.registry_access().inspect(|registry| registry.0.end_abandoned());
            if is_temporary {
                // Otherwise they would stay in a server for good.
                let manifest = one.core.manifest();
                briefly(&*one.io.sequencer, |sequencer| {
                    drop(sequencer.feed(FeedRequest::Remove(manifest.feed())));
                    sequencer.registry_access().inspect(|it| it.0.try_remove(&manifest.identity.registration));
                });
            }
        }
    }
}
