//! The core of a logged database, whose commits carry their writes. Not a stable API.
//!
//! The sequencer keeps the writes in a feed. *Appliers* copy them to the partitions in the stores, afterwards and in commit order,
//! and each process keeps the recent ones in a *mirror*. A read merges the two.
//!
//! | file | job |
//! |---|---|
//! | `io.rs` | all that the core does outside its memory, time included |
//! | `manifest.rs`, `setup.rs` | what each store records; creating, opening and verifying |
//! | `map.rs`, `routes.rs` | which store has which partition, and a process's copy of that |
//! | `restore.rs`, `conversion.rs` | filling new partitions from a backup, or from a direct database |
//! | `entry.rs` | the bytes of an entry |
//! | `mirror.rs`, `recent.rs`, `follow.rs` | the mirror, its entries, and the requests that fill it |
//! | `cache.rs` | rows that were read, which the mirror keeps up to date |
//! | `merged.rs`, `totals.rs` | the merged view |
//! | `overflow.rs`, `room.rs` | a full store: reads past what it has refused, and the removal of deleted rows |
//! | `dependency.rs` | the record of removals that rely on entries which a partition lacks |
//! | `standing.rs` | partitions that look wrong, and their way onto a new timeline |
//! | `apply.rs` | steps and releases |
//! | `repair.rs` | stores that have fallen back |
//! | `garbage.rs`, `collect.rs`, `sweep.rs` | the removal of old versions |
//! | `maintenance.rs` | the schedule of applying, releasing and collecting |
//! | `moves.rs`, `mover.rs`, `copy.rs`, `compare.rs` | adding and removing stores |
//!
//! **Concurrency.** Any number of tasks and processes may run any call, stall at any `await`, or be dropped there. Mirror, totals, summaries, routes and
//! schedule each have a mutex, which is never held across an `await` or together with another. The atomics are hints, and relaxed.
//!
//! **Durability.** A crash or a failover takes a partition back to its state after an earlier step. The tail is released only up to
//! positions that the primary has, and the sequencer's history covers what a replica lacks or a sync has not kept. Where the feed does not
//! rely on a history for that, the tail is released only up to positions that all replicas have.

mod applier;
pub(crate) mod blocking;
pub(crate) mod feed;
pub(crate) mod follower;
mod garbage;
mod injected_bugs;
mod io;
mod maintenance;
pub(crate) mod moves;
pub(crate) mod reads;
pub(crate) mod setup;

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use seriatim_core::feed::{FeedWrites, PIECE_BYTES_MAX};
use seriatim_core::{CommitNumber, Snapshot, WritePointer};

use self::applier::repair::Repairs;
use self::feed::entry::Decoded;
pub use self::feed::entry::{Change, Pieces, add_row, changes, encode, kind_write, row};
use self::feed::mirror::Mirror;
use self::injected_bugs::Hooks;
pub use self::injected_bugs::LoggedBug;
pub use self::io::Io;
pub(crate) use self::io::history_info;
use self::maintenance::Maintenance;
pub use self::moves::CheckedChange;
pub use self::moves::map::Map;
pub use self::moves::mover::MOVE_HOLDER;
use self::moves::routes::Routes;
pub use self::reads::merged::Merged;
use self::reads::overflow::Summaries;
use self::reads::totals::Totals;
pub use self::setup::manifest::{Manifest, PARTITIONS_DEFAULT, PARTITIONS_MAX};
pub(crate) use self::setup::restore::Restore;
pub use self::setup::{Report, StoreReport, create, verify};
use crate::error::Error;
use crate::lock;
pub use crate::read::range::Entries;
pub use crate::read::{Buffer, Had, NO_WRITES, Reader, Source, ready};
use crate::sequencer::TransportError;

/// How often a call starts over because the feed or a partition has changed under it.
const ATTEMPTS_MAX: usize = 16;

/// The limits and periods of one process.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The memory of the mirror, besides its newest entry. Default 32 MiB.
    pub mirror_bytes: usize,
    /// The memory of the cache. Default 64 MiB.
    pub cache_bytes: usize,
    /// A step ends once it has this many bytes. Default 256 KiB.
    pub step_bytes: usize,
    /// Or this many rows. Default 1024.
    pub step_rows: usize,
    /// The size of a page of the feed. Default 1 MiB.
    pub page_bytes: usize,
    /// The size of the pieces of [`Logged::stage`]. Default 1 MiB.
    pub piece_bytes: usize,
    /// The backlog at which a committer applies. At 16 times as much it also releases and collects. Default 2 MiB.
    pub backlog_bytes: u64,
    /// How long the mirror keeps applied entries, for reads that are under way. Default 100 ms.
    pub trim_after: Duration,
    /// A mirror that has not followed for so long starts again at the end of the feed. Default 5 s.
    pub idle_after: Duration,
    /// The pause between releases. Default 1 s.
    pub release_every: Duration,
    /// The pause between collections of garbage. Default 2 s.
    pub collect_every: Duration,
    /// How long a store waits for its replicas. Default 3 s.
    pub confirm_wait: Duration,
    /// A bug to inject.
    pub bug: Option<LoggedBug>,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            mirror_bytes: 32 << 20,
            cache_bytes: 64 << 20,
            step_bytes: 256 << 10,
            step_rows: 1024,
            page_bytes: 1 << 20,
            piece_bytes: PIECE_BYTES_MAX,
            backlog_bytes: 2 << 20,
            trim_after: Duration::from_millis(100),
            idle_after: Duration::from_secs(5),
            release_every: Duration::from_secs(1),
            collect_every: Duration::from_secs(2),
            confirm_wait: Duration::from_secs(3),
            bug: None,
        }
    }
}

/// One process's state of a logged database. Losing it loses nothing.
pub struct Logged {
    manifest: Manifest,
    settings: Settings,
    routes: Routes,
    mirror: Mutex<Mirror>,
    totals: Mutex<Totals>,
    summaries: Mutex<Summaries>,
    maintenance: Maintenance,
    repairs: Repairs,
    /// The partition that last answered for reserved rows.
    answering: AtomicUsize,
}

impl Logged {
    /// Starts with an empty mirror and the stores of the manifest, and checks nothing. See [`Logged::open`].
    pub fn new(manifest: Manifest, settings: Settings) -> Logged {
        let routes = Routes::new(manifest.stores().to_vec(), Arc::new(Map::first(&manifest)), |_| unreachable!());
        Logged::routed(manifest, settings, routes)
    }

    /// The state for a forked child. It takes no lock of this one.
    pub fn for_child(&self, io: &impl Io, settings: Settings) -> Logged {
        let (listed, map) = self.routes.first.clone();
        Logged::routed(self.manifest.clone(), settings, Routes::new(listed, map, |store| io.unlisted(store)))
    }

    fn routed(manifest: Manifest, settings: Settings, routes: Routes) -> Logged {
        let (mirror, maintenance) = (Mutex::new(Mirror::new(manifest.places.len(), &settings)), Maintenance::new());
        Logged {
            manifest,
            settings,
            routes,
            mirror,
            totals: Mutex::default(),
            summaries: Mutex::default(),
            maintenance,
            repairs: Repairs::default(),
            answering: AtomicUsize::new(0),
        }
    }

    /// The database.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Its settings.
    pub fn settings(&self) -> Settings {
        self.settings
    }

    /// Empties the cache, and sets its limit.
    pub fn set_cache_bytes(&self, bytes: usize) {
        self.mirror().cache.resize(bytes);
    }

    /// Stages all pieces of an entry but the last, and returns what the commit has to carry.
    pub async fn stage<'a>(&self, io: &impl Io, tx: WritePointer, bytes: &'a [u8]) -> Result<FeedWrites<'a>, Error> {
        let mut rest = FeedWrites { feed: self.manifest.feed(), staged: 0, bytes };
        while let Some((stage, left)) = rest.next_piece(tx, self.settings.piece_bytes)? {
            io.feed(stage).await?;
            rest = left;
        }
        Ok(rest)
    }

    /// Notes a commit of this process, which the mirror then need not fetch. `snapshot` is that of the transaction.
    pub fn note_commit(&self, snapshot: &Snapshot, tx: WritePointer, csn: CommitNumber, bytes: &[u8]) {
        self.maintenance.add_backlog(bytes.len());
        if let Ok(entry) = Decoded::new(&self.manifest, csn, tx, bytes) {
            self.mirror().note(snapshot.id.boot, entry);
        }
    }

    fn mirror(&self) -> MutexGuard<'_, Mirror> {
        lock(&self.mirror)
    }

    fn hooks(&self) -> Hooks {
        Hooks(self.settings.bug)
    }
}

/// The error after [`ATTEMPTS_MAX`] attempts.
fn unsteady() -> Error {
    Error::Transport(TransportError::new("the feed and the stores did not reach a common position: try again", true))
}
