//! Builds the history row of each transaction inside a client process, as the transaction proceeds, and reports it.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::thread::{self, ThreadId};

use seriatim_core::{CommitError, CommitNumber, Status, WritePointer};
use seriatim_history::{Interval, Outcome, Row};
use seriatim_kv::{Begun, CommitFailure};

use super::messages::Message;
use super::record;
use crate::harness::threads::lock;

/// Begins that are remembered until their transaction moves.
const BEGUN_MAX: usize = 256;

/// The row of the current transaction. A client runs one at a time. Those that the database makes by itself, on any thread,
/// never move, and are not recorded.
pub struct HistoryRecorder {
    /// The client's number. Without it nothing is recorded.
    session: Option<u64>,
    begun: Mutex<VecDeque<Row>>,
    row: Mutex<Option<Row>>,
    unseen: Mutex<Option<UnseenCall>>,
}

/// A call that runs its transactions itself, so that its caller never sees their write pointers.
struct UnseenCall {
    thread: ThreadId,
    /// What each of these transactions does.
    row: Row,
}

impl HistoryRecorder {
    pub fn new(session: Option<u64>) -> HistoryRecorder {
        HistoryRecorder { session, begun: Mutex::default(), row: Mutex::new(None), unseen: Mutex::new(None) }
    }

    /// Starts a row. `sent` is the time of the begin request.
    pub fn began(&self, sent: u64, begun: &Begun) {
        let (session, begin, snapshot) = (self.session, record::since(sent), Some(record::point(&begun.snapshot)));
        let mut rows = lock(&self.begun);
        rows.truncate(BEGUN_MAX);
        if session.is_some() {
            rows.push_front(Row { tx: Some(begun.tx.0), session, begin, snapshot, ..Row::default() });
        }
    }

    /// Adds and reports the transaction's reads and intended writes.
    pub fn moves(&self, tx: WritePointer, touched: impl FnOnce() -> Row) {
        if let Some(begun) = lock(&self.begun).iter().find(|row| row.tx == Some(tx.0)) {
            let Row { tx, session, begin, snapshot, .. } = *begun;
            let row = Row { tx, session, begin, snapshot, ..touched() };
            Message::Opened(Box::new(row.clone())).send();
            *lock(&self.row) = Some(row);
        }
    }

    /// Makes a call that takes no closure, such as the drop of a table. Each commit that this thread requests meanwhile
    /// is recorded as `row`, up to the first commit that succeeds.
    pub fn records_commits_as<T>(&self, row: Row, call: impl FnOnce() -> T) -> T {
        *lock(&self.unseen) = Some(UnseenCall { thread: thread::current().id(), row });
        let result = call();
        *lock(&self.unseen) = None;
        result
    }

    /// Notes that this thread is about to request a commit.
    pub fn commits(&self, tx: WritePointer) {
        let is_reported = lock(&self.row).as_ref().is_some_and(|row| row.tx == Some(tx.0));
        if let Some(call) = lock(&self.unseen).as_ref().filter(|call| call.thread == thread::current().id())
            && !is_reported
        {
            self.moves(tx, || call.row.clone());
        }
    }

    /// Records the success of a transaction that has only read, and so has requested no commit.
    pub fn ended_without_writes(&self, tx: WritePointer) {
        self.ended(tx, record::now(), Outcome::Committed, None);
    }

    /// Records the reply to a commit sent at `sent`.
    pub fn committed(&self, tx: WritePointer, sent: u64, answer: Result<&CommitNumber, &CommitFailure>) {
        match answer {
            Ok(csn) => self.ended(tx, sent, Outcome::Committed, Some(csn.0)),
            Err(CommitFailure::Refused(CommitError::NotInProgress { ended, .. })) => self.settled(tx, sent, *ended),
            // The commit number 0 stands for a reservation.
            Err(CommitFailure::Refused(CommitError::Conflict { csn, .. })) if csn.0 > 0 => {
                // A transfer has no label. Its row leaves out its coupons and counters, and so cannot explain a loss.
                let is_complete = |row: &&mut Row| row.tx == Some(tx.0) && row.label.is_some();
                if let Some(row) = lock(&self.row).as_mut().filter(is_complete) {
                    row.lost_to = Some(csn.0);
                }
                self.ended(tx, sent, Outcome::Refused, None);
            }
            Err(CommitFailure::Refused(_)) => self.ended(tx, sent, Outcome::Refused, None),
            Err(CommitFailure::Transport(_)) => self.ended(tx, sent, Outcome::Aborted, None),
            Err(CommitFailure::Unknown(_)) => {
                // Keep the time of the commit request for when the outcome is learned.
                if let Some(row) = lock(&self.row).as_mut().filter(|row| row.tx == Some(tx.0)) {
                    row.end = Some(Interval { sent, answered: None });
                }
            }
        }
    }

    /// Records the reply to a settle request sent at `sent`.
    pub fn settled(&self, tx: WritePointer, sent: u64, status: Status) {
        let (outcome, csn) = record::outcome_of(status);
        if outcome != Outcome::Unknown {
            self.ended(tx, sent, outcome, csn);
        }
    }

    fn ended(&self, tx: WritePointer, sent: u64, outcome: Outcome, csn: Option<u64>) {
        let Some(row) = lock(&self.row).take_if(|row| row.tx == Some(tx.0)) else { return };
        let end = record::since(row.end.map_or(sent, |end| end.sent));
        Message::Closed(Box::new(Row { outcome, csn, end, ..row })).send();
        if outcome == Outcome::Committed {
            *lock(&self.unseen) = None;
        }
    }
}
