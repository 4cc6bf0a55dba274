//! The requests of workers, and the replies of servers.

use seriatim_kv::jobs::JobKey;

use super::QueueRun;
use crate::violation::CheckResult;

/// The longest wait of a take.
pub(super) const TAKE_WAIT_MS: u64 = 10_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Attempt {
    pub job: usize,
    pub receipt: JobKey,
}

#[derive(Clone)]
pub(super) enum Request {
    Take,
    Renew(Attempt),
    Fail(Attempt, String),
    Release(Attempt),
    Complete(Attempt),
    /// The worker's own transaction, which finishes the job and saves its result.
    Save(Attempt),
}

#[derive(Clone, Copy)]
pub(super) enum Reply {
    Error,
    Taken(Attempt),
    /// No job is due, or the job no longer exists.
    Nothing,
    Done,
}

pub(super) type OnReply<'b> = Box<dyn FnOnce(&mut QueueRun<'b>, Reply) -> CheckResult + 'b>;

/// A request that has no reply yet.
pub(super) struct Call<'b> {
    pub server: usize,
    pub worker: usize,
    pub request: Request,
    pub sent_ms: u64,
    pub on_reply: OnReply<'b>,
}
