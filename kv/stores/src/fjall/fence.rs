//! Keeps earlier releases of Seriatim from opening a logged store, which they would take for an empty store.
//!
//! Those releases open every directory that fjall opens. So a logged store always has a *fence*: a deliberate defect
//! that makes fjall fail. This release has to get past the fence without ever leaving the store unprotected, so there
//! are two fences:
//!
//! | fence | fjall meets the fence | the fence is up |
//! |---|---|---|
//! | outer: wrong bytes in the file `version` | before anything else | except while this release opens the store |
//! | inner: an empty file among a keyspace's tables | when it opens the keyspace | while this release opens the store |
//!
//! After fjall has read `version`, and before it opens the keyspace, it takes its lock and asks a callback for the
//! keyspace's compaction filter. This release uses that callback to raise the outer fence and remove the inner fence.
//! Each fence is durable before the other is taken down, and fences change only under the lock, so no crash leaves both
//! down.
//!
//! The outer fence names the store's layout. Releases that know only the first layout get past their own fence in the
//! same way, but refuse any other bytes in `version` before they change a file. If a crash leaves only the inner fence
//! up, the notice in the store's records stops such a release: see `keys.rs`.
//!
//! The bytes of `version` are overwritten in place, and such a small write cannot tear. Neither fence needs a new block
//! of the disk, so the store also opens on a full disk.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use fjall::Database;
use lsm_tree::compaction::Factory;

use super::error::{OpenError, failed_to};
use super::files::{self, if_found};
use crate::BoxError;
use crate::partitions::Layout;

pub(super) const VERSION_FILE: &str = "version";
/// The name of the empty file that is the inner fence. It lies among a keyspace's tables, and fjall refuses to open a
/// keyspace with a table whose name is not a number.
pub(super) const INNER_FILE: &str = "logged";
/// The bytes with which fjall's format 3 starts the file `version`.
const FJALL: &[u8] = b"FJL\x03";

/// The inner fence. A value of this type exists while its file keeps earlier releases out.
pub(super) struct Inner {
    file: PathBuf,
    /// The layout whose outer fence will replace the file.
    pub layout: Layout,
}

/// The bytes that replace fjall's own in the file `version` of a logged store. They are the outer fence.
fn outer_bytes(layout: Layout) -> &'static [u8] {
    match layout {
        Layout::One => b"SRTL",
        Layout::Two => b"SRT2",
    }
}

/// The layout whose outer fence is in this content of the file `version`.
fn fenced_layout(version: &[u8]) -> Option<Layout> {
    [Layout::One, Layout::Two].into_iter().find(|layout| version.starts_with(outer_bytes(*layout)))
}

/// Whether this content of the file `version` belongs to a store in fjall's format 3. It has either fjall's own bytes,
/// or the bytes that replace them in a logged store.
pub(super) fn is_known(version: &[u8]) -> bool {
    version.starts_with(FJALL) || fenced_layout(version).is_some()
}

/// Raises the outer fence of a layout: durably overwrites the file `version` with bytes that fjall refuses.
pub(super) fn raise(directory: &Path, layout: Layout) -> Result<(), OpenError> {
    let file = directory.join(VERSION_FILE);
    overwrite(&file, outer_bytes(layout))?.sync_data().map_err(failed_to("sync", &file))
}

/// Lowers the outer fence: puts fjall's own bytes back into the file `version`, without a sync.
pub(super) fn lower(directory: &Path) -> Result<(), OpenError> {
    overwrite(&directory.join(VERSION_FILE), FJALL)?;
    Ok(())
}

/// Prepares a logged store for opening, without letting earlier releases in. It durably creates the inner fence (a file
/// among the tables that fjall refuses), and then lowers the outer fence (wrong bytes in the file `version`). Returns
/// `None`, and changes nothing, if the store has neither fence. The caller must hold the directory's lock.
pub(super) fn move_inside(directory: &Path, keyspace: &Path) -> Result<Option<Inner>, OpenError> {
    let tables = keyspace.join("tables");
    let file = tables.join(INNER_FILE);
    let version = files::read(&directory.join(VERSION_FILE))?;
    let outer_fence = version.as_deref().and_then(fenced_layout);
    if outer_fence.is_none() && files::read(&file)?.is_none() {
        return Ok(None);
    }
    let create = || {
        // A store that was copied may lack the directory `tables`, if that directory was empty.
        fs::create_dir_all(&tables)?;
        File::create(&file)?;
        files::sync_directory_of(&file)?;
        files::sync_directory_of(&tables)
    };
    create().map_err(failed_to("create", &file))?;
    lower(directory)?;
    // The inner fence alone does not tell the layout. The stricter outer fence serves until the store is open.
    Ok(Some(Inner { file, layout: outer_fence.unwrap_or(Layout::Two) }))
}

/// Lets fjall open the store. `inner` is the inner fence, a file that keeps earlier releases out by making fjall fail.
/// Just before fjall would meet that file, a callback removes it, after raising the outer fence (wrong bytes in the
/// file `version`) in its place. The same callback gives the keyspace its compaction `filters`.
/// `cache_bytes` is the size of fjall's cache.
pub(super) fn open(
    directory: &Path,
    inner: Option<Inner>,
    filters: Arc<dyn Factory>,
    cache_bytes: u64,
) -> Result<Database, BoxError> {
    let builder = Database::builder(directory).cache_size(cache_bytes);
    let directory = directory.to_owned();
    let moved = Arc::new(OnceLock::new());
    let move_outside = move || {
        let Some(Inner { file, layout }) = &inner else { return Ok(()) };
        raise(&directory, *layout)?;
        if_found(fs::remove_file(file)).map_err(failed_to("remove", file))?;
        Ok::<_, OpenError>(())
    };
    let result = Arc::clone(&moved);
    let builder = builder.with_compaction_filter_factories(Arc::new(move |_| {
        result.get_or_init(&move_outside);
        Some(Arc::clone(&filters))
    }));
    // If the callback has failed, the inner fence is still up, so fjall fails too. fjall has then dropped the callback
    // and its reference to `moved`. Report the callback's error, which is the real cause.
    builder.open().map_err(|error| match Arc::into_inner(moved).and_then(OnceLock::into_inner) {
        Some(Err(cause)) => cause.into(),
        _ => error.into(),
    })
}

fn overwrite(path: &Path, bytes: &[u8]) -> Result<File, OpenError> {
    let file = File::options().write(true).open(path).map_err(failed_to("write", path))?;
    file.write_all_at(bytes, 0).map_err(failed_to("write", path))?;
    Ok(file)
}
