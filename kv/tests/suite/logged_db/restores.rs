//! Restores of a database's directory, and of its stores.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use seriatim_core::WritePointer;
use seriatim_kv::backup::{self, LoggedRestore};
use seriatim_kv::store::fjall::OpenError;
use seriatim_kv::store::partitions::{Header, Partitions, Position, Query, Read};
use seriatim_kv::{Db, Error, MemoryStore, Mismatch, Store, Version};
use seriatim_net::{Embedded, Options};
use seriatim_wal::{DiskOptions, DiskStorage};
use tempfile::TempDir;

use super::failures::image_of;
use super::{Bank, Node, assert_mismatch, set, sum};

fn commit(directory: &TempDir, coins: u8) {
    let db = Db::open(directory).unwrap();
    db.init_logged().and_then(|_| set(&db, coins)).and_then(|()| db.catch_up()).unwrap();
}

/// A database whose log is restored to its first commit, and whose store has the second one too.
fn restored_directory() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    commit(&directory, 1);
    let image = image_of(&Embedded::open(&log, &Options::default()).unwrap());
    commit(&directory, 2);
    fs::remove_dir_all(&log).and_then(|()| fs::create_dir(&log)).unwrap();
    image.restore(DiskStorage::new(&log, DiskOptions::default()), WritePointer(0), image.written_ms).unwrap();
    directory
}

fn copy_files(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

#[test]
fn store_may_pass_a_restored_log_only_on_the_old_timeline() {
    let directory = restored_directory();
    let [log, older, newer] = ["log", "older", "newer"].map(|name| directory.path().join(name));
    assert_eq!(sum(&Db::open(&directory).unwrap()).unwrap(), 60);
    copy_files(&log, &older);
    commit(&directory, 3);

    fs::rename(&log, &newer).and_then(|()| fs::rename(&older, &log)).unwrap();
    for _ in 0..2 {
        let refused = Db::open(&directory).map(drop).unwrap_err();
        let mut causes = std::iter::successors(Some(&refused as &dyn std::error::Error), |error| error.source());
        let cause = causes.find_map(|error| error.downcast_ref());
        assert!(matches!(cause, Some(OpenError::LogBehind { log, store, .. }) if *store == log + 1), "{refused:?}");
    }
    fs::remove_dir_all(&log).and_then(|()| fs::rename(&newer, &log)).unwrap();
    assert_eq!(sum(&Db::open(&directory).unwrap()).unwrap(), 180);
}

/// The headers of such a replica are those of a finished restore.
#[test]
fn restore_notices_a_failover_to_a_replica_without_any_row() {
    let bank = Bank::new();
    let (original, mut rows) = (bank.open(), Vec::new());
    set(&original, 1).unwrap();
    let keep = |row: &[u8], version: &Version| {
        rows.push((row.to_vec(), version.clone()));
        Ok::<_, Error>(())
    };
    backup::copy(&original, original.snapshot().unwrap().snapshot(), keep).unwrap();
    let (node, sequencer) = (Node::default(), bank.sequencer.clone());
    let db = Db::new(node.clone(), sequencer.clone());
    let identity = backup::new_identity(&db, original.verify().unwrap().sequencer.unwrap());
    let loaded = || {
        let mut restore = LoggedRestore::start(&db, identity.clone(), 1).unwrap();
        restore.load(&rows).map(|()| restore).unwrap()
    };

    let (restore, replica) = (loaded(), MemoryStore::new());
    let header = node.read(&[Read { partition: 0, query: Query::Header }]).unwrap()[0].header.unwrap();
    let (manifest, first) = (node.manifest().unwrap().unwrap(), Header { position: Position::default(), ..header });
    replica.partitions().unwrap().create(&manifest, &[0], first).unwrap();
    *node.0.successor.lock().unwrap() = Some(Arc::new(replica));
    assert_mismatch!(restore.finish(&[]), Mismatch::PartitionMissing { .. });
    loaded().finish(&[]).unwrap();
    assert_eq!(sum(&Db::new(node, sequencer)).unwrap(), 60);
}
