//! Reads the reserved rows of a store that is not open. fjall has no read-only mode: it cuts journals and deletes files.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use lsm_tree::{AbstractTree, Config, Guard, SeqNo};

use super::fence::INNER_FILE;
use super::files::if_found;
use super::recovery::{Content, Verified};
use super::{ANCHOR, decode, split};
use crate::error::boxed::BoxError;
use crate::identity::records;
use crate::store::Store;
use crate::store::memory::MemoryStore;

/// A directory of symbolic links to a keyspace's files. Opening its tree deletes only links.
const LINKS: &str = "preview.tmp";

type Entries = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The reserved rows that the store in `directory` will have once it is open. `None` if they cannot be read.
pub(super) fn reserved_rows(store: &Verified, directory: &Path) -> Option<MemoryStore> {
    let links = directory.join(LINKS);
    let rows = read(store.content.as_ref()?, &links);
    fs::remove_dir_all(links).ok();
    rows.inspect_err(|error| tracing::debug!("cannot preview {}: {error}", directory.display())).ok()
}

fn read(content: &Content, links: &Path) -> Result<MemoryStore, BoxError> {
    let mut entries = Entries::new();
    if content.flushed_to > 0 {
        content.keyspaces.iter().try_for_each(|keyspace| read_tables(keyspace, links, &mut entries))?;
    }
    for (key, (number, value)) in content.journals.iter().flat_map(|journal| &journal.reserved) {
        if *number >= content.flushed_to && *key != ANCHOR {
            entries.insert(key.clone(), value.clone());
        }
    }
    let rows = MemoryStore::new();
    for (key, value) in entries.into_iter().filter_map(|(key, value)| Some((key, value?))) {
        let (row, version) = split(&key)?;
        rows.put(row, version, decode(&value)?.as_deref())?;
    }
    Ok(rows)
}

fn read_tables(keyspace: &Path, links: &Path, entries: &mut Entries) -> Result<(), BoxError> {
    if_found(fs::remove_dir_all(links))?;
    let keyspace = std::path::absolute(keyspace)?;
    for (from, to) in [(keyspace.clone(), links.to_owned()), (keyspace.join("tables"), links.join("tables"))] {
        fs::create_dir(&to)?;
        for file in from.read_dir()? {
            let file = file?;
            if file.path().is_file() && file.file_name() != INNER_FILE {
                symlink(file.path(), to.join(file.file_name()))?;
            }
        }
    }
    let tree = Config::new(links, Default::default(), Default::default()).open()?;
    for entry in tree.range(records::row(0, &[])..ANCHOR.to_vec(), SeqNo::MAX, None) {
        let (key, value) = entry.into_inner()?;
        entries.insert(key.to_vec(), Some(value.to_vec()));
    }
    Ok(())
}
