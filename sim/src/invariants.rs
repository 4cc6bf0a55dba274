//! The invariants, as they appear in violation reports.

pub(crate) const DURABLE: &str = "replies report only durable state";
pub(crate) const BEGIN: &str = "a begin never waits for the disk";
pub(crate) const POINTERS: &str = "pointers never repeat or go back";
pub(crate) const ABOVE_SNAPSHOT: &str = "a pointer is above its snapshot";
pub(crate) const FIRST_COMMITTER: &str = "first committer wins";
pub(crate) const OUTCOME: &str = "a transaction has one outcome";
pub(crate) const TABLE: &str = "the server's state matches the requests and the log";
pub(crate) const LIMITS: &str = "requests within the limits are accepted";
pub(crate) const FAILED: &str = "a failed write stops the server";
pub(crate) const ACKNOWLEDGED: &str = "acknowledged commits are visible";
pub(crate) const CHAINED: &str = "a chained begin sees the commit before it";
pub(crate) const ROLLED_BACK: &str = "only its client can declare a transaction rolled back";
pub(crate) const SNAPSHOT: &str = "a snapshot is exactly the commits up to its number";
pub(crate) const READ: &str = "a read is the newest committed value of its snapshot";
pub(crate) const HISTORY: &str = "the observed history satisfies its isolation levels";
pub(crate) const VISIBILITY_BOUND: &str = "the visibility bound never passes a reader";
pub(crate) const CLEAN: &str = "no write arrives at or below the clean bound";
pub(crate) const FORGOTTEN: &str = "pruned transactions have no versions in any store";
pub(crate) const FENCE: &str = "a fence passes only after all earlier transactions have ended";
pub(crate) const LIVE: &str = "all clients finish once the faults stop";
pub(crate) const PROTOCOL: &str = "the server follows the protocol";
pub(crate) const PANIC: &str = "nothing panics";

pub(crate) const ONE_LEADER: &str = "each term has at most one leader";
pub(crate) const SAME_LOG: &str = "all members agree on one log";
pub(crate) const SAME_STATE: &str = "members at the same log index have the same state";
pub(crate) const LOST: &str = "acknowledged commits are never lost";
pub(crate) const TIMES: &str = "commit times do not go back";
pub(crate) const NUMBERS: &str = "commit numbers have no gaps";
pub(crate) const FAILS_WITH_DISK: &str = "a member fails if and only if its disk fails";
pub(crate) const NO_BUSY_LOOP: &str = "an idle member does not busy-loop";
pub(crate) const STALL_SURVIVED: &str = "the cluster serves while a quorum can write";
pub(crate) const STALL_REPORTED: &str = "a member reports a stalled disk while it is stalled";
pub(crate) const STABLE_LEADER: &str = "leadership moves only to a quicker disk";
pub(crate) const MARKED: &str = "a leader serves only after it has published its mark";
