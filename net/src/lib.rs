//! The Seriatim server and the embedded sequencer.
//!
//! [`Server`] serves clients over sockets. [`Embedded`] runs the same sequencer inside a program; it and all that makes
//! decisions durable come from `seriatim-engine`. Start reading the code in `pipeline.rs`. A request passes through these
//! modules in order, and its reply returns the same way:
//!
//! | module | job |
//! |---|---|
//! | `transport` | sockets, TLS and the buffers of a connection |
//! | `pipeline` | the event loop: decoding, admission control, backpressure, leadership |
//! | `request_handler` | decides a request, and holds its reply until the decision is durable |
//!
//! The other modules support that path:
//!
//! | modules | job |
//! |---|---|
//! | `server` | the entry point and its settings |
//! | `worker` | threads that decide beside the event loop |
//! | `peers` | connections between cluster members |
//! | `tephra` | the gateway for Apache Tephra's clients |
//! | `tokens` | authentication and roles |
//! | `admin`, `monitoring` | the HTTP admin port, and what it reports |
//! | every `injected_bugs.rs` | bugs that prove the checkers; skip them on a first reading |

#![forbid(unsafe_code)]

#[cfg(feature = "admin")]
mod admin;
#[cfg(feature = "cluster")]
mod cluster;
mod deprecated;
mod loop_clock;
mod monitoring;
mod peers;
mod pipeline;
mod request_handler;
mod server;
mod tephra;
mod tokens;
mod transport;
mod worker;

#[cfg(feature = "admin")]
pub use admin::{Admin, AdminThread};
#[doc(hidden)]
pub use deprecated::*;
#[cfg(feature = "tls")]
pub use peers::PeerTls;
pub use peers::{MemberId, PeerFault, PeerOptions, PeerRefusal, PeerSecret, PeerSockets, Peers};
pub use pipeline::{Pipeline, ServerLimits, Started};
pub use seriatim_engine::{
    BATCH_GRACE_MS, BatchBug, BugHooks, CleaningAlarms, Clock, Count, Counts, Embedded, EmbeddedError,
    EmbeddedStatistics, Failure, Histogram, InjectedBug, NoBugs, Now, Options, REFUSALS, RecoveryReport, ReplayError,
    START_AHEAD_MS_MAX, STEP_MS_MAX, SavedState, SavedStateError, StartError, StoreReportError, SystemClock, Times,
    Until, WINDOW_IDLE_MS, WINDOW_MS,
};
#[cfg(feature = "cluster")]
pub use seriatim_engine::{ClusterOptions, ClusterStart, RecoveredMember, force_new};
#[doc(hidden)]
pub use seriatim_engine::{Slicing, testing};
#[cfg(feature = "cluster")]
pub use server::PeerPort;
pub use server::{Server, ServerOptions, StorageKind};
pub use tephra::TephraOptions;
pub use tokens::{Authenticator, TokenFault, Tokens, TokensError};
pub use transport::connection::OUTPUT_BYTES_MAX;
pub use transport::network::{ConnectionId, Network, NetworkEvent, ReadOutcome};
pub use transport::sockets::{Sockets, Stop};
#[cfg(feature = "tls")]
pub use transport::tls::{Identity, IdentityError};
