//! Remembers the begins of the open group, so that their owners are logged at its end.
//!
//! The owners thus become durable together with their begins, and one label serves many of them. A transaction that ends right
//! after its begin, as that of a lone caller does, needs no owner.

use std::ops::Range;

use rustc_hash::FxHashSet;
use seriatim_core::event::Event;
use seriatim_core::{OwnerNote, Publisher, WritePointer};
use seriatim_wal::RecordBuffer;

/// The most begin records whose owners are logged at a time, so that their notes fit even a small group.
const BEGINS_MAX: usize = 1 << 10;

/// The transactions whose begins are appended, and whose owners are not.
#[derive(Default)]
pub(super) struct UnloggedOwners {
    /// False while no transaction can have a session, as in most embedded sequencers.
    pub are_logged: bool,
    /// The sessions that end with this run. Their transactions are logged with their labels, and with the session 0.
    pub transient_sessions: FxHashSet<u64>,
    begun: Vec<Range<u64>>,
}

impl UnloggedOwners {
    pub fn is_empty(&self) -> bool {
        self.begun.is_empty()
    }

    /// Notes an appended event.
    #[inline]
    pub fn note(&mut self, event: &Event) {
        match event {
            Event::Begin(begin) if self.are_logged => {
                self.begun.push(begin.first.0..begin.first.0 + u64::from(begin.count))
            }
            Event::Commit { tx, .. } | Event::Aborted { tx } => self.note_end(*tx),
            _ => {}
        }
    }

    /// Notes the appended end of a transaction.
    #[inline]
    pub fn note_end(&mut self, tx: WritePointer) {
        self.begun.pop_if(|last| *last == (tx.0..tx.0 + 1));
    }

    /// Replaces `records` with the notes for the first begins.
    pub fn encode(&self, publisher: &Publisher, records: &mut RecordBuffer) {
        records.clear();
        let begun = &self.begun[..self.begun.len().min(BEGINS_MAX)];
        publisher.describe_owners(begun, |mut note| {
            if let OwnerNote::Owner(block) = &mut note
                && self.transient_sessions.contains(&block.session)
            {
                block.session = 0;
            }
            records.push_with(OwnerNote::KIND, |out| note.encode(out));
        });
    }

    /// Forgets the begins of the last [`UnloggedOwners::encode`].
    pub fn forget_encoded(&mut self) {
        self.begun.drain(..self.begun.len().min(BEGINS_MAX));
    }
}
