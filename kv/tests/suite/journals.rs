//! Stores whose journals have records. The store writes none, so the tests write them by hand.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use seriatim_core::text::with_causes;
use seriatim_kv::core::WritePointer;
use seriatim_kv::store::partitions::{Query, Read, Store};
use seriatim_kv::{Db, Durability, FjallStore, StoreError};
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64;

use crate::damage::{files_in, overwrite};
use crate::shared::partitions::create;

/// A sequence number above those that the creation of a store takes.
const FIRST: u64 = 1_000;
/// The place of the sequence number in a record.
const NUMBER: std::ops::Range<usize> = 5..13;

/// A record with one item, which inserts a value or else removes the key. `packed` is the value after LZ4.
fn record(number: u64, key: &[u8], value: Option<&[u8]>, packed: Option<&[u8]>) -> Vec<u8> {
    let (plain, keyspace) = (value.unwrap_or_default(), 1_u64);
    let stored = packed.unwrap_or(plain);
    let item = [
        &[2, u8::from(value.is_none()), u8::from(packed.is_some())][..],
        &keyspace.to_le_bytes(),
        &(key.len() as u16).to_le_bytes(),
        &(plain.len() as u32).to_le_bytes(),
        &(stored.len() as u32).to_le_bytes(),
        key,
        stored,
    ]
    .concat();
    [&[1, 1, 0, 0, 0][..], &number.to_le_bytes(), &item, &[3], &xxh3_64(&item).to_le_bytes(), b"FJL\x03"].concat()
}

/// The stored form of version 1 of a row in partition 0.
fn newest(value: &[u8]) -> Vec<u8> {
    [&[0, 0][..], &1_u64.to_be_bytes(), &[0, 1], value].concat()
}

/// The record that gives the row `[row]` a value of 100 such bytes.
fn put(row: u8) -> Vec<u8> {
    record(FIRST + u64::from(row), &[0xfc, row], Some(&newest(&[row; 100])), None)
}

struct Directory(TempDir);

impl Directory {
    /// A store whose journal has these bytes, which the sync mark does not cover yet.
    fn with(journal: &[u8]) -> Directory {
        let directory = Directory(tempfile::tempdir().unwrap());
        create(&directory.open().unwrap());
        fs::write(directory.journal(0), journal).unwrap();
        directory
    }

    fn journal(&self, id: u8) -> PathBuf {
        self.0.path().join(format!("{id}.jnl"))
    }

    fn open(&self) -> Result<FjallStore, StoreError> {
        FjallStore::open(&self.0, Durability::Sync)
    }

    /// Moves the sync mark behind the record of this row.
    fn mark_synced(&self, row: u8) {
        let path = self.0.path().join("synced");
        let mut mark = fs::read(&path).unwrap();
        let (words, checksum) = mark.split_last_chunk_mut::<8>().unwrap();
        words[16..24].copy_from_slice(&(FIRST + u64::from(row) + 1).to_le_bytes());
        // The journal has lost the records that the tables have, and its first number is no longer 0.
        words[32..40].copy_from_slice(&1_u64.to_le_bytes());
        *checksum = xxh3_64(words).to_le_bytes();
        fs::write(path, mark).unwrap();
    }

    /// Those of the rows `[1]` to `[9]` that the store has.
    fn rows(&self) -> Vec<u8> {
        let store = self.open().unwrap();
        (1..=9)
            .filter(|row| value_of(&store, &[*row]).inspect(|value| assert_eq!(*value, [*row; 100])).is_some())
            .collect()
    }

    /// Asserts a refusal that changes nothing, and says this.
    #[track_caller]
    fn assert_refused(&self, why: &str) {
        let before = files_in(self.0.path());
        let error = self.open().err().expect("a refusal").to_string();
        assert!(error.contains(why) && files_in(self.0.path()) == before, "{why}: {error}");
    }
}

fn value_of(store: &FjallStore, row: &[u8]) -> Option<Vec<u8>> {
    let query = Query::Row { row: row.into(), at_most: WritePointer::MAX, limit: 1 };
    let page = store.read(&[Read { partition: 0, query }]).unwrap().remove(0).page;
    page.rows.into_iter().next().and_then(|mut found| found.versions.newest.remove(0).value)
}

#[test]
fn journal_is_replayed_and_emptied_by_the_first_flush() {
    let long = newest(&[7; 200]);
    // The first 13 bytes as they are, a repetition of the last of them, and 5 further bytes.
    let packed = [&[0xdf][..], &long[..13], &[1, 0, 194 - 19, 0x50], &[7; 5]].concat();
    let journal = [
        record(FIRST, b"\xfckept", Some(&long), Some(&packed)),
        record(FIRST + 1, b"\xfcgone", Some(&long), None),
        record(FIRST + 2, b"\xfcgone", None, None),
    ];
    let directory = Directory::with(&journal.concat());
    for (has_records, flushes) in [(true, false), (true, true), (false, false)] {
        let store = directory.open().unwrap();
        assert_eq!([value_of(&store, b"kept"), value_of(&store, b"gone")], [Some(vec![7; 200]), None]);
        assert_eq!(directory.journal(0).metadata().unwrap().len() > 0, has_records);
        if flushes {
            store.confirm(&[0], 0, &|| Duration::ZERO).unwrap();
        }
    }
}

#[test]
fn damaged_or_cut_journal_is_refused_with_its_offset() {
    let (journal, record_bytes) = ([1, 2, 3].map(put).concat(), put(1).len());
    let directory = Directory::with(&journal);
    directory.mark_synced(3);
    let path = directory.journal(0);
    for offset in 0..journal.len() {
        let at_its_record = format!("0.jnl is damaged at byte {}:", offset - offset % record_bytes);
        if !NUMBER.contains(&(offset % record_bytes)) {
            overwrite(&path, offset, &[journal[offset] ^ 0x40]);
            directory.assert_refused(&at_its_record);
        }
        fs::write(&path, &journal[..offset]).unwrap();
        directory.assert_refused(if offset == 0 { "0.jnl is" } else { &at_its_record });
        fs::write(&path, &journal).unwrap();
    }
    assert_eq!(directory.rows(), [1, 2, 3]);
}

/// No checksum covers a record's sequence number, and a replay skips a record whose number the tables have.
#[test]
fn damaged_sequence_number_is_refused_or_harmless() {
    let (journal, record_bytes) = ([1, 2, 3].map(put).concat(), put(1).len());
    for start in [0, 1, 2].map(|index| index * record_bytes + NUMBER.start) {
        let number = u64::from_le_bytes(*journal[start..].first_chunk().unwrap());
        for wrong in [0, number - 64, number + 64, number + (1 << 40)] {
            let directory = Directory::with(&journal);
            directory.mark_synced(3);
            overwrite(&directory.journal(0), start, &wrong.to_le_bytes());
            match directory.open().map(drop) {
                Ok(()) => assert_eq!(directory.rows(), [1, 2, 3], "{wrong} for {number}"),
                Err(_) => directory.assert_refused("0.jnl is damaged"),
            }
        }
    }
}

#[test]
fn torn_unsynced_tail_is_dropped() {
    for kept_bytes in [1, 20, put(2).len() - 1] {
        let directory = Directory::with(&[&put(1), &put(2)[..kept_bytes], &[0; 4_096]].concat());
        assert_eq!([directory.rows(), directory.rows()], [[1], [1]]);
    }
}

#[test]
fn lost_journal_is_refused_however_little_the_tables_lack() {
    let directory = Directory::with(&put(1));
    directory.mark_synced(1);
    fs::remove_file(directory.journal(0)).unwrap();
    directory.assert_refused("0.jnl is");
    fs::write(directory.journal(0), b"").unwrap();
    directory.assert_refused("0.jnl is");
    fs::write(directory.journal(0), put(1)).unwrap();
    assert_eq!(directory.rows(), [1]);
}

#[test]
fn rows_without_a_manifest_are_refused_as_an_older_format() {
    for fence in [b"FJL\x03", b"SRTL"] {
        let root = tempfile::tempdir().unwrap();
        drop(Db::open(&root).unwrap());
        let version = record(FIRST, b"t\0\x01k\0\x01\xff\xff\xff\xff\xff\xff\xff\xfe", Some(b"\x01value"), None);
        fs::write(root.path().join("store/0.jnl"), version).unwrap();
        fs::write(root.path().join("store/version"), fence).unwrap();
        let before = files_in(root.path());
        let refusal = with_causes(&Db::open(&root).err().expect("a refusal"));
        assert!(refusal.contains("seriatim tables migrate") && files_in(root.path()) == before, "{refusal}");
    }
}
