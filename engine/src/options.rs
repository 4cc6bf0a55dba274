//! Settings of a sequencer, whether it is embedded, a standalone server or a cluster member.

use std::sync::Arc;

use seriatim_core::feed::{HolderLimits, TAIL_BYTES_MAX};
use seriatim_core::{Limits, LimitsError, OUTCOMES_MAX_DEFAULT};
#[cfg(feature = "cluster")]
use seriatim_quorum::raft::RaftBug;
use seriatim_wal::Options as LogOptions;

use crate::history::HistorySettings;
use crate::monitoring::counts::{Count, Counts};
use crate::testing::BatchBug;

/// The default of [`Options::snapshot_age_ms`].
pub(crate) const SNAPSHOT_AGE_MS_DEFAULT: u32 = 60_000;

/// Settings of a sequencer.
#[derive(Clone, Debug)]
pub struct Options {
    /// Limits of the decided state.
    pub limits: Limits,
    /// Outcomes kept. Default 2^20.
    pub outcomes_max: usize,
    /// Transactions that may be invalid before LONG begins are refused. Default 10 million.
    pub invalid_max: u64,
    /// Maximum age of a snapshot that is read without a transaction, in ms. Default 60 s. Versions that such a reader
    /// may need are kept one second longer. With the default, the stores of databases may overwrite them sooner:
    /// see [`FeedSettings::short_age_ms`].
    pub snapshot_age_ms: u32,
    /// How long after its deadline a write of an invalid transaction may still reach a store, in ms. Default 300 s. Before
    /// that it is neither cleaned out of stores nor forgotten. A closed TCP connection retransmits for over 100 s.
    pub write_delay_ms: u64,
    /// Rate at which atomic batches are leased to appliers, in bytes per second. Each batch counts 512 bytes extra.
    /// Default 4 MiB.
    pub replay_bytes_s: u64,
    /// An injected bug, for testing the checkers.
    #[doc(hidden)]
    pub batch_plant: Option<BatchBug>,
    /// Settings of the log.
    pub log: LogOptions,
    /// Follow the wall clock at start however far it is ahead of the last durable time. Without it, time goes on from the
    /// log if the lead is more than 300 days.
    pub accept_clock: bool,
    /// Cluster settings. Default: a standalone server.
    #[cfg(feature = "cluster")]
    pub cluster: Option<ClusterOptions>,
    /// Expiry of the server's certificate in seconds since the Unix epoch, set when it is loaded; 0 without one.
    pub certificate_until_s: Arc<Count>,
    /// When a server last panicked on this directory, in ms since the Unix epoch. Default 0: no known panic.
    pub panicked_ms: u64,
    /// Called about once a second while a long log is replayed, with the commits replayed so far. Default: nothing.
    pub on_replay: fn(u64),
    /// Leave the history of feeds as it is found: begin none, write and expire nothing, and drop no holder for its
    /// limits. The sequencer then saves no image either, so this is only for short runs of a standalone sequencer that
    /// commit little. It is meant for the operator's commands, and is not a stable API. Default false.
    #[doc(hidden)]
    pub read_only_history: bool,
    /// Have [`Embedded::open`](crate::Embedded::open) keep unsynced writes in the process, so that a kill loses what a
    /// power cut would. It is meant for crash tests, and is not a stable API. Default false.
    #[doc(hidden)]
    pub lossy_log: bool,
    /// Let a registered store stand for all writers, so that nothing is held. It is meant for the simulator, whose model has no
    /// holds, and is not a stable API. Default false.
    #[doc(hidden)]
    pub trusts_all_writers: bool,
    /// Log the mark of each run, by which readers of a feed notice that the directory has gone back. Only the process that
    /// owns the sequencer can rely on its list of runs. Not a stable API. Default false.
    #[doc(hidden)]
    pub marks_runs: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            limits: Limits::default(),
            outcomes_max: OUTCOMES_MAX_DEFAULT,
            invalid_max: 10_000_000,
            snapshot_age_ms: SNAPSHOT_AGE_MS_DEFAULT,
            write_delay_ms: 300_000,
            replay_bytes_s: 4 << 20,
            batch_plant: None,
            log: LogOptions::default(),
            accept_clock: false,
            #[cfg(feature = "cluster")]
            cluster: None,
            certificate_until_s: Arc::default(),
            panicked_ms: 0,
            on_replay: |_| (),
            read_only_history: false,
            lossy_log: false,
            trusts_all_writers: false,
            marks_runs: false,
        }
    }
}

impl Options {
    /// The metrics of a sequencer that starts with these options.
    #[doc(hidden)]
    pub fn new_counts(&self) -> Counts {
        let counts = Counts { certificate_until_s: self.certificate_until_s.clone(), ..Counts::default() };
        counts.panicked_ms.set(self.panicked_ms);
        counts
    }
}

/// Limits of feeds. Neither the size of the tail nor that of a consumer may exceed [`TAIL_BYTES_MAX`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct FeedSettings {
    /// The size that the stores of a feed may hold, with staged pieces. Beyond it, commits with writes are refused. Default 256 MiB.
    pub tail_bytes_max: u64,
    /// If this exceeds the tail's size, one entry may have this size all the same. So a tail that has shrunk to fit a small
    /// machine does not limit transactions. Not a stable API.
    #[doc(hidden)]
    pub entry_bytes_max: u64,
    /// The default limits of a consumer, which are also the greatest. Default [`HolderLimits::NONE`]: a consumer may lag for as
    /// long as the history lasts, or without a history by 1 h and 64 MiB.
    pub consumer: HolderLimits,
    /// The history on disk. These settings are stored, and hold for later runs that set none.
    pub history: HistorySettings,
    /// Lowers the size of the history to fit a small volume. A history that is larger already keeps the limit that it
    /// had, so that a new default deletes no entries. Not a stable API.
    #[doc(hidden)]
    pub fitted_history_bytes: u64,
    /// For how long the stores of feeds keep an overwritten value that no open transaction needs, in ms. The snapshot
    /// age is the upper limit. Default `None`: 1 s if [`Options::snapshot_age_ms`] has its default, and otherwise the
    /// snapshot age.
    pub short_age_ms: Option<u32>,
}

impl FeedSettings {
    pub(crate) fn check(&self) -> Result<(), LimitsError> {
        let (min, max) = (1, TAIL_BYTES_MAX);
        let sizes =
            [("tail_bytes_max", self.tail_bytes_max), ("consumer.bytes", self.consumer.without_history().bytes)];
        let outside = sizes.into_iter().find(|(_, value)| !(min..=max).contains(value));
        outside.map_or(Ok(()), |(name, value)| Err(LimitsError::OutOfRange { name, value, min, max }))
    }
}

impl Default for FeedSettings {
    fn default() -> FeedSettings {
        FeedSettings {
            tail_bytes_max: 256 << 20,
            entry_bytes_max: 0,
            consumer: HolderLimits::NONE,
            history: HistorySettings::default(),
            fitted_history_bytes: u64::MAX,
            short_age_ms: None,
        }
    }
}

/// Settings of a cluster member.
#[cfg(feature = "cluster")]
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterOptions {
    /// How to initialise a data directory that belongs to no cluster. Has no effect on a member's directory.
    pub birth: ClusterStart,
    /// Where the other members reach this one, `host:port`.
    pub peers: String,
    /// Where clients reach this one, `host:port`.
    pub clients: String,
    /// Failure domain of this member, such as a rack or zone. May be empty.
    pub rack: String,
    /// Commit a group only when members in two racks have it. Nothing commits while only one rack is reachable.
    pub two_racks: bool,
    /// An injected bug, for testing the simulation's checkers.
    #[doc(hidden)]
    pub plant: Option<RaftBug>,
    /// As leader, answer begins and queries on a lease instead of asking a majority. That saves a round trip, but a leader whose
    /// clock stands still, as in a paused virtual machine, then hands out snapshots that lack acknowledged commits.
    pub leader_lease: bool,
}

/// How to initialise a data directory that belongs to no cluster.
#[cfg(feature = "cluster")]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ClusterStart {
    /// Remain a standalone server.
    #[default]
    None,
    /// Become the first member of a new cluster, which inherits the directory's state.
    Founder,
    /// Wait to be added to an existing cluster.
    Joiner,
}
