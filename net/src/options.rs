//! Settings of a sequencer, whether it is embedded, a standalone server or a cluster member.

use std::sync::Arc;

use seriatim_core::{Limits, OUTCOMES_MAX_DEFAULT};
#[cfg(feature = "cluster")]
use seriatim_quorum::raft::RaftBug;
use seriatim_wal::Options as LogOptions;

use crate::monitoring::counts::Count;
use crate::testing::BatchBug;

/// How a pipeline is set up.
#[derive(Clone, Debug)]
pub struct Options {
    /// Bounds of the decided state.
    pub limits: Limits,
    /// Outcomes kept. Default 2^20.
    pub outcomes_max: usize,
    /// Transactions that may be invalid before LONG begins are refused. Default 10 million.
    pub invalid_max: u64,
    /// Maximum age of a snapshot that somebody reads through without a transaction, in ms. Default 60 s. Versions that
    /// such a reader may need are kept a second longer.
    pub snapshot_age_ms: u32,
    /// How long after its deadline a write of an invalid transaction may still reach a store, in ms. Default 300 s. Before
    /// that it is neither cleaned out of stores nor forgotten. A closed TCP connection retransmits for over 100 s.
    pub write_delay_ms: u64,
    /// How fast recorded batches are handed out to those who apply them for others, in bytes a second, each batch counted as
    /// 512 more. Default 4 MiB.
    pub replay_bytes_s: u64,
    /// A planted bug, for checks that have to find it.
    #[doc(hidden)]
    pub batch_plant: Option<BatchBug>,
    /// Settings of the log.
    pub log: LogOptions,
    /// Follow the wall clock at start however far it is ahead of the last durable time.
    pub accept_clock: bool,
    /// Take part in a cluster. Default: a single server.
    #[cfg(feature = "cluster")]
    pub cluster: Option<ClusterOptions>,
    /// When the server's certificate expires, in s since the Unix epoch, written by who reads it; 0 without one.
    pub certificate_until_s: Arc<Count>,
    /// When a server of this directory last panicked, in ms since the Unix epoch. Default 0: none is known to have.
    pub panicked_ms: u64,
    /// Called about once a second while a long log is replayed, with the commits replayed so far. Default: nothing.
    pub on_replay: fn(u64),
}

impl Default for Options {
    fn default() -> Options {
        Options {
            limits: Limits::default(),
            outcomes_max: OUTCOMES_MAX_DEFAULT,
            invalid_max: 10_000_000,
            snapshot_age_ms: 60_000,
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
        }
    }
}

/// How a server takes part in a cluster.
#[cfg(feature = "cluster")]
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterOptions {
    /// What becomes of a directory that is no member's yet. One that is stays what it is.
    pub birth: ClusterStart,
    /// Where the other members reach this one, `host:port`.
    pub peers: String,
    /// Where clients reach this one, `host:port`.
    pub clients: String,
    /// What this member shares its fate with: a name of a rack, a room, a zone. May be empty.
    pub rack: String,
    /// A decision counts only when members in two racks have it. While the other racks are away nothing is decided.
    pub two_racks: bool,
    /// A planted bug, for simulations that have to find it.
    #[doc(hidden)]
    pub plant: Option<RaftBug>,
    /// Ask a majority before each begin whether this member still leads, and rely on no clock. Takes a round trip.
    pub strict: bool,
}

/// What becomes of a directory that is no member's yet.
#[cfg(feature = "cluster")]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ClusterStart {
    /// It stays that of a single server.
    #[default]
    None,
    /// It is the first member of a new cluster, which has the state that the directory had.
    Founder,
    /// It waits to be taken into a cluster.
    Joiner,
}
