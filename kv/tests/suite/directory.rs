//! A logged store in a directory: crashes, damage, and earlier releases.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use seriatim_kv::core::WritePointer;
use seriatim_kv::store::partitions::{Layout, Query, Read, UpgradeStage};
use seriatim_kv::{Durability, FjallStore, Store};

use crate::shared::partitions::{PARTITIONS, create, create_in, entry, header, header_of, pointers};

fn open(directory: &Path) -> FjallStore {
    FjallStore::open(directory, Durability::Sync).unwrap()
}

#[test]
fn crash_keeps_the_steps_up_to_the_last_confirmation() {
    let parent = tempfile::tempdir().unwrap();
    let [directory, crashed] = ["store", "crashed"].map(|name| parent.path().join(name));
    let store = open(&directory);
    let partitions = create_in(&store, Layout::Two);
    partitions.apply(&entry(1)).unwrap();
    assert_eq!(partitions.confirm(&[0], 0, &|| Duration::ZERO).unwrap().headers, [Some(header(1))]);
    partitions.apply(&[entry(2), entry(3)].concat()).unwrap();
    // The store may still be moving its last table to a lower level, and a copy of its files at rest does not change.
    seriatim_kit::wait_until("a copy of one moment opens", || {
        fs::remove_dir_all(&crashed).ok();
        Command::new("cp").arg("-R").args([&directory, &crashed]).output().unwrap();
        FjallStore::open(&crashed, Durability::Sync).is_ok()
    });
    drop(store);
    for (path, csn) in [(crashed, 1), (directory, 3)] {
        let store = open(&path);
        let partitions = store.partitions().unwrap();
        assert_eq!((header_of(partitions, 0), pointers(partitions)), (Some(header(csn)), (1..=csn).rev().collect()));
    }
}

#[test]
fn routine_confirmation_names_only_flushed_steps() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let partitions = create_in(&store, Layout::Two);
    let manifest = || fs::read(directory.path().join("keyspaces/1/current")).unwrap();
    let before = manifest();
    partitions.apply(&entry(1)).unwrap();
    seriatim_kit::wait_until("the store flushes by itself", || {
        partitions.confirm_routinely(&[0], 0, &|| Duration::ZERO, &|| false).unwrap().headers == [Some(header(1))]
    });
    assert_ne!(manifest(), before);
}

/// Earlier releases wrote a logged store through fjall, and compressed its long values in the journal.
#[test]
fn journal_of_an_earlier_release_is_emptied_by_the_first_flush() {
    let directory = tempfile::tempdir().unwrap();
    let [version, journal] = ["version", "0.jnl"].map(|name| directory.path().join(name));
    create_in(&open(directory.path()), Layout::Two);
    fs::write(&version, b"FJL\x03").unwrap();
    let database = fjall::Database::builder(&directory).open().unwrap();
    let rows = database.keyspace("seriatim_rows", Default::default).unwrap();
    let long_value = [&[0, 0][..], &1_u64.to_be_bytes(), &[0, 1], &[7; 50_000]].concat();
    for row in [b"\xfckept", b"\xfcgone"] {
        rows.insert(row, &long_value).unwrap();
    }
    rows.remove(b"\xfcgone").and_then(|()| rows.insert([0xff; 32], [0])).unwrap();
    drop((rows, database));
    fs::write(&version, b"SRT2").unwrap();

    for (has_records, flushes) in [(true, false), (true, true), (false, false)] {
        let store = open(directory.path());
        let partitions = store.partitions().unwrap();
        let value_of = |row: &[u8]| {
            let query = Query::Row { row: row.into(), at_most: WritePointer::MAX, limit: 1 };
            let page = partitions.read(&[Read { partition: 0, query }]).unwrap().remove(0).page;
            page.rows.into_iter().next().and_then(|mut found| found.versions.newest.remove(0).value)
        };
        assert_eq!([value_of(b"kept"), value_of(b"gone")], [Some(vec![7; 50_000]), None]);
        assert_eq!(journal.metadata().unwrap().len() > 0, has_records);
        if flushes {
            partitions.confirm(&[0], 0, &|| Duration::ZERO).unwrap();
        }
    }
}

/// Earlier releases hand the directory straight to fjall.
#[test]
fn earlier_releases_cannot_open_a_logged_store() {
    let directory = tempfile::tempdir().unwrap();
    let is_fenced = || matches!(fjall::Database::builder(&directory).open(), Err(fjall::Error::InvalidVersion(_)));
    for _ in 0..2 {
        create(&open(directory.path()));
        assert!(is_fenced());
    }
    // As an operator who follows fjall's message might leave it.
    fs::write(directory.path().join("version"), b"FJL\x03").unwrap();
    drop(open(directory.path()));
    assert!(is_fenced());
}

/// The releases that know only the first layout verify the file `version` before they change anything. They accept
/// fjall's own bytes there, and the bytes `SRTL`.
#[test]
fn file_version_follows_the_layout_and_the_upgrade() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("version");
    let version = || fs::read(&file).unwrap();
    create_in(&open(directory.path()), Layout::One).apply(&entry(1)).unwrap();
    assert_eq!(version(), b"SRTL");
    // As a crash leaves the file, just before the store is fenced.
    fs::write(&file, b"SRT2").unwrap();
    let store = open(directory.path());
    assert_eq!(version(), b"SRTL");
    store.partitions().unwrap().upgradable().unwrap().fence(&PARTITIONS).unwrap();
    assert_eq!(version(), b"SRT2");
    drop(store);
    fs::write(&file, b"SRTL").unwrap();
    let store = open(directory.path());
    assert_eq!(version(), b"SRT2");
    let upgrade = store.partitions().unwrap().upgradable().unwrap();
    assert_eq!(upgrade.stage().unwrap(), UpgradeStage::Fenced);
    assert_eq!(pointers(&*upgrade.side(Layout::One)), [1]);
    upgrade.finish().unwrap();
    drop(store);
    assert_eq!(open(directory.path()).partitions().unwrap().layout().unwrap(), Some(Layout::Two));
    assert_eq!(version(), b"SRT2");
}

/// Such a release takes the fence out of the file `version` while it opens a store, and keeps a file among the tables.
#[test]
fn interrupted_opening_by_an_earlier_release_is_completed() {
    let directory = tempfile::tempdir().unwrap();
    create(&open(directory.path())).apply(&entry(1)).unwrap();
    File::create(directory.path().join("keyspaces/1/tables/logged")).unwrap();
    fs::write(directory.path().join("version"), b"FJL\x03").unwrap();
    assert_eq!(pointers(open(directory.path()).partitions().unwrap()), [1]);
    assert!(matches!(fjall::Database::builder(&directory).open(), Err(fjall::Error::InvalidVersion(_))));
}

/// A crash has come between the fence and the manifest.
#[test]
fn fence_without_a_manifest_is_lowered() {
    let directory = tempfile::tempdir().unwrap();
    let version = directory.path().join("version");
    open(directory.path()).put(b"row", WritePointer(1), Some(b"direct")).unwrap();
    fs::write(&version, b"SRTL").unwrap();
    assert_eq!(open(directory.path()).versions(b"row", WritePointer(1), 1).unwrap().newest.len(), 1);
    assert_eq!(fs::read(version).unwrap(), b"FJL\x03");
}

#[cfg(feature = "embedded")]
#[test]
fn older_store_is_repaired_and_older_log_refused() {
    use seriatim_kv::{Db, Table};
    let (parent, table) = (tempfile::tempdir().unwrap(), Table::new("t"));
    let [live, crashed, mixed] = ["live", "crashed", "mixed"].map(|name| parent.path().join(name));
    let copy = |from: &Path, to: &Path, half: &str| {
        fs::create_dir_all(to).unwrap();
        fs::remove_dir_all(to.join(half)).ok();
        Command::new("cp").arg("-R").args([from.join(half), to.into()]).status().unwrap().success()
    };
    let db = Db::open(&live).unwrap();
    db.init_logged().unwrap();
    // A power cut that takes the last step. The copies do not count if the store synced meanwhile.
    let mut value = 0_u64;
    seriatim_kit::wait_until("the store has not synced since its copy", || {
        let is_copied = copy(&live, &crashed, "store");
        value += 1;
        db.run(|tx| tx.put(&table, b"key", &value.to_le_bytes())).unwrap();
        let mark = |directory: &Path| fs::read(directory.join("store/synced")).unwrap();
        is_copied && copy(&live, &crashed, "log") && mark(&live) == mark(&crashed)
    });
    db.run(|tx| tx.put(&table, b"key", b"later")).and_then(|()| db.catch_up()).unwrap();
    drop(db);
    assert!(copy(&live, &mixed, "store") && copy(&crashed, &mixed, "log"));
    let error = Db::open(&mixed).err().unwrap().to_string();
    assert!(error.contains("although the store beside it has commit"), "{error}");
    let repaired = Db::open(&crashed).unwrap();
    repaired.catch_up().unwrap();
    assert_eq!(repaired.snapshot().unwrap().get(&table, b"key").unwrap().unwrap(), value.to_le_bytes());
}
