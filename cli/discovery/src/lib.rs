//! Announces a server to Tephra clients in ZooKeeper, and keeps other transaction servers away from those clients.
//!
//! ZooKeeper does not choose the leader, and the server keeps serving without it. An [`Announcer`] maintains these nodes:
//!
//! | node | lifetime | purpose |
//! |---|---|---|
//! | `/discoverable/<service>/<sequencer ID>-<number>` | ephemeral, on the leader | the address that clients connect to |
//! | `/tx.service/leader/<sequencer ID as UUID>-<number>` | ephemeral, on every member | keeps Tephra servers followers |
//! | `/tx.service/leader/<sequencer ID as UUID>--000000001` | persistent, while a Tephra server waits | does so across restarts |
//!
//! ```no_run
//! use seriatim_discovery::{Announcer, Settings};
//!
//! let settings = Settings {
//!     quorum: "zk1.example:2181,zk2.example:2181".into(),
//!     service: "transaction".into(),
//!     host: "tx1.example".into(),
//!     port: 15165,
//!     sequencer: "0123456789abcdef0123456789abcdef".into(),
//! };
//! let announcer = Announcer::start(settings, || true)?;
//! // Serve, and then withdraw the address.
//! drop(announcer);
//! # Ok::<(), seriatim_discovery::Error>(())
//! ```

#![forbid(unsafe_code)]

mod announcer;
mod election;
mod ensemble;
mod error;
mod registry;
mod report;
mod session;
mod settings;
mod worker;

pub use announcer::Announcer;
pub use error::{Error, Rival};
pub use settings::Settings;
