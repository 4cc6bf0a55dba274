//! Restores a standalone sequencer to an earlier commit, with the code of `seriatim backup restore`.
//!
//! The clients with a store of their own, and that store, go back with it. The logged stores and the `Db`s do not: they keep their data, their memory
//! and their requests in flight, and must find out by themselves.

use std::sync::{Arc, Mutex};

use seriatim_core::WritePointer;
use seriatim_net::{Clock, SavedState, Until};
use seriatim_wal::{FileName, Log};

use crate::clock::SimClock;
use crate::disk::{Disk, Stalls};
use crate::invariants;
use crate::job::Role;
use crate::log_reader::WrittenGroup;
use crate::logged::tables::STORE_NAMES;
use crate::mutex::lock;
use crate::probes::LoggedProbe;
use crate::recorder::Recorder;
use crate::reference::{self, Reference};
use crate::store::Store;
use crate::violation::{CheckResult, ensure};
use crate::world::World;

/// The most events before a backup, between it and its restore, and after that.
pub(super) const EVENTS_BETWEEN: u64 = 3_000;

/// All that goes back to the restore point.
pub(super) struct Backup {
    state: SavedState,
    settled: WritePointer,
    reference: Reference,
    store: Store,
    recorder: Recorder,
}

impl World {
    /// Whether a restore is still to come, or has just been made.
    pub fn is_restoring(&self) -> bool {
        self.logged.as_ref().is_some_and(|logged| {
            logged.knobs.restores > 0 || (!logged.settled.is_empty() && self.events < logged.restore_due)
        })
    }

    /// Asks for the next backup or makes the next restore, if it is due.
    pub fn advance_restores(&mut self) -> CheckResult {
        let needs_count = self.needs_count_of_replicas();
        let Some(logged) = &mut self.logged else { return Ok(()) };
        // A sequencer from before it knew the replicas would not wait for them.
        let mut replicas = STORE_NAMES.iter().zip(&logged.knobs.replicas);
        if (logged.knobs.restores == 0 || self.events < logged.restore_due)
            || !(logged.is_created
                && replicas.all(|(name, count)| {
                    self.reference.feed.replicas(name).is_none_or(|it| it == *count as u32 || !needs_count)
                }))
        {
            return Ok(());
        }
        let bound = logged.bounds.values().copied().max().unwrap_or_default();
        match logged.backup.take_if(|backup| !logged.knobs.restores_late || bound > backup.settled) {
            Some(backup) => {
                (logged.knobs.restores, logged.restore_due) = (logged.knobs.restores - 1, self.events + EVENTS_BETWEEN);
                self.restore(backup)
            }
            None if logged.backup.is_none() && matches!(self.reference.backup, reference::Backup::None) => {
                self.reference.backup = reference::Backup::After(self.reference.csn() + self.rng.u64(1..=3));
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Keeps the state at the commit that was asked for, if the group that has just become durable has it. If it also has a reset,
    /// the clients' own store has changed with the whole group and may not fit that commit, so a later one is asked for.
    pub fn back_up(&mut self, group: &WrittenGroup<'_>, has_reset: bool) {
        let reference::Backup::Made(_) = self.reference.backup else { return };
        let reference::Backup::Made(reference) = std::mem::take(&mut self.reference.backup) else { return };
        let is_covered = lock(&self.nodes[0].disk).images().any(|(image, _)| image >= FileName::Image(group.first_lsn));
        let state =
            self.replay(Until::Commit(reference.csn())).filter(|state| state.published.csn().0 == reference.csn());
        let Some(state) = state.filter(|_| !is_covered && !has_reset) else { return };
        self.note("backup", &[("csn", reference.csn())]);
        self.probes.hit_logged(LoggedProbe::RestoredWithinRecord, reference.feed.awaits_commits());
        let (settled, store, recorder) =
            (state.published.clone().next_snapshot().settled(), self.store.clone(), self.recorder.clone());
        let due = self.events + (self.rng.u64(..EVENTS_BETWEEN) >> self.rng.u32(..3));
        let logged = self.logged();
        if logged.knobs.stores_fill {
            logged.stores[0].full_to_us = u64::MAX;
        }
        (logged.backup, logged.restore_due) =
            (Some(Backup { state, settled, reference: *reference, store, recorder }), due);
    }

    /// Replays a copy of the server's directory, which takes no time. `None` if it cannot be read just now.
    fn replay(&mut self, until: Until) -> Option<SavedState> {
        let clock = SimClock::new();
        let copy =
            Disk::new(clock.clone(), self.rng.fork(), self.knobs.behavior).with_files_of(&lock(&self.nodes[0].disk));
        let storage = Stalls::default().storage(Arc::new(Mutex::new(copy)), clock);
        let (_, recovered) = Log::open(storage, self.knobs.options.log.clone()).ok()?;
        SavedState::replay_until(&recovered, until).ok()
    }

    fn restore(&mut self, Backup { mut state, settled, reference, store, recorder }: Backup) -> CheckResult {
        self.logged().stores[0].full_to_us = 0;
        self.crash(0)?;
        let Some(newest) = self.replay(Until::End) else { return Ok(()) };
        self.note("restore", &[("to", reference.csn()), ("from", self.reference.csn())]);
        self.recorder.check(&self.reference)?;
        state.published.learn_from(Some(&newest.published));
        let known = newest.published.first_free().max(newest.published.window_end());
        let (disk, clock) = (self.nodes[0].disk.clone(), self.clock.clone());
        *lock(&disk) = Disk::new(clock.clone(), self.rng.fork(), self.knobs.behavior);
        let storage = Stalls::default().storage(disk.clone(), clock.clone());
        state.restore(storage, known, clock.wall_ms()).expect("the new disk works");
        let written = lock(&disk).take_persisted();

        let old = self.reference.feed.timeline.expect("the feed exists");
        let restored = self.replay(Until::End).expect("a restored directory can be read");
        let timeline = restored.published.feeds().list(None, 0)[0].timeline;
        ensure(self.reference.feed.shared_with(timeline).is_none(), invariants::FEED, || {
            format!("a restore continues timeline {timeline}")
        })?;
        self.logged().is_map_undone |= reference.feed.map != self.reference.feed.map;
        self.logged().settled.insert(old, settled);
        self.reference.restore(reference, timeline)?;
        self.store.restore(store);
        self.recorder = recorder;
        self.received.restore(self.reference.csn());
        self.local_log = Default::default();
        // The first group is a placeholder for the image.
        written.into_iter().skip(1).try_for_each(|write| self.persisted(write))?;
        self.disturbances.extend_to(self.now());
        for client in 0..self.clients.len() {
            let role = self.clients[client].role;
            match role {
                Role::Db if !self.once_in(3) => self.disconnect(client, None),
                _ => self.replace_client(client),
            }
        }
        Ok(())
    }
}
