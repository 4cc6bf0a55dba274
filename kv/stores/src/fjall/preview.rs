//! Reads the reserved rows of a store without opening the store. These rows hold the store's identity and the headers
//! of its partitions.
//!
//! An embedded database compares them with its sequencer's log first, so that it can refuse a store that does not match
//! the log, and leave it unchanged. fjall itself cannot be used for that, because it has no read-only mode: opening
//! cuts journals and deletes files.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use lsm_tree::{AbstractTree, Config, Guard, SeqNo};

use super::fence::INNER_FILE;
use super::files::if_found;
use super::recovery::{Content, Verified};
use super::{ANCHOR, decode, split};
use crate::BoxError;
use crate::memory::MemoryStore;
use crate::{RESERVED, Store};

/// The name of a temporary directory with symbolic links to the files of a keyspace. Opening an LSM tree deletes the
/// files that it does not need. The tree is opened in this directory, so that only links are deleted.
const LINKS: &str = "preview.tmp";

/// The newest encoded value of each key. `None` means that a journal has removed the key.
type Entries = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Returns a copy of the reserved rows that the store in `directory` will have once it is open. Returns `None` if the
/// store has no content yet, or if the rows cannot be read.
pub fn reserved_rows(store: &Verified, directory: &Path) -> Option<MemoryStore> {
    // The tree would be opened with the manifest that `current` names, even if that manifest is invalid.
    let content = store.content.as_ref().filter(|content| content.fallbacks.is_empty())?;
    let links = directory.join(LINKS);
    let rows = read(content, &links);
    fs::remove_dir_all(links).ok();
    if let Err(error) = &rows {
        tracing::debug!("cannot preview {}: {error}", directory.display());
    }
    rows.ok()
}

/// Reads the reserved rows from fjall's tables, and applies the newer changes from the journals on top.
fn read(content: &Content, links: &Path) -> Result<MemoryStore, BoxError> {
    let mut entries = Entries::new();
    if content.flushed_to > 0 {
        for keyspace in &content.keyspaces {
            read_tables(keyspace, links, &mut entries)?;
        }
    }
    for (key, change) in content.journals.iter().flat_map(|journal| &journal.reserved) {
        if change.sequence_number >= content.flushed_to && *key != ANCHOR {
            entries.insert(key.clone(), change.value.clone());
        }
    }
    let rows = MemoryStore::new();
    for (key, value) in entries {
        let Some(value) = value else { continue };
        let (row, version) = split(&key)?;
        rows.put(row, version, decode(&value)?.as_deref())?;
    }
    Ok(rows)
}

/// Adds the reserved rows in the tables of one keyspace to `entries`. The tables are opened through symbolic links,
/// which this function creates in the directory `links`.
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
    for entry in tree.range([&RESERVED[..], &[0]].concat()..ANCHOR.to_vec(), SeqNo::MAX, None) {
        let (key, value) = entry.into_inner()?;
        entries.insert(key.to_vec(), Some(value.to_vec()));
    }
    Ok(())
}
