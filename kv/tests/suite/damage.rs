//! `Db::open` after damage and lost files: it has every commit, or refuses and changes nothing. With damaged rows it opens,
//! and refuses to read these. `journals.rs` has the cases of a store with records in its journal.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use seriatim_kv::core::feed::FeedRequest;
use seriatim_kv::rebuild::{self, Outcome, Request};
use seriatim_kv::store::fjall::OpenError;
use seriatim_kv::{Coordinator, Db, Durability, Error, FjallStore};
use tempfile::TempDir;

const MARK: &str = "store/synced";
const CURRENT: &str = "store/keyspaces/1/current";

fn value(seed: u64, bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    fastrand::Rng::with_seed(seed).fill(&mut value);
    value
}

/// A database directory whose commits have the keys `0..commits`.
struct Directory {
    root: TempDir,
    commits: u64,
}

impl Directory {
    fn empty() -> Directory {
        Directory { root: tempfile::tempdir().unwrap(), commits: 0 }
    }

    fn with(commits: u64) -> Directory {
        let mut directory = Directory::empty();
        directory.commit(commits);
        directory
    }

    fn commit(&mut self, commits: u64) {
        let db = Db::open(&self.root).unwrap();
        for key in self.commits..self.commits + commits {
            db.run(|tx| tx.put(&db.table("rows"), &key.to_be_bytes(), &value(key, 100))).unwrap();
        }
        // Otherwise the feed's tail would have the commits, whatever happens to the store.
        db.catch_up().unwrap();
        self.commits += commits;
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn files(&self) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
        files_in(self.root.path())
    }

    /// Replaces one half of the database with its content in an earlier result of [`Directory::files`].
    fn put_back(&self, half: &str, files: &BTreeMap<PathBuf, Option<Vec<u8>>>) {
        fs::remove_dir_all(self.path(half)).unwrap();
        for (path, content) in files.iter().filter(|(path, _)| path.starts_with(self.path(half))) {
            content.as_ref().map_or_else(|| fs::create_dir(path), |content| fs::write(path, content)).unwrap();
        }
    }

    #[track_caller]
    fn assert_whole(&self) {
        let db = Db::open(&self.root).unwrap();
        let view = db.snapshot().unwrap();
        let values: Vec<_> = view.scan(&db.table("rows"), ..).unwrap().map(|entry| entry.unwrap().value).collect();
        assert!(values == (0..self.commits).map(|key| value(key, 100)).collect::<Vec<_>>(), "{} rows", values.len());
    }

    /// Asserts a refusal that changes nothing. Returns its file, and its offset unless the file is missing.
    #[track_caller]
    fn refusal(&self) -> (PathBuf, Option<u64>) {
        let before = self.files();
        let Err(Error::Open { source, .. }) = Db::open(&self.root) else { panic!("it opens") };
        assert!(self.files() == before, "the refusal has changed files: {source}");
        match source.downcast_ref() {
            Some(OpenError::Damaged { file, offset, .. }) => (file.clone(), Some(*offset)),
            Some(OpenError::Missing { file, .. }) => (file.clone(), None),
            _ => panic!("{source}"),
        }
    }
}

/// Every file and directory, with its content.
pub fn files_in(root: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let (mut files, mut paths) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = paths.pop() {
        paths.extend(fs::read_dir(&path).into_iter().flatten().map(|entry| entry.unwrap().path()));
        files.insert(path.clone(), fs::read(path).ok());
    }
    files
}

pub fn overwrite(file: &Path, offset: usize, bytes: &[u8]) {
    File::options().write(true).open(file).unwrap().write_all_at(bytes, offset as u64).unwrap();
}

#[test]
fn history_repairs_the_loss_of_the_last_commit() {
    let mut directory = Directory::with(3);
    let older = directory.files();
    directory.commit(1);
    directory.put_back("store", &older);
    directory.assert_whole();
}

#[test]
fn every_missing_file_is_refused_by_name() {
    const SPARED: [&str; 3] = [MARK, CURRENT, "store/lock"];
    let mut directory = Directory::with(100);
    directory.commit(2);
    let mut tried = 0;
    for path in directory.files().into_keys() {
        let name = path.strip_prefix(&directory.root).unwrap().to_str().unwrap();
        // The store also does without its spare copies, and without a journal that has no record. A spare copy replaces the
        // list of table files, if it is as new.
        let is_spared = SPARED.contains(&name) || ["/spare", ".jnl", "/1/v"].iter().any(|part| name.contains(part));
        if is_spared || !(name.starts_with("store") || ["log", "log/identity"].contains(&name)) {
            continue;
        }
        let aside = tempfile::tempdir().unwrap();
        fs::rename(&path, aside.path().join("moved")).unwrap();
        let (file, _) = directory.refusal();
        assert!(file.starts_with(&path), "{name} is missing: {}", file.display());
        fs::rename(aside.path().join("moved"), &path).unwrap();
        tried += 1;
    }
    assert!(tried >= 7, "{tried}");
    for name in SPARED {
        fs::remove_file(directory.path(name)).unwrap();
        directory.assert_whole();
    }
}

#[test]
fn damage_outside_the_table_files_costs_no_row() {
    // The last start is that of the list of table files, whose name ends with a number.
    for start in [MARK, CURRENT, "store/version", "store/keyspaces/1/v"] {
        for is_cut in [false, true] {
            let directory = Directory::with(20);
            let mut files = directory.files();
            files.retain(|path, _| path.strip_prefix(&directory.root).unwrap().to_str().unwrap().starts_with(start));
            assert!(!files.is_empty(), "{start}");
            for (path, content) in files {
                let content = content.unwrap();
                let middle = content.len() / 2;
                match is_cut {
                    true => fs::write(&path, &content[..middle]).unwrap(),
                    false => overwrite(&path, middle, &[!content[middle]]),
                }
            }
            directory.assert_whole();
        }
    }
}

#[test]
fn missing_table_is_refused_or_given_up() {
    let directory = Directory::with(100);
    let tables = directory.files().into_keys().filter(|path| path.parent().unwrap().ends_with("keyspaces/1/tables"));
    let largest = tables.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    fs::remove_file(&largest).unwrap();
    assert_eq!(directory.refusal(), (largest.clone(), None));
    fs::write(largest, "").unwrap();
    let db = Db::open(&directory.root).unwrap();
    let read = db.snapshot().unwrap().get(&db.table("rows"), &7_u64.to_be_bytes());
    assert!(matches!(read, Err(Error::Damaged(_))), "{read:?}");
    let rebuilt = rebuild::run(&db, Request::default(), &mut |_| ControlFlow::Continue(())).unwrap();
    assert_eq!((rebuilt.outcome, rebuilt.has_changed_rows), (Outcome::Done, false));
    drop(db);
    directory.assert_whole();
}

/// The history has all that the damaged block had, and writers change the same rows during the repair.
#[test]
fn repair_beside_writers_restores_values_and_counters() {
    const KEYS: u64 = 300;
    let directory = Directory::empty();
    let db = Db::open(&directory.root).unwrap();
    db.init_logged().unwrap();
    let (rows, counters) = (db.table("rows"), db.table("counters").with_adds());
    let fill = |tx: &mut seriatim_kv::Tx<'_>| {
        (0..KEYS).try_for_each(|key| {
            tx.put(&rows, &key.to_be_bytes(), &value(key, 100))?;
            tx.add(&counters, &key.to_be_bytes(), 5)
        })
    };
    db.run(fill).unwrap();
    db.catch_up().unwrap();
    drop(db);
    let files =
        directory.files().into_iter().filter(|(path, _)| path.parent().unwrap().ends_with("keyspaces/1/tables"));
    for (path, content) in files {
        let length = content.unwrap().len();
        (length / 10..length * 9 / 10).step_by(8_192).for_each(|offset| overwrite(&path, offset, b"damage"));
    }

    let db = Db::open(&directory.root).unwrap();
    assert!(!rebuild::verify_files(&db).unwrap().is_empty());
    let expected = |key: u64| match key % 3 {
        0 => None,
        1 => Some(value(key + 1, 50)),
        _ => Some(value(key, 100)),
    };
    std::thread::scope(|scope| {
        scope.spawn(|| rebuild::run(&db, Request::default(), &mut |_| ControlFlow::Continue(())).unwrap());
        for key in (0..KEYS).filter(|key| key % 3 != 2) {
            let write = |tx: &mut seriatim_kv::Tx<'_>| {
                tx.add(&counters, &key.to_be_bytes(), 1)?;
                match expected(key) {
                    Some(value) => tx.put(&rows, &key.to_be_bytes(), &value),
                    None => tx.delete(&rows, &key.to_be_bytes()),
                }
            };
            db.run(write).unwrap();
        }
    });
    db.catch_up().unwrap();
    drop(db);
    let db = Db::open(&directory.root).unwrap();
    let view = db.snapshot().unwrap();
    let found = Vec::from_iter(view.scan(&rows, ..).unwrap().map(|entry| entry.unwrap().value));
    assert!(found == Vec::from_iter((0..KEYS).filter_map(expected)));
    for key in 0..KEYS {
        assert_eq!(view.counter(&counters, &key.to_be_bytes()).unwrap(), if key % 3 == 2 { 5 } else { 6 }, "{key}");
    }
}

#[test]
fn log_without_segments_is_refused() {
    let directory = Directory::with(1);
    for path in directory.files().into_keys().filter(|path| path.starts_with(directory.path("log"))) {
        if path.is_file() && !path.ends_with("identity") {
            fs::remove_file(path).unwrap();
        }
    }
    assert_eq!(directory.refusal(), (directory.path("log"), None));
}

#[test]
fn interrupted_creation_opens() {
    let create_store = |path: &Path| drop(FjallStore::open(path.join("store"), Durability::Sync).unwrap());
    let create_log = |path: &Path| drop(seriatim_net::Embedded::open(path.join("log"), &Default::default()).unwrap());
    let create_part = |path: &Path| {
        create_log(path);
        create_store(path);
        [MARK, "store/keyspaces/1/current"].iter().for_each(|name| fs::remove_file(path.join(name)).unwrap());
    };
    for create in [&create_store as &dyn Fn(&Path), &create_log, &create_part] {
        let mut directory = Directory::empty();
        create(directory.root.path());
        directory.commit(1);
        directory.assert_whole();
    }
}

/// The store gets its manifest first. Then the log gets the feed, and at last the registration.
#[test]
fn interrupted_init_logged_is_completed_by_the_next_opening() {
    for has_feed in [false, true] {
        let mut directory = Directory::empty();
        let identity = Db::open(&directory.root).unwrap().init_logged_with(3).unwrap();
        let log = seriatim_net::Embedded::open(directory.path("log"), &Default::default()).unwrap();
        log.remove_store(&identity.registration).unwrap();
        if !has_feed {
            Coordinator::feed(&log, FeedRequest::Remove(identity.feed)).unwrap();
        }
        drop(log);
        assert_eq!(Db::open(&directory.root).unwrap().verify().unwrap(), identity);
        directory.commit(1);
        directory.assert_whole();
    }
}

#[test]
fn older_copy_of_any_file_is_refused_or_harmless() {
    let mut directory = Directory::with(3);
    let older = directory.files();
    directory.commit(1);
    directory.commit(1);
    let (newer, mut refused) = (directory.files(), Vec::new());
    for (old_path, old) in older.iter().filter(|(path, content)| newer.get(*path) != Some(content)) {
        fs::remove_dir_all(&directory.root).unwrap();
        for (path, content) in newer.iter().chain([(old_path, old)]) {
            content.as_ref().map_or_else(|| fs::create_dir_all(path), |content| fs::write(path, content)).unwrap();
        }
        let before = directory.files();
        if Db::open(&directory.root).is_ok() {
            directory.assert_whole();
        } else {
            assert!(directory.files() == before, "the refusal of {} has changed files", old_path.display());
            refused.push(old_path.clone());
        }
    }
    assert!(refused.iter().any(|path| path.starts_with(directory.path("log"))), "{refused:?}");
}

#[test]
fn refusal_of_an_older_log_changes_no_file() {
    let mut directory = Directory::with(1);
    let older = directory.files();
    directory.commit(1);
    directory.put_back("log", &older);
    let (before, error) = (directory.files(), Db::open(&directory.root).err().expect("a refusal"));
    let Error::Open { source, .. } = &error else { panic!("{error}") };
    assert!(matches!(source.downcast_ref(), Some(OpenError::LogBehind { .. })), "{source}");
    assert!(directory.files() == before);
}
