//! Creates the files of a new store.
//!
//! The [sync mark](super::mark) is written after these files, by the opening. Until then the directory is *blank*: a
//! crash may have left any part of the files, and the next opening begins anew.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use lsm_tree::Cache;

use super::error::OpenError;
use super::fence;
use super::files::{self, if_found, numbered};
use super::journal::{Journal, journal_path};
use super::keyspace::{KEYSPACES, META_KEYSPACE, has_tables};
use super::memory::tree_config;
use super::new_table::to_io;

/// The name of a new store's keyspace.
const KEYSPACE: &str = "1";

/// Whether a directory without a sync mark holds only files of a creation, and so no data. The first journal is created
/// before any keyspace, so keyspaces without a journal do not count as blank.
pub(super) fn is_blank(directory: &Path, journals: &[Journal]) -> Result<bool, OpenError> {
    let keyspaces = numbered(&directory.join(KEYSPACES), "")?;
    for (id, keyspace) in &keyspaces {
        if *id != META_KEYSPACE && has_tables(keyspace)? {
            return Ok(false);
        }
    }
    Ok(match journals {
        [] => keyspaces.is_empty(),
        [first] => first.id == 0 && first.end == 0 && (keyspaces.is_empty() || first.rest()?.is_empty()),
        _ => false,
    })
}

/// Durably gives a blank directory an empty journal, an empty keyspace and its fence. The directory is blank after each
/// of these steps.
pub(super) fn create(directory: &Path) -> io::Result<()> {
    let keyspaces = directory.join(KEYSPACES);
    if_found(fs::remove_dir_all(&keyspaces))?;
    let journal = journal_path(directory, 0);
    File::create(&journal)?.sync_all()?;
    files::sync_directory_of(&journal)?;

    let keyspace = keyspaces.join(KEYSPACE);
    fs::create_dir_all(&keyspace)?;
    tree_config(&keyspace, Arc::new(Cache::with_capacity_bytes(0))).open().map_err(to_io)?;
    files::sync_directory_of(&keyspace)?;

    fence::create(directory)?;
    files::sync_parents(directory)
}
