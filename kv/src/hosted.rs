//! Transactions for a table server: they have no closure and no thread, and begin and commit in batches. Not a stable API.
//!
//! Each request resumes an ordinary [`Tx`](crate::Tx), so remote and local programs follow the same rules.

mod held;
mod kinds;
mod watch;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use seriatim_core::feed::FeedError;
use seriatim_core::feed::{FeedPosition, Follow};
use seriatim_core::retry::{Attempts, Next};
use seriatim_core::{
    BeginError, BeginOptions, ChangeId, ChangeSet, CommitError, CommitNumber, Full, Isolation, Status, StoreName,
    WritePointer,
};
use seriatim_wire::SequencerId;

pub use self::held::Held;
use self::kinds::KnownKinds;
pub use self::watch::{Reach, StoreWatch};
use crate::db::backend::Mode;
use crate::db::{Db, contended_id};
use crate::error::Error;
use crate::identity::Mismatch;
use crate::logged::follower::{self, Follower};
use crate::sequencer::TransportError;
use crate::sequencer::registry::Registry;
use crate::tx::attempt::Beginning;
use crate::tx::finish::{End, changes_of};
use crate::tx::hot_keys::CallSite;
use crate::tx::options::RunOptions;
use crate::tx::retry::RetryPolicy;

/// A database as a table server uses it.
pub struct Host {
    db: Db,
    id: SequencerId,
    kinds: KnownKinds,
    /// A request may have failed for lack of disk space, and no probe has passed since. Relaxed: it only asks for a check.
    lacks_space: AtomicBool,
}

/// The options of a transaction.
#[derive(Clone, Debug, Default)]
pub struct Start {
    /// As in [`RunOptions`].
    pub isolation: Isolation,
    /// As in [`RunOptions`].
    pub timeout_ms: Option<u64>,
    /// As [`Db::with_label`].
    pub label: Option<Arc<str>>,
}

/// The attempts of one run of a client's function.
pub struct Run {
    site: CallSite,
    attempts: Attempts,
    /// The key in whose queue the next attempt begins.
    queue: Option<ChangeId>,
    /// Those of the last commit, if it was queued.
    changes: Option<Box<ChangeSet>>,
}

/// Whether the sequencer is behind what it has told this process, as a restored one is. The client refuses such a sequencer, so only
/// a new process can go on.
pub fn has_gone_back(error: &Error) -> bool {
    match error {
        #[cfg(feature = "client")]
        Error::Transport(transport) => {
            use seriatim_client::{Cause, Error, ProtocolError};
            let Some(Error::Lost(Cause::Protocol(broken)) | Error::Connect { cause: Cause::Protocol(broken), .. }) =
                transport.source.downcast_ref()
            else {
                return false;
            };
            matches!(broken, ProtocolError::SnapshotWentBack { .. } | ProtocolError::PointerWentBack { .. })
        }
        _ => false,
    }
}

impl Run {
    /// The key in whose queue the next attempt begins.
    pub fn queue(&self) -> Option<ChangeId> {
        self.queue
    }
}

impl Host {
    /// Checks the database. Its sequencer must be a client or an embedded one.
    pub fn new(db: Db) -> Result<Host, Error> {
        db.snapshot()?;
        let identity = match db.backend().known_mode() {
            // A server has to start while a store is down.
            Mode::Logged(driver) => driver.identity()?,
            Mode::Direct(_) => db.verify()?,
        };
        let sequencer = db.backend().coordinator.registry_access().map(|registry| registry.0.sequencer());
        let sequencer =
            sequencer.ok_or_else(|| Error::Transport(TransportError::new("it does not tell its ID", false)))?;
        Ok(Host {
            db,
            id: SequencerId(sequencer.0 ^ u128::from(identity.database)),
            kinds: KnownKinds::default(),
            lacks_space: false.into(),
        })
    }

    /// The database.
    pub fn db(&self) -> &Db {
        &self.db
    }

    /// An ID that all servers of the database share.
    pub fn id(&self) -> SequencerId {
        self.id
    }

    /// Whether the database is known to be logged.
    pub fn is_logged(&self) -> bool {
        self.db.backend().known_mode().is_logged()
    }

    /// Whether sequencer and store are in this process, where they do not recover from a failure.
    pub fn is_embedded(&self) -> bool {
        self.db.shards().owns_sequencer
    }

    /// Why an embedded store takes no more writes. Commits hide that until the tail is full.
    pub fn embedded_failure(&self) -> Option<&str> {
        let Mode::Logged(driver) = self.db.backend().known_mode() else { return None };
        driver.store_failure().filter(|_| self.is_embedded())
    }

    fn registry(&self) -> Registry<'_> {
        self.db.backend().coordinator.registry_access().expect("it was checked")
    }

    /// Fails unless the sequencer answers, and has disk space.
    pub fn probe(&self) -> Result<(), Error> {
        self.db.backend().coordinator.clean_bound().map_err(Error::Transport)?;
        if self.lacks_space.load(Ordering::Relaxed) {
            self.begin(&Start::default(), &mut self.run(0, "", &[]))?;
            self.lacks_space.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Has the next probe look for disk space, if its lack may have caused this error. A server reports it as a failed request.
    pub fn note_error(&self, error: &Error) {
        if let Error::Transport(_)
        | Error::Begin(BeginError::Overloaded(Full::Disk))
        | Error::Refused(CommitError::Overloaded(Full::Disk))
        | Error::Feed(FeedError::Overloaded(Full::Disk)) = error
        {
            self.lacks_space.store(true, Ordering::Relaxed);
        }
    }

    /// Applies, cleans and replays what other clients have left. It is called every few seconds.
    pub fn maintain(&self) -> Result<(), Error> {
        self.kinds.age();
        match self.db.backend().mode()? {
            Mode::Logged(driver) => driver.keep_up(),
            Mode::Direct(_) => {
                self.db.clean_in_background().map_err(|error| Error::Transport(TransportError::new(error, true)))?
            }
        }
        match self.db.replay() {
            Err(Error::Unnamed) => Ok(()),
            replayed => replayed.map(drop),
        }
    }

    /// A new run of the function `site`, whose first read is of these keys. It does no I/O.
    pub fn run(&self, site: u64, table: &str, keys: &[&[u8]]) -> Run {
        const KEYS_MAX: usize = 8;
        let (site, mut known) = (CallSite::Remote(site), None);
        let queue = keys.iter().take(KEYS_MAX).find_map(|key| {
            self.db.backend().hot_keys.find(site, || {
                let known = known.get_or_insert_with(|| self.kinds.get(table));
                known.as_ref().and_then(|known| known.table.change_id(key).ok()).unwrap_or(ChangeId(0))
            })
        });
        Run { site, attempts: Attempts::new(queue), queue, changes: None }
    }

    /// Whether another attempt may succeed after this error.
    pub fn is_retryable(&self, error: &Error) -> bool {
        // The next attempt takes the kind that is stored by then.
        error.is_retryable()
            || matches!(error.mismatch(), Some(Mismatch::TableKind { .. }))
            || self.db.backend().has_become_logged(error)
    }

    /// Notes a failed attempt. Returns true if the next one waits in a queue instead of pausing.
    pub fn note_failure(&self, run: &mut Run, error: &Error) -> bool {
        let backend = self.db.backend();
        run.queue = contended_id(error).filter(|_| backend.coordinator.has_queues());
        run.queue.inspect(|id| backend.hot_keys.lost(run.site, *id));
        let changes = run.changes.take().unwrap_or_default();
        matches!(run.attempts.failed(run.queue, &changes, Instant::now(), |_| Some(Duration::ZERO)), Next::Queue)
    }

    fn beginning<'h, 's>(&'h self, mode: Mode<'h>, start: &'s Start) -> Beginning<'h, 's> {
        let options =
            BeginOptions { timeout_ms: start.timeout_ms, deferred: mode.is_logged(), ..BeginOptions::default() };
        Beginning {
            backend: self.db.backend(),
            mode,
            options,
            label: start.label.as_deref(),
            site: CallSite::Remote(0),
        }
    }

    /// Begins the next attempt of a run, in its queue if it has one.
    pub fn begin(&self, start: &Start, run: &mut Run) -> Result<Held<'_>, Error> {
        let mode = self.db.backend().mode()?;
        let begun = self.beginning(mode, start).begin(&mut run.attempts.contender, None)?;
        Ok(Held::new(self, mode, begun, start.isolation))
    }

    /// Begins transactions outside any queue, in one round trip.
    pub fn begin_all(&self, starts: &[Start]) -> Vec<Result<Held<'_>, Error>> {
        let Some(Ok(mode)) = starts.first().map(|_| self.db.backend().mode()) else {
            return starts.iter().map(|start| self.begin(start, &mut self.run(0, "", &[]))).collect();
        };
        let all = Vec::from_iter(starts.iter().map(|start| (self.beginning(mode, start).options, start.label.clone())));
        let taken = Instant::now();
        let held = starts.iter().zip(self.registry().0.begin_all(&all)).map(|(start, begun)| {
            Ok(Held::new(self, mode, self.beginning(mode, start).start(begun?, taken, false)?, start.isolation))
        });
        held.collect()
    }

    /// Commits transactions: in one round trip if each [can share](Held::can_share_commit) one. The number of one without writes is 0.
    /// A commit in doubt is left to [`Host::settle`].
    pub fn commit_all(&self, all: Vec<(Held<'_>, &mut Run)>) -> Vec<Result<CommitNumber, Error>> {
        let shared =
            all.first().map(|(first, _)| first.mode()).filter(|_| all.iter().all(|(held, _)| held.can_share_commit()));
        let parts = all.into_iter().map(|(held, run)| {
            let (mode, (open, snapshot, touched)) = (held.mode(), held.into_parts());
            if run.queue.is_some() {
                run.changes = changes_of(&touched.writes, Default::default(), &touched.reads).ok().map(Box::new);
            }
            (mode, (open, snapshot, touched))
        });
        let retry = RetryPolicy { settle_for: Duration::ZERO, ..RetryPolicy::default() };
        let options = RunOptions { retry, ..RunOptions::default() };
        let ends: Vec<Result<End, Error>> = match shared {
            Some(Mode::Logged(driver)) => driver.commit_all(self.registry(), parts.map(|(_, parts)| parts).collect()),
            _ => {
                parts.map(|(mode, (open, snapshot, touched))| mode.commit(open, &snapshot, touched, &options)).collect()
            }
        };
        ends.into_iter().map(|end| Ok(end?.csn.unwrap_or_default())).collect()
    }

    /// The status of a transaction. With `may_end`, an open one is ended first, if the sequencer permits that.
    pub fn settle(&self, tx: WritePointer, may_end: bool) -> Result<Status, TransportError> {
        match self.registry().0.status(tx)? {
            open @ (Status::Open | Status::Deciding) if may_end => {
                Ok(self.db.backend().coordinator.settle(tx).unwrap_or(open))
            }
            status => Ok(status),
        }
    }

    /// The follower that had this [cursor](Follower::cursor); `None` if it is none.
    pub fn follower(&self, holder: Option<StoreName>, cursor: &[u8]) -> Result<Option<Follower>, Error> {
        Ok(Follower::at_cursor(self.db.clone(), self.db.feed("follow the feed")?, holder, cursor))
    }

    /// As [`Follower::first_copy`], with a transaction in place of the view.
    pub fn first_copy(&self, follower: &mut Follower, start: &Start) -> Result<Held<'_>, Error> {
        follower.first_copy_by(|_| self.begin(start, &mut self.run(0, "", &[])).map(|held| (held.csn(), held)))
    }

    /// Waits for an entry after a position. Returns false if there is certainly none.
    pub fn await_entry(&self, after: FeedPosition, wait: Duration) -> bool {
        let wait_ms = wait.as_millis() as u32;
        let follow = |feed| Follow { feed, after: Some(after), skip: 0, needs: None, wait_ms, bytes_max: 1 };
        let page =
            self.db.feed("follow the feed").and_then(|feed| follower::page(self.db.shards().sequencer(), follow(feed)));
        !page.is_ok_and(|page| page.timeline == after.timeline && page.last <= after.csn)
    }
}
