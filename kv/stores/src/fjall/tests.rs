//! Tests of opening a store: its creation, its journals, its manifests, and the refusal of older formats.

use std::fs;
use std::path::{Path, PathBuf};

use lsm_tree::AbstractTree;
use seriatim_core::WritePointer;
use seriatim_core::feed::Timeline;
use xxhash_rust::xxh3::xxh3_64;

use super::beside_log::{headers, previewed_headers};
use super::journal::journal_path;
use super::keys::{header_key, manifest_key, newest_key, notice_key, unfinished_key};
use super::manifest::{Manifest, manifest_path};
use super::mark::Mark;
use super::tree::KeyChange;
use super::{FjallStore, OpenError, Verified, encode, key, memory};
use crate::partitions::{Header, Position, Put, Query, Read, Step, Store};
use crate::{Durability, StoreError};

const VERSION: WritePointer = WritePointer(1);
const HEADER: Header = Header {
    timeline: Timeline(1),
    position: Position { csn: seriatim_core::CommitNumber(0), writes: 0 },
    bound: WritePointer(0),
    undoing: None,
};

impl FjallStore {
    pub(super) fn flush(&self) {
        self.with_engine("flush", |engine| engine.flush()).unwrap();
    }
}

pub(super) fn open(directory: &Path) -> FjallStore {
    FjallStore::open(directory, Durability::Sync).unwrap()
}

/// All files below a directory with their content, in the order of their paths.
pub(super) fn files_in(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    for path in directory.read_dir().unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() { files.extend(files_in(&path)) } else { files.push((path.clone(), fs::read(path).unwrap())) }
    }
    files.sort();
    files
}

pub(super) fn put_back(directory: &Path, files: &[(PathBuf, Vec<u8>)]) {
    fs::remove_dir_all(directory).unwrap();
    for (path, content) in files {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
}

fn created(directory: &Path) -> FjallStore {
    let store = open(directory);
    assert_eq!(store.create(b"manifest", &[0], HEADER).unwrap(), b"manifest");
    store
}

fn put(store: &FjallStore, row: &[u8]) -> Result<(), StoreError> {
    let Header { timeline, position, bound, .. } = HEADER;
    let puts = vec![Put { row, version: VERSION, value: Some(b"value") }];
    let (overwrites, removals) = (Vec::new(), Vec::new());
    store
        .apply(&[Step { partition: 0, timeline, from: position, to: position, puts, overwrites, removals, bound }])
        .map(drop)
}

fn has_row(store: &FjallStore, row: &[u8]) -> Result<bool, StoreError> {
    let query = Query::Row { row: row.to_vec(), at_most: WritePointer::MAX, limit: 1 };
    Ok(!store.read(&[Read { partition: 0, query }])?[0].page.rows.is_empty())
}

fn keyspace(directory: &Path) -> PathBuf {
    directory.join("keyspaces/1")
}

#[test]
fn rows_survive_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    for round in 1..=3 {
        let store = created(directory.path());
        put(&store, &[round]).unwrap();
        assert_eq!(Vec::from_iter((1..=4).filter(|row| has_row(&store, &[*row]).unwrap())), Vec::from_iter(1..=round));
    }
}

#[test]
fn inherited_store_refuses_every_call() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = created(directory.path());
    store.pid += 1;
    let reads = [store.manifest().err(), has_row(&store, b"a").err()];
    let writes = [put(&store, b"a").err(), store.create(b"", &[], HEADER).err(), store.add(1, HEADER).err()];
    store.pid -= 1;
    assert!(reads.into_iter().chain(writes).all(|error| error.unwrap().is_definite()));
}

#[test]
fn row_over_the_limit_is_refused_and_reads_as_absent() {
    let directory = tempfile::tempdir().unwrap();
    let store = created(directory.path());
    let longest = store.row_bytes_max();
    for row in [vec![7; longest + 1], vec![7; 70_000]] {
        assert!(put(&store, &row).unwrap_err().is_definite());
        assert!(!has_row(&store, &row).unwrap());
    }
    put(&store, &vec![7; longest]).and(put(&store, &[8])).unwrap();
    let first_row_bytes = |rows| {
        let answers = store.read(&[Read { partition: 0, query: Query::first_row_in(rows) }]).unwrap();
        answers[0].first_row().map(<[u8]>::len)
    };
    assert_eq!(first_row_bytes(vec![6; 70_000]..vec![9; 70_000]), Some(longest));
    assert_eq!(first_row_bytes(vec![8; 70_000]..vec![8; 70_001]), None);
}

#[test]
fn malformed_value_is_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let store = created(directory.path());
    let write =
        |engine: &super::Engine| engine.write_unlocked("", vec![KeyChange::insert(&newest_key(b"row")[..], [7])]);
    store.with_engine("", write).unwrap();
    assert!(matches!(has_row(&store, b"row"), Err(StoreError::Corrupt { .. })));
}

#[test]
fn store_without_a_manifest_opens_again_as_empty() {
    let directory = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let store = open(directory.path());
        assert_eq!((store.manifest().unwrap(), store.add(0, HEADER).unwrap()), (None, None));
        assert_eq!(headers(&store).unwrap(), []);
    }
    assert!(!Verified::new(directory.path()).unwrap().has_data());
    assert_eq!(headers(&created(directory.path())).unwrap(), [HEADER]);
}

#[test]
fn creation_is_completed_after_a_crash_at_any_file() {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path()));
    let with_content = |name| (directory.path().join(name), fs::read(directory.path().join(name)).unwrap());
    let files = ["lock", "0.jnl", "keyspaces/1/v0", "keyspaces/1/current", "version"].map(with_content);
    for count in 1..=files.len() {
        for is_last_torn in [false, true] {
            put_back(directory.path(), &files[..count]);
            if is_last_torn {
                fs::write(&files[count - 1].0, b"").unwrap();
            }
            put(&created(directory.path()), b"row").unwrap();
            assert!(has_row(&open(directory.path()), b"row").unwrap(), "{count} files");
        }
    }
}

/// The bytes of a journal's record that inserts these keys and values.
fn journal_record(number: u64, inserts: &[(Vec<u8>, Vec<u8>)]) -> Vec<u8> {
    let mut items = Vec::new();
    for (key, value) in inserts {
        let (key_bytes, value_bytes) = ((key.len() as u16).to_le_bytes(), (value.len() as u32).to_le_bytes());
        items.extend(
            [&[2, 0, 0][..], &1_u64.to_le_bytes(), &key_bytes, &value_bytes, &value_bytes, key, value].concat(),
        );
    }
    let start = [&[1][..], &(inserts.len() as u32).to_le_bytes(), &number.to_le_bytes()].concat();
    [&start[..], &items, &[3], &xxh3_64(&items).to_le_bytes(), b"FJL\x03"].concat()
}

#[test]
fn journal_is_replayed_up_to_its_torn_end_and_then_emptied() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    drop(created(directory));
    let [replayed, torn] = [2, 3].map(|timeline| Header::draft(Timeline(timeline)));
    let record = |number, header: Header| journal_record(number, &[(header_key(0), encode(Some(&header.encode())))]);
    fs::write(journal_path(directory, 0), [&record(10, replayed)[..], &record(11, torn)[..40]].concat()).unwrap();
    let before = files_in(directory);
    assert_eq!(previewed_headers(&Verified::new(directory).unwrap(), directory).unwrap().unwrap(), [replayed]);
    assert!(files_in(directory) == before);
    for _ in 0..2 {
        let store = open(directory);
        assert_eq!(headers(&store).unwrap(), [replayed]);
        store.flush();
        assert_eq!(journal_path(directory, 0).metadata().unwrap().len(), 0);
    }
}

/// A closed store with this fence, whose journal or whose table has these keys.
fn write_keys(directory: &Path, fence: &[u8], keys: &[Vec<u8>], is_flushed: bool) {
    drop(open(directory));
    fs::write(directory.join("version"), fence).unwrap();
    let inserts = Vec::from_iter(keys.iter().map(|key| (key.clone(), encode(Some(b"value")))));
    if is_flushed {
        let tree =
            memory::tree_config(&keyspace(directory), lsm_tree::Cache::with_capacity_bytes(0).into()).open().unwrap();
        for (key, value) in inserts {
            tree.insert(key, value, 1);
        }
        tree.flush_active_memtable(0).unwrap();
    } else {
        fs::write(journal_path(directory, 0), journal_record(1, &inserts)).unwrap();
    }
}

#[test]
fn older_format_is_refused_unchanged_whatever_its_fence() {
    let identity = key(b"\xff\xff\xff\xff\xff\xff\xff\xffi", VERSION);
    for (fence, keys) in [
        (b"FJL\x03", vec![key(b"row", VERSION)]),
        (b"FJL\x03", vec![identity]),
        (b"SRTL", vec![notice_key()]),
        (b"SRTD", vec![notice_key()]),
        (b"SRT2", vec![notice_key()]),
        (b"SRT2", vec![notice_key(), manifest_key(), unfinished_key()]),
    ] {
        for is_flushed in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            write_keys(directory.path(), fence, &keys, is_flushed);
            let before = files_in(directory.path());
            let refusal = FjallStore::open(&directory, Durability::Sync).err().expect("a refusal");
            assert!(refusal.is_old_format() && refusal.to_string().contains("seriatim tables migrate"), "{refusal}");
            assert!(files_in(directory.path()) == before, "{keys:?}");
        }
    }
}

#[test]
fn rows_without_a_manifest_never_pass_for_an_empty_store() {
    let directory = tempfile::tempdir().unwrap();
    write_keys(directory.path(), b"SRT2", &[key(b"row", VERSION)], true);
    assert!(FjallStore::open(&directory, Durability::Sync).err().expect("a refusal").is_old_format());
}

#[test]
fn unused_store_of_an_older_format_opens_as_empty() {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path()));
    fs::write(directory.path().join("version"), b"FJL\x03").unwrap();
    fs::write(journal_path(directory.path(), 0), [0; 4096]).unwrap();
    assert_eq!(open(directory.path()).manifest().unwrap(), None);
    assert_eq!(fs::read(directory.path().join("version")).unwrap(), b"SRT2");
}

#[test]
fn inner_fence_is_replaced() {
    let directory = tempfile::tempdir().unwrap();
    write_keys(directory.path(), b"FJL\x03", &[notice_key(), manifest_key()], false);
    fs::write(keyspace(directory.path()).join("tables/logged"), b"").unwrap();
    assert_eq!(open(directory.path()).manifest().unwrap().unwrap(), b"value");
    assert_eq!(fs::read(directory.path().join("version")).unwrap(), b"SRT2");
}

/// Leaves a store whose newest manifest, which has added the row `second`, is torn, and has no spare. Returns the mark
/// from before that row, and the path of the manifest before the torn one.
fn tear_newest_manifest(directory: &Path) -> (Mark, PathBuf) {
    put(&created(directory), b"first").unwrap();
    let earlier_mark = Mark::read(directory).unwrap().unwrap();
    let keyspace = keyspace(directory);
    let earlier = Manifest::read_current(&keyspace).unwrap().unwrap();
    put(&open(directory), b"second").unwrap();
    let earlier_path = manifest_path(&keyspace, earlier.version);
    fs::write(&earlier_path, earlier.bytes).unwrap();
    fs::write(manifest_path(&keyspace, earlier.version + 1), b"").unwrap();
    fs::remove_file(keyspace.join("spare-manifest")).unwrap();
    (earlier_mark, earlier_path)
}

fn is_damaged(directory: &Path) -> bool {
    matches!(Verified::new(directory), Err(OpenError::Damaged { .. }))
}

#[test]
fn earlier_manifest_is_used_unless_it_loses_synced_rows() {
    let directory = tempfile::tempdir().unwrap();
    let (earlier_mark, _) = tear_newest_manifest(directory.path());
    assert!(is_damaged(directory.path()));
    earlier_mark.write(directory.path()).unwrap();
    for _ in 0..2 {
        let store = open(directory.path());
        assert_eq!([&b"first"[..], b"second"].map(|row| has_row(&store, row).unwrap()), [true, false]);
    }
}

/// No checksum covers the earlier manifest. With a changed byte it could omit tables, or claim later records.
#[test]
fn earlier_manifest_is_refused_if_its_list_is_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let (earlier_mark, earlier) = tear_newest_manifest(directory.path());
    earlier_mark.write(directory.path()).unwrap();
    assert!(Verified::new(directory.path()).is_ok());
    let intact = fs::read(&earlier).unwrap();
    let archive = sfa::Reader::new(&earlier).unwrap();
    let list = archive.toc().section(b"tables").unwrap();
    for offset in list.pos()..list.pos() + list.len() {
        let mut damaged = intact.clone();
        damaged[offset as usize] ^= 1;
        fs::write(&earlier, damaged).unwrap();
        assert!(is_damaged(directory.path()), "byte {offset}");
    }
}

#[test]
fn earlier_manifest_is_refused_if_it_may_leave_a_hole() {
    let directory = tempfile::tempdir().unwrap();
    let (earlier_mark, _) = tear_newest_manifest(directory.path());
    earlier_mark.write(directory.path()).unwrap();
    fs::remove_file(journal_path(directory.path(), 0)).unwrap();
    let write_journal = |number| {
        fs::write(journal_path(directory.path(), 1), journal_record(number, &[(b"key".to_vec(), encode(None))]))
            .unwrap();
    };
    write_journal(earlier_mark.position);
    assert!(Verified::new(directory.path()).is_ok());
    write_journal(earlier_mark.position + 1);
    assert!(is_damaged(directory.path()));
}

#[test]
fn tables_that_lack_the_dropped_records_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    drop(created(directory.path()));
    let mark = Mark::read(directory.path()).unwrap().unwrap();
    for entry in [0, mark.sealed.len() - 1] {
        let mut demanding = mark;
        demanding.sealed[entry] = mark.position + 1;
        demanding.write(directory.path()).unwrap();
        assert!(is_damaged(directory.path()), "entry {entry}");
    }
}
