//! The gateway for Apache Tephra's clients: its settings, and the state that their protocol needs beyond the sequencer's.
//!
//! `tephra/calls.rs` reads their frames, and `tephra/decisions.rs` decides their calls, both on the event loop.
//! The clients rely on five things that native clients do not:
//!
//! | the client | so the gateway |
//! |---|---|
//! | cannot exclude an interval of pointers | answers a start only once it is durable, so a crash loses none |
//! | builds fences from the pointers in progress | lists those above the read pointer too (`tephra/lists.rs`) |
//! | uses a pointer as the current time | lets starts wait until the clock has caught up after a crash |
//! | repeats a commit blindly, and rolls back if it is not in progress | recognises the repeat (`tephra/repeats.rs`) |
//! | sends its changes only with the check | keeps them, and refuses a commit that lost them (`tephra/checks.rs`) |

mod buffers;
pub(crate) mod calls;
mod checks;
mod decisions;
mod lists;
pub(crate) mod repeats;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::{SHORT_TIMEOUT_MS_DEFAULT, Sequencer, WritePointer};
use seriatim_engine::driver::{GroupCommit, LogLimiter, alarms};
use seriatim_engine::{Count, Counts, Now, StartError};
use seriatim_tephra::Method;
use seriatim_wal::Storage;
use seriatim_wire::AlarmInfo;

use crate::transport::network::ConnectionId;
use buffers::SpareBuffers;
use checks::Checks;
use lists::Lists;
use repeats::Repeats;

/// The longest that starts wait for the clock: 90 s. A crash puts the pointers up to 30 s ahead, and a restore 60 s. Beyond
/// that the clock is wrong, and waiting would only add an outage.
const CLOCK_WAIT_MAX: Duration = Duration::from_secs(90);
/// Invalid pointers from which an alarm is raised: a quarter of what fits into a reply.
const INVALID_ALARM: u64 = 500_000;

/// Settings of the listener for Apache Tephra's clients.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TephraOptions {
    /// Where the clients connect; port 0 takes a free one. The protocol has neither authentication nor encryption.
    pub listen: SocketAddr,
    /// Timeout of a SHORT transaction that is started without one. Default 30 s.
    pub timeout_ms: u64,
    /// Allow `resetState` and the truncation of invalid transactions, which can make uncommitted writes visible.
    pub allow_admin: bool,
}

impl TephraOptions {
    /// A listener at this address that refuses the admin calls.
    pub fn new(listen: SocketAddr) -> TephraOptions {
        TephraOptions { listen, timeout_ms: SHORT_TIMEOUT_MS_DEFAULT, allow_admin: false }
    }

    /// Validates the settings without starting.
    ///
    /// # Errors
    /// If the address is not loopback and the network is not trusted.
    pub fn check(&self, trust_network: bool) -> Result<(), StartError> {
        match self.listen.ip().is_loopback() || trust_network {
            true => Ok(()),
            false => Err(StartError::TephraNotLoopback { address: self.listen }),
        }
    }
}

/// The gateway's metrics.
#[derive(Default)]
pub(crate) struct TephraCounts {
    /// Calls, in the order of [`Method::ALL`].
    pub calls: [Count; Method::ALL.len()],
    /// Commits that were repeated on another connection, after the transaction had ended.
    pub repeated_commits: Count,
    /// Commits refused because their checked changes were not known.
    pub lost_checks: Count,
    /// Change sets of LONG transactions, which are not checked.
    pub ignored_checks: Count,
}

/// The gateway's state. None of it outlives a run.
pub(crate) struct Gateway {
    pub options: TephraOptions,
    pub counts: Arc<TephraCounts>,
    /// The first pointer of this run.
    pub first_pointer: WritePointer,
    /// When the clock reaches that pointer, in monotonic time.
    pub starts_from: Duration,
    /// Connections whose call is tried again at the next maintenance.
    pub deferred: Vec<ConnectionId>,
    pub buffers: SpareBuffers,
    pub checks: Checks,
    pub lists: Lists,
    pub repeats: Repeats,
    pub ignored_checks: LogLimiter,
    pub prunes: LogLimiter,
}

impl Gateway {
    pub fn new(options: TephraOptions, counts: Arc<TephraCounts>) -> Gateway {
        Gateway {
            options,
            counts,
            first_pointer: WritePointer(0),
            starts_from: Duration::ZERO,
            deferred: Vec::new(),
            buffers: SpareBuffers::default(),
            checks: Checks::default(),
            lists: Lists::default(),
            repeats: Repeats::default(),
            ignored_checks: LogLimiter::default(),
            prunes: LogLimiter::default(),
        }
    }

    /// Forgets the previous run, and prepares for the one that begins.
    pub fn begin_run<S: Storage>(&mut self, group_commit: &mut GroupCommit<S>, now: Now) {
        *self = Gateway::new(self.options.clone(), self.counts.clone());
        group_commit.admit_tephra(now);
        if group_commit.is_following() {
            return;
        }
        let first_pointer = group_commit.next_pointer();
        (self.first_pointer, self.repeats) = (first_pointer, Repeats::inheriting(group_commit.published().outcomes()));
        let ahead = Duration::from_millis(first_pointer.ms_since_epoch().saturating_sub(now.wall_ms));
        if ahead > CLOCK_WAIT_MAX {
            tracing::warn!(
                "write pointers are {} s ahead of the clock, so Phoenix may not see new tables: check this machine's clock",
                ahead.as_secs()
            );
        } else if !ahead.is_zero() {
            tracing::info!(
                "Tephra's clients can start transactions in {ahead:?}, when the clock reaches the next pointer"
            );
            self.starts_from = now.monotonic + ahead;
        }
    }

    /// Forgets the checks of ended transactions, and raises or clears the alarm.
    pub fn maintain(&mut self, core: &Sequencer, counts: &Counts, now: Now) {
        self.checks.sweep(now.monotonic, |tx| core.look(tx).is_some());
        alarms::set(counts, AlarmInfo::TEPHRA_INVALID_LIST, counts.invalid.get() >= INVALID_ALARM);
    }
}
