//! Directory ownership: the lock and the identity file.

use std::io;

use crate::error::{ForeignReason, OpenError};
use crate::field::BLOCK_BYTES;
use crate::file_name::FileName;
use crate::identity::{FORMAT_VERSION, Identity, SequencerId, Unreadable};
use crate::segment::{FirstBlock, SegmentHeader};
use crate::storage::{Files, Listing, LockError, Storage};

/// The identity of a directory.
#[derive(Clone, Copy)]
pub(crate) struct Identified {
    pub identity: Identity,
    /// Whether the identity file is damaged, so that the sequencer ID comes from a segment.
    pub is_file_damaged: bool,
}

impl Identified {
    /// Writes a damaged identity file again, and returns a note for the operator. The caller must have found that all
    /// other files belong to this sequencer.
    pub(crate) fn repair(self, storage: &mut dyn Storage) -> Option<String> {
        if !self.is_file_damaged {
            return None;
        }
        let file = storage.display(FileName::Identity);
        // A full disk must not prevent the start, which needs the file no more.
        Some(match storage.create(FileName::Identity, &self.identity.encode()) {
            Ok(()) => format!("{file} was damaged, and has been written again; nothing is lost: check its disk"),
            Err(error) => format!("{file} is damaged, and cannot be written again: {error}; check its disk"),
        })
    }
}

/// Locks the directory and reads its identity file, or creates that file in an empty directory.
pub(crate) fn identify(
    storage: &mut dyn Storage,
    expected: Option<SequencerId>,
    created_ms: u64,
) -> Result<(Identified, Listing), OpenError> {
    storage.lock().map_err(lock_error)?;
    let listing = list(storage)?;
    if let Some(found) = find_identity(storage, &listing)? {
        let store = found.identity.store;
        return match expected {
            Some(expected) if expected != store => Err(other_sequencer(storage, FileName::Identity, store, expected)),
            _ => Ok((found, listing)),
        };
    }
    if let Some((file, _)) = listing.files.first() {
        let file = storage.display(*file);
        return Err(OpenError::Foreign { file, reason: ForeignReason::NoIdentity });
    }
    let drawn = u128::from(storage.random()) << 64 | u128::from(storage.random());
    let store = expected.unwrap_or(SequencerId(drawn));
    let identity = Identity { store, created_ms };
    let name = FileName::Identity;
    storage.create(name, &identity.encode()).map_err(io_error(storage, "write", name))?;
    Ok((Identified { identity, is_file_damaged: false }, listing))
}

pub(crate) fn lock_error(error: LockError) -> OpenError {
    match error {
        LockError::Held { directory } => OpenError::Locked { directory },
        LockError::Occupied { file } => OpenError::Foreign { file, reason: ForeignReason::NoIdentity },
        LockError::Io { action, path, source } => OpenError::Io { action, file: path, source },
    }
}

pub(crate) fn list(files: &mut dyn Files) -> Result<Listing, OpenError> {
    files.list().map_err(io_error(files, "list the directory of", FileName::Identity))
}

/// The directory's identity; `None` without an identity file.
pub(crate) fn find_identity(files: &mut dyn Files, listing: &Listing) -> Result<Option<Identified>, OpenError> {
    let name = FileName::Identity;
    if !listing.files.iter().any(|(file, _)| *file == name) {
        return Ok(None);
    }
    let bytes = files.head(name, 4096).map_err(io_error(files, "read", name))?;
    let refusal = match Identity::decode(&bytes) {
        Ok(identity) => return Ok(Some(Identified { identity, is_file_damaged: false })),
        Err(Unreadable::Version(found)) => return Err(newer(files, name, found)),
        Err(Unreadable::NotOurs) => OpenError::Foreign { file: files.display(name), reason: ForeignReason::OtherFile },
        Err(Unreadable::Damaged) => OpenError::BadIdentity { file: files.display(name) },
    };
    let store = sequencer_of_segments(files, listing)?.ok_or(refusal)?;
    Ok(Some(Identified { identity: Identity::replacing(&bytes, store), is_file_damaged: true }))
}

/// The sequencer ID in the first segment that has a valid header.
fn sequencer_of_segments(files: &mut dyn Files, listing: &Listing) -> Result<Option<SequencerId>, OpenError> {
    for &(name, _) in listing.files.iter().filter(|(name, _)| matches!(name, FileName::Segment(_))) {
        let head = files.head(name, BLOCK_BYTES).map_err(io_error(files, "read", name))?;
        if let FirstBlock::Used(header) = SegmentHeader::read(&head) {
            return Ok(Some(header.origin.store));
        }
    }
    Ok(None)
}

pub(crate) fn io_error(
    files: &dyn Files,
    action: &'static str,
    file: FileName,
) -> impl FnOnce(io::Error) -> OpenError + use<> {
    let file = files.display(file);
    move |source| OpenError::Io { action, file, source }
}

pub(crate) fn other_sequencer(
    files: &dyn Files,
    file: FileName,
    found: SequencerId,
    expected: SequencerId,
) -> OpenError {
    let reason = ForeignReason::OtherStore { found: found.0, expected: expected.0 };
    OpenError::Foreign { file: files.display(file), reason }
}

pub(crate) fn newer(files: &dyn Files, file: FileName, found: u16) -> OpenError {
    OpenError::Newer { file: files.display(file), found, known: FORMAT_VERSION }
}
