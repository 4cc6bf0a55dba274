//! Looks at the files of an embedded store, which show how far the store has come.

use std::path::Path;

/// The highest ID of the store's table files, or 0 without any.
pub(super) fn newest_table(data: &Path) -> u64 {
    let files = data.join("store/keyspaces/1/tables").read_dir().into_iter().flatten().flatten();
    files.filter_map(|file| file.file_name().to_str()?.parse().ok()).max().unwrap_or(0)
}
