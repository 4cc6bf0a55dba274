//! Online backup: copies a log into an archive, a directory of the same format whose segments are never recycled.
//!
//! A running server holds its directory's lock, so the source is read unlocked and may change at any time. That is
//! safe: every copied group is verified by its digest, segment number and file generation. If a file has vanished or
//! been recycled, the pass restarts.
//!
//! Segments are copied in order, then [the end](crate::archive_end) is recorded, and images come last, each file atomically. An
//! interrupted backup therefore leaves a valid prefix, from which the next one resumes.

use std::fs::File;
use std::io;
use std::path::Path;

use crate::archive_end;
use crate::chain::{first_write_end, take_superseded, take_unfinished_copies};
use crate::error::{ForeignReason, OpenError, Successor};
use crate::field::BLOCK_BYTES;
use crate::file_name::FileName;
use crate::group::{Fault, GroupHeader};
use crate::identity::{SequencerId, Unreadable};
use crate::image::ImageFile;
use crate::inspection::ReadOnly;
use crate::loss::Loss;
use crate::lsn::Lsn;
use crate::ownership::{Identified, find_identity, io_error, list, lock_error, newer, other_sequencer};
use crate::segment::{FirstBlock, SegmentHeader, before};
use crate::storage::directory::Directory;
use crate::storage::reading::read_front;
use crate::storage::{Files, Listing};
use crate::verification::verify_groups;

/// Maximum passes over the directory. After that, a persistent fault is reported as damage, anything else as `Outrun`.
const PASSES_MAX: usize = 8;

/// A summary of one backup.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Archived {
    /// Segments added or extended.
    pub segments: u64,
    /// Images added.
    pub images: u64,
    /// Total bytes copied.
    pub bytes: u64,
    /// Damaged images in the data directory, which were skipped.
    pub bad_images: Vec<String>,
}

/// An error that ended a backup. Files already copied are valid.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveError {
    /// The data directory or the archive cannot be read or written, is damaged, or belongs to something else.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Both are the same directory.
    #[error("{directory} is the data directory itself: name another directory for the archive")]
    Itself {
        /// The directory.
        directory: String,
    },
    /// Another process is using the archive.
    #[error("another process has locked the archive {archive}: wait for it to finish, then try again")]
    Busy {
        /// The archive.
        archive: String,
    },
    /// A server has used the archive as its data directory.
    #[error("{archive} was used as a data directory and is not an archive: name another directory")]
    Served {
        /// The archive.
        archive: String,
    },
    /// The archive belongs to another directory with this sequencer ID: another member's, or the one before a restore.
    #[error(
        "{archive} is the archive of another data directory with this sequencer ID, from before a restore or of another member: keep it, \
         and name a new directory for this one"
    )]
    OtherDirectory {
        /// The archive.
        archive: String,
    },
    /// The server recycled segments faster than they were copied.
    #[error("the server recycles segments of {directory} before they are copied: try again under lower load")]
    Outrun {
        /// The data directory.
        directory: String,
    },
}

/// The reason why a pass ended early.
enum Stop {
    /// A file changed concurrently or is damaged. Only another pass can distinguish the two.
    Again(Option<OpenError>),
    Failed(ArchiveError),
}

impl<E: Into<ArchiveError>> From<E> for Stop {
    fn from(error: E) -> Stop {
        Stop::Failed(error.into())
    }
}

/// Copies the parts of the log in `data` that `archive` lacks, even while a server is running. Creates the archive if
/// needed.
///
/// # Errors
/// See [`ArchiveError`].
pub fn archive(data: &Path, archive: &Path) -> Result<Archived, ArchiveError> {
    let mut source = ReadOnly::new(data);
    let listing = list(&mut source)?;
    let none = || OpenError::Foreign { file: data.display().to_string(), reason: ForeignReason::NoStore };
    let of_source = find_identity(&mut source, &listing)?.ok_or_else(none)?;
    let store = of_source.identity.store;
    if let (Ok(data), Ok(archive)) = (data.canonicalize(), archive.canonicalize())
        && data == archive
    {
        return Err(ArchiveError::Itself { directory: data.display().to_string() });
    }
    let mut target = Directory::new(archive);
    target.lock().map_err(|error| match lock_error(error) {
        OpenError::Locked { directory } => ArchiveError::Busy { archive: directory },
        error => error.into(),
    })?;
    let mut archiver = Archiver { source, target: ReadOnly(target), store, done: Archived::default(), end: Lsn::ZERO };
    archiver.check_identity(of_source)?;
    let mut reason = None;
    for _ in 0..PASSES_MAX {
        match archiver.copy_pass() {
            Ok(()) => return Ok(archiver.done),
            Err(Stop::Again(why)) => reason = why,
            Err(Stop::Failed(error)) => return Err(error),
        }
    }
    let outrun = || ArchiveError::Outrun { directory: data.display().to_string() };
    Err(reason.map_or_else(outrun, ArchiveError::from))
}

struct Archiver {
    /// Unlocked. Its files may change at any time, so they are never mapped.
    source: ReadOnly,
    target: ReadOnly,
    store: SequencerId,
    done: Archived,
    /// The last record that this pass has found in the source's last segment, or before that segment.
    end: Lsn,
}

impl Archiver {
    /// Creates, checks or repairs the archive's identity file, a copy of the source's. A restored directory has the same
    /// sequencer ID but another creation time, so the two histories never mix in one archive.
    fn check_identity(&mut self, of_source: Identified) -> Result<(), ArchiveError> {
        let listing = list(&mut self.target)?;
        let name = FileName::Identity;
        match (find_identity(&mut self.target, &listing)?, listing.files.first()) {
            (None, None) => {}
            (None, Some((file, _))) => {
                let file = self.target.display(*file);
                return Err(OpenError::Foreign { file, reason: ForeignReason::NoIdentity }.into());
            }
            (Some(found), _) if found.identity.store != self.store => {
                return Err(other_sequencer(&self.target, name, found.identity.store, self.store).into());
            }
            // Without its time of creation, nothing shows that the archive belongs to this directory.
            (Some(found), _) if found.identity != of_source.identity && found.is_file_damaged => {
                return Err(OpenError::BadIdentity { file: self.target.display(name) }.into());
            }
            (Some(found), _) if found.identity != of_source.identity => {
                return Err(ArchiveError::OtherDirectory { archive: self.target.directory() });
            }
            (Some(found), _) if found.is_file_damaged => {}
            (Some(_), _) => return Ok(()),
        }
        Ok(self.target.0.create(name, &of_source.identity.encode()).map_err(io_error(&self.target, "write", name))?)
    }

    /// Copies the files that exist now.
    fn copy_pass(&mut self) -> Result<(), Stop> {
        let listing = list(&mut self.source)?;
        let archived = list(&mut self.target)?;
        let is_new = |(name, _): &&(FileName, u64)| {
            matches!(name, FileName::Image(_)) && !archived.files.iter().any(|(there, _)| there == name)
        };
        // An image is complete once it has its name, and an open file stays readable after removal.
        let mut images = Vec::new();
        for (name, _) in listing.files.iter().filter(is_new) {
            let file = File::open(self.source.0.file_path(*name));
            images.push((*name, file.map_err(|error| self.read_failed(*name, error))?));
        }
        let used = self.used(&listing)?;
        // A segment newer than all of the source's must have been written in the archive.
        let newest = used.last().map_or(0, |(header, _)| header.origin.segment);
        if archived.files.iter().any(|(name, _)| matches!(name, FileName::Segment(id) if *id > newest)) {
            return Err(ArchiveError::Served { archive: self.target.directory() }.into());
        }
        if let Some(loss) = Loss::in_notes(&self.source, &listing, newest) {
            return Err(self.cut(loss));
        }
        let follows = |pair: &[(SegmentHeader, u64)]| pair[1].0.previous == pair[0].0.origin.segment;
        // Files awaiting recycling may still hold groups whose successors are gone.
        let needed_from = used.len().saturating_sub(1 + used.windows(2).rev().take_while(|pair| follows(pair)).count());
        let is_archived = |id| archived.files.iter().any(|(name, _)| *name == FileName::Segment(id));
        let mut copied = None;
        for (at, (header, bytes)) in used.iter().enumerate() {
            let id = header.origin.segment;
            if at < needed_from && !is_archived(id) && !is_archived(header.previous) && copied != Some(header.previous)
            {
                continue;
            }
            let next = used.get(at + 1).map(|(next, _)| next).filter(|next| next.previous == id);
            self.copy_segment(header, *bytes, next, &archived)?;
            copied = Some(id);
        }
        // A server that started meanwhile may have moved the last group away before it was read.
        let listing = list(&mut self.source)?;
        if self.used(&listing)?.iter().any(|(header, _)| header.flags.is_copy() && header.origin.segment > newest) {
            return Err(Stop::Again(None));
        }
        let file = self.target.0.path().join(archive_end::NAME).display().to_string();
        let recorded = archive_end::write(self.target.0.path(), self.end);
        recorded.map_err(|source| OpenError::Io { action: "write", file, source })?;
        images.into_iter().try_for_each(|(name, file)| self.copy_image(name, file))
    }

    /// The segments in use, in order, with the lengths of their files.
    fn used(&mut self, listing: &Listing) -> Result<Vec<(SegmentHeader, u64)>, Stop> {
        let (mut used, mut damaged) = (Vec::new(), None);
        for (name, _) in &listing.files {
            let FileName::Segment(id) = *name else { continue };
            let head = self.source.head(*name, BLOCK_BYTES).map_err(|error| self.read_failed(*name, error))?;
            match SegmentHeader::read(&head) {
                FirstBlock::Unused => {}
                FirstBlock::Used(header) if header.origin.store != self.store => {
                    return Err(other_sequencer(&self.source, *name, header.origin.store, self.store).into());
                }
                // The file was recycled between opening it and reading its header.
                FirstBlock::Used(header) if header.origin.segment != id => {
                    let reason = ForeignReason::Misnamed { segment: header.origin.segment };
                    return Err(Stop::Again(Some(OpenError::Foreign { file: self.source.display(*name), reason })));
                }
                FirstBlock::Used(header) if damaged == Some(header.previous) => {
                    let successor = Successor { file: self.source.display(*name), offset: 0 };
                    return Err(self.damaged(header.previous, 0, Fault::SegmentHeader, Some(successor)));
                }
                FirstBlock::Used(header) => used.push(header),
                FirstBlock::Unreadable(Unreadable::Version(found)) => {
                    return Err(newer(&self.source, *name, found).into());
                }
                // Its first write is under way, or was never finished.
                FirstBlock::Unreadable(_) => damaged = Some(id),
            }
        }
        take_unfinished_copies(&mut self.source, &mut used)
            .map_err(|(name, error)| self.read_failed(name, error))?
            .iter()
            .try_for_each(|copy| self.check_unfinished(copy, listing))?;
        take_superseded(&mut used);
        Ok(used
            .into_iter()
            .map(|header| (header, listing.bytes_of(FileName::Segment(header.origin.segment))))
            .collect())
    }

    /// An incomplete copy is damaged if it has a successor. It may also have been completed since it was read.
    fn check_unfinished(&mut self, copy: &SegmentHeader, listing: &Listing) -> Result<(), Stop> {
        let (_, end) = self.read_growing(copy, listing.bytes_of(FileName::Segment(copy.origin.segment)))?;
        if copy.flags.has_first_write(end) { Err(Stop::Again(None)) } else { Ok(()) }
    }

    /// Copies the complete groups of a segment, unless the archive already has them. The header `next` gives the
    /// segment's end.
    fn copy_segment(
        &mut self,
        header: &SegmentHeader,
        bytes: u64,
        next: Option<&SegmentHeader>,
        archived: &Listing,
    ) -> Result<(), Stop> {
        let name = FileName::Segment(header.origin.segment);
        let there = self.archived_bytes(header, archived)?;
        let sealed = next.map(|next| u64::from(next.previous_end));
        // An archived segment is never truncated: the end in its successor's header applies there too.
        if sealed.is_some_and(|end| there >= end) {
            return Ok(());
        }
        let (content, end) = match next {
            Some(next) => self.read_sealed(header, next)?,
            None => self.read_last(header, bytes)?,
        };
        // A segment with an incomplete first write is not in use yet.
        if end as u64 <= there || (next.is_none() && !header.flags.has_first_write(end)) {
            return Ok(());
        }
        self.target.0.create(name, &content[..end]).map_err(io_error(&self.target, "write", name))?;
        self.done.segments += 1;
        self.done.bytes += end as u64;
        Ok(())
    }

    /// The number of bytes of a segment that are already archived.
    fn archived_bytes(&mut self, header: &SegmentHeader, archived: &Listing) -> Result<u64, Stop> {
        let name = FileName::Segment(header.origin.segment);
        let Some((_, bytes)) = archived.files.iter().find(|(there, _)| *there == name) else { return Ok(0) };
        let head = self.target.head(name, BLOCK_BYTES).map_err(io_error(&self.target, "read", name))?;
        match SegmentHeader::read(&head) {
            FirstBlock::Used(there) if there == *header => Ok(*bytes),
            // A first write that was copied before it was durable and then lost: the server has begun the segment anew.
            FirstBlock::Used(there)
                if first_write_end(&mut self.target, &there).is_ok_and(|end| end == Some(*bytes as usize)) =>
            {
                Ok(0)
            }
            FirstBlock::Used(_) | FirstBlock::Unused => {
                Err(ArchiveError::Served { archive: self.target.directory() }.into())
            }
            // Damaged in the archive: copy it again.
            FirstBlock::Unreadable(_) => Ok(0),
        }
    }

    fn read(&mut self, header: &SegmentHeader, bytes: usize) -> Result<Vec<u8>, Stop> {
        let name = FileName::Segment(header.origin.segment);
        let content = self.source.head(name, bytes).map_err(|error| self.read_failed(name, error))?;
        match SegmentHeader::read(&content) {
            FirstBlock::Used(found) if found == *header => Ok(content),
            _ => Err(Stop::Again(None)),
        }
    }

    /// Reads a segment with a successor. A fault before its end means concurrent recycling or damage.
    fn read_sealed(&mut self, header: &SegmentHeader, next: &SegmentHeader) -> Result<(Vec<u8>, usize), Stop> {
        let end = next.previous_end as usize;
        let content = self.read(header, end)?;
        let (reached, fault) = verify_groups(header.origin, &content, end, (header.first, header.digest), |_, _| {});
        let Some(fault) = fault else { return Ok((content, end)) };
        let successor = Successor { file: self.source.display(FileName::Segment(next.origin.segment)), offset: 0 };
        Err(self.damaged(header.origin.segment, reached as u64, fault, Some(successor)))
    }

    /// Reads the last segment, and notes where the log ends.
    fn read_last(&mut self, header: &SegmentHeader, bytes: u64) -> Result<(Vec<u8>, usize), Stop> {
        let (content, end) = self.read_growing(header, bytes)?;
        let mut first_write_end = 0;
        self.end = before(header);
        let start = (header.first, header.digest);
        let (_, fault) = verify_groups(header.origin, &content, content.len(), start, |at, group| {
            self.end = group.last();
            if header.flags.ends_first_write(group) {
                first_write_end = (at + group.padded_bytes()) as u64;
            }
        });
        match Loss::in_last_segment(&self.source, header, (content.len() as u64, fault), first_write_end) {
            Some(loss) => Err(self.cut(loss)),
            None => Ok((content, end)),
        }
    }

    /// Reads a segment that the server may be writing.
    fn read_growing(&mut self, header: &SegmentHeader, bytes: u64) -> Result<(Vec<u8>, usize), Stop> {
        let mut before = None;
        loop {
            let content = self.read(header, usize::try_from(bytes).map_err(|_| Stop::Again(None))?)?;
            let start = (header.first, header.digest);
            let (end, fault) = verify_groups(header.origin, &content, content.len(), start, |_, _| {});
            let Some(fault) = fault else { return Ok((content, end)) };
            let is_group = |at: &usize| GroupHeader::is_successor(&content, *at, header.origin, end);
            let behind = (end..content.len()).step_by(BLOCK_BYTES).find(is_group);
            let Some(behind) = behind else { return Ok((content, end)) };
            // An incomplete group has a successor. So that group was either being written and is complete by now, or is
            // damaged.
            match before.replace(end) {
                None => {}
                Some(before) if end > before => return Ok((content, end)),
                Some(_) => {
                    let file = self.source.display(FileName::Segment(header.origin.segment));
                    let successor = Successor { file, offset: behind as u64 };
                    return Err(self.damaged(header.origin.segment, end as u64, fault, Some(successor)));
                }
            }
        }
    }

    fn copy_image(&mut self, name: FileName, file: File) -> Result<(), Stop> {
        let content = read_front(&file, u64::MAX).map_err(io_error(&self.source, "read", name))?;
        let is_whole = ImageFile::read(&content)
            .is_ok_and(|image| image.store == self.store && name == FileName::Image(image.covers.0));
        if !is_whole {
            self.done.bad_images.push(self.source.display(name));
            return Ok(());
        }
        self.target.0.create(name, &content).map_err(io_error(&self.target, "write", name))?;
        self.done.images += 1;
        self.done.bytes += content.len() as u64;
        Ok(())
    }

    /// Handles a read error. A missing file may have been recycled since the listing.
    fn read_failed(&self, name: FileName, error: io::Error) -> Stop {
        match error.kind() {
            io::ErrorKind::NotFound => Stop::Again(None),
            _ => io_error(&self.source, "read", name)(error).into(),
        }
    }

    /// A server that starts meanwhile truncates its last segment too, so only another pass proves a loss.
    fn cut(&self, loss: Loss) -> Stop {
        Stop::Again(Some(OpenError::Cut { directory: self.source.directory(), loss }))
    }

    fn damaged(&self, segment: u64, offset: u64, fault: Fault, successor: Option<Successor>) -> Stop {
        let file = self.source.display(FileName::Segment(segment));
        Stop::Again(Some(OpenError::Corrupt { file, offset, fault, successor }))
    }
}
