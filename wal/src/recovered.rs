//! The result of recovery: the newest image and the groups after it.

use std::sync::Arc;

use crate::error::OpenError;
use crate::field::BLOCK_BYTES;
use crate::group::{Fault, GROUP_HEADER_BYTES, Group, GroupHeader, Stamp};
use crate::identity::{Origin, SequencerId};
use crate::image::image_content;
use crate::loss::Loss;
use crate::lsn::Lsn;
use crate::storage::FileBytes;

/// The recovered log. Replay the image first, then the groups in order.
///
/// It keeps files mapped and prevents segment recycling, so drop it after replay.
#[derive(Debug)]
pub struct Recovered {
    /// The directory's sequencer ID.
    pub store: SequencerId,
    /// The newest valid image.
    pub image: Option<Image>,
    /// Damaged images, to report to the operator.
    pub bad_images: Vec<BadImage>,
    /// The previous process's torn write, if one was detected.
    pub cut: Option<Cut>,
    /// Evidence that the log once went on after its end. See [`crate::Options::allows_loss`].
    pub loss: Option<Loss>,
    pub(crate) directory: String,
    /// What has become of the identity file, if that file was damaged.
    pub(crate) identity_note: Option<String>,
    /// The last durable record; [`Lsn::ZERO`] in a new log.
    pub durable: Lsn,
    /// The stamp of the last durable group; `None` in a new log.
    pub last_stamp: Option<Stamp>,
    pub(crate) latest_time_ms: u64,
    pub(crate) extents: Vec<Extent>,
    /// The last groups, if `extents` ends before them. They may exist in the page cache alone, and a mapping of them
    /// would change when the kernel evicts those pages.
    pub(crate) last_groups: Vec<OwnedGroup>,
    /// Prevents segment recycling while this value lives.
    pub(crate) _pin: Arc<()>,
}

/// A group and its records.
pub(crate) type OwnedGroup = (GroupHeader, Vec<u8>);

/// The bytes of a segment's first write that copies these groups; 0 if there are none.
pub(crate) fn copy_bytes(groups: &[OwnedGroup]) -> usize {
    match groups.iter().map(|(header, _)| header.padded_bytes()).sum() {
        0 => 0,
        group_bytes => BLOCK_BYTES + group_bytes,
    }
}

/// A saved state.
#[derive(Debug)]
pub struct Image {
    /// The last record whose effect it holds.
    pub covers: Lsn,
    pub(crate) file: FileBytes,
}

impl Image {
    /// The caller's content.
    pub fn bytes(&self) -> &[u8] {
        &self.file[image_content(&self.file)]
    }
}

/// A damaged image.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{file} is damaged and was skipped")]
pub struct BadImage {
    /// The file.
    pub file: String,
    /// The LSN in its name.
    pub covers: Lsn,
}

/// A torn write: an incomplete group, which was never acknowledged.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("discarded an unfinished group in {file} at byte {offset} ({records} records): {fault}")]
pub struct Cut {
    /// The file.
    pub file: String,
    /// The byte offset in the file.
    pub offset: u64,
    /// The record count in its header; 0 if the header is unreadable.
    pub records: u32,
    /// The fault at that offset.
    pub fault: Fault,
}

/// The verified groups of one segment.
#[derive(Debug)]
pub(crate) struct Extent {
    pub bytes: Arc<FileBytes>,
    /// The offset after the last group.
    pub end: usize,
    pub origin: Origin,
}

impl Recovered {
    /// Only these groups: no image, stamp or torn write, and no hold on any segment.
    pub(crate) fn new(store: SequencerId, extents: Vec<Extent>, durable: Lsn) -> Recovered {
        let (image, bad_images, cut, loss, directory, last_stamp, last_groups, _pin) = Default::default();
        let latest_time_ms = 0;
        Recovered {
            store,
            image,
            bad_images,
            cut,
            loss,
            directory,
            identity_note: None,
            durable,
            last_stamp,
            latest_time_ms,
            extents,
            last_groups,
            _pin,
        }
    }

    /// The error with which this log is refused for a loss.
    pub fn refusal(&self, loss: Loss) -> OpenError {
        OpenError::Cut { directory: self.directory.clone(), loss }
    }

    /// What recovery has skipped, discarded or found suspect, for the operator.
    pub fn notes(&self) -> Vec<String> {
        let mut notes = Vec::from_iter(self.bad_images.iter().map(ToString::to_string));
        notes.extend(self.cut.iter().map(ToString::to_string));
        notes.extend(self.loss.iter().map(|loss| format!("the log is cut short: {loss}")));
        notes.extend(self.identity_note.clone());
        notes
    }

    /// The greatest commit time found, in ms since the Unix epoch; 0 if there is none. It is that of
    /// [`Recovered::last_stamp`], unless the times in the log go back.
    pub fn latest_time_ms(&self) -> u64 {
        self.latest_time_ms
    }

    /// The durable groups after the image, in order; all of them were checked. Closing groups are among them: they
    /// carry a stamp.
    pub fn groups(&self) -> impl Iterator<Item = Group<'_>> {
        let covers = self.image.as_ref().map_or(Lsn::ZERO, |image| image.covers);
        let last = self.last_groups.iter().map(|(header, payload)| (*header, &payload[..]));
        self.extents.iter().flat_map(Extent::groups).chain(last).filter_map(move |(header, payload)| {
            let is_new = header.first > covers || header.next() > covers.plus(1);
            is_new.then(|| Group::new(header, payload, covers))
        })
    }
}

impl Extent {
    fn groups(&self) -> impl Iterator<Item = (GroupHeader, &[u8])> {
        let mut offset = BLOCK_BYTES;
        std::iter::from_fn(move || {
            if offset >= self.end {
                return None;
            }
            let header = GroupHeader::read(&self.bytes, offset, self.origin).expect("a group that was checked");
            let payload = &self.bytes[offset + GROUP_HEADER_BYTES..][..header.payload_bytes as usize];
            offset += header.padded_bytes();
            Some((header, payload))
        })
    }
}
