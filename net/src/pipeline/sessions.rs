//! Sessions and their grace period. If a session does not reconnect in time, its open transactions are ended.

use rustc_hash::{FxHashMap, FxHashSet};
use seriatim_core::{Published, SequencerTime, WritePointer};

use crate::request_handler::Step;

/// The shortest grace period at the start of a run. A machine that fails closes no connection, and the client of a lasting session
/// may need 6 s to give that machine up. The period cannot be much longer either: the callers of a crashed table server get their
/// outcomes only after the election and this period, and their default deadline is 10 s.
const FIRST_GRACE_MIN_MS: u64 = 7_000;

#[derive(Default)]
pub(crate) struct Sessions {
    live: FxHashMap<u64, Live>,
    /// Sessions without a connection, and when their transactions end.
    left: FxHashMap<u64, SequencerTime>,
    /// Expired sessions whose transactions are being searched for, and the position of the search.
    gone: FxHashSet<u64>,
    searched_to: WritePointer,
    has_more: bool,
}

/// A session with connections.
#[derive(Default)]
struct Live {
    connections: u32,
    /// It has begun transactions, so its expiry needs a search.
    has_begun: bool,
}

impl Sessions {
    /// The sessions at the start of a run: those with open transactions, which expire unless they reconnect.
    pub(crate) fn of_earlier_runs(published: &Published, now: SequencerTime, grace_ms: u64) -> Sessions {
        let until = now.plus_ms(grace_ms.max(FIRST_GRACE_MIN_MS));
        let sessions = published.owners().into_iter().map(|(block, _)| block.session).filter(|session| *session != 0);
        let left = sessions.map(|session| (session, until)).collect();
        Sessions { left, ..Sessions::default() }
    }

    /// Adds a connection to a session. 0 requests a new session with an unguessable ID, because any client that
    /// presents the ID owns the session's transactions.
    pub(crate) fn join(&mut self, session: u64, random: impl FnOnce() -> u64) -> u64 {
        // Never 0, which means no owner.
        let session = if session == 0 { random() | 1 << 63 } else { session };
        let live = self.live.entry(session).or_default();
        live.connections += 1;
        live.has_begun |= self.left.remove(&session).is_some() | self.gone.remove(&session);
        session
    }

    /// Removes a connection from a session. If that was its last connection, the session expires at `until`. Returns true if the
    /// session has ended at once, because it has never begun a transaction.
    pub(crate) fn leave(&mut self, session: u64, has_begun: bool, until: SequencerTime) -> bool {
        let Some(live) = self.live.get_mut(&session) else { return false };
        live.connections -= 1;
        live.has_begun |= has_begun;
        if live.connections > 0 {
            return false;
        }
        let has_begun = live.has_begun;
        if has_begun {
            self.left.insert(session, until);
        }
        self.live.remove(&session);
        !has_begun
    }

    /// Starts one search for the transactions of all sessions whose grace is over, unless a search is under way.
    pub(crate) fn start_search(&mut self, now: SequencerTime) {
        if self.gone.is_empty() {
            self.gone.extend(self.left.extract_if(|_, until| *until <= now).map(|(session, _)| session));
            self.searched_to = WritePointer(0);
        }
    }

    /// Takes the search one page further. `end` gets the last transaction that was visited, and the sessions that are gone.
    /// Returns those sessions once they have no transactions left.
    pub(crate) fn search(&mut self, end: impl FnOnce(&mut WritePointer, &FxHashSet<u64>) -> Step) -> Vec<u64> {
        if self.gone.is_empty() {
            self.has_more = false;
            return Vec::new();
        }
        let step = end(&mut self.searched_to, &self.gone);
        self.has_more = step == Step::More;
        if step == Step::Done { self.gone.drain().collect() } else { Vec::new() }
    }

    /// Whether a session without a connection may still have open transactions.
    pub(crate) fn has_departed(&self) -> bool {
        !self.left.is_empty() || !self.gone.is_empty()
    }

    /// Whether the search continues in the next turn.
    pub(crate) fn has_more(&self) -> bool {
        self.has_more
    }
}
