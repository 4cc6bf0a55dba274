//! Logs the IDs of a large commit ahead of its decision, one slice in each group, so that small commits share small groups.
//!
//! Slices promise nothing: after a crash or a refusal they have no effect. The commit's event still holds all IDs, and
//! is written without them only if they were all logged before it. So a commit that was not sliced, for any reason, is
//! logged whole.

use seriatim_core::event::{Event, PointerContext};
use seriatim_core::{ChangeId, SliceAssembler, SliceRecord, WritePointer};
use seriatim_quorum::ReplicatedLog;
use seriatim_wal::{Group, Storage};

use super::GroupCommit;

/// The commit whose slices are being logged.
#[derive(Default)]
pub(super) struct LoggedSlices {
    /// The transaction, how many of its IDs are logged, and how many it has.
    progress: Option<(WritePointer, usize, usize)>,
    /// The open group has a slice.
    pub is_in_open_group: bool,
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
            Event::Commit { tx, stored } if self.progress == Some((*tx, stored.len(), stored.len())) => {
                SliceRecord::encode_commit(*tx, stored.len(), out)
            }
            event => {
                event.encode(context, out);
                event.kind() as u8
            }
        }
    }

    /// Notes an appended event. An atomic batch commits with its own IDs, not with the slices.
    #[inline]
    pub fn note(&mut self, event: &Event, kind: u8) {
        self.unpublished += usize::from(kind == SliceRecord::KIND_COMMIT);
        if let Event::Commit { tx, .. } | Event::BatchRecorded { tx, .. } = event {
            self.forget(*tx);
        }
    }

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

    fn forget(&mut self, ended: WritePointer) {
        self.progress.take_if(|(tx, ..)| *tx == ended);
    }
}

impl<S: Storage> GroupCommit<S> {
    /// Appends the next slice of `ids`, of at most `ids_max`, if the open group takes one. True when the commit may be decided;
    /// until then the caller tries again after the next group. If it does not commit, [`Self::forget_slices`] has to follow.
    pub fn append_slice(&mut self, tx: WritePointer, ids: &[ChangeId], ids_max: usize) -> bool {
        if !self.may_slice || ids.len() <= self.slicing.large_ids {
            return true;
        }
        if self.log.open_len() == 0 {
            self.start_group();
        }
        // Progress of another transaction belongs to a commit whose event is not appended yet.
        let (owner, logged, _) = *self.slices.progress.get_or_insert((tx, 0, ids.len()));
        if owner != tx || self.slices.is_in_open_group {
            return false;
        }
        let end = ids.len().min(logged + ids_max.min(self.log().group_bytes_max() / (2 * size_of::<ChangeId>())));
        self.payload.clear();
        let kind = SliceRecord::encode_slice(tx, logged, &ids[logged..end], &mut self.payload);
        self.request_sync();
        // A full disk shows in `is_out_of_space`, and a failed log at the next submit.
        if self.log.append(kind, &self.payload).is_err() {
            return false;
        }
        (self.slices.progress, self.slices.is_in_open_group) = (Some((tx, end, ids.len())), true);
        self.slices.unpublished += 1;
        end == ids.len()
    }

    #[cfg(feature = "cluster")]
    pub(crate) fn take_published_slices(&mut self) -> SliceAssembler {
        std::mem::take(&mut self.slices.published)
    }

    /// This transaction's attempt did not commit.
    pub fn forget_slices(&mut self, tx: WritePointer) {
        self.slices.forget(tx);
    }
}
