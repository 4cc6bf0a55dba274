//! The calls with which a table server answers reads from this process's memory, and fetches what the memory lacks.
//!
//! The server's loop must never wait for the sequencer or a store. Each call here says whether it may wait.

use std::sync::{Arc, MutexGuard};

use seriatim_core::Snapshot;

use super::{Driver, Process};
use crate::error::Error;
use crate::replication::feed::mirror::Mirror;
use crate::replication::reads::catalog::Catalog;
use crate::replication::{Gathered, Io, Wanted};
use crate::rows::ready;

/// How often a caller that must not wait tries to lock the mirror. That takes a few microseconds, which is longer than
/// most holders need.
const LOCK_ATTEMPTS: usize = 100;

impl Driver {
    /// Whether [`Driver::admit`] has nothing to check for this snapshot. Never waits.
    pub fn has_admitted(&self, snapshot: &Snapshot) -> bool {
        self.process().checked_runs.is_newest(snapshot.id.boot)
    }

    /// Locks the mirror of the feed with its cache. Another thread may hold the lock for milliseconds, for example to
    /// enter a large commit. Unless `may_wait` is set, the call then returns `None`.
    pub fn lock_mirror(&self, may_wait: bool) -> Option<MutexGuard<'_, Mirror>> {
        let core = &self.process().core;
        if may_wait {
            return Some(core.mirror());
        }
        for _ in 0..LOCK_ATTEMPTS {
            match core.mirror.try_lock() {
                Ok(mirror) => return Some(mirror),
                Err(_) => std::hint::spin_loop(),
            }
        }
        None
    }

    /// The kinds of all tables, if they are in memory and at least as recent as `snapshot`. Waits only for the mirror's
    /// lock.
    pub fn catalog_at(&self, snapshot: &Snapshot) -> Option<Arc<Catalog>> {
        self.process().core.mirror().catalog_at(snapshot)
    }

    /// The number of the store that has a row at the moment. Never waits.
    pub fn store_of(&self, row: &[u8]) -> usize {
        let core = &self.process().core;
        core.store_of(core.manifest().partition_of(row))
    }

    /// Brings the mirror up to `snapshot`, so that reads at the snapshot can be answered from memory. May wait for the
    /// sequencer. A failure is left to the reads, which then take the path that may wait, and meet the failure there.
    pub fn prepare_reads(&self, snapshot: &Snapshot) {
        let Process { core, io, .. } = self.process();
        let has_catalog = core.mirror().catalog().is_some();
        if has_catalog {
            drop(ready(core.cover(io, snapshot)));
        }
    }

    /// Brings the mirror up to the end of the feed. May wait for the sequencer, but for no store. A mirror that is left
    /// alone for some seconds skips entries, and so loses its cache and the kinds of the tables.
    pub fn follow_feed(&self) -> Result<(), Error> {
        let Process { core, io, .. } = self.process();
        ready(core.refresh(io)).map(drop)
    }

    /// Reads the kinds of all tables, unless they are in memory, and lets the remembered lengths of their values age.
    /// May wait for a store.
    pub fn keep_catalog(&self) -> Result<(), Error> {
        let Process { core, io, .. } = self.process();
        let catalog = core.mirror().catalog().cloned();
        match catalog {
            Some(catalog) => catalog.age(),
            None => ready(core.load_catalog(io))?,
        }
        // With the generations and the owners in memory too, neither a commit nor the use of a new table needs a store.
        if core.mirror().generations.current().is_none() {
            let snapshot = ready(io.snapshot())?;
            ready(core.load_generations(io, &snapshot))?;
        }
        Ok(())
    }

    /// See [`Replicator::gather`](crate::replication::Replicator::gather). Waits for the stores of these rows.
    pub fn gather(&self, wanted: &[Wanted<'_>]) -> Result<Vec<Gathered>, Error> {
        let Process { core, io, .. } = self.process();
        ready(core.gather(io, wanted))
    }
}
