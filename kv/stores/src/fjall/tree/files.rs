//! The library's tree as the worker holds it: opening it, replacing chosen tables, and cleaning up after a failed job.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use lsm_tree::compaction::filter::Factory;
use lsm_tree::{AbstractTree, AnyTree, Cache, SequenceNumberCounter, TableId};

use super::super::files::{is_at, numbered};
use super::super::manifest::{Manifest, make_current, manifest_path, tables_folder};
use super::super::memory::tree_config;
use super::super::new_table::to_io;
use crate::lock;

/// Only the worker's thread locks the mutexes. A compaction's filter needs their content through a shared reference.
pub(super) struct Files {
    /// The absolute path of the keyspace's folder.
    pub directory: PathBuf,
    /// `directory` as it was opened.
    opened: File,
    cache: Arc<Cache>,
    filters: Arc<dyn Factory>,
    tree: Mutex<AnyTree>,
    /// If the files of a failed job have not been removed yet, the lowest ID that a table of that job can have.
    unremoved_from: Mutex<Option<TableId>>,
}

fn open_tree(directory: &Path, cache: &Arc<Cache>, filters: &Arc<dyn Factory>) -> io::Result<AnyTree> {
    let config = tree_config(directory, Arc::clone(cache));
    config.with_compaction_filter_factory(Some(Arc::clone(filters))).open().map_err(to_io)
}

fn table_ids(tree: &AnyTree) -> &SequenceNumberCounter {
    let AnyTree::Standard(tree) = tree else { unreachable!("the store keeps no values in separate files") };
    &tree.table_id_counter
}

impl Files {
    pub fn open(directory: &Path, cache_bytes: u64, filters: Arc<dyn Factory>) -> io::Result<Files> {
        let directory = std::path::absolute(directory)?;
        let cache = Arc::new(Cache::with_capacity_bytes(cache_bytes));
        let tree = Mutex::new(open_tree(&directory, &cache, &filters)?);
        Ok(Files { opened: File::open(&directory)?, directory, cache, filters, tree, unremoved_from: Mutex::default() })
    }

    pub fn tree(&self) -> AnyTree {
        lock(&self.tree).clone()
    }

    pub fn take_table_id(&self) -> TableId {
        table_ids(&self.tree()).next()
    }

    pub fn manifest(&self) -> io::Result<Manifest> {
        Manifest::read(&self.directory, self.tree().current_version().id())
    }

    /// Installs a manifest that the library has not written, and opens the library's tree again. That deletes the tables
    /// which the manifest does not list, so a read of the current view may fail from here on.
    pub fn install(&self, manifest: &Manifest) -> io::Result<()> {
        manifest.install(&self.directory)?;
        let reopened = open_tree(&self.directory, &self.cache, &self.filters)?;
        // The new tree would use the ID of a deleted table again, which a reader of the current view may still ask for.
        table_ids(&reopened).fetch_max(self.tree().next_table_id());
        *lock(&self.tree) = reopened;
        Ok(())
    }

    /// Whether a failed [`Files::install`] has deleted the manifest of the open tree. Only a new opening helps then.
    pub fn has_lost_its_manifest(&self) -> bool {
        let has_failed = lock(&self.unremoved_from).is_some();
        let is_gone =
            || matches!(manifest_path(&self.directory, self.tree().current_version().id()).try_exists(), Ok(false));
        has_failed && self.check_place().is_ok() && is_gone()
    }

    /// Fails if the library, which finds its files by their paths, would overwrite the files of another store.
    pub fn check_place(&self) -> io::Result<()> {
        if is_at(&self.opened, &self.directory)? {
            return Ok(());
        }
        Err(io::Error::new(ErrorKind::NotFound, "its folder was moved or replaced while it was open"))
    }

    /// Runs a job once the files of earlier failures are gone, and removes the job's own files if it fails.
    pub fn with_cleanup<T>(&self, job: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.check_place()?;
        let mut unremoved_from = lock(&self.unremoved_from);
        if let Some(first_id) = *unremoved_from {
            self.clean_up(first_id)?;
        }
        let first_id = self.tree().next_table_id();
        let result = job();
        *unremoved_from = (result.is_err() && self.clean_up(first_id).is_err()).then_some(first_id);
        result
    }

    /// Deletes the tables from `first_id` on that the current manifest does not list. The library would leave them until
    /// the next opening.
    fn clean_up(&self, first_id: TableId) -> io::Result<()> {
        let version = self.tree().current_version();
        // A job can fail after it has replaced the manifest on disk, and the next opening would then need its tables.
        make_current(&self.directory, version.id())?;
        let listed = BTreeSet::from_iter(version.iter_tables().map(|table| table.id()));
        for (id, path) in numbered(&tables_folder(&self.directory), "").map_err(io::Error::other)? {
            if id >= first_id && !listed.contains(&id) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}
