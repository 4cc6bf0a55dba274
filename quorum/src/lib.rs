//! Agrees: a group of log records counts when a majority of the members has it on disk.
//!
//! ```text
//!  prepare_2phase ──▶ written and synced here ┄┄┐
//!        │                                      ├─▶ a majority voted yes ──▶ commit_2phase ──▶ the caller publishes
//!        └──▶ every other member: vote ┄┄┄┄┄┄┄┄┄┘
//! ```
//! A member votes yes by having the group durable, and no later word is needed: a group that a majority has is committed,
//! whether its leader lives to say so or not. The *token* is the epoch in which one member leads; it is in every group and
//! every message, and an old one changes nothing.
//!
//! [`Quorum`] is what a sequencer writes to. Alone it is the log itself ([`Solo`]) and costs nothing; with others it is
//! [`Raft`](raft::Raft), over the same log. Both are driven by their caller: nothing here waits, opens a socket, looks at
//! a clock or starts a thread.
//!
//! # What a group goes through
//!
//! 1. *Prepare.* The leader seals its records under its token, with the digest of the group before, and hands it to the
//!    members. Until then it can be aborted; from then on the log decides.
//! 2. *Vote.* A member takes the group if it is of its store, whole, follows the one that it has, and is no older
//!    ([`Vote`]). It answers when the group is on its disk.
//! 3. *Commit.* When a majority has answered, the leader checks that what it is about to publish is what it prepared: token,
//!    commit time and digest. Then, and not before, anybody hears of it.
//!
//! A leader that loses its token does not know what became of a group that it had handed over. It says so
//! ([`Outcome::Unknown`]); whoever leads next can tell.

#![forbid(unsafe_code)]

mod deprecated;
mod engine;
#[cfg(feature = "raft")]
pub mod raft;
mod solo;
mod stall;
mod two_phase;

#[doc(hidden)]
pub use deprecated::*;
pub use engine::Quorum;
pub use solo::Solo;
pub use stall::{Activity, STALLED_AFTER, StallDetector};
pub use two_phase::{
    AbortEffect, CommitError, Divergence, NoReason, Outcome, Prepared, QuorumCommit, QuorumMember, ReplicatedLog, Tail,
    Term, Vote,
};
