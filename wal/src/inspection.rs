//! Looking into a data directory without changing a byte of it, for operators.
//!
//! What is shown is judged by the code that a start judges it by. The directory is taken for reading: several may look at
//! once, and no server may start meanwhile, nor may anybody look while one runs. A copy of it can always be looked at.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::chain::{take_superseded, take_unfinished_copies};
use crate::error::{ForeignReason, OpenError};
use crate::field::BLOCK_BYTES;
use crate::file_name::FileName;
use crate::group::{Fault, GROUP_HEADER_BYTES, Group};
use crate::identity::SequencerId;
use crate::image::{ImageFile, ImageFileError};
use crate::lsn::Lsn;
use crate::options::Options;
use crate::ownership::{io_error, list, not_taken, read_identity};
use crate::recovered::Recovered;
use crate::recovery::{check_all, recover, whole_groups};
use crate::segment::{FirstBlock, SegmentHeader};
use crate::storage::directory::Directory;
use crate::storage::{FileBytes, Files, Listing};

/// A data directory that is looked at.
pub struct Inspection {
    pub(crate) files: ReadOnly,
    pub(crate) store: SequencerId,
    pub(crate) listing: Listing,
    /// By segment, the offset from which a later segment replaces its content; read on first use.
    replaced: Option<BTreeMap<u64, usize>>,
}

/// What a segment file is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentFile {
    /// Its number.
    pub segment: u64,
    /// Its length.
    pub bytes: u64,
    /// What its first block shows.
    pub state: SegmentState,
}

/// What the first block of a segment shows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SegmentState {
    /// Made ahead, not in use yet.
    Ready,
    /// In use.
    Used {
        /// Its first record.
        first: Lsn,
        /// Quorum epoch in which it was begun.
        token: u64,
        /// Wall clock when it was begun, ms since the Unix epoch.
        created_ms: u64,
        /// The segment before; 0 for the first of a store.
        previous: u64,
        /// Where the groups of that one end, in bytes.
        previous_end: u32,
    },
    /// Neither: its first write was not finished, or it is damaged.
    Unreadable,
    /// Written by a version of the format that is not known here, or by another store, or not a segment at all.
    Foreign,
}

/// The groups of one segment, checked.
#[derive(Debug)]
pub struct SegmentGroups {
    bytes: FileBytes,
    /// Places of the whole groups.
    offsets: Vec<(usize, crate::GroupHeader)>,
    /// Where they end, in bytes, and what is wrong there: room that was never written shows as a fault too.
    pub end: (u64, Option<Fault>),
}

/// An image file of a directory.
#[derive(Debug)]
pub struct FoundImage {
    /// The record in its name.
    pub covers: Lsn,
    /// Its path.
    pub path: String,
    /// Its length.
    pub bytes: u64,
    /// Whether all of it is what was written.
    pub checked: Result<(), ImageFileError>,
}

impl Inspection {
    /// Looks at a directory.
    ///
    /// # Errors
    /// If a server has it, it is no data directory, or it cannot be read.
    pub fn open(directory: impl AsRef<Path>) -> Result<Inspection, OpenError> {
        let mut directory = Directory::new(directory.as_ref());
        directory.lock_to_read().map_err(not_taken)?;
        let mut files = ReadOnly(directory);
        let listing = list(&mut files)?;
        match read_identity(&mut files, &listing)? {
            Some(store) => Ok(Inspection { files, store, listing, replaced: None }),
            None => Err(OpenError::Foreign { file: files.directory(), reason: ForeignReason::NoStore }),
        }
    }

    /// Whose it is.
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
        let segment = |(name, bytes): &(FileName, u64)| match name {
            FileName::Segment(segment) => Some((*segment, *bytes)),
            _ => None,
        };
        let segments: Vec<_> = self.listing.files.iter().filter_map(segment).collect();
        segments
            .into_iter()
            .map(|(segment, bytes)| Ok(SegmentFile { segment, bytes, state: self.state_of(segment)? }))
            .collect()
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
            take_unfinished_copies(&mut self.files, &mut used)
                .map_err(|(name, error)| io_error(&self.files, "read", name)(error))?;
            let whole = take_superseded(&mut used).into_iter().map(|header| (header.origin.segment, BLOCK_BYTES));
            let copies = used.iter().filter(|header| header.flags.is_copy());
            self.replaced = Some(copies.map(|copy| (copy.previous, copy.previous_end as usize)).chain(whole).collect());
        }
        Ok(self.replaced.as_ref().and_then(|replaced| replaced.get(&segment).copied()))
    }

    /// The whole groups of a segment in use, judged by that segment alone. A group that a start has copied to a later segment is
    /// listed there only. `None` if the segment is not in use.
    ///
    /// # Errors
    /// If there is no such segment, or it cannot be read.
    pub fn groups(&mut self, segment: u64) -> Result<Option<SegmentGroups>, OpenError> {
        let FirstBlock::Used(header) = self.first_block(segment)? else { return Ok(None) };
        let name = FileName::Segment(segment);
        let bytes = self.files.load(name, u64::MAX).map_err(io_error(&self.files, "read", name))?;
        let end = self.replaced_from(segment)?.unwrap_or(bytes.len());
        let mut offsets = Vec::new();
        let (end, fault) = whole_groups(header.origin, &bytes, end, (header.first, header.digest), |offset, group| {
            offsets.push((offset, *group));
        });
        Ok(Some(SegmentGroups { bytes, offsets, end: (end as u64, fault) }))
    }

    /// The image files in order, each read and checked whole.
    ///
    /// # Errors
    /// If one cannot be read.
    pub fn images(&mut self) -> Result<Vec<FoundImage>, OpenError> {
        let image = |(name, bytes): &(FileName, u64)| match name {
            FileName::Image(covers) => Some((Lsn(*covers), *bytes)),
            _ => None,
        };
        let images: Vec<_> = self.listing.files.iter().filter_map(image).collect();
        let check = |(covers, bytes): (Lsn, u64)| {
            let name = FileName::Image(covers.0);
            let file = self.files.load(name, u64::MAX).map_err(io_error(&self.files, "read", name))?;
            let checked = ImageFile::read(&file).and_then(|image| match image {
                ImageFile { store, covers: found, .. } if store == self.store && found == covers => Ok(()),
                _ => Err(ImageFileError::Misplaced),
            });
            Ok(FoundImage { covers, path: self.files.display(name), bytes, checked })
        };
        images.into_iter().map(check).collect()
    }

    /// What a start would find: the newest image and the groups after it.
    ///
    /// # Errors
    /// What a start would be refused for.
    pub fn recover(&mut self) -> Result<Recovered, OpenError> {
        let (found, suspicions) =
            recover(&mut self.files, self.store, &self.listing, &Options::default(), None, Arc::new(()))?;
        suspicions.clear()?;
        Ok(found.recovered)
    }

    /// Every group that is there, from the first segment on, whether a start would need it or not; without an image.
    ///
    /// # Errors
    /// If one that must be whole is not.
    pub fn check_all(&mut self) -> Result<Recovered, OpenError> {
        check_all(&mut self.files, self.store, &self.listing)
    }
}

impl SegmentGroups {
    /// The groups in order, each with its place in bytes.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, Group<'_>)> {
        self.offsets.iter().map(|(offset, header)| {
            let payload = &self.bytes[offset + GROUP_HEADER_BYTES..][..header.payload_bytes as usize];
            (*offset as u64, Group::new(*header, payload, Lsn::ZERO))
        })
    }
}

/// A directory that nothing is written to.
pub(crate) struct ReadOnly(pub(crate) Directory);

impl ReadOnly {
    /// A directory that is not taken.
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

    /// Nobody acts on what is only looked at.
    fn sync(&mut self, _file: FileName) -> io::Result<()> {
        Ok(())
    }
}
