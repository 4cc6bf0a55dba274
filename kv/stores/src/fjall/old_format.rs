//! Refuses a directory whose data only `seriatim tables migrate` can read.
//!
//! The [fence](super::fence) alone does not tell the format, because a crash may have come between a change of the
//! fence and the change of the rows. The store's [records](super::records) do: today's format has a manifest under its
//! own key, and no record of an unfinished change.

use std::path::Path;

use super::error::OpenError;
use super::fence::Fence;
use super::journal::Journal;
use super::keys::{manifest_key, notice_key, unfinished_key};
use super::keyspace::{has_tables, keyspace_of_rows};
use super::records::Records;

/// Fails if the closed store in `directory` has an older format. Changes nothing. Damaged files may hide the format,
/// so the engine looks again once it has mended them.
pub(super) fn refuse(directory: &Path, journals: &[Journal]) -> Result<(), OpenError> {
    let Some(keyspace) = keyspace_of_rows(directory)? else { return Ok(()) };
    if journals.iter().all(|journal| journal.end == 0) && !has_tables(&keyspace)? {
        return Ok(());
    }
    let is_old = match (Fence::read(directory, &keyspace)?, Records::read(&keyspace, journals)) {
        (Fence::Later, _) => false,
        (_, Ok(records)) if records.has(&manifest_key()) => records.has(&unfinished_key()),
        (Fence::Older, _) => true,
        (_, Ok(records)) => records.has(&notice_key()),
        (_, Err(_)) => false,
    };
    if is_old { Err(OpenError::OldFormat { directory: directory.into() }) } else { Ok(()) }
}
