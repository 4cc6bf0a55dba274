//! Reads and writes the manifest of a keyspace, which lists the keyspace's tables.
//!
//! ```text
//! current     N u64 · xxh3 of the manifest u128 · 00                                              little-endian
//! vN          the manifest, an `sfa` archive
//!             its section "tables" = levels u8 · (runs u8 · (tables u32 · table …) …) …
//!             table = ID u64 · 00 · xxh3 of the file u128 · offset of its sequence numbers u64
//! ```
//!
//! `lsm-tree` writes these files itself. It has no call that replaces chosen tables, so for that this file writes the
//! next manifest, and the caller opens the library's tree again.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use lsm_tree::TableId;
use xxhash_rust::xxh3::xxh3_128;

use super::fields::number;
use super::files;
use super::table_file::{Section, sections_in};

pub(super) const CURRENT_FILE: &str = "current";
pub(super) const CURRENT_BYTES: usize = 25;
const TABLES_SECTION: &[u8] = b"tables";
const ENTRY_BYTES: usize = 33;

pub(super) fn manifest_path(keyspace: &Path, version: u64) -> PathBuf {
    keyspace.join(format!("v{version}"))
}

pub(super) fn tables_folder(keyspace: &Path) -> PathBuf {
    keyspace.join("tables")
}

pub(super) fn table_path(keyspace: &Path, id: TableId) -> PathBuf {
    tables_folder(keyspace).join(id.to_string())
}

/// A table as a manifest lists it.
#[derive(Clone, Copy)]
pub(super) struct Listed([u8; ENTRY_BYTES]);

impl Listed {
    pub fn new(id: TableId, checksum: u128) -> Listed {
        let mut entry = [0; ENTRY_BYTES];
        entry[..8].copy_from_slice(&id.to_le_bytes());
        entry[9..25].copy_from_slice(&checksum.to_le_bytes());
        Listed(entry)
    }

    pub fn id(self) -> TableId {
        number(&self.0[..8])
    }

    pub fn checksum(self) -> u128 {
        u128::from_le_bytes(self.0[9..25].try_into().expect("16 bytes"))
    }

    pub fn number_offset(self) -> u64 {
        number(&self.0[25..])
    }

    /// Whether the kind of checksum and the offset of sequence numbers are zero, as after any flush or compaction.
    pub fn is_ordinary(self) -> bool {
        self.0[8] == 0 && self.number_offset() == 0
    }
}

pub(super) struct Manifest {
    pub version: u64,
    pub bytes: Vec<u8>,
    sections: Vec<Section>,
    /// The runs of each level.
    levels: Vec<Vec<Vec<Listed>>>,
}

impl Manifest {
    /// Returns `None` if the bytes are no manifest. Only `current` has a checksum of the list of tables.
    pub fn parse(version: u64, bytes: Vec<u8>) -> Option<Manifest> {
        let sections = sections_in(&bytes, bytes.len() as u64)?;
        let place = &sections.iter().find(|section| section.name == TABLES_SECTION)?.place;
        let mut rest = bytes.get(place.start as usize..place.end as usize)?;
        let mut take = |length: usize| rest.split_off(..length);
        let mut levels = Vec::new();
        for _level in 0..number(take(1)?) {
            let mut runs = Vec::new();
            for _run in 0..number(take(1)?) {
                let count = number(take(4)?) as usize;
                runs.push(take(count * ENTRY_BYTES)?.as_chunks().0.iter().copied().map(Listed).collect());
            }
            levels.push(runs);
        }
        rest.is_empty().then_some(())?;
        Some(Manifest { version, bytes, sections, levels })
    }

    /// The manifest that the file `current` names. `None` if either file is missing, or the two do not match.
    pub fn read_current(keyspace: &Path) -> io::Result<Option<Manifest>> {
        let current = files::if_found(fs::read(keyspace.join(CURRENT_FILE)))?.unwrap_or_default();
        let Some(version) = current.get(..8).map(number) else { return Ok(None) };
        let bytes = files::if_found(fs::read(manifest_path(keyspace, version)))?;
        let manifest = bytes.and_then(|bytes| Manifest::parse(version, bytes));
        Ok(manifest.filter(|manifest| manifest.current() == current))
    }

    /// The manifest of this version, which the open tree is using.
    pub fn read(keyspace: &Path, version: u64) -> io::Result<Manifest> {
        let manifest = Manifest::read_current(keyspace)?.filter(|manifest| manifest.version == version);
        manifest.ok_or_else(|| io::Error::other("its list of files is damaged: restart the process"))
    }

    pub fn runs(&self) -> impl Iterator<Item = &[Listed]> {
        self.levels.iter().flatten().map(Vec::as_slice)
    }

    pub fn tables(&self) -> impl Iterator<Item = Listed> {
        self.runs().flatten().copied()
    }

    /// The content of a file `current` that names this manifest.
    fn current(&self) -> Vec<u8> {
        current_naming(self.version, &self.bytes)
    }

    /// The next manifest, which lacks the tables `old`, and has the table `new` in the place of the first of them.
    pub fn replacing(&self, old: &[TableId], new: Option<Listed>) -> io::Result<Manifest> {
        let mut new = new;
        let mut list = vec![self.levels.len() as u8];
        for runs in &self.levels {
            let mut replace = |listed: &Listed| if old.contains(&listed.id()) { new.take() } else { Some(*listed) };
            let mut runs = Vec::from_iter(runs.iter().map(|run| Vec::from_iter(run.iter().filter_map(&mut replace))));
            runs.retain(|run| !run.is_empty());
            list.push(runs.len() as u8);
            for run in runs {
                list.extend((run.len() as u32).to_le_bytes());
                list.extend(run.iter().flat_map(|listed| listed.0));
            }
        }
        assert!(new.is_none(), "the manifest lists a replaced table, or the next opening would delete the new one");
        let mut archive = sfa::Writer::from_writer(io::Cursor::new(Vec::new()));
        for Section { name, place } in &self.sections {
            archive.start(name.clone())?;
            let unchanged = &self.bytes[place.start as usize..place.end as usize];
            archive.write_all(if name == TABLES_SECTION { &list } else { unchanged })?;
        }
        let bytes = archive.into_inner().map_err(io::Error::other)?.into_inner();
        Ok(Manifest::parse(self.version + 1, bytes).expect("the manifest has just been written"))
    }

    /// Durably makes this the keyspace's manifest. The tables that it lists must be durable.
    pub fn install(&self, keyspace: &Path) -> io::Result<()> {
        files::replace(&manifest_path(keyspace, self.version), &self.bytes[..])?;
        files::replace(&keyspace.join(CURRENT_FILE), &self.current()[..])
    }

    /// Makes the file `current` name this manifest, whose file is durable.
    pub fn make_current(&self, keyspace: &Path) -> io::Result<()> {
        overwrite_current(keyspace, &self.current())
    }
}

/// Makes the file `current` name the manifest of this version, unless it does so already.
pub(super) fn make_current(keyspace: &Path, version: u64) -> io::Result<()> {
    let file = keyspace.join(CURRENT_FILE);
    // The checksum stays as it is, because a new checksum would hide any damage that the manifest has suffered since.
    if fs::read(&file)?.starts_with(&version.to_le_bytes()) {
        // An earlier call may have failed in its sync.
        return File::open(&file)?.sync_data();
    }
    overwrite_current(keyspace, &current_naming(version, &fs::read(manifest_path(keyspace, version))?))
}

fn current_naming(version: u64, manifest: &[u8]) -> Vec<u8> {
    [&version.to_le_bytes()[..], &xxh3_128(manifest).to_le_bytes()[..], &[0][..]].concat()
}

/// The file is overwritten in place, which also works on a full disk. Such a small write cannot tear.
fn overwrite_current(keyspace: &Path, content: &[u8]) -> io::Result<()> {
    let file = File::options().write(true).open(keyspace.join(CURRENT_FILE))?;
    file.write_all_at(content, 0)?;
    file.sync_data()
}
