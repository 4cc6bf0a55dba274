//! A logged store in a directory: crashes, damage, and earlier releases.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use seriatim_kv::store::partitions::{Layout, UpgradeStage};
use seriatim_kv::{Durability, FjallStore, Store};

use crate::shared::partitions::{PARTITIONS, create, create_in, entry, header, header_of, pointers};

fn open(directory: &Path) -> FjallStore {
    FjallStore::open(directory, Durability::Sync).unwrap()
}

/// The length of a journal without the zeros at its end.
fn journal_len(directory: &Path) -> u64 {
    let mut start = Vec::new();
    std::io::copy(&mut std::io::Read::take(File::open(directory.join("0.jnl")).unwrap(), 1 << 16), &mut start).unwrap();
    start.iter().rposition(|byte| *byte != 0).unwrap() as u64 + 1
}

#[test]
fn crash_keeps_whole_steps_and_all_that_were_confirmed() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("store");
    let store = open(&directory);
    let partitions = create_in(&store, Layout::Two);
    partitions.apply(&entry(1)).unwrap();
    assert_eq!(partitions.confirm(&[0], 0, &|| Duration::ZERO).unwrap().headers, [Some(header(1))]);
    let confirmed = journal_len(&directory);
    partitions.apply(&[entry(2), entry(3)].concat()).unwrap();
    let written = journal_len(&directory);
    let crashed = |len: u64| {
        let copy = parent.path().join(len.to_string());
        assert!(Command::new("cp").arg("-R").args([&directory, &copy]).status().unwrap().success());
        File::options().write(true).open(copy.join("0.jnl")).unwrap().set_len(len).unwrap();
        FjallStore::open(copy, Durability::Process)
    };
    for (len, csn) in [(confirmed + 60, 1), (written - 1, 2), (written, 3)] {
        let store = crashed(len).unwrap();
        let partitions = store.partitions().unwrap();
        assert_eq!((header_of(partitions, 0), pointers(partitions)), (Some(header(csn)), (1..=csn).rev().collect()));
    }
    assert!(crashed(confirmed - 1).err().unwrap().to_string().contains("damaged"));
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

/// fjall panics at a journal that is a directory, before it opens any keyspace.
#[test]
fn opening_that_is_cut_off_keeps_earlier_releases_out() {
    let directory = tempfile::tempdir().unwrap();
    create(&open(directory.path())).apply(&entry(1)).unwrap();
    for _ in 0..2 {
        let obstacle = directory.path().join("x.jnl");
        fs::create_dir(&obstacle).unwrap();
        assert!(std::panic::catch_unwind(|| drop(open(directory.path()))).is_err());
        fs::remove_dir(obstacle).unwrap();
        assert!(fjall::Database::builder(&directory).open().is_err());
    }
    assert_eq!(pointers(open(directory.path()).partitions().unwrap()), [1]);
    assert!(matches!(fjall::Database::builder(&directory).open(), Err(fjall::Error::InvalidVersion(_))));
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
