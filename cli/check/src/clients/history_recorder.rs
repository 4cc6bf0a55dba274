//! Builds the history row of each transaction inside a client process, as the transaction proceeds, and reports it.

use std::sync::Mutex;

use seriatim_core::{CommitError, CommitNumber, Status};
use seriatim_history::{Interval, Outcome, Row};
use seriatim_kv::{Begun, CommitFailure};

use super::messages::Message;
use super::record;
use crate::harness::threads::lock;

/// The row of the current transaction. A client runs one transaction at a time.
pub struct HistoryRecorder {
    /// The client's number. Without it nothing is recorded.
    session: Option<u64>,
    row: Mutex<Option<Row>>,
}

impl HistoryRecorder {
    pub fn new(session: Option<u64>) -> HistoryRecorder {
        HistoryRecorder { session, row: Mutex::new(None) }
    }

    /// Starts a row. `sent` is the time of the begin request.
    pub fn began(&self, sent: u64, begun: &Begun) {
        let (session, begin, snapshot) = (self.session, record::since(sent), Some(record::point(&begun.snapshot)));
        *lock(&self.row) = session.map(|_| Row { tx: Some(begun.tx.0), session, begin, snapshot, ..Row::default() });
    }

    /// Adds and reports the transaction's reads and intended writes.
    pub fn moves(&self, touched: impl FnOnce() -> Row) {
        if let Some(row) = &mut *lock(&self.row) {
            *row = Row { tx: row.tx, session: row.session, begin: row.begin, snapshot: row.snapshot, ..touched() };
            Message::Opened(row.clone()).send();
        }
    }

    /// Records the reply to a commit sent at `sent`.
    pub fn committed(&self, sent: u64, answer: &Result<CommitNumber, CommitFailure>) {
        match answer {
            Ok(csn) => self.ended(sent, Outcome::Committed, Some(csn.0)),
            Err(CommitFailure::Refused(CommitError::NotInProgress { ended, .. })) => self.settled(sent, *ended),
            Err(CommitFailure::Refused(_)) => self.ended(sent, Outcome::Refused, None),
            Err(CommitFailure::Transport(_)) => self.ended(sent, Outcome::Aborted, None),
            Err(CommitFailure::Unknown(_)) => {
                // Keep the time of the commit request for when the outcome is learned.
                if let Some(row) = &mut *lock(&self.row) {
                    row.end = Some(Interval { sent, answered: None });
                }
            }
        }
    }

    /// Records the reply to a settle request sent at `sent`.
    pub fn settled(&self, sent: u64, status: Status) {
        match status {
            Status::Committed(csn) => self.ended(sent, Outcome::Committed, Some(csn.0)),
            Status::Aborted => self.ended(sent, Outcome::Aborted, None),
            Status::Invalid(_) => self.ended(sent, Outcome::Invalid, None),
            Status::Refused => self.ended(sent, Outcome::Refused, None),
            Status::Open | Status::Deciding | Status::Forgotten | Status::Recorded => {}
        }
    }

    fn ended(&self, sent: u64, outcome: Outcome, csn: Option<u64>) {
        if let Some(row) = lock(&self.row).take() {
            let end = record::since(row.end.map_or(sent, |end| end.sent));
            Message::Closed(Row { outcome, csn, end, ..row }).send();
        }
    }
}
