//! Makes a sequencer's decisions durable. [`Embedded`] runs a sequencer inside a program, and `seriatim-net` serves one.
//!
//! | modules | job |
//! |---|---|
//! | `group_commit` | writes decisions to the log in groups, then publishes them. Start reading here |
//! | `decide` | the answer to each decision, and the ticket that it waits for |
//! | `embedded`, `options` | the embedded sequencer; the settings of every sequencer |
//! | `recovery`, `run` | rebuild the state from the log, and begin a run |
//! | `append_guard`, `replay` | check records before they are written, and apply them afterwards |
//! | `history` | the entries of feeds on disk, for follows that start before the tail |
//! | `queues` | begins that wait for the transaction before them on a hot key |
//! | `monitoring`, `logs` | counters, alarms and log lines |
//! | `clock`, `failure`, `random`, `slicing`, `transaction_info` | time, errors and small shared definitions |
//! | `testing`, every `injected_bugs.rs` | bugs that prove the checkers; skip them on a first reading |

#![forbid(unsafe_code)]

#[macro_use]
mod logs;

mod append_guard;
mod clock;
mod decide;
mod embedded;
mod failure;
mod group_commit;
mod history;
#[doc(hidden)]
pub mod machine;
mod monitoring;
mod options;
mod queues;
mod random;
mod recovery;
mod replay;
mod round_board;
mod run;
mod slicing;
mod sync;
#[doc(hidden)]
pub mod testing;
mod transaction_info;

pub use clock::{Clock, Now, PAUSE_MS_MAX, START_AHEAD_MS_MAX, STEP_MS_MAX, SystemClock, Times};
pub use embedded::admin::StoreReportError;
pub use embedded::statistics::EmbeddedStatistics;
pub use embedded::{Embedded, EmbeddedError};
pub use failure::{Failure, ReplayError, StartError};
pub use group_commit::batches::BATCH_GRACE_MS;
pub use history::HistorySettings;
pub use monitoring::cleaning::CleaningAlarms;
pub use monitoring::counts::{Count, Counts, Histogram, REFUSALS};
#[cfg(feature = "cluster")]
pub use options::{ClusterOptions, ClusterStart};
pub use options::{FeedSettings, Options};
pub use recovery::RecoveryReport;
pub use recovery::loss::{LogEnd, accept_loss};
#[cfg(feature = "cluster")]
pub use recovery::member::{RecoveredMember, force_new};
pub use recovery::restoration::Until;
pub use recovery::saved_state::{SavedState, SavedStateError};
pub use run::{WINDOW_IDLE_MS, WINDOW_MS};
#[doc(hidden)]
pub use seriatim_wal::is_undeclared_copy;
#[doc(hidden)]
pub use slicing::Slicing;
pub use testing::{BatchBug, BugHooks, InjectedBug, NoBugs};

/// All that the server uses beyond the public types. It changes with the server, so programs must not use it.
#[doc(hidden)]
pub mod driver {
    pub use crate::append_guard::SHADOW_REPLAY;
    pub use crate::clock::Anchor;
    pub use crate::embedded::lending::EmbeddedLog;
    pub use crate::group_commit::GroupCommit;
    pub use crate::group_commit::batches::{BatchAnswer, name};
    pub use crate::group_commit::feeds::{AbsentReplicas, FeedAnswer, FeedStatus};
    pub use crate::group_commit::fences::FenceId;
    pub use crate::history::HistoryRead;
    pub use crate::monitoring::alarms;
    pub use crate::monitoring::alarms::StallAlarm;
    pub use crate::monitoring::cleaning::{CleaningReport, SharedCleaning};
    pub use crate::monitoring::feeds::{Cause, FeedReport, SharedFeedReport};
    pub use crate::monitoring::large_sets::LargeSets;
    pub use crate::monitoring::log_limiter::LogLimiter;
    pub use crate::monitoring::monitor::{Monitor, SequencerReports};
    pub use crate::monitoring::syncs::{SlowCommits, SyncMonitor};
    pub use crate::queues::{Entrant, Exit, LEASE_MAX, QueueCounts, Queues};
    pub use crate::random::random;
    pub use crate::recovery::injected_bugs::recover_with_bugs;
    pub use crate::recovery::memory_check::check_tables;
    pub use crate::recovery::{Ready, memory_check, recover};
    pub use crate::round_board::RoundBoard;
    pub use crate::run::StartMark;
    pub use crate::testing::{BugFlags, Bugs, Injector};
    pub use crate::transaction_info::describe_open;
    pub use seriatim_core::FeedCounts;

    /// Answers, and the tickets that they wait for.
    pub mod decide {
        pub use crate::decide::*;
    }
}
