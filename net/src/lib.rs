//! Speaks: the pipeline, its event loop and the server around it.
//!
//! `pipeline.rs` spells the way of a request out in order; whoever has read it has read the program.
#![forbid(unsafe_code)]

#[cfg(feature = "admin")]
mod admin;
mod alarms;
mod append_guard;
mod batches;
mod bounds;
mod clock;
#[cfg(feature = "cluster")]
mod cluster;
mod connection;
mod counts;
mod desk;
mod embedded;
mod failure;
mod fences;
mod hot_spot;
mod io_threads;
mod large_sets;
mod memory_check;
mod network;
mod notice;
mod peers;
mod pipeline;
mod plant;
mod publication;
mod recovery;
mod rejections;
mod replay;
mod restoration;
mod saved_state;
mod server;
mod sessions;
mod slicing;
mod sockets;
mod tally;
#[cfg(feature = "tls")]
mod tls;
mod tokens;
mod upkeep;

#[cfg(feature = "admin")]
pub use admin::{Admin, AdminThread};
pub use batches::{BATCH_GRACE_MS, BatchPlant};
pub use clock::{Clock, Now, START_AHEAD_MS_MAX, STEP_MS_MAX, SystemClock, Times};
#[cfg(feature = "cluster")]
pub use cluster::{Birth, ClusterOptions, Survivor, force_new};
pub use connection::OUTPUT_BYTES_MAX;
pub use counts::{Count, Counts, Histogram, REFUSALS};
pub use embedded::statistics::EmbeddedStatistics;
pub use embedded::upkeep::StoreError;
pub use embedded::{Embedded, EmbeddedError};
pub use failure::{Failure, ReplayError, StartError};
pub use network::{ConnectionId, Network, NetworkEvent, ReadOutcome};
#[cfg(feature = "tls")]
pub use peers::PeerTls;
pub use peers::{MemberId, PeerFault, PeerOptions, PeerRefusal, PeerSecret, PeerSockets, Peers};
pub use pipeline::{Pipeline, ServerLimits, Started};
pub use plant::{Honest, Plant, Planted};
pub use publication::{WINDOW_IDLE_MS, WINDOW_MS};
pub use recovery::{Options, RecoveryReport};
pub use restoration::Until;
pub use saved_state::{SavedState, SavedStateError};
#[cfg(feature = "cluster")]
pub use server::PeerPort;
pub use server::{Server, ServerOptions, StorageKind};
#[doc(hidden)]
pub use slicing::Slicing;
pub use sockets::{Sockets, Stop};
#[cfg(feature = "tls")]
pub use tls::{Identity, IdentityError};
pub use tokens::{Gate, TokenFault, Tokens, TokensError};
