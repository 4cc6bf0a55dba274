//! Refuses a directory whose data only `seriatim tables migrate` can read.
//!
//! The [fence](super::fence) alone does not tell the format, because a crash may have come between a change of the fence
//! and the change of the rows. The store's [records](super::records) do: today's format has a manifest under its own
//! key, and no record of an unfinished change.

use std::ops::Bound::{Excluded, Unbounded};
use std::path::Path;

use super::engine::Engine;
use super::error::OpenError;
use super::fence::Fence;
use super::journal::Journal;
use super::keys::{manifest_key, notice_key, record_key};
use super::keyspace::{has_tables, keyspace_of_rows};
use super::records::Records;
use super::rows::Rows;
use super::{ANCHOR, doubtful};
use crate::BoxError;
use crate::partitions::READ;

/// The key of the record that marks a store whose change from an older format has not ended.
fn unfinished_key() -> Vec<u8> {
    record_key(b"u")
}

/// Fails if the closed store in `directory` has an older format. Changes nothing. Damaged files may hide the format, and
/// then leave the decision to [`refuse_open`].
pub(super) fn refuse_closed(directory: &Path, journals: &[Journal]) -> Result<(), OpenError> {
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

/// Fails if a store that has just been opened has an older format. Without a manifest, any row shows that.
pub(super) fn refuse_open(engine: &Engine) -> Result<(), BoxError> {
    let is_old = engine.mending(|engine| {
        let rows = engine.tree.unchecked();
        if engine.manifest()?.is_some() {
            return Ok(rows.get(&unfinished_key()).map_err(doubtful(READ))?.is_some());
        }
        Ok(rows.range((Unbounded, Excluded(&ANCHOR))).next().transpose().map_err(doubtful(READ))?.is_some())
    })?;
    if is_old { Err(OpenError::OldFormat { directory: engine.directory.clone() }.into()) } else { Ok(()) }
}
