//! Atomic batches in a load: one request logs the batch and a second marks it applied. No store is involved.

use std::time::Instant;

use seriatim_core::{CommitError, Status};
use seriatim_wire::{BatchReply, BatchRequest, RecordRequest};

use super::{Connection, Open, PAUSE};
use crate::error_kind;
use crate::tally::Tally;

/// The name of the fictitious store.
pub const STORE: &str = "bench";

/// A batch that awaits the reply to either request.
#[derive(Debug)]
pub(super) struct Recording {
    pub request: u64,
    pub open: Open,
    sent_at: Instant,
}

impl Connection {
    /// Queues a batch for each begun transaction, each in its own frame.
    pub(super) fn queue_batches(&mut self, now: Instant) {
        for open in self.begun.drain(..) {
            let (changes, parts) = (self.keys.next_set().clone(), vec![(STORE, &self.writes[..])]);
            let record = RecordRequest { tx: open.tx, blind: false, checkpoints: 0, changes, parts };
            let request = self.session.batch(&BatchRequest::Record(Box::new(record))).request;
            self.records.push_back(Recording { request, open, sent_at: now });
        }
    }

    /// Handles the reply to either request.
    pub(super) fn take_recorded(&mut self, request: u64, reply: BatchReply, now: Instant, tally: &mut Tally) {
        let Some(Recording { open, sent_at, .. }) =
            super::remove(&mut self.records, |record| record.request == request)
        else {
            return;
        };
        match reply {
            BatchReply::Recorded(Ok(_)) => {
                tally.commit_latency(1, sent_at, now);
                let request = self.session.batch(&BatchRequest::Applied { tx: open.tx, parts: u64::MAX }).request;
                self.records.push_back(Recording { request, open, sent_at });
                return;
            }
            BatchReply::Recorded(Err(error)) => {
                tally.commit_latency(1, sent_at, now);
                match error_kind::of_commit(&error) {
                    None => tally.conflicts(1),
                    Some(kind) => tally.errors(kind, 1),
                }
                if matches!(error, CommitError::Overloaded(_)) {
                    self.paused_until = Some(now + PAUSE);
                }
                self.refused.push(open.tx);
            }
            BatchReply::Applied(Status::Committed(_)) => tally.commits(1),
            _ => tally.errors("batch", 1),
        }
        tally.tx_latency(1, open.due, open.begin_sent_at, now);
        self.vacant += 1;
    }
}
