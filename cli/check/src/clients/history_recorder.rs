//! Builds the history row of each transaction inside a client process, as the transaction proceeds.

use std::sync::{Mutex, PoisonError};

use seriatim_core::{CommitError, CommitNumber, Status};
use seriatim_history::{Interval, Outcome, Row};
use seriatim_kv::{Begun, CommitFailure};

use super::messages::Message;
use super::record;

/// The row of the current transaction. A client runs one transaction at a time.
pub struct HistoryRecorder {
    client: u32,
    row: Mutex<Option<Row>>,
}

impl HistoryRecorder {
    pub fn new(client: u32) -> HistoryRecorder {
        HistoryRecorder { client, row: Mutex::new(None) }
    }

    /// Starts a row. `sent` is the time of the begin request.
    pub fn began(&self, sent: u64, begun: &Begun) {
        let begin = Some(Interval { sent, answered: Some(record::now()) });
        let snapshot = Some(record::point(&begun.snapshot));
        let session = Some(u64::from(self.client));
        self.put(Some(Row { tx: Some(begun.tx.0), session, begin, snapshot, ..Row::default() }));
    }

    /// Adds the reads and intended writes in `touched`. Returns the message to send.
    pub fn moves(&self, touched: Row) -> Option<Message> {
        let Row { tx, session, begin, snapshot, .. } = self.take()?;
        let row = Row { tx, session, begin, snapshot, ..touched };
        let message = Message::Opened(record::line(&row));
        self.put(Some(row));
        Some(message)
    }

    /// Records the reply to a commit sent at `sent`. Returns a message if the outcome is final.
    pub fn committed(&self, sent: u64, answer: &Result<CommitNumber, CommitFailure>) -> Option<Message> {
        match answer {
            Ok(csn) => self.ended(sent, Outcome::Committed, Some(*csn)),
            Err(CommitFailure::Refused(CommitError::NotInProgress { ended, .. })) => self.settled(sent, *ended),
            Err(CommitFailure::Refused(_)) => self.ended(sent, Outcome::Refused, None),
            Err(CommitFailure::Transport(_)) => self.ended(sent, Outcome::Aborted, None),
            Err(CommitFailure::Unknown(_)) => {
                // Keep the time of the commit request for when the outcome is learned.
                let row = self.take()?;
                self.put(Some(Row { end: Some(Interval { sent, answered: None }), ..row }));
                None
            }
        }
    }

    /// Records the reply to a settle request sent at `sent`. Returns a message if the outcome is final.
    pub fn settled(&self, sent: u64, status: Status) -> Option<Message> {
        match status {
            Status::Committed(csn) => self.ended(sent, Outcome::Committed, Some(csn)),
            Status::Aborted => self.ended(sent, Outcome::Aborted, None),
            Status::Invalid(_) => self.ended(sent, Outcome::Invalid, None),
            Status::Refused => self.ended(sent, Outcome::Refused, None),
            Status::Open | Status::Deciding | Status::Forgotten | Status::Recorded => None,
        }
    }

    fn ended(&self, sent: u64, outcome: Outcome, csn: Option<CommitNumber>) -> Option<Message> {
        let row = self.take()?;
        let sent = row.end.map_or(sent, |end| end.sent);
        let end = Some(Interval { sent, answered: Some(record::now()) });
        let row = Row { outcome, csn: csn.map(|csn| csn.0), end, ..row };
        Some(Message::Closed(record::line(&row)))
    }

    fn take(&self) -> Option<Row> {
        self.row.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    fn put(&self, row: Option<Row>) {
        *self.row.lock().unwrap_or_else(PoisonError::into_inner) = row;
    }
}
