//! The Seriatim server and the embedded sequencer.
//!
//! [`Server`] serves clients over sockets. [`Embedded`] runs the same sequencer inside a program; it and all that makes
//! decisions durable come from `seriatim-engine`. Start reading the code in `pipeline.rs`. A request passes through these
//! modules in order, and its reply returns the same way:
//!
//! | module | job |
//! |---|---|
//! | `transport` | sockets, TLS, tokens and the buffers of a connection |
//! | `pipeline` | the event loop: decoding, admission control, backpressure. It alone calls the features below |
//! | `request_handler` | decides a request, and holds its reply until the decision is durable |
//!
//! The other modules support that path:
//!
//! | modules | job |
//! |---|---|
//! | `server`, `loop_clock` | the entry point and its settings; the event loop's time |
//! | `fair_queue` | the order in which connections are read, and in which their begins get credit |
//! | `worker` | threads that decide beside the event loop |
//! | `cluster` | leadership, membership changes and the connections between members |
//! | `port` | the same connections, admission and backpressure for the table server, and the sequencer's protocol on its port |
//! | `tephra` | the gateway for Apache Tephra's clients |
//! | `admin`, `monitoring` | the HTTP admin port, and what it reports |
//! | every `injected_bugs.rs` | bugs that prove the checkers; skip them on a first reading |

#![forbid(unsafe_code)]

#[cfg(feature = "admin")]
mod admin;
mod cluster;
mod fair_queue;
mod loop_clock;
mod monitoring;
mod mutex;
mod pipeline;
#[doc(hidden)]
pub mod port;
mod request_handler;
mod server;
mod tephra;
mod transport;
mod worker;

#[cfg(feature = "admin")]
#[doc(hidden)]
pub use admin::tables as table_admin;
#[cfg(feature = "admin")]
pub use admin::{Admin, AdminThread};
#[cfg(feature = "tls")]
pub use cluster::peers::PeerTls;
pub use cluster::peers::{MemberId, PeerFault, PeerOptions, PeerRefusal, PeerSecret, PeerSockets, Peers};
#[doc(hidden)]
pub use monitoring::process::ProcessAlarms;
#[doc(hidden)]
pub use pipeline::waiting::{Wait, Waiting};
pub use pipeline::{Pipeline, ServerLimits, Started};
pub use seriatim_engine::{
    BATCH_GRACE_MS, BatchBug, BugHooks, CleaningAlarms, Clock, Count, Counts, Embedded, EmbeddedError,
    EmbeddedStatistics, Failure, FeedSettings, Histogram, HistorySettings, InjectedBug, NoBugs, Now, Options, REFUSALS,
    RecoveryReport, ReplayError, START_AHEAD_MS_MAX, STEP_MS_MAX, SavedState, SavedStateError, StartError,
    StoreReportError, SystemClock, Times, Until, WINDOW_IDLE_MS, WINDOW_MS,
};
#[cfg(feature = "cluster")]
pub use seriatim_engine::{ClusterOptions, ClusterStart, RecoveredMember, force_new};
pub use seriatim_engine::{LogEnd, accept_loss};
#[doc(hidden)]
pub use seriatim_engine::{Slicing, machine, testing};
#[cfg(feature = "cluster")]
pub use server::PeerPort;
pub use server::{Server, ServerOptions, StorageKind, TrustedPorts};
pub use tephra::TephraOptions;
pub use transport::connection::OUTPUT_BYTES_MAX;
pub use transport::network::{ConnectionId, Network, NetworkEvent, ReadOutcome};
pub use transport::rights::{Grant, NamePattern, Right, Rights, RightsError};
pub use transport::sockets::{Sockets, Stop};
#[cfg(feature = "tls")]
pub use transport::tls::{Identity, IdentityError};
pub use transport::tokens::{Authenticator, LineError, TokenFault, Tokens, TokensError};
