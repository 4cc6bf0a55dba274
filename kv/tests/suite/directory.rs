//! A store in a directory: crashes, and the file `version`.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use seriatim_kv::{Durability, FjallStore};

use crate::shared::partitions::{create, entry, header, header_of, pointers};

fn open(directory: &Path) -> FjallStore {
    FjallStore::open(directory, Durability::Sync).unwrap()
}

#[test]
fn crash_keeps_the_steps_up_to_the_last_confirmation() {
    let parent = tempfile::tempdir().unwrap();
    let [directory, crashed] = ["store", "crashed"].map(|name| parent.path().join(name));
    let store = open(&directory);
    let partitions = create(&store);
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
        let partitions = &store;
        assert_eq!((header_of(partitions, 0), pointers(partitions)), (Some(header(csn)), (1..=csn).rev().collect()));
    }
}

#[test]
fn routine_confirmation_names_only_flushed_steps() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let partitions = create(&store);
    let manifest = || fs::read(directory.path().join("keyspaces/1/current")).unwrap();
    let before = manifest();
    partitions.apply(&entry(1)).unwrap();
    seriatim_kit::wait_until("the store flushes by itself", || {
        partitions.confirm_routinely(&[0], 0, &|| Duration::ZERO, &|| false).unwrap().headers == [Some(header(1))]
    });
    assert_ne!(manifest(), before);
}

/// A file among the tables stands for the fence, whatever the file `version` holds.
#[test]
fn fence_is_raised_again_by_the_next_opening() {
    for has_inner_fence in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let version = directory.path().join("version");
        create(&open(directory.path())).apply(&entry(1)).unwrap();
        assert_eq!(fs::read(&version).unwrap(), b"SRT2");
        if has_inner_fence {
            File::create(directory.path().join("keyspaces/1/tables/logged")).unwrap();
        }
        fs::write(&version, b"FJL\x03").unwrap();
        assert_eq!(pointers(&open(directory.path())), [1]);
        assert_eq!(fs::read(&version).unwrap(), b"SRT2");
    }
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
