//! Lists the files of an embedded store, which show how far the store has come.

use std::path::Path;

/// The IDs of the store's journals, in ascending order.
pub(super) fn journals(data: &Path) -> Vec<u64> {
    ids_in(&data.join("store"), ".jnl")
}

/// The IDs of the store's table files, in ascending order.
pub(super) fn tables(data: &Path) -> Vec<u64> {
    ids_in(&data.join("store/keyspaces/1/tables"), "")
}

fn ids_in(folder: &Path, suffix: &str) -> Vec<u64> {
    let files = folder.read_dir().into_iter().flatten().flatten();
    let mut ids: Vec<_> =
        files.filter_map(|file| file.file_name().to_str()?.strip_suffix(suffix)?.parse().ok()).collect();
    ids.sort_unstable();
    ids
}

pub(super) fn newest(ids: &[u64]) -> u64 {
    ids.last().copied().unwrap_or(0)
}
