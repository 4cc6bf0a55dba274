//! The Seriatim server and the embedded sequencer.
//!
//! [`Server`] serves clients over sockets; [`Embedded`] runs the same sequencer inside a program. Start reading the code
//! in `pipeline.rs`. A request passes through these modules in order, and its reply returns the same way:
//!
//! | module | job |
//! |---|---|
//! | `transport` | sockets, TLS and the buffers of a connection |
//! | `pipeline` | the event loop: decoding, admission control, backpressure, leadership |
//! | `request_handler` | decides a request, and holds its reply until the decision is durable |
//! | `group_commit` | writes decisions to the log in groups, then publishes them |
//!
//! The other modules support that path:
//!
//! | modules | job |
//! |---|---|
//! | `server`, `embedded`, `options` | the two entry points and their settings |
//! | `recovery`, `run` | rebuild the state from the log, and begin a run |
//! | `append_guard`, `replay` | check records before they are written, and apply them afterwards |
//! | `peers` | connections between cluster members |
//! | `queues` | begins that wait for the transaction before them on a hot key |
//! | `tephra` | the gateway for Apache Tephra's clients |
//! | `tokens` | authentication and roles |
//! | `admin`, `monitoring` | the HTTP admin port, metrics and alarms |
//! | `clock`, `failure`, `slicing`, `transaction_info` | time, errors and small shared definitions |
//! | `testing`, every `injected_bugs.rs` | bugs that prove the checkers; skip them on a first reading |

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
mod queues;
mod recovery;
mod replay;
mod request_handler;
mod run;
mod server;
mod slicing;
mod tephra;
#[doc(hidden)]
pub mod testing;
mod tokens;
mod transaction_info;
mod transport;
mod worker;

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
pub use monitoring::cleaning::CleaningAlarms;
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
pub use tephra::TephraOptions;
pub use testing::{BatchBug, BugHooks, InjectedBug, NoBugs};
pub use tokens::{Authenticator, TokenFault, Tokens, TokensError};
pub use transport::connection::OUTPUT_BYTES_MAX;
pub use transport::network::{ConnectionId, Network, NetworkEvent, ReadOutcome};
pub use transport::sockets::{Sockets, Stop};
#[cfg(feature = "tls")]
pub use transport::tls::{Identity, IdentityError};
