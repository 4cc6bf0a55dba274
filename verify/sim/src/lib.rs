//! Deterministic simulation of Seriatim with fault injection.
//!
//! The production pipeline runs turn by turn on one thread, on a simulated disk, network and clock that fail at random.
//! Clients use the production session code to run transactions on multi-version stores and to clean those stores. All
//! randomness derives from the seed, so the seed alone reproduces a failure.
//!
//! ```text
//!   queue ──▶ world ──▶ server (the pipeline) ──▶ disk ──▶ log_reader ──▶ reference ─┐
//!     ▲         │            ▲       │                                               ▼
//!     └─────────┴── network ─┘       └── network ──▶ clients ──▶ store ───────────▶ checker
//!                                                       └──────▶ recorder ──▶ `seriatim-history`
//! ```
//!
//! **A run** draws its own limits, delays, faults and workload (`knobs.rs`). Its safety phase injects faults
//! (`faults.rs`): connections break at any byte; the disk stalls, tears writes, fills up, fails and is corrupted;
//! machines crash; processes are killed or suspended for a day; clocks step; clients die. In the liveness phase the
//! faults stop, all clients must finish within a limit of virtual time, and the final state is compared with the
//! commits.
//!
//! **There are three checkers.** The reference model (`reference.rs`) is a simple sequencer built on sorted maps. It
//! decodes each log write independently as it becomes durable and rejects illegal events. The online checker
//! (`checker.rs`) compares every reply, snapshot, read and bound with that model. At the end, `recorder.rs` passes the
//! clients' observations to `seriatim-history`, which does not see the log. In addition, `reply_monitor.rs` verifies on
//! every connection that begins do not wait for the disk. Only queued and chained begins do, and `chain.rs` verifies that a chained one sees
//! the commit that it was sent with.
//!
//! **Hot keys** (`hot_keys.rs`). In some runs, begins wait in queues, which `queue_checker.rs` checks after each turn, and
//! transactions add to a counter, which the store folds (`store/counter.rs`, `checker/counter.rs`).
//!
//! **The simulation tests itself.** It must find each bug in [`BUGS`] and [`HOT_KEY_BUGS`], and a long campaign must reach the rare state
//! of each [`Probe`]; otherwise the binary fails. A hash of the trace verifies determinism.
//!
//! **Frame fuzzing** is a separate kind of run that uses the same network and invariants (`frame_fuzz.rs`).
//!
//! **Clusters** have their own kind of run, with their own faults and checker (`cluster.rs`).
//!
//! Add a fault to `faults.rs`, a workload to `job.rs` and `worker.rs`, and an invariant to `invariants.rs` and the
//! checker. Give each a knob, a probe, and an injected bug that only it exposes.
//!
//! # Example
//!
//! ```
//! let outcome = seriatim_sim::run(7, &seriatim_sim::RunOptions { events: 300, ..Default::default() });
//! assert_eq!(outcome.violation, None);
//! ```
#![forbid(unsafe_code)]

mod campaign;
mod chain;
mod checker;
mod client;
mod client_network;
mod clock;
mod cluster;
mod deprecated;
mod disk;
mod faults;
mod frame_fuzz;
mod hot_keys;
mod injected_bugs;
mod invariants;
mod job;
mod knobs;
mod log_reader;
mod network;
mod probes;
mod queue;
mod queue_checker;
mod recorder;
mod reference;
mod reply_monitor;
mod server;
mod store;
mod trace;
mod violation;
mod worker;
mod workers;
mod world;

pub use campaign::{Campaign, Tally};
#[doc(hidden)]
pub use deprecated::*;
pub use hot_keys::{HOT_KEY_BUGS, HotKeyBug};
pub use injected_bugs::{BUGS, Bug, CLUSTER_BUGS, bugs_of_cluster};
pub use probes::{Probe, Probes};
pub use violation::Violation;
pub use world::{Outcome, RunOptions, run};
