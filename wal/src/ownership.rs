//! Directory ownership: the lock and the identity file.

use std::io;

use crate::error::{ForeignReason, OpenError};
use crate::file_name::FileName;
use crate::identity::{FORMAT_VERSION, Identity, SequencerId, Unreadable};
use crate::storage::{Files, Listing, LockError, Storage};

/// Locks the directory and reads its identity file, or creates that file in an empty directory.
pub(crate) fn identify(
    storage: &mut dyn Storage,
    expected: Option<SequencerId>,
    created_ms: u64,
) -> Result<(SequencerId, Listing), OpenError> {
    storage.lock().map_err(lock_error)?;
    let listing = list(storage)?;
    if let Some(store) = read_identity(storage, &listing)? {
        return match expected {
            Some(expected) if expected != store => Err(other_sequencer(storage, FileName::Identity, store, expected)),
            _ => Ok((store, listing)),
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
    Ok((store, listing))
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

/// The directory's sequencer ID; `None` without an identity file.
pub(crate) fn read_identity(files: &mut dyn Files, listing: &Listing) -> Result<Option<SequencerId>, OpenError> {
    let name = FileName::Identity;
    if !listing.files.iter().any(|(file, _)| *file == name) {
        return Ok(None);
    }
    let bytes = files.head(name, 4096).map_err(io_error(files, "read", name))?;
    let identity = Identity::decode(&bytes).map_err(|why| match why {
        Unreadable::Version(found) => newer(files, name, found),
        Unreadable::NotOurs => OpenError::Foreign { file: files.display(name), reason: ForeignReason::OtherFile },
        Unreadable::Damaged => OpenError::BadIdentity { file: files.display(name) },
    })?;
    Ok(Some(identity.store))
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
