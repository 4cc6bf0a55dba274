//! Keeps a second copy of what the whole store depends on: the manifest, and the [vital](is_vital) keys.
//!
//! ```text
//! spare-manifest    the manifest's number · the manifest                         as `fields.rs` encodes them
//! spare-keys        the tables' position · (key · sequence number · 1 if removed · value) …
//! ```
//!
//! The files are not synced, because only a crash and damage together would need that. A spare that a crash has torn or
//! left behind is not used, and is written again soon after the opening.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::path::Path;
use std::{fs, io};

use lsm_tree::{InternalValue, ValueType};

use super::super::fields::{Fields, number};
use super::super::keys::{is_vital, vital_rows_of};
use super::super::manifest::Manifest;
use super::super::tree::view::Tables;
use crate::RESERVED;

const MANIFEST_FILE: &str = "spare-manifest";
const KEYS_FILE: &str = "spare-keys";

/// Writes a file unless it has this content already, so that a store which is only read stays unchanged.
fn update(path: &Path, fields: Fields) -> io::Result<()> {
    let content = fields.into_file();
    if fs::read(path).is_ok_and(|found| found == content) { Ok(()) } else { fs::write(path, content) }
}

pub fn save_manifest(keyspace: &Path, manifest: &Manifest) -> io::Result<()> {
    let mut fields = Fields::default();
    fields.push_number(manifest.version);
    fields.push(&manifest.bytes);
    update(&keyspace.join(MANIFEST_FILE), fields)
}

pub fn read_manifest(keyspace: &Path) -> Option<Manifest> {
    let file = fs::read(keyspace.join(MANIFEST_FILE)).ok()?;
    let [version, bytes] = Fields::parse(&file)?[..] else { return None };
    Manifest::parse(number(version), bytes.to_vec())
}

/// The vital keys that the tables had at some position.
pub struct SpareKeys {
    pub position: u64,
    /// In the order of their keys. Without the removals among them, damage could bring a removed record back.
    pub entries: Vec<InternalValue>,
}

impl SpareKeys {
    pub fn of(tables: &Tables) -> lsm_tree::Result<SpareKeys> {
        let records = tables.entries((Included(&RESERVED), Unbounded))?;
        let mut entries = Vec::new();
        for keys in records.iter().flat_map(|record| vital_rows_of(&record.key.user_key)) {
            entries.extend(tables.entries((Included(&keys.start), Excluded(&keys.end)))?);
        }
        entries.extend(records);
        entries.sort_by(|left, right| left.key.user_key.cmp(&right.key.user_key));
        debug_assert!(entries.iter().all(|entry| is_vital(&entry.key.user_key)));
        Ok(SpareKeys { position: tables.position(), entries })
    }

    /// The keys after a flush, which has written these vital entries and has brought the tables to `position`.
    pub fn after_flush(self, flushed: Vec<InternalValue>, position: u64) -> SpareKeys {
        let mut entries = Vec::from_iter(flushed.into_iter().chain(self.entries));
        // The sort is stable, so a flushed entry comes before the older entry of its key.
        entries.sort_by(|left, right| left.key.user_key.cmp(&right.key.user_key));
        entries.dedup_by(|later, earlier| later.key.user_key == earlier.key.user_key);
        SpareKeys { position, entries }
    }

    pub fn removals(&self) -> usize {
        self.entries.iter().filter(|entry| entry.is_tombstone()).count()
    }

    pub fn save(&self, keyspace: &Path) -> io::Result<()> {
        let mut fields = Fields::default();
        fields.push_number(self.position);
        for entry in &self.entries {
            fields.push(&entry.key.user_key);
            fields.push_number(entry.key.seqno);
            fields.push_number(entry.is_tombstone().into());
            fields.push(&entry.value);
        }
        update(&keyspace.join(KEYS_FILE), fields)
    }

    /// Returns `None` if the file is missing or damaged.
    pub fn read(keyspace: &Path) -> Option<SpareKeys> {
        let file = fs::read(keyspace.join(KEYS_FILE)).ok()?;
        let fields = Fields::parse(&file)?;
        let (position, rest) = fields.split_first()?;
        let entry = |[key, sequence, is_removal, value]: &[&[u8]; 4]| {
            let kind = if number(is_removal) == 0 { ValueType::Value } else { ValueType::Tombstone };
            InternalValue::from_components(*key, *value, number(sequence), kind)
        };
        Some(SpareKeys { position: number(position), entries: rest.as_chunks().0.iter().map(entry).collect() })
    }
}
