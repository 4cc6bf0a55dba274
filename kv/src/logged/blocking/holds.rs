//! The transactions that keep the values of views from being overwritten.
//!
//! Appliers spare a snapshot without a transaction for only a second, but a [`View`](crate::View) may be read for the
//! whole snapshot age. So a view has a *hold*: a transaction that began no later than its snapshot was taken, writes
//! nothing, and is aborted when the last view that uses it is dropped. The sequencer ends the hold of a forgotten view
//! once the view is too old anyway.
//!
//! Views that are taken within a short time share one hold, so a program has only a few holds for each second of the
//! snapshot age, however many views it keeps. A view goes without a hold if nothing can be overwritten, or if the
//! sequencer refuses the begin. Its reads are then right as always, but may be refused as too old.
//!
//! **Forks.** A child has its own list of holds, and does not end the holds that it has inherited.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use seriatim_core::{BeginOptions, Snapshot, WritePointer};

use super::{Driver, Process};
use crate::db::fork::process_id;
use crate::error::Error;
use crate::lock;
use crate::logged::Io;
use crate::read::ready;
use crate::sequencer::{BeginFailure, Coordinator};
use crate::store::partitions::Layout;

/// A new view shares the newest hold if that is younger than this.
const SHARED_FOR: Duration = Duration::from_millis(250);
/// How long a process relies on its finding that nothing can be overwritten. An upgrade of the sequencer or the stores
/// changes that.
const NEEDLESS_FOR: Duration = Duration::from_secs(5);
/// A begin that fails after this time has waited for a sequencer that does not answer. Asking for a snapshot would only
/// take as long again.
const REFUSED_WITHIN: Duration = Duration::from_secs(1);
/// The label under which a hold appears in lists of transactions.
const LABEL: &str = "view";

/// An open transaction that protects the snapshots of views, until it is dropped.
pub(crate) struct Hold {
    pub tx: WritePointer,
    sequencer: Arc<dyn Coordinator>,
    /// The process that began the transaction.
    pid: u32,
}

impl Drop for Hold {
    fn drop(&mut self) {
        if self.pid == process_id() {
            self.sequencer.abandon(self.tx);
        }
    }
}

/// A snapshot, with the transaction that protects it if there is one.
pub(crate) struct HeldSnapshot {
    pub snapshot: Arc<Snapshot>,
    pub hold: Option<Arc<Hold>>,
}

impl HeldSnapshot {
    pub fn without_hold(sequencer: &dyn Coordinator) -> Result<HeldSnapshot, Error> {
        Ok(HeldSnapshot { snapshot: sequencer.snapshot().map_err(Error::Transport)?, hold: None })
    }
}

/// The holds of one process.
#[derive(Default)]
pub(super) struct Holds {
    /// Neither mutex is held during a call to the sequencer or a store.
    need: Mutex<Need>,
    /// The holds that may still be open, oldest first.
    begun: Mutex<VecDeque<Listed>>,
}

/// Whether views need holds.
#[derive(Clone, Copy, Default)]
enum Need {
    #[default]
    Unknown,
    NotUntil(Instant),
    Always,
}

struct Listed {
    tx: WritePointer,
    /// A time before the begin was sent.
    since: Instant,
    hold: Weak<Hold>,
}

impl Holds {
    /// Whether `tx` is a hold of this process. A hold that no view uses any more may have been forgotten.
    pub fn has(&self, tx: WritePointer) -> bool {
        lock(&self.begun).iter().any(|listed| listed.tx == tx)
    }

    fn shared(&self, now: Instant) -> Option<Arc<Hold>> {
        lock(&self.begun).back().filter(|newest| now < newest.since + SHARED_FOR)?.hold.upgrade()
    }

    fn list(&self, hold: &Arc<Hold>, since: Instant, timeout: Duration) {
        let mut begun = lock(&self.begun);
        begun.retain(|listed| listed.hold.strong_count() > 0 && since.duration_since(listed.since) <= timeout);
        begun.push_back(Listed { tx: hold.tx, since, hold: Arc::downgrade(hold) });
    }
}

impl Driver {
    /// The time after which the sequencer ends a hold. It covers the last view that shares the hold.
    pub(super) fn hold_timeout(&self) -> Duration {
        self.sequencer().snapshot_age_max().saturating_add(SHARED_FOR)
    }

    /// Takes a snapshot that can be read for the whole snapshot age, for as long as the caller keeps its hold.
    pub fn held_snapshot(&self) -> Result<HeldSnapshot, Error> {
        let Process { io, holds, .. } = self.process();
        let sequencer = self.sequencer();
        if !self.needs_holds()? {
            return HeldSnapshot::without_hold(sequencer);
        }
        let since = Instant::now();
        if let Some(hold) = holds.shared(since) {
            return Ok(HeldSnapshot { hold: Some(hold), ..HeldSnapshot::without_hold(sequencer)? });
        }
        let timeout = self.hold_timeout();
        let begin = |timeout_ms| {
            sequencer.begin_labeled(BeginOptions { timeout_ms, deferred: true, ..BeginOptions::default() }, LABEL)
        };
        let begun = match begin(u64::try_from(timeout.as_millis()).ok()) {
            // The sequencer may allow only shorter timeouts.
            Err(BeginFailure::Refused(_)) => begin(None),
            begun => begun,
        };
        match begun {
            Ok(begun) => {
                let hold = Arc::new(Hold { tx: begun.tx, sequencer: Arc::clone(&io.sequencer), pid: process_id() });
                holds.list(&hold, since, timeout);
                Ok(HeldSnapshot { snapshot: begun.snapshot, hold: Some(hold) })
            }
            Err(BeginFailure::Transport(unanswered)) if since.elapsed() > REFUSED_WITHIN => {
                Err(Error::Transport(unanswered))
            }
            // A program must be able to read while the sequencer's disk is full, or without the right to begin.
            Err(_) => HeldSnapshot::without_hold(sequencer),
        }
    }

    /// Whether appliers may overwrite: the sequencer has a short bound, and some store may have the second layout.
    fn needs_holds(&self) -> Result<bool, Error> {
        let Process { core, io, holds, .. } = self.process();
        let known = *lock(&holds.need);
        match known {
            Need::Always => return Ok(true),
            Need::NotUntil(until) if Instant::now() < until => return Ok(false),
            Need::NotUntil(_) | Need::Unknown => {}
        }
        let may_take_overwrites = |store| !matches!(ready(io.layout(store)), Ok(Some(Layout::One)));
        let is_needed = ready(io.short_bound())?.is_some() && core.members().into_iter().any(may_take_overwrites);
        *lock(&holds.need) = if is_needed { Need::Always } else { Need::NotUntil(Instant::now() + NEEDLESS_FOR) };
        Ok(is_needed)
    }
}
