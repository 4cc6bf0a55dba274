//! Builds the history row of each transaction inside a client process, as the transaction proceeds, and reports it.

use std::collections::VecDeque;
use std::sync::Mutex;

use seriatim_core::{CommitError, CommitNumber, Status, WritePointer};
use seriatim_history::{Interval, Outcome, Row};
use seriatim_kv::{Begun, CommitFailure};

use super::messages::Message;
use super::record;
use crate::harness::threads::lock;

/// Begins that are remembered until their transaction moves.
const BEGUN_MAX: usize = 256;

/// The row of the current transaction. A client runs one at a time. Those that a logged database makes by itself, on any thread,
/// never move, and are not recorded.
pub struct HistoryRecorder {
    /// The client's number. Without it nothing is recorded.
    session: Option<u64>,
    begun: Mutex<VecDeque<Row>>,
    row: Mutex<Option<Row>>,
}

impl HistoryRecorder {
    pub fn new(session: Option<u64>) -> HistoryRecorder {
        HistoryRecorder { session, begun: Mutex::default(), row: Mutex::new(None) }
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
        if let Some(row) = lock(&self.begun).iter().find(|row| row.tx == Some(tx.0)) {
            let row = Row { tx: row.tx, session: row.session, begin: row.begin, snapshot: row.snapshot, ..touched() };
            Message::Opened(row.clone()).send();
            *lock(&self.row) = Some(row);
        }
    }

    /// Records the reply to a commit sent at `sent`.
    pub fn committed(&self, tx: WritePointer, sent: u64, answer: Result<&CommitNumber, &CommitFailure>) {
        match answer {
            Ok(csn) => self.ended(tx, sent, Outcome::Committed, Some(csn.0)),
            Err(CommitFailure::Refused(CommitError::NotInProgress { ended, .. })) => self.settled(tx, sent, *ended),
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
        match status {
            Status::Committed(csn) => self.ended(tx, sent, Outcome::Committed, Some(csn.0)),
            Status::Aborted => self.ended(tx, sent, Outcome::Aborted, None),
            Status::Invalid(_) => self.ended(tx, sent, Outcome::Invalid, None),
            Status::Refused => self.ended(tx, sent, Outcome::Refused, None),
            Status::Open | Status::Deciding | Status::Forgotten | Status::Recorded => {}
        }
    }

    fn ended(&self, tx: WritePointer, sent: u64, outcome: Outcome, csn: Option<u64>) {
        if let Some(row) = lock(&self.row).take_if(|row| row.tx == Some(tx.0)) {
            let end = record::since(row.end.map_or(sent, |end| end.sent));
            Message::Closed(Row { outcome, csn, end, ..row }).send();
        }
    }
}
