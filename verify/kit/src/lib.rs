//! Launchers of servers and stores, a proxy that injects network faults, a scripted server, and polling, for tests and
//! checks.
#![forbid(unsafe_code)]

mod certificates;
mod mutex;
mod object_store;
mod port;
pub mod postgres;
mod process;
mod proxy;
mod redis;
mod redis_group;
mod replicated;
mod scripted_server;
mod sequencer;
mod server;
mod supervised;
mod wait;

pub use certificates::Certificates;
pub use object_store::ObjectStore;
pub use port::Port;
pub use process::{Process, StartError, installed, open_log, resident_bytes};
pub use proxy::{Fault, Link, Proxy, Unit, Way, connect, frames};
pub use redis::Redis;
pub use redis_group::{GroupPlan, RedisGroup};
pub use replicated::Replicated;
pub use rustix::process::Signal;
pub use scripted_server::{ALWAYS, Call, FeedCall, Greeting, ScriptedServer, Verdict};
pub use sequencer::TestSequencer;
pub use server::{Ports, serve};
pub use supervised::{Script, Supervised};
pub use wait::{TIMEOUT, poll, until, wait_for_reclamation, wait_until};
