//! Read-only inspection of a data directory, for operators.
//!
//! Inspection validates with the same code as recovery. It takes a shared lock, so it can run beside other inspections
//! but not beside a server. A copy of the directory can always be inspected.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::chain::{take_superseded, take_unfinished_copies};
use crate::error::{ForeignReason, OpenError};
use crate::field::BLOCK_BYTES;
use crate::file_name::FileName;
use crate::group::{Fault, GROUP_HEADER_BYTES, Group};
use crate::history::{HistoryDirectory, HistoryFiles};
use crate::identity::SequencerId;
use crate::image::{ImageFile, ImageFileError};
use crate::lsn::Lsn;
use crate::options::Options;
use crate::ownership::{Identified, find_identity, io_error, list, lock_error};
use crate::recovered::Recovered;
use crate::recovery::{check_all, recover};
use crate::segment::{FirstBlock, SegmentHeader};
use crate::storage::directory::Directory;
use crate::storage::{FileBytes, Files, Listing};
use crate::verification::verify_groups;

/// A data directory opened for inspection.
pub struct Inspection {
    has_damaged_identity: bool,
    pub(crate) files: ReadOnly,
    pub(crate) store: SequencerId,
    pub(crate) listing: Listing,
    /// By segment, the offset from which a later segment replaces its content; read on first use.
    replaced: Option<BTreeMap<u64, usize>>,
}

/// A summary of a segment file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentFile {
    /// Its number.
    pub segment: u64,
    /// Its length.
    pub bytes: u64,
    /// The state of its first block.
    pub state: SegmentState,
}

/// The state of a segment, according to its first block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SegmentState {
    /// Prepared, not in use yet.
    Ready,
    /// In use.
    Used {
        /// Its first record.
        first: Lsn,
        /// The term of its first group.
        token: u64,
        /// Wall clock when it was begun, ms since the Unix epoch.
        created_ms: u64,
        /// The previous segment; 0 for the log's first.
        previous: u64,
        /// End offset of the previous segment's groups, in bytes.
        previous_end: u32,
    },
    /// The header is torn or damaged.
    Unreadable,
    /// The header has an unknown format version, another sequencer ID or another segment number.
    Foreign,
}

/// The groups of one segment, checked.
#[derive(Debug)]
pub struct SegmentGroups {
    bytes: FileBytes,
    /// Offsets and headers of the valid groups.
    offsets: Vec<(usize, crate::GroupHeader)>,
    /// The offset after the last valid group, and the fault there. Unwritten space also shows as a fault.
    pub end: (u64, Option<Fault>),
}

/// An image file of a directory.
#[derive(Debug)]
pub struct FoundImage {
    /// The LSN in its name.
    pub covers: Lsn,
    /// Its path.
    pub path: String,
    /// Its length.
    pub bytes: u64,
    /// The result of verifying it.
    pub checked: Result<(), ImageFileError>,
}

impl Inspection {
    /// Opens a directory for inspection.
    ///
    /// # Errors
    /// If it is locked by a server, is not a data directory, or cannot be read.
    pub fn open(directory: impl AsRef<Path>) -> Result<Inspection, OpenError> {
        let mut directory = Directory::new(directory.as_ref());
        directory.lock_to_read().map_err(lock_error)?;
        let mut files = ReadOnly(directory);
        let listing = list(&mut files)?;
        match find_identity(&mut files, &listing)? {
            Some(Identified { identity, is_file_damaged: has_damaged_identity }) => {
                Ok(Inspection { files, store: identity.store, has_damaged_identity, listing, replaced: None })
            }
            None => Err(OpenError::Foreign { file: files.directory(), reason: ForeignReason::NoStore }),
        }
    }

    /// The directory's folder for the history of feeds.
    pub fn history(&self) -> Arc<dyn HistoryFiles> {
        Arc::new(HistoryDirectory::of(self.files.0.path()))
    }

    /// The directory's sequencer ID.
    pub fn store(&self) -> SequencerId {
        self.store
    }

    /// Names of files that are not the log's.
    pub fn others(&self) -> &[String] {
        &self.listing.others
    }

    /// The segment files in order.
    ///
    /// # Errors
    /// If one cannot be read.
    pub fn segments(&mut self) -> Result<Vec<SegmentFile>, OpenError> {
        let mut segments = Vec::new();
        for (name, bytes) in self.listing.files.clone() {
            let FileName::Segment(segment) = name else { continue };
            segments.push(SegmentFile { segment, bytes, state: self.state_of(segment)? });
        }
        Ok(segments)
    }

    fn state_of(&mut self, segment: u64) -> Result<SegmentState, OpenError> {
        Ok(match self.first_block(segment)? {
            FirstBlock::Unused => SegmentState::Ready,
            FirstBlock::Used(header) if header.origin.store != self.store || header.origin.segment != segment => {
                SegmentState::Foreign
            }
            FirstBlock::Used(SegmentHeader { first, token, created_ms, previous, previous_end, .. }) => {
                SegmentState::Used { first, token, created_ms, previous, previous_end }
            }
            FirstBlock::Unreadable(crate::identity::Unreadable::Version(_)) => SegmentState::Foreign,
            FirstBlock::Unreadable(_) => SegmentState::Unreadable,
        })
    }

    pub(crate) fn first_block(&mut self, segment: u64) -> Result<FirstBlock, OpenError> {
        let name = FileName::Segment(segment);
        let head = self.files.head(name, BLOCK_BYTES).map_err(io_error(&self.files, "read", name))?;
        Ok(SegmentHeader::read(&head))
    }

    /// The valid first blocks that match their file names, in order.
    pub(crate) fn used(&mut self) -> Result<Vec<SegmentHeader>, OpenError> {
        let mut used = Vec::new();
        for (name, _) in self.listing.files.clone() {
            if let FileName::Segment(segment) = name
                && let FirstBlock::Used(header) = self.first_block(segment)?
                && header.origin.segment == segment
            {
                used.push(header);
            }
        }
        Ok(used)
    }

    fn replaced_from(&mut self, segment: u64) -> Result<Option<usize>, OpenError> {
        if self.replaced.is_none() {
            let mut used = self.used()?;
            let unfinished = take_unfinished_copies(&mut self.files, &mut used)
                .map_err(|(name, error)| io_error(&self.files, "read", name)(error))?;
            // An unfinished copy of several groups is not listed, because their originals are. An unfinished copy of one group stays,
            // and shows its fault.
            let partial = unfinished.into_iter().filter(|copy| copy.flags.copy_end > 0);
            let whole = take_superseded(&mut used)
                .into_iter()
                .chain(partial)
                .map(|header| (header.origin.segment, BLOCK_BYTES));
            let copies = used.iter().filter(|header| header.flags.is_copy());
            self.replaced = Some(copies.map(|copy| (copy.previous, copy.previous_end as usize)).chain(whole).collect());
        }
        Ok(self.replaced.as_ref().and_then(|replaced| replaced.get(&segment).copied()))
    }

    /// The valid groups of a segment, verified within that segment only. A group that a start has copied to a later
    /// segment is listed only there. `None` if the segment is not in use.
    ///
    /// # Errors
    /// If there is no such segment, or it cannot be read.
    pub fn groups(&mut self, segment: u64) -> Result<Option<SegmentGroups>, OpenError> {
        let FirstBlock::Used(header) = self.first_block(segment)? else { return Ok(None) };
        let name = FileName::Segment(segment);
        let bytes = self.files.load(name, u64::MAX).map_err(io_error(&self.files, "read", name))?;
        let end = self.replaced_from(segment)?.unwrap_or(bytes.len());
        let mut offsets = Vec::new();
        let (end, fault) = verify_groups(header.origin, &bytes, end, (header.first, header.digest), |offset, group| {
            offsets.push((offset, *group));
        });
        Ok(Some(SegmentGroups { bytes, offsets, end: (end as u64, fault) }))
    }

    /// The image files in order, each fully verified.
    ///
    /// # Errors
    /// If one cannot be read.
    pub fn images(&mut self) -> Result<Vec<FoundImage>, OpenError> {
        let check = |(covers, bytes): (Lsn, u64)| {
            let name = FileName::Image(covers.0);
            let file = self.files.load(name, u64::MAX).map_err(io_error(&self.files, "read", name))?;
            let checked = ImageFile::read(&file).and_then(|image| match image {
                ImageFile { store, covers: found, .. } if store == self.store && found == covers => Ok(()),
                _ => Err(ImageFileError::Misplaced),
            });
            Ok(FoundImage { covers, path: self.files.display(name), bytes, checked })
        };
        self.listing.images().map(check).collect()
    }

    /// Runs recovery read-only, and returns the newest image and the groups after it.
    ///
    /// # Errors
    /// The errors that recovery would report at startup, except for [`Recovered::loss`].
    pub fn recover(&mut self) -> Result<Recovered, OpenError> {
        let (mut found, tail_checks) =
            recover(&mut self.files, self.store, &self.listing, &Options::default(), None, None, Arc::new(()))?;
        tail_checks.run()?;
        if self.has_damaged_identity {
            let file = self.files.display(FileName::Identity);
            found.recovered.identity_note =
                Some(format!("{file} is damaged, and the segments have given the sequencer ID"));
        }
        Ok(found.recovered)
    }

    /// Verifies and returns every group from the first segment on, ignoring images.
    ///
    /// # Errors
    /// If a group that was durable is damaged.
    pub fn check_all(&mut self) -> Result<Recovered, OpenError> {
        check_all(&mut self.files, self.store, &self.listing)
    }
}

impl SegmentGroups {
    /// The groups in order, with their byte offsets.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, Group<'_>)> {
        self.offsets.iter().map(|(offset, header)| {
            let payload = &self.bytes[offset + GROUP_HEADER_BYTES..][..header.payload_bytes as usize];
            (*offset as u64, Group::new(*header, payload, Lsn::ZERO))
        })
    }
}

/// Read-only access to a directory.
pub(crate) struct ReadOnly(pub(crate) Directory);

impl ReadOnly {
    /// Does not lock the directory.
    pub(crate) fn new(path: &Path) -> ReadOnly {
        ReadOnly(Directory::new(path))
    }
}

impl Files for ReadOnly {
    fn display(&self, file: FileName) -> String {
        self.0.file_path(file).display().to_string()
    }

    fn directory(&self) -> String {
        self.0.path().display().to_string()
    }

    fn list(&mut self) -> io::Result<Listing> {
        self.0.list()
    }

    fn load(&mut self, file: FileName, bytes_max: u64) -> io::Result<FileBytes> {
        self.0.load(file, bytes_max)
    }

    fn head(&mut self, file: FileName, bytes: usize) -> io::Result<Vec<u8>> {
        self.0.head(file, bytes)
    }

    /// Inspection builds nothing on the data, so it needs no sync.
    fn sync(&mut self, _file: FileName) -> io::Result<()> {
        Ok(())
    }
}
