//! Tells a commit that is repeated after a lost reply from one that a program sends twice.
//!
//! Tephra's client discards a connection that fails, and repeats the call on another. If it is told then that its committed
//! transaction is not in progress, it deletes committed data. A second commit on the same connection follows a reply that
//! arrived, and Tephra's contract makes it an error.

use std::collections::VecDeque;

use rustc_hash::FxHashMap;
use seriatim_core::{Outcomes, Status, WritePointer};

use crate::transport::network::ConnectionId;

/// Commits remembered for each connection. A second commit of an older transaction succeeds, which harms nothing.
const RECENT_MAX: usize = 16;
/// Closed connections whose last commit is remembered.
const CLOSED_MAX: usize = 16_384;

#[derive(Default)]
pub(crate) struct Repeats {
    open: FxHashMap<ConnectionId, Commits>,
    /// The last successful commit of each closed connection, oldest first.
    closed: VecDeque<WritePointer>,
    /// The outcomes at the start of this run. The connections that may have lost them are not known.
    inherited: Option<Outcomes>,
}

#[derive(Default)]
struct Commits {
    /// The transactions whose commit was answered, oldest first.
    answered: VecDeque<WritePointer>,
    /// The last one that this connection committed. Its reply may be lost.
    committed: Option<WritePointer>,
}

impl Repeats {
    pub fn inheriting(outcomes: &Outcomes) -> Repeats {
        Repeats { inherited: Some(outcomes.clone()), ..Repeats::default() }
    }

    /// Notes a commit that is being answered. Returns true if this connection has had an answer for it before.
    pub fn note(&mut self, connection: ConnectionId, tx: WritePointer, has_committed: bool) -> bool {
        let commits = self.open.entry(connection).or_default();
        if has_committed {
            commits.committed = Some(tx);
        } else if commits.answered.contains(&tx) {
            return true;
        }
        if commits.answered.len() == RECENT_MAX {
            commits.answered.pop_front();
        }
        commits.answered.push_back(tx);
        false
    }

    /// Whether this transaction committed, and the reply may have been lost. A busy sequencer forgets an outcome sooner than
    /// a client times out.
    pub fn has_committed(&self, tx: WritePointer) -> bool {
        self.closed.contains(&tx)
            || self.open.values().any(|commits| commits.committed == Some(tx))
            || matches!(self.inherited.as_ref().and_then(|outcomes| outcomes.get(tx)), Some(Status::Committed(_)))
    }

    pub fn close(&mut self, connection: ConnectionId) {
        self.closed.extend(self.open.remove(&connection).and_then(|commits| commits.committed));
        if self.closed.len() > CLOSED_MAX {
            self.closed.pop_front();
        }
    }
}
