//! Keeps earlier releases of Seriatim from opening a logged store, which they would take for an empty store.
//!
//! Those releases open every directory that fjall opens. So a logged store has a *fence*: bytes in the file `version`
//! that fjall refuses. The bytes name the store's layout. Releases that know only the first layout get past their own
//! fence, but refuse any other bytes before they change a file.
//!
//! While the store has a [loss](super::damage), the fence has bytes that all earlier releases refuse. They would take the
//! lost rows for absent.
//!
//! The releases that open a logged store with fjall take these bytes away during the opening. Meanwhile they keep an
//! *inner* fence up, an empty file among the tables, which a crash may leave behind.
//!
//! The bytes of `version` are overwritten in place. Such a small write cannot tear, and also works on a full disk.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::error::{OpenError, failed_to};
use super::files;
use super::keyspace::{has_losses, keyspace_of_rows};
use crate::partitions::Layout;

pub(super) const VERSION_FILE: &str = "version";
/// The name of the inner fence. Neither engine opens a keyspace with a table whose name is not a number.
pub(super) const INNER_FILE: &str = "logged";
/// The bytes with which fjall's format 3 starts the file `version`.
const FJALL: &[u8] = b"FJL\x03";
/// The fence of a store with a loss.
const WITH_LOSS: &[u8] = b"SRTD";

/// The bytes that replace fjall's own in the file `version` of a logged store.
fn bytes_of(layout: Layout) -> &'static [u8] {
    match layout {
        Layout::One => b"SRTL",
        Layout::Two => b"SRT2",
    }
}

pub(super) fn has_fence(version: &[u8]) -> bool {
    [bytes_of(Layout::One), bytes_of(Layout::Two), WITH_LOSS].into_iter().any(|fence| version.starts_with(fence))
}

/// Whether this content of the file `version` belongs to a store in fjall's format 3, with or without a fence.
pub(super) fn is_known(version: &[u8]) -> bool {
    version.starts_with(FJALL) || has_fence(version)
}

fn inner_file(keyspace: &Path) -> PathBuf {
    keyspace.join("tables").join(INNER_FILE)
}

/// Whether the store has a fence of either kind.
pub(super) fn is_up(directory: &Path, keyspace: &Path) -> Result<bool, OpenError> {
    let version = files::read(&directory.join(VERSION_FILE))?.unwrap_or_default();
    Ok(has_fence(&version) || files::read(&inner_file(keyspace))?.is_some())
}

/// Durably gives the store the fence of this layout, or the fence of a store with a loss.
pub(super) fn raise(directory: &Path, layout: Layout) -> Result<(), OpenError> {
    let keyspace = keyspace_of_rows(directory)?;
    let has_loss = keyspace.map_or(Ok(false), |keyspace| has_losses(&keyspace))?;
    overwrite(directory, if has_loss { WITH_LOSS } else { bytes_of(layout) })
}

/// Durably gives the store with this keyspace the fence of a store with a loss.
pub(super) fn raise_for_loss(keyspace: &Path) -> Result<(), OpenError> {
    overwrite(&keyspace.join("../.."), WITH_LOSS)
}

/// Durably puts fjall's own bytes back.
pub(super) fn lower(directory: &Path) -> Result<(), OpenError> {
    overwrite(directory, FJALL)
}

/// Replaces an inner fence, which does not tell the layout, with the fence of the second layout.
pub(super) fn replace_inner(directory: &Path, keyspace: &Path) -> Result<(), OpenError> {
    let file = inner_file(keyspace);
    if files::read(&file)?.is_some() {
        raise(directory, Layout::Two)?;
        files::remove_durably(&file).map_err(failed_to("remove", &file))?;
    }
    Ok(())
}

/// Gives a store that has been logged its fence back, if the file `version` is damaged. Returns whether it was.
pub(super) fn mend(directory: &Path) -> Result<bool, OpenError> {
    let path = directory.join(VERSION_FILE);
    if files::read(&path)?.is_none_or(|version| is_known(&version) || !is_damaged(&version)) {
        return Ok(false);
    }
    // The opening corrects the layout, or lowers the fence of a store that has become direct again.
    raise(directory, Layout::Two)?;
    tracing::error!("{} was damaged, and is made anew; no row is lost; check its disk", path.display());
    Ok(true)
}

/// Whether unknown bytes in the file `version` are no fence of a later release, which has another digit at the end.
fn is_damaged(version: &[u8]) -> bool {
    !matches!(version, [b'S', b'R', b'T', b'3'..=b'9', ..])
}

fn overwrite(directory: &Path, bytes: &[u8]) -> Result<(), OpenError> {
    let path = directory.join(VERSION_FILE);
    let file = File::options().write(true).open(&path).map_err(failed_to("write", &path))?;
    file.write_all_at(bytes, 0).and_then(|()| file.sync_data()).map_err(failed_to("write", &path))
}
