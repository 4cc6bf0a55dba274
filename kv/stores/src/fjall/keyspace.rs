//! Verifies the files of a keyspace without changing them, and finds the manifest to open it with.
//!
//! `lsm-tree` deletes every table that the manifest does not list, even if the manifest is damaged. So the manifest has
//! to be verified before the tree opens. Of the tables, only the properties are read, because the store copes with
//! damage that it meets later.
//!
//! # A manifest that was overwritten
//!
//! To change its tables, `lsm-tree` writes the manifest N + 1, renames a new `current` into place, and syncs that. If
//! the sync fails, `current` names N + 1, but the tree stays at N in memory. So its next flush or compaction writes
//! N + 1 again, in place. If that write fails too, or a crash interrupts it, the manifest no longer matches `current`.
//!
//! Until a write of N + 1 has succeeded, the manifest N and its tables are kept. The manifest N is therefore a complete
//! [`Fallback`]. A manifest that was damaged in another way looks the same, so `recovery.rs` checks that a fallback
//! loses nothing.
//!
//! The checksum of the manifest N went with the previous `current`. So each byte of its list of tables is checked in
//! another way: the counts by the section's length, which has a checksum, and the entries against the tables' files.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use super::error::{OpenError, damaged, failed_to, missing};
use super::fields::number;
use super::files;
use super::manifest::{CURRENT_BYTES, CURRENT_FILE, Listed, Manifest, manifest_path, table_path, tables_folder};
use super::table_file::TableFile;

/// The folder with a folder for each keyspace.
pub(super) const KEYSPACES: &str = "keyspaces";
/// The ID of a keyspace that a store may have beside that of its rows, and that nothing reads.
pub(super) const META_KEYSPACE: u64 = 0;

/// The folder of the keyspace that has the rows of the store in `directory`, if there is one.
pub(super) fn keyspace_of_rows(directory: &Path) -> Result<Option<PathBuf>, OpenError> {
    let keyspaces = files::numbered(&directory.join(KEYSPACES), "")?;
    Ok(keyspaces.into_iter().rev().find(|(id, _)| *id != META_KEYSPACE).map(|(_, path)| path))
}

/// The folder in a keyspace that has the records of [losses](super::damage), and the end of their names.
pub(super) const LOSSES: &str = "damaged";
pub(super) const LOSS_SUFFIX: &str = ".loss";

pub(super) fn has_losses(keyspace: &Path) -> Result<bool, OpenError> {
    Ok(!files::numbered(&keyspace.join(LOSSES), LOSS_SUFFIX)?.is_empty())
}

pub(super) fn has_tables(keyspace: &Path) -> Result<bool, OpenError> {
    Ok(!files::numbered(&tables_folder(keyspace), "")?.is_empty())
}

/// What shows that a table is the one that a manifest lists, and is fit for use.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Proof {
    /// The checksum in the manifest does, which also confirms the manifest's entry.
    Checksum,
    /// The table's properties do.
    Properties,
}

/// A keyspace whose tables have passed their proof.
pub(super) struct VerifiedKeyspace {
    /// One more than the highest sequence number in the tables, or 0 if there are no tables.
    pub flushed_to: u64,
    /// Set if the tables are those of an earlier manifest than `current` names.
    pub fallback: Option<Fallback>,
}

/// The manifest before the manifest that `current` names, for use if the latter does not match its checksum.
pub(super) struct Fallback {
    keyspace: PathBuf,
    earlier: Manifest,
}

impl Fallback {
    /// The manifest that does not match its checksum.
    fn mismatched(&self) -> PathBuf {
        manifest_path(&self.keyspace, self.earlier.version + 1)
    }

    /// The error for a store that must not use this fallback.
    pub fn refusal(&self) -> OpenError {
        mismatch(&self.mismatched())
    }

    /// Makes `current` name the earlier manifest.
    pub fn install(&self) -> Result<(), OpenError> {
        let current = self.keyspace.join(CURRENT_FILE);
        self.earlier.make_current(&self.keyspace).map_err(failed_to("rewrite", &current))?;
        tracing::warn!(
            "{} does not match its checksum, as after failed writes; the store opens with the manifest before it \
            and loses no synced data; check its disk",
            self.mismatched().display()
        );
        Ok(())
    }
}

fn mismatch(manifest: &Path) -> OpenError {
    damaged(manifest, 0, "it does not match the checksum in the file `current`")
}

/// Reads the manifest and the tables of the keyspace in `directory`. Fails if a file is missing or damaged, unless that
/// file is the manifest and has a [`Fallback`].
pub(super) fn verify_keyspace(directory: &Path) -> Result<VerifiedKeyspace, OpenError> {
    let file = directory.join(CURRENT_FILE);
    let current = files::read(&file)?.ok_or_else(|| missing(&file, "the store has data"))?;
    if current.len() != CURRENT_BYTES {
        return Err(damaged(&file, 0, "its length is wrong"));
    }
    let version = number(&current[..8]);
    let file = manifest_path(directory, version);
    let bytes = files::read(&file)?.ok_or_else(|| missing(&file, "the file `current` beside it names it"))?;
    if xxh3_128(&bytes).to_le_bytes() != current[8..24] {
        return verify_earlier(directory, version).ok_or_else(|| mismatch(&file));
    }
    let manifest = Manifest::parse(version, bytes).ok_or_else(|| mismatch(&file))?;
    Ok(VerifiedKeyspace { flushed_to: verify_tables(directory, &manifest, Proof::Properties)?, fallback: None })
}

/// Verifies the keyspace as the manifest before `version` describes it. Returns `None` if that manifest or any of its
/// tables is gone or damaged.
fn verify_earlier(directory: &Path, version: u64) -> Option<VerifiedKeyspace> {
    let version = version.checked_sub(1)?;
    let earlier = Manifest::parse(version, std::fs::read(manifest_path(directory, version)).ok()?)?;
    // The files cannot confirm an entry's kind of checksum or its offset of sequence numbers.
    if !earlier.tables().all(Listed::is_ordinary) {
        return None;
    }
    let flushed_to = verify_tables(directory, &earlier, Proof::Checksum).ok()?;
    Some(VerifiedKeyspace { flushed_to, fallback: Some(Fallback { keyspace: directory.into(), earlier }) })
}

/// Fails if a table of this manifest is missing or damaged. Returns one more than the highest sequence number in the
/// tables, or 0 if there are no tables.
fn verify_tables(directory: &Path, manifest: &Manifest, proof: Proof) -> Result<u64, OpenError> {
    let mut flushed_to = 0;
    for listed in manifest.tables() {
        let highest_number = verify_table(&table_path(directory, listed.id()), listed, proof)?;
        flushed_to = flushed_to.max(highest_number + listed.number_offset() + 1);
    }
    Ok(flushed_to)
}

/// Writes the file `current` of the keyspace in `directory` again, because its last sync may have failed. A disk that
/// is too full for that is no error, because the store must still open for reading.
pub(super) fn rewrite_current(directory: &Path) -> Result<(), OpenError> {
    let file = directory.join(CURRENT_FILE);
    match File::open(&file).and_then(|current| files::replace(&file, current)) {
        Err(error) if files::is_out_of_space(&error) => files::sync_directory_of(&file),
        replaced => replaced,
    }
    .map_err(failed_to("rewrite", &file))
}

/// Fails if a table file is missing or fails its proof. Otherwise returns the highest sequence number in the table.
fn verify_table(path: &Path, listed: Listed, proof: Proof) -> Result<u64, OpenError> {
    let table = files::if_found(TableFile::open(path)).map_err(failed_to("open", path))?;
    let evidence = match proof {
        Proof::Properties => "the keyspace's manifest lists it (an empty file in its place gives up only its rows)",
        Proof::Checksum => "the keyspace's manifest lists it",
    };
    let table = table.ok_or_else(|| missing(path, evidence))?;
    if proof == Proof::Checksum && checksum_of(path)? != listed.checksum() {
        return Err(damaged(path, 0, "the table fails its checksum"));
    }
    match table.properties().map_err(failed_to("read", path))? {
        Some(properties) if properties.id == listed.id() => Ok(properties.highest_number),
        Some(_) => Err(damaged(path, 0, "it is another table than the keyspace's manifest lists")),
        None => Err(damaged(path, 0, "the table's properties cannot be read")),
    }
}

fn checksum_of(path: &Path) -> Result<u128, OpenError> {
    let mut file = File::open(path).map_err(failed_to("open", path))?;
    let mut hasher = Xxh3Default::new();
    let mut chunk = vec![0; 256 << 10];
    while let length @ 1.. = file.read(&mut chunk).map_err(failed_to("read", path))? {
        hasher.update(&chunk[..length]);
    }
    Ok(hasher.digest128())
}
