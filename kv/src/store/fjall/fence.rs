//! Keeps earlier releases out of a logged store, which they would take for an empty one.
//!
//! They open whatever fjall opens, so a logged store always has one of two fences at which fjall fails:
//!
//! | fence | fjall meets it | it is up |
//! |---|---|---|
//! | outer: other bytes in the file `version` | first of all | except while this release opens the store |
//! | inner: an empty file among a keyspace's tables | when it opens the keyspace | during that time |
//!
//! Between the two, fjall takes its lock and asks for the keyspace's compaction filter. That call raises the outer fence and removes
//! the inner one. Each is durable before the other goes, and changes only under the lock, so no crash leaves both down. The bytes of
//! `version` are overwritten in place, which cannot tear. Neither fence needs a block of the disk.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use fjall::Database;

use super::error::{OpenError, failed_to};
use super::files::{self, if_found};
use crate::error::boxed::BoxError;

pub(super) const VERSION_FILE: &str = "version";
/// fjall refuses a table whose name is no number.
pub(super) const INNER_FILE: &str = "logged";
const FJALL: &[u8] = b"FJL\x03";
const LOGGED: &[u8] = b"SRTL";

/// The inner fence, while it is up.
pub(super) struct Inner(PathBuf);

/// Whether this content of the file names fjall's format 3, fenced or not.
pub(super) fn is_known(version: &[u8]) -> bool {
    version.starts_with(FJALL) || version.starts_with(LOGGED)
}

/// Raises the outer fence durably.
pub(super) fn raise(directory: &Path) -> Result<(), OpenError> {
    let file = directory.join(VERSION_FILE);
    overwrite(&file, LOGGED)?.sync_data().map_err(failed_to("sync", &file))
}

/// Lowers the outer fence.
pub(super) fn lower(directory: &Path) -> Result<(), OpenError> {
    overwrite(&directory.join(VERSION_FILE), FJALL).map(drop)
}

/// Leaves only the inner fence up, if the store has any. The caller holds the lock.
pub(super) fn move_inside(directory: &Path, keyspace: &Path) -> Result<Option<Inner>, OpenError> {
    let (tables, version) = (keyspace.join("tables"), files::read(&directory.join(VERSION_FILE))?);
    let file = tables.join(INNER_FILE);
    if !version.is_some_and(|version| version.starts_with(LOGGED)) && files::read(&file)?.is_none() {
        return Ok(None);
    }
    // A copy may lack the directory, if it was empty.
    let create = || {
        fs::create_dir_all(&tables).and_then(|()| File::create(&file))?;
        files::sync_directory_of(&file).and_then(|()| files::sync_directory_of(&tables))
    };
    create().map_err(failed_to("create", &file))?;
    lower(directory).map(|()| Some(Inner(file)))
}

/// Lets fjall open the store, and moves its fence back outside.
pub(super) fn open(directory: &Path, inner: Option<Inner>) -> Result<Database, BoxError> {
    let builder = Database::builder(directory);
    let Some(Inner(file)) = inner else { return Ok(builder.open()?) };
    let (directory, moved) = (directory.to_owned(), Arc::new(OnceLock::new()));
    let move_outside = move || {
        raise(&directory)?;
        if_found(fs::remove_file(&file)).map(drop).map_err(failed_to("remove", &file))
    };
    let result = Arc::clone(&moved);
    let builder = builder.with_compaction_filter_factories(Arc::new(move |_| {
        result.get_or_init(&move_outside);
        None
    }));
    // If that call failed, so has fjall, which has then dropped it.
    builder.open().map_err(|error| match Arc::into_inner(moved).and_then(OnceLock::into_inner) {
        Some(Err(cause)) => cause.into(),
        _ => error.into(),
    })
}

fn overwrite(path: &Path, bytes: &[u8]) -> Result<File, OpenError> {
    let file = File::options().write(true).open(path);
    file.and_then(|file| file.write_all_at(bytes, 0).map(|()| file)).map_err(failed_to("write", path))
}
