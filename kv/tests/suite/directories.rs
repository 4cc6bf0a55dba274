//! Permissions, size and locking of the directories that this crate creates.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use seriatim_core::text::with_causes;
use seriatim_kv::{Db, Durability, FjallStore};
use seriatim_net::{Embedded, Options};

#[test]
fn new_directories_are_private_and_existing_ones_unchanged() {
    let root = tempfile::tempdir().unwrap();
    fs::set_permissions(&root, Permissions::from_mode(0o750)).unwrap();
    drop(Db::open(root.path().join("a/db")).unwrap());
    drop(FjallStore::open(root.path().join("b/rows"), Durability::Process).unwrap());
    let mode = |name| fs::metadata(root.path().join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!(["a", "a/db", "a/db/store", "b", "b/rows"].map(mode), [0o700; 5]);
    assert_eq!(mode("."), 0o750);
}

#[test]
fn small_database_stays_below_5_mb_over_restarts() {
    let root = tempfile::tempdir().unwrap();
    for run in 0..4u8 {
        let db = Db::open(&root).unwrap();
        let table = db.table("runs");
        assert_eq!(db.run(|tx| tx.get(&table, b"last")).unwrap(), run.checked_sub(1).map(|last| vec![last]));
        db.run(|tx| tx.put(&table, b"last", &[run])).unwrap();
        drop(db);
        let (mut paths, mut bytes) = (vec![root.path().to_owned()], 0);
        while let Some(path) = paths.pop() {
            bytes += path.metadata().unwrap().blocks() * 512;
            paths.extend(fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path()));
        }
        assert!(bytes <= 5_000_000, "run {run}: {bytes} bytes allocated");
    }
}

#[test]
fn exactly_one_of_racing_creators_opens_the_database() {
    let root = tempfile::tempdir().unwrap();
    let start = std::sync::Barrier::new(3);
    let open = || {
        start.wait();
        Db::open(&root)
    };
    let opened = std::thread::scope(|scope| [(); 3].map(|()| scope.spawn(open)).map(|thread| thread.join().unwrap()));
    assert_eq!(opened.iter().flatten().count(), 1);
}

#[test]
fn only_an_unfinished_store_is_created_again() {
    for files in [&["lock", "0.jnl"][..], &["lock", "0.jnl", "version"]] {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("keyspaces")).unwrap();
        files.iter().for_each(|name| fs::write(root.path().join(name), "FJL").unwrap());
        drop(FjallStore::open(&root, Durability::Sync).unwrap());
        // Now it has keyspaces, so a missing marker is damage.
        fs::remove_file(root.path().join("version")).unwrap();
        assert!(FjallStore::open(&root, Durability::Sync).is_err());
    }
}

#[test]
fn address_never_becomes_a_directory() {
    let address = "redis://127.0.0.1:1/shop";
    let refusals = [
        Db::open(address).err().map(|error| with_causes(&error)),
        FjallStore::open(address, Durability::Sync).err().map(|error| with_causes(&error)),
        Embedded::open(address, &Options::default()).err().map(|error| with_causes(&error)),
    ];
    assert!(fs::remove_dir_all("redis:").is_err(), "the address has become a directory");
    for refusal in refusals {
        assert!(refusal.as_ref().is_some_and(|why| why.contains("this is an address")), "{refusal:?}");
    }
}
