//! Speaks: the pipeline, its event loop and the server around it.
//!
//! `pipeline.rs` spells the way of a request out in order; whoever has read it has read the program.
#![forbid(unsafe_code)]

#[cfg(feature = "admin")]
mod admin;
mod append_guard;
mod clock;
mod deprecated;
mod embedded;
mod failure;
mod group_commit;
mod monitoring;
mod options;
mod peers;
mod pipeline;
mod recovery;
mod replay;
mod request_handler;
mod run;
mod server;
mod slicing;
#[doc(hidden)]
pub mod testing;
mod tokens;
mod transaction_info;
mod transport;

#[cfg(feature = "admin")]
pub use admin::{Admin, AdminThread};
pub use clock::{Clock, Now, START_AHEAD_MS_MAX, STEP_MS_MAX, SystemClock, Times};
#[doc(hidden)]
pub use deprecated::*;
pub use embedded::admin::StoreReportError;
pub use embedded::statistics::EmbeddedStatistics;
pub use embedded::{Embedded, EmbeddedError};
pub use failure::{Failure, ReplayError, StartError};
pub use group_commit::batches::BATCH_GRACE_MS;
pub use monitoring::counts::{Count, Counts, Histogram, REFUSALS};
pub use options::Options;
#[cfg(feature = "cluster")]
pub use options::{ClusterOptions, ClusterStart};
#[cfg(feature = "tls")]
pub use peers::PeerTls;
pub use peers::{MemberId, PeerFault, PeerOptions, PeerRefusal, PeerSecret, PeerSockets, Peers};
pub use pipeline::{Pipeline, ServerLimits, Started};
pub use recovery::RecoveryReport;
#[cfg(feature = "cluster")]
pub use recovery::member::{RecoveredMember, force_new};
pub use recovery::restoration::Until;
pub use recovery::saved_state::{SavedState, SavedStateError};
pub use run::{WINDOW_IDLE_MS, WINDOW_MS};
#[cfg(feature = "cluster")]
pub use server::PeerPort;
pub use server::{Server, ServerOptions, StorageKind};
#[doc(hidden)]
pub use slicing::Slicing;
pub use testing::{BatchBug, BugHooks, InjectedBug, NoBugs};
pub use tokens::{Authenticator, TokenFault, Tokens, TokensError};
pub use transport::connection::OUTPUT_BYTES_MAX;
pub use transport::network::{ConnectionId, Network, NetworkEvent, ReadOutcome};
pub use transport::sockets::{Sockets, Stop};
#[cfg(feature = "tls")]
pub use transport::tls::{Identity, IdentityError};
