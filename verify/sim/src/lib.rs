//! Deterministic simulation of Seriatim with fault injection.
//!
//! A world of one or more nodes runs on one thread. Each node runs the production pipeline turn by turn, on a simulated
//! disk, network and clock that fail at random. A standalone server is one node without peers. Clients use the
//! production session code to run transactions on multi-version stores and to clean those stores, whichever node leads.
//! All randomness derives from the seed, so the seed alone reproduces a failure.
//!
//! ```text
//!   queue ──▶ world ──▶ nodes (the pipeline) ──▶ durable groups ──▶ log_reader ──▶ reference ─┐
//!     ▲         │        ▲  ▲    │  │                                                         ▼
//!     │         │        │  peers┘  └── network ──▶ clients ──▶ store ─────────────────────▶ checker
//!     └─────────┴─ network                             └──────▶ recorder ──▶ `seriatim-history`
//! ```
//!
//! **A run** draws its own limits, delays, faults and workload (`knobs.rs`). Its safety phase injects faults
//! (`faults.rs`): connections break at any byte; disks stall, tear writes, fill up and fail; machines crash; processes
//! are killed or paused; clocks step; clients die. A standalone server is also corrupted and suspended for a day; a
//! cluster is partitioned and resized, and its clocks drift (`cluster.rs`). In the liveness phase the faults stop, all
//! clients must finish within a limit of virtual time, and the final state is compared with the commits.
//!
//! **Every run has three checkers.** The reference model (`reference.rs`) is a simple sequencer built on sorted maps. It
//! decodes each group independently and rejects illegal events. It gets a group when that is durable: on the disk of a
//! standalone server (`standalone.rs`), or committed by a cluster (`agreement.rs`). The online checker (`checker.rs`)
//! compares every reply, snapshot, read and bound with that model. At the end, `recorder.rs` passes the clients'
//! observations to `seriatim-history`, which does not see the log. In addition, `reply_monitor.rs` verifies that the
//! begins of a standalone server do not wait for the disk. Only queued and chained begins do, and `chain.rs` verifies
//! that a chained one sees the commit that it was sent with.
//!
//! **Hot keys** (`hot_keys.rs`). In some runs, begins wait in queues, which `queue_checker.rs` checks after each turn, and
//! transactions add to a counter, which the store folds (`store/counter.rs`, `checker/counter.rs`). In some of those,
//! begins also have priorities and reserve their keys.
//!
//! **A logged database** (`world/logged.rs`) joins one run in 32. Its `Db`s run the production core of `seriatim-kv` as tasks
//! (`tasks.rs`), on stores that lose their tails (`logged/replicated.rs`). The model has its feed (`reference/feed.rs`), and
//! `checker/logged.rs` compares reads, pages, releases and errors with that. Some of these runs restore the sequencer.
//!
//! **A job queue** (`job_queue.rs`) is a kind of run in which the production rules of queues run on a model of transactions.
//!
//! **The simulation tests itself.** It must find each bug in [`BUGS`], [`HOT_KEY_BUGS`], [`LOGGED_BUGS`] and [`JOB_BUGS`], and a long
//! campaign must reach the rare state of each [`Probe`]; otherwise the binary fails. A hash of the trace verifies determinism.
//!
//! **Frame fuzzing** is a separate kind of run that uses the same network and invariants (`frame_fuzz.rs`).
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

mod call;
mod campaign;
mod chain;
mod clock;
mod disk;
mod frame_fuzz;
mod hot_keys;
mod injected_bugs;
mod invariants;
mod job;
mod job_queue;
mod knobs;
mod log_reader;
mod logged;
mod mutex;
mod network;
mod peers;
mod probes;
mod queue;
mod queue_checker;
mod recorder;
mod reference;
mod reply_monitor;
mod run_options;
mod store;
mod trace;
mod violation;
mod workers;
mod world;

pub use campaign::{Campaign, Tally};
pub use hot_keys::{HOT_KEY_BUGS, HotKeyBug};
pub use injected_bugs::{BUGS, Bug, CLUSTER_BUGS, bugs_of_cluster};
pub use job_queue::bugs::{JOB_BUGS, JobBug};
pub use logged::bugs::{LOGGED_BUGS, LoggedBug};
pub use probes::{Probe, Probes};
pub use run_options::{Outcome, RunOptions};
pub use violation::Violation;
pub use world::run;
