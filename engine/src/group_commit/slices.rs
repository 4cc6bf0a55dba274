//! Logs the IDs of a large commit ahead of its decision, one slice in each group, so that small commits share small groups.
//!
//! Slices promise nothing: after a crash or a refusal they have no effect. The commit's event still holds all IDs, and
//! is written without them only if they were all logged before it. So a commit that was not sliced, for any reason, is
//! logged whole.

use seriatim_core::event::{Event, PointerContext};
use seriatim_core::{SliceAssembler, SliceRecord, WritePointer};
use seriatim_wal::Group;

/// The commit whose slices are being logged.
#[derive(Default)]
pub(super) struct LoggedSlices {
    /// The transaction, how many of its IDs are logged, and how many it has.
    progress: Option<(WritePointer, usize, usize)>,
    /// The open group has a slice.
    is_in_open_group: bool,
    /// Slices and sliced commits that are appended and not published.
    unpublished: usize,
    /// A leader's published slices. If it steps down, their commit may reach it as a follower.
    published: SliceAssembler,
}

impl LoggedSlices {
    /// Appends the payload of an event's record, and returns its kind.
    #[inline]
    pub fn encode(&self, event: &Event, context: &mut PointerContext, out: &mut Vec<u8>) -> u8 {
        match event {
            Event::Commit { tx, stored } if self.has_all(*tx, stored.len()) => {
                SliceRecord::encode_commit(*tx, stored.len(), out)
            }
            event => {
                event.encode(context, out);
                event.kind() as u8
            }
        }
    }

    /// Whether all IDs of this commit are logged.
    #[inline]
    pub fn has_all(&self, tx: WritePointer, len: usize) -> bool {
        self.progress == Some((tx, len, len))
    }

    /// Notes an appended commit that was not encoded here.
    pub fn note_commit(&mut self, tx: WritePointer, len: usize) {
        self.unpublished += usize::from(self.has_all(tx, len));
        self.forget(tx);
    }

    /// Notes an appended event. An atomic batch commits with its own IDs, not with the slices.
    #[inline]
    pub fn note(&mut self, event: &Event, kind: u8) {
        self.unpublished += usize::from(kind == SliceRecord::KIND_COMMIT);
        if let Event::Commit { tx, .. } | Event::BatchRecorded { tx, .. } = event {
            self.forget(*tx);
        }
    }

    #[inline]
    pub fn start_group(&mut self) {
        self.is_in_open_group = false;
    }

    /// Where the next slice of this commit of `len` IDs starts; `None` if it has to wait for another group.
    pub fn next_offset(&mut self, tx: WritePointer, len: usize) -> Option<usize> {
        // Progress of another transaction belongs to a commit whose event is not appended yet.
        let (owner, logged, _) = *self.progress.get_or_insert((tx, 0, len));
        (owner == tx && !self.is_in_open_group).then_some(logged)
    }

    /// Notes an appended slice, which ends at `end` of `len` IDs.
    pub fn note_slice(&mut self, tx: WritePointer, end: usize, len: usize) {
        (self.progress, self.is_in_open_group) = (Some((tx, end, len)), true);
        self.unpublished += 1;
    }

    #[inline]
    pub fn is_under_way(&self) -> bool {
        self.progress.is_some()
    }

    /// A group was published.
    pub fn note_published(&mut self, group: &Group<'_>) {
        let sliced = group.records().filter_map(|record| SliceRecord::decode(record.kind, record.payload).ok());
        for record in sliced.take(self.unpublished) {
            self.unpublished -= 1;
            // A standalone server never follows.
            if group.stamp().token > 0 {
                self.published.take(record);
            }
        }
    }

    #[cfg(feature = "cluster")]
    pub fn take_published(&mut self) -> SliceAssembler {
        std::mem::take(&mut self.published)
    }

    #[inline]
    pub fn forget(&mut self, ended: WritePointer) {
        self.progress.take_if(|(tx, ..)| *tx == ended);
    }
}
