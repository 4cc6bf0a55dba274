//! Verifies the files of a keyspace of fjall 3 without changing them, and finds the manifest to open it with.
//!
//! fjall writes all the checksums below, but checks only those of blocks, and only when it first uses a block. It also
//! deletes every table that the manifest does not list, even if the manifest is damaged. So the files have to be
//! verified before fjall opens them.
//!
//! ```text
//! current     N u64 · xxh3 of the manifest u128 · 00                                              little-endian
//! vN          the manifest, an `sfa` archive
//!             its section "tables" = levels u8 · (runs u8 · (tables u32 · table …) …) …
//!             table = ID u64 · 00 · xxh3 of the file u128 · offset of its sequence numbers u64
//! tables/ID   blocks, of which the last has the table's properties
//!             block = "LSM" 03 · kind u8 · xxh3 of the data u128 · length u32 · 8 bytes · data
//! ```
//!
//! # A manifest that was overwritten
//!
//! To change its tables, fjall writes the manifest N + 1, renames a new `current` into place, and syncs that. If the
//! sync fails, `current` names N + 1, but fjall stays at N in memory. So its next flush or compaction writes N + 1
//! again, in place. If that write fails too, or a crash interrupts it, the manifest no longer matches `current`.
//!
//! The store cannot prevent the second write. A flush or compaction may already be waiting for fjall's lock, and
//! fjall's other workers go on even after one has failed. But until a write of N + 1 has succeeded, fjall keeps the
//! manifest N, its tables, and the journals with all later records. The manifest N is therefore a complete
//! [`Fallback`]. A manifest that was damaged in another way looks the same, so `recovery.rs` checks that a fallback
//! loses nothing.
//!
//! The checksum of the manifest N went with the previous `current`. So each byte of its list of tables is checked in
//! another way: the counts by the section's length, which has a checksum, and the entries against the tables' files.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use lsm_tree::coding::Decode;
use lsm_tree::table::block::Header;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use super::error::{OpenError, damaged, failed_to, missing};
use super::files;
use super::journal::number;

pub(super) const CURRENT_FILE: &str = "current";
const TABLE_ENTRY_BYTES: usize = 33;
/// The bytes that precede a table's highest sequence number in its block of properties: the name of that property, and
/// the length of its value, which is 8.
const HIGHEST_NUMBER: &[u8] = b"seqno#max\x08";
/// The same for the table's ID.
const TABLE_ID: &[u8] = b"table_id\x08";

/// What shows that a table is intact, if it does not match the checksum in the manifest.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Proof {
    /// Nothing does, because the checksum also has to confirm the manifest's entry.
    Checksum,
    /// The checksums of its blocks do. `lsm-tree` computes a wrong checksum for a table if the operating system has
    /// taken only a part of some write, as it does on a disk that is full for a moment.
    Blocks,
}

/// A keyspace whose tables match their checksums.
pub(super) struct VerifiedKeyspace {
    /// One more than the highest sequence number in the tables, or 0 if there are no tables.
    pub flushed_to: u64,
    /// Set if the tables are those of an earlier manifest than `current` names.
    pub fallback: Option<Fallback>,
}

/// The manifest before the manifest that `current` names, for use if the latter does not match its checksum.
pub(super) struct Fallback {
    /// The manifest that does not match its checksum.
    mismatched: PathBuf,
    /// The content of a file `current` that names the earlier manifest.
    current: Vec<u8>,
}

impl Fallback {
    /// The error for a store that must not use this fallback.
    pub fn refusal(&self) -> OpenError {
        mismatch(&self.mismatched)
    }

    /// Makes `current` name the earlier manifest.
    pub fn install(&self) -> Result<(), OpenError> {
        let path = self.mismatched.with_file_name(CURRENT_FILE);
        overwrite_current(&path, &self.current).map_err(failed_to("rewrite", &path))?;
        tracing::warn!(
            "{} does not match its checksum, as after failed writes; the store opens with the manifest before it \
            and loses no synced data; check its disk",
            self.mismatched.display()
        );
        Ok(())
    }
}

fn mismatch(manifest: &Path) -> OpenError {
    damaged(manifest, 0, "it does not match the checksum in the file `current`")
}

/// Reads the manifest and the tables of the keyspace in `directory`. Fails if a file is missing or does not match its
/// checksum, unless that file is the manifest and has a [`Fallback`].
pub(super) fn verify_keyspace(directory: &Path) -> Result<VerifiedKeyspace, OpenError> {
    let file = directory.join(CURRENT_FILE);
    let current = files::read(&file)?.ok_or_else(|| missing(&file, "the store has data"))?;
    if current.len() != 25 {
        return Err(damaged(&file, 0, "its length is wrong"));
    }
    let version = number(&current[..8]);
    let file = directory.join(format!("v{version}"));
    let manifest = files::read(&file)?.ok_or_else(|| missing(&file, "the file `current` beside it names it"))?;
    if xxh3_128(&manifest).to_le_bytes() != current[8..24] {
        return verify_earlier(directory, version, &file).ok_or_else(|| mismatch(&file));
    }
    let tables = tables_in(&manifest).ok_or_else(|| mismatch(&file))?;
    Ok(VerifiedKeyspace { flushed_to: verify_tables(directory, &tables, Proof::Blocks)?, fallback: None })
}

/// Verifies the keyspace as the manifest before `version` describes it. `mismatched` is the manifest of `version`.
/// Returns `None` if the earlier manifest or any of its tables is gone or damaged.
fn verify_earlier(directory: &Path, version: u64, mismatched: &Path) -> Option<VerifiedKeyspace> {
    let earlier = version.checked_sub(1)?;
    let manifest = std::fs::read(directory.join(format!("v{earlier}"))).ok()?;
    let tables = tables_in(&manifest)?;
    // The files cannot confirm an entry's kind of checksum or its offset of sequence numbers. Both are zero in every
    // table that a flush or a compaction has written.
    if tables.iter().any(|entry| entry[8] != 0 || number(&entry[25..]) != 0) {
        return None;
    }
    let flushed_to = verify_tables(directory, &tables, Proof::Checksum).ok()?;
    let current = current_naming(earlier, &manifest);
    Some(VerifiedKeyspace { flushed_to, fallback: Some(Fallback { mismatched: mismatched.into(), current }) })
}

/// Fails if the file of any of these entries of a manifest is missing or does not match its checksum. Returns one more
/// than the highest sequence number in the tables, or 0 if there are no tables.
fn verify_tables(directory: &Path, tables: &[&[u8]], proof: Proof) -> Result<u64, OpenError> {
    let mut flushed_to = 0;
    for entry in tables {
        let id = number(&entry[..8]);
        let checksum = &entry[9..25];
        let number_offset = number(&entry[25..]);
        let file = directory.join("tables").join(id.to_string());
        let highest_number = verify_table(&file, id, checksum, proof)? + number_offset;
        flushed_to = flushed_to.max(highest_number + 1);
    }
    Ok(flushed_to)
}

/// Makes the file `current` of the keyspace in `directory` name this manifest, unless it does so already.
pub(super) fn make_current(directory: &Path, version: u64) -> io::Result<()> {
    let content = current_naming(version, &std::fs::read(directory.join(format!("v{version}")))?);
    let file = directory.join(CURRENT_FILE);
    if std::fs::read(&file)? == content {
        // An earlier call may have failed in its sync.
        return File::open(&file)?.sync_data();
    }
    overwrite_current(&file, &content)
}

/// The content of a file `current` that names this manifest.
fn current_naming(version: u64, manifest: &[u8]) -> Vec<u8> {
    [&version.to_le_bytes()[..], &xxh3_128(manifest).to_le_bytes()[..], &[0][..]].concat()
}

/// The file is overwritten in place, which also works on a full disk. Such a small write cannot tear.
fn overwrite_current(path: &Path, content: &[u8]) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    file.write_all_at(content, 0)?;
    file.sync_data()
}

/// Writes the file `current` of the keyspace in `directory` again, because its last sync may have failed. Returns
/// `false` if the disk is too full for that. The store must still open for reading then.
pub(super) fn rewrite_current(directory: &Path) -> Result<bool, OpenError> {
    let file = directory.join(CURRENT_FILE);
    match File::open(&file).and_then(|current| files::replace(&file, current)) {
        Err(error) if files::is_out_of_space(&error) => files::sync_directory_of(&file).map(|()| false),
        replaced => replaced.map(|()| true),
    }
    .map_err(failed_to("rewrite", &file))
}

/// The encoded entry of each table that a manifest lists. Returns `None` if the manifest cannot be parsed.
fn tables_in(manifest: &[u8]) -> Option<Vec<&[u8]>> {
    let archive = sfa::Reader::from_reader(&mut io::Cursor::new(manifest)).ok()?;
    let section = archive.toc().section(b"tables")?;
    let mut rest = manifest.get(section.pos() as usize..)?.get(..section.len() as usize)?;
    let mut take = |length: usize| rest.split_off(..length);
    let mut tables = Vec::new();
    for _level in 0..number(take(1)?) {
        for _run in 0..number(take(1)?) {
            let count = number(take(4)?) as usize;
            tables.extend(take(count * TABLE_ENTRY_BYTES)?.chunks(TABLE_ENTRY_BYTES));
        }
    }
    rest.is_empty().then_some(tables)
}

/// Fails if a table file is missing or does not match its checksum from the manifest. Otherwise returns the highest
/// sequence number in the table.
fn verify_table(path: &Path, id: u64, checksum: &[u8], proof: Proof) -> Result<u64, OpenError> {
    let file = files::if_found(File::open(path)).map_err(failed_to("open", path))?;
    let mut file = file.ok_or_else(|| missing(path, "the keyspace's manifest lists it"))?;
    let mut hasher = Xxh3Default::new();
    let mut chunk = vec![0; 256 << 10];
    while let length @ 1.. = file.read(&mut chunk).map_err(failed_to("read", path))? {
        hasher.update(&chunk[..length]);
    }
    if hasher.digest128().to_le_bytes() != checksum {
        let table = files::read(path)?.unwrap_or_default();
        if proof == Proof::Checksum || !has_intact_sections(&table, id) {
            return Err(damaged(path, intact_bytes(&table) as u64, "the table fails its checksum, here or further on"));
        }
    }
    let properties = sfa::Reader::from_reader(&mut file).ok().and_then(|archive| {
        let mut bytes = Vec::new();
        archive.toc().section(b"meta")?.reader(path).ok()?.read_to_end(&mut bytes).ok()?;
        Some(bytes)
    });
    let highest = properties.and_then(|bytes| property(&bytes, HIGHEST_NUMBER));
    highest.ok_or_else(|| damaged(path, 0, "the table's properties cannot be read"))
}

/// The number that follows `name` in a table's block of properties.
fn property(properties: &[u8], name: &[u8]) -> Option<u64> {
    // Search from the end. Earlier properties contain keys of the table, and a key could contain the same bytes as the
    // property's name.
    properties.windows(name.len() + 8).rev().find_map(|window| window.strip_prefix(name)).map(number)
}

/// Whether a file is the table with this ID, and every block of that table matches its own checksum.
fn has_intact_sections(table: &[u8], id: u64) -> bool {
    let Ok(archive) = sfa::Reader::from_reader(&mut io::Cursor::new(table)) else { return false };
    archive.toc().iter().all(|section| {
        let bytes = table.get(section.pos() as usize..).and_then(|rest| rest.get(..section.len() as usize));
        bytes.is_some_and(|bytes| match section.name() {
            b"table_version" => bytes == [3],
            b"meta" if property(bytes, TABLE_ID) != Some(id) => false,
            _ => intact_bytes(bytes) == bytes.len(),
        })
    })
}

/// The total length of the blocks at the start of a table that match their checksums. An error message reports it as
/// the offset of the damage.
fn intact_bytes(table: &[u8]) -> usize {
    let block_bytes = |block: &[u8]| {
        let mut rest = block;
        let header = Header::decode_from(&mut rest).ok()?;
        let data = rest.get(..header.data_length as usize)?;
        (xxh3_128(data) == header.checksum.into_u128()).then_some(Header::serialized_len() + data.len())
    };
    let mut offset = 0;
    while let Some(bytes) = block_bytes(&table[offset..]) {
        offset += bytes;
    }
    offset
}
