//! Mends the files of a store without which `lsm-tree` would not open it. No row that can be read is given up.

use std::path::Path;
use std::{fs, io};

use super::super::error::{OpenError, damaged, failed_to};
use super::super::fence::{self, Fence};
use super::super::files::{self, numbered};
use super::super::keyspace;
use super::super::manifest::{Manifest, table_path, tables_folder};
use super::super::mark::Mark;
use super::super::table_file::TableFile;
use super::salvage::Salvage;
use super::spare;

/// Returns whether any file of the store in `directory` was damaged. Damage that cannot be mended is left to the
/// verification that follows. The caller has locked the store.
pub fn mend(directory: &Path) -> Result<bool, OpenError> {
    let Some(keyspace) = keyspace::keyspace_of_rows(directory)? else { return Ok(false) };
    let spare_manifest = spare::read_manifest(&keyspace);
    let mut was_damaged = match Fence::read(directory, &keyspace)? {
        Fence::Current => false,
        // Only a store that has had a fence has a spare manifest.
        Fence::Damaged if spare_manifest.is_some() => {
            fence::raise(directory)?;
            report(&directory.join(fence::VERSION_FILE));
            true
        }
        _ => return Ok(false),
    };
    let mark = match Mark::read(directory) {
        // The sequencer's log and the partitions' headers still show whether the store lacks commits.
        Err(OpenError::Damaged { file, .. }) => {
            files::remove_durably(&file).map_err(failed_to("remove", &file))?;
            was_damaged = true;
            report(&file);
            None
        }
        read => read?,
    };
    let mut manifest = Manifest::read_current(&keyspace).map_err(failed_to("read", &keyspace))?;
    if manifest.is_none()
        && let Some(spare) = spare_manifest
        && is_newest(&keyspace, &spare).map_err(failed_to("list", &keyspace))?
    {
        spare.install(&keyspace).map_err(failed_to("rewrite the manifest in", &keyspace))?;
        was_damaged = true;
        report(&keyspace);
        manifest = Some(spare);
    }
    let Some(manifest) = manifest else { return Ok(was_damaged) };
    let flushed_to = mark.map(|mark| mark.position).or_else(|| Some(spare::SpareKeys::read(&keyspace)?.position));
    Ok(mend_tables(&keyspace, manifest, flushed_to)? || was_damaged)
}

fn report(file: &Path) {
    tracing::error!("a record in {} was damaged, and is made anew; no row is lost; check its disk", file.display());
}

/// Whether no later manifest has been written, and all tables of this manifest are still there.
fn is_newest(keyspace: &Path, manifest: &Manifest) -> io::Result<bool> {
    for entry in keyspace.read_dir()? {
        let name = entry?.file_name();
        let version = name.to_str().and_then(|name| name.strip_prefix('v')?.parse::<u64>().ok());
        if version > Some(manifest.version) {
            return Ok(false);
        }
    }
    Ok(manifest.tables().all(|listed| table_path(keyspace, listed.id()).exists()))
}

/// Replaces each table that cannot be opened. Returns whether there was any.
fn mend_tables(keyspace: &Path, mut manifest: Manifest, flushed_to: Option<u64>) -> Result<bool, OpenError> {
    let first_version = manifest.version;
    for listed in Vec::from_iter(manifest.tables()) {
        let path = table_path(keyspace, listed.id());
        let Some(file) = files::if_found(TableFile::open(&path)).map_err(failed_to("open", &path))? else { continue };
        if file.can_be_opened().map_err(failed_to("read", &path))? {
            continue;
        }
        let refusal = || damaged(&path, 0, "the table cannot be opened, and no spare copy has the store's records");
        let flushed_to = flushed_to.ok_or_else(refusal)?;
        let new_id = numbered(&tables_folder(keyspace), "")?.last().map_or(0, |(id, _)| id + 1);
        let salvaged = Salvage { keyspace, manifest: &manifest, damaged: listed.id(), new_id, flushed_to }.run();
        (manifest, _) = salvaged.map_err(|error| {
            fs::remove_file(table_path(keyspace, new_id)).ok();
            if error.raw_os_error().is_some() { failed_to("copy the intact rows of", &path)(error) } else { refusal() }
        })?;
        manifest.install(keyspace).map_err(failed_to("write the manifest in", keyspace))?;
    }
    Ok(manifest.version != first_version)
}
