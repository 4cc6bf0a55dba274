//! Log replication: a group of log records is committed when a majority of the members has it on disk.
//!
//! ```text
//!  prepare_2phase ──▶ written and synced here ┄┄┐
//!        │                                      ├─▶ a majority voted yes ──▶ commit_2phase ──▶ the caller publishes
//!        └──▶ every other member: vote ┄┄┄┄┄┄┄┄┄┘
//! ```
//! A member votes yes by making the group durable. No further message is needed: a group on a majority is committed
//! even if its leader then fails. Every group and message carries the Raft [`Term`] (in some public fields under the name
//! `token`), and one with a stale term has no effect.
//!
//! A sequencer writes to a [`Quorum`]. On a standalone server that is the log itself ([`Solo`]), at no extra cost. In a
//! cluster it is [`Raft`](raft::Raft) over the same log. The caller drives both: replication does not block, open
//! sockets, read a clock or start threads.
//!
//! # Commit of a group
//!
//! 1. *Prepare.* The leader seals the records with its term and the digest of the previous group, and sends the group
//!    to the members. After that the group can no longer be aborted.
//! 2. *Vote.* A member accepts the group if it has the member's sequencer ID, is intact, follows the member's last
//!    group and is not older than that one ([`Vote`]). The member replies once the group is on its disk.
//! 3. *Commit.* When a majority has replied, the leader checks that term, commit time and digest match the prepared
//!    group. Only then is the group published and acknowledged.
//!
//! A deposed leader cannot know whether its last prepared group was committed, and reports [`Outcome::Unknown`]. The
//! next leader knows.

#![forbid(unsafe_code)]

mod engine;
#[cfg(feature = "raft")]
pub mod raft;
mod solo;
mod stall;
mod two_phase;

pub use engine::Quorum;
pub use solo::Solo;
pub use stall::{Activity, STALLED_AFTER, StallDetector};
pub use two_phase::{
    AbortEffect, CommitError, Divergence, NoReason, Outcome, Prepared, QuorumCommit, QuorumMember, ReplicatedLog, Tail,
    Term, Vote,
};
