//! A logged store in a directory: crashes, damage, and earlier releases.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use seriatim_kv::{Durability, FjallStore, Store};

use super::{create, entry, header, header_of, pointers};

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
    let partitions = create(&store);
    partitions.apply(&entry(1)).unwrap();
    assert_eq!(partitions.confirm(&[0], 0, Duration::ZERO).unwrap().headers, [Some(header(1))]);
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
    // As a crash during the opening leaves it.
    fs::write(directory.path().join("version"), b"FJL\x03").unwrap();
    drop(open(directory.path()));
    assert!(is_fenced());
}

#[cfg(feature = "embedded")]
#[test]
fn log_that_is_behind_its_store_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    drop(seriatim_kv::Db::open(&directory).unwrap());
    create(&open(&directory.path().join("store"))).apply(&entry(1)).unwrap();
    let error = seriatim_kv::Db::open(&directory).err().unwrap().to_string();
    assert!(error.contains("ends at commit 0, although the store beside it has commit 1"), "{error}");
}
