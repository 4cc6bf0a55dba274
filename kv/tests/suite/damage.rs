//! `Db::open` after torn writes, damage and lost files: it has every commit, or refuses and changes nothing. Only
//! a logged database opens with damaged rows, and then refuses to read these.
//!
//! Only a direct database writes to its store's journal. So the databases are direct, unless a test names a [`Kind`].

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::ControlFlow;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use seriatim_kv::core::WritePointer;
use seriatim_kv::core::feed::FeedRequest;
use seriatim_kv::logged::rebuild::{self, Outcome, Request};
use seriatim_kv::store::fjall::OpenError;
use seriatim_kv::{Coordinator, Db, Durability, Error, FjallStore, Mismatch, PageLimits, Store};
use tempfile::TempDir;

const JOURNAL: &str = "store/0.jnl";
const MARK: &str = "store/synced";
const VERSION: &str = "store/version";

fn value(seed: u64, bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    fastrand::Rng::with_seed(seed).fill(&mut value);
    value
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Logged,
    Direct,
}

/// A database directory whose commits have the keys `0..commits`.
struct Directory {
    root: TempDir,
    kind: Kind,
    commits: u64,
}

impl Directory {
    fn empty() -> Directory {
        Directory { root: tempfile::tempdir().unwrap(), kind: Kind::Logged, commits: 0 }
    }

    fn with(commits: u64) -> Directory {
        Directory::of(Kind::Direct, commits)
    }

    fn of(kind: Kind, commits: u64) -> Directory {
        let mut directory = Directory { kind, ..Directory::empty() };
        directory.commit(commits);
        directory
    }

    fn commit(&mut self, commits: u64) {
        let db = Db::open(&self.root).unwrap();
        if self.kind == Kind::Logged && self.commits == 0 {
            db.init_logged().unwrap();
        }
        for key in self.commits..self.commits + commits {
            db.run(|tx| tx.put(&db.table("rows"), &key.to_be_bytes(), &value(key, 100))).unwrap();
        }
        if self.kind == Kind::Logged {
            // Otherwise the feed's tail would have the commits, whatever happens to the store.
            db.catch_up().unwrap();
        }
        self.commits += commits;
        drop(db);
        // This drops the zeros at the journal's end.
        drop(self.store());
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn store(&self) -> FjallStore {
        FjallStore::open(self.path("store"), Durability::Sync).unwrap()
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).unwrap()
    }

    fn write(&self, name: &str, content: &[u8]) {
        fs::write(self.path(name), content).unwrap();
    }

    /// Writes a row that belongs to no table into a direct store, as one record of the journal.
    fn put(&self, store: &FjallStore, row: &[u8], value: &[u8]) {
        store.put(row, WritePointer::MAX, Some(value)).unwrap();
    }

    /// Whether the store has a row that [`Directory::put`] has written.
    fn has_row(&self, row: &[u8]) -> bool {
        !self.store().versions(row, WritePointer::MAX, 1).unwrap().newest.is_empty()
    }

    /// Appends a record of 20 kB that the mark does not cover, as if the machine had stopped before its sync.
    fn write_unsynced(&self, rows: &[&[u8]]) {
        let (store, mark) = (self.store(), self.read(MARK));
        for row in rows {
            self.put(&store, row, &value(0, 20_000));
        }
        drop(store);
        self.write(MARK, &mark);
    }

    /// Moves the journal's records into a table, and returns the number of the last.
    fn flush(&self) -> u64 {
        // A logged store keeps earlier releases out with a version that fjall does not know.
        let version = self.read(VERSION);
        self.write(VERSION, b"FJL\x03");
        let database = fjall::Database::builder(self.path("store")).open().unwrap();
        self.write(VERSION, &version);
        let rows = database.keyspace("seriatim_rows", Default::default).unwrap();
        rows.rotate_memtable_and_wait().unwrap();
        fjall::AbstractTree::get_highest_persisted_seqno(&rows.tree).unwrap()
    }

    /// Starts the journal `id` as fjall does after a full one, and commits to it. No table gets the sealed journals' records.
    fn seal(&mut self, id: u64, commits: u64) {
        let is_kept =
            |path: &Path| path.starts_with(self.path("store/keyspaces")) || path.extension() == Some("jnl".as_ref());
        let kept = self.files().into_iter().filter_map(|(path, content)| Some((path, content?)));
        let kept: Vec<_> = kept.filter(|(path, _)| is_kept(path)).collect();
        self.write(&format!("store/{id}.jnl"), b"");
        self.commit(commits);
        kept.iter().for_each(|(path, content)| fs::write(path, content).unwrap());
    }

    /// Every file and directory, with its content.
    fn files(&self) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
        let (mut files, mut paths) = (BTreeMap::new(), vec![self.root.path().to_owned()]);
        while let Some(path) = paths.pop() {
            paths.extend(fs::read_dir(&path).into_iter().flatten().map(|entry| entry.unwrap().path()));
            files.insert(path.clone(), fs::read(path).ok());
        }
        files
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

/// The offsets at which the records of a journal start, and its end.
fn record_starts(journal: &[u8]) -> Vec<usize> {
    let ends = journal.windows(4).enumerate().filter(|(_, bytes)| bytes == b"FJL\x03").map(|(at, _)| at + 4);
    [0].into_iter().chain(ends).collect()
}

fn overwrite(file: &Path, offset: usize, bytes: &[u8]) {
    File::options().write(true).open(file).unwrap().write_all_at(bytes, offset as u64).unwrap();
}

#[test]
fn damaged_or_cut_journal_is_refused_with_its_offset() {
    let directory = Directory::with(30);
    let (journal, path) = (directory.read(JOURNAL), directory.path(JOURNAL));
    let starts = record_starts(&journal);
    let record_of = |offset: usize| starts.iter().rfind(|start| **start <= offset).map(|start| *start as u64);
    for offset in (0..journal.len()).step_by(512).chain([journal.len() - 1, starts[starts.len() - 2]]) {
        overwrite(&path, offset, &[0; 512]);
        let changed = (offset..).find(|at| journal[*at] != 0).unwrap();
        assert_eq!(directory.refusal(), (path.clone(), record_of(changed)), "zeros at {offset}");
        directory.write(JOURNAL, &journal[..offset]);
        assert_eq!(directory.refusal(), (path.clone(), record_of(offset)), "cut at {offset}");
        directory.write(JOURNAL, &journal);
    }
    directory.assert_whole();
}

#[test]
fn store_alone_refuses_any_changed_byte_of_a_record() {
    let directory = Directory::with(3);
    let (journal, path) = (directory.read(JOURNAL), directory.path(JOURNAL));
    let first_end = record_starts(&journal)[1];
    for (offset, byte) in journal.iter().enumerate().take(first_end + 40) {
        overwrite(&path, offset, &[byte ^ 0x40]);
        let error = FjallStore::open(directory.path("store"), Durability::Sync).err().expect("a refusal").to_string();
        assert!(error.contains("0.jnl is damaged at byte"), "{offset}: {error}");
        overwrite(&path, offset, &[*byte]);
    }
    assert!(directory.read(JOURNAL) == journal);
}

/// After a power cut the mark is behind. An older copy of the whole store looks the same.
#[test]
fn log_notices_the_loss_of_the_last_commit() {
    let mut directory = Directory::of(Kind::Direct, 3);
    let (journal, mark) = (directory.read(JOURNAL), directory.read(MARK));
    directory.commit(1);
    let whole = directory.read(JOURNAL);
    directory.write(MARK, &mark);
    directory.write(JOURNAL, &journal);
    assert_eq!(directory.refusal(), (directory.path(JOURNAL), Some(journal.len() as u64)));
    directory.write(JOURNAL, &whole);
    directory.assert_whole();
}

#[test]
fn history_repairs_the_loss_of_the_last_commit() {
    let mut directory = Directory::of(Kind::Logged, 3);
    let older = directory.files();
    directory.commit(1);
    directory.put_back("store", &older);
    directory.assert_whole();
}

#[test]
fn torn_unsynced_tail_is_dropped() {
    let mut directory = Directory::with(3);
    for lost_page in [0, 2, 4] {
        let synced = directory.read(JOURNAL).len();
        directory.write_unsynced(&[b"\xfe1", b"\xfe2"]);
        overwrite(&directory.path(JOURNAL), synced + lost_page * 4096, &[0; 4096]);
        assert!(!directory.has_row(b"\xfe2"));
        directory.commit(1);
        directory.assert_whole();
    }
}

/// Their sync may have failed, and then only the page cache has them. `wal/powerloss.sh` shows that on a real disk.
#[test]
fn records_beyond_the_mark_are_copied_to_a_new_file() {
    let directory = Directory::with(1);
    let original = File::open(directory.path(JOURNAL)).unwrap();
    let is_replaced = || original.metadata().unwrap().nlink() == 0;
    directory.write_unsynced(&[b"\xfe"]);
    assert!(!is_replaced());
    assert!(directory.has_row(b"\xfe"));
    assert!(is_replaced());
}

#[test]
fn every_damaged_or_missing_file_is_refused_by_name() {
    let mut direct = Directory::with(100);
    direct.flush();
    direct.commit(2);
    assert_eq!(damage_each_file(&direct), 9, "the journal, the mark, the version, and three files of each keyspace");
}

#[test]
fn missing_table_of_a_logged_store_is_refused_or_given_up() {
    let directory = Directory::of(Kind::Logged, 100);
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

/// Returns the number of files that it has damaged.
fn damage_each_file(directory: &Directory) -> usize {
    let mut tried = 0;
    for (path, content) in directory.files() {
        let name = path.strip_prefix(&directory.root).unwrap().to_str().unwrap();
        if !(name.starts_with("store") || ["log", "log/identity"].contains(&name)) || name == "store/lock" {
            continue;
        }
        let aside = tempfile::tempdir().unwrap();
        if name != MARK {
            fs::rename(&path, aside.path().join("moved")).unwrap();
            let (file, _) = directory.refusal();
            assert!(file.starts_with(&path), "{name} is missing: {}", file.display());
            fs::rename(aside.path().join("moved"), &path).unwrap();
        }
        let Some(content) = content.filter(|content| name.starts_with("store") && !content.is_empty()) else {
            continue;
        };
        let middle = content.len() / 2;
        overwrite(&path, middle, &[!content[middle]]);
        let (file, offset) = directory.refusal();
        // A manifest and the checksum in `current` cannot tell which of them is wrong.
        assert!(file == path || (name.ends_with("current") && file.parent() == path.parent()), "{name}");
        assert!((middle.saturating_sub(5_000)..=middle).contains(&(offset.unwrap() as usize)), "{name}: {offset:?}");
        fs::write(&path, &content[..middle]).unwrap();
        assert_eq!(directory.refusal().0, path);
        fs::write(&path, content).unwrap();
        tried += 1;
    }
    fs::remove_file(directory.path("store/lock")).unwrap();
    directory.assert_whole();
    tried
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
            Coordinator::feed(&log, FeedRequest::Remove(identity.feed.unwrap())).unwrap();
        }
        drop(log);
        assert_eq!(Db::open(&directory.root).unwrap().verify().unwrap(), identity);
        directory.commit(1);
        directory.assert_whole();
    }
}

/// The earliest releases wrote no mark, and had only direct databases.
#[test]
fn store_without_a_mark_opens_unless_records_follow_damage() {
    let directory = Directory::of(Kind::Direct, 10);
    let journal = directory.read(JOURNAL);
    directory.write_unsynced(&[b"\xfe"]);
    fs::remove_file(directory.path(MARK)).unwrap();
    overwrite(&directory.path(JOURNAL), 512, &[0; 512]);
    assert_eq!(directory.refusal().0, directory.path(JOURNAL));
    overwrite(&directory.path(JOURNAL), 0, &journal);
    // Nor did they write a witness behind the last record.
    directory.write(JOURNAL, &directory.read(JOURNAL)[..journal.len() + 20_000]);
    overwrite(&directory.path(JOURNAL), journal.len() + 8192, &[0; 4096]);
    directory.assert_whole();
}

#[test]
fn sealed_journal_is_verified_until_the_tables_have_it() {
    let mut directory = Directory::with(30);
    directory.seal(1, 1);
    let (sealed, path) = (directory.read(JOURNAL), directory.path(JOURNAL));
    let last = *record_starts(&sealed).iter().nth_back(1).unwrap();
    let zeroed = [&sealed[..last], &vec![0; sealed.len() - last]].concat();
    for damaged in [&sealed[..sealed.len() - 1], &sealed[..last], &zeroed] {
        directory.write(JOURNAL, damaged);
        assert_eq!(directory.refusal(), (path.clone(), Some(last as u64)));
    }
    directory.write(JOURNAL, &sealed);
    directory.assert_whole();
}

/// fjall seals a journal just after a memtable, so it is usually kept for only a few records.
#[test]
fn lost_journal_is_refused_however_little_the_tables_lack() {
    let mut directory = Directory::with(30);
    directory.flush();
    directory.put(&directory.store(), b"\xfe", b"");
    directory.seal(1, 1);
    for name in [JOURNAL, "store/1.jnl"] {
        let (journal, path) = (directory.read(name), directory.path(name));
        fs::remove_file(&path).unwrap();
        assert_eq!(directory.refusal(), (path.clone(), None));
        directory.write(name, b"");
        assert_eq!(directory.refusal().0, path);
        directory.write(name, &journal);
    }
    directory.assert_whole();
}

/// The mark has not reached the disk since the store opened. Only the log knows of the last commits.
#[test]
fn power_cut_while_sealing_does_not_hide_a_lost_journal() {
    let mut directory = Directory::with(3);
    directory.flush();
    let mark = directory.read(MARK);
    directory.commit(1);
    let (sealed, synced) = (directory.read(JOURNAL), directory.read(JOURNAL).len());
    directory.write_unsynced(&[b"\xfe"]);
    directory.write("store/1.jnl", &directory.read(JOURNAL)[synced..]);
    directory.write(MARK, &mark);
    fs::remove_file(directory.path(JOURNAL)).unwrap();
    assert_eq!(directory.refusal(), (directory.path(JOURNAL), None));
    directory.write(JOURNAL, &sealed);
    directory.assert_whole();
}

/// A crash has come between the deletion of the mark's journal and the next sync, while fjall overwrote its manifest.
/// Only the log can tell whether the manifest before that one has all that was synced.
#[test]
fn log_decides_whether_the_earlier_manifest_is_enough() {
    for has_lost_commit in [false, true] {
        let mut directory = Directory::with(3);
        directory.flush();
        let mark = directory.read(MARK);
        if has_lost_commit {
            directory.commit(1);
        }
        directory.write_unsynced(&[b"\xfe1", b"\xfe2", b"\xfe3"]);
        directory.write(MARK, &mark);

        // The first unsynced row is lost with its journal. The last record is from the closing of the store.
        let journal = directory.read(JOURNAL);
        let &[.., second, third, closing, _] = record_starts(&journal).as_slice() else { panic!("too few records") };
        directory.write("store/1.jnl", &journal[second..third]);
        directory.write("store/2.jnl", &journal[third..closing]);
        fs::remove_file(directory.path(JOURNAL)).unwrap();
        let current = "store/keyspaces/1/current";
        let overwritten = u64::from_le_bytes(*directory.read(current).first_chunk().unwrap()) + 1;
        overwrite(&directory.path(current), 0, &overwritten.to_le_bytes());
        directory.write(&format!("store/keyspaces/1/v{overwritten}"), b"");

        assert!(FjallStore::open(directory.path("store"), Durability::Sync).is_err());
        if has_lost_commit {
            assert_eq!(directory.refusal(), (directory.path(JOURNAL), None));
            continue;
        }
        directory.assert_whole();
        for row in [b"\xfe2", b"\xfe3"] {
            assert!(!directory.has_row(row));
        }
        directory.commit(1);
        directory.assert_whole();
    }
}

#[test]
fn lowered_number_of_a_journals_first_record_is_refused() {
    let mut directory = Directory::with(3);
    // A compaction may take the next number.
    let in_tables = directory.flush();
    fs::remove_file(directory.path(JOURNAL)).unwrap();
    directory.write("store/1.jnl", b"");
    directory.commit(1);
    let path = directory.path("store/1.jnl");
    overwrite(&path, 5, &in_tables.to_le_bytes());
    assert_eq!(directory.refusal(), (path, Some(0)));
}

#[test]
fn older_copy_of_any_file_is_refused_or_harmless() {
    let mut directory = Directory::with(3);
    directory.flush();
    directory.commit(1);
    let older = directory.files();
    directory.commit(1);
    directory.seal(1, 1);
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
    assert!(refused.contains(&directory.path("store/keyspaces/1/current")), "{refused:?}");
}

/// After a power cut the mark is behind, and a store beside a server has no log to ask.
#[test]
fn store_alone_notices_damage_before_its_last_sync() {
    let directory = Directory::empty();
    let (store, mark) = (directory.store(), directory.read(MARK));
    for version in 1..=4 {
        store.put(b"row", WritePointer(version), Some(&value(version, 100))).and_then(|()| store.flush()).unwrap();
    }
    drop(store);
    // This drops the zeros at the journal's end.
    drop(directory.store());
    directory.write(MARK, &mark);
    let (journal, path) = (directory.read(JOURNAL), directory.path(JOURNAL));
    let offset_of = |version| journal.windows(100).position(|bytes| bytes == value(version, 100)).unwrap();
    for offset in (1..=3).map(offset_of) {
        overwrite(&path, offset, &[!journal[offset]]);
        let before = directory.files();
        let error = FjallStore::open(directory.path("store"), Durability::Sync).err().expect("a refusal").to_string();
        assert!(error.contains("0.jnl is damaged at byte") && directory.files() == before, "{error}");
        directory.write(JOURNAL, &journal);
    }
    // The power cut may have torn the last sync.
    overwrite(&path, offset_of(4), &[0; 50]);
    assert_eq!(directory.store().versions(b"row", WritePointer::MAX, 10).unwrap().newest.len(), 3);
}

#[test]
fn refusal_of_an_older_log_leaves_the_store_unchanged() {
    for (kind, is_flushed) in [Kind::Logged, Kind::Direct].into_iter().flat_map(|kind| [(kind, false), (kind, true)]) {
        let mut directory = Directory::of(kind, 1);
        let older = directory.files();
        directory.commit(1);
        if is_flushed {
            directory.flush();
        }
        directory.put_back("log", &older);
        // A torn tail, which opening would drop.
        directory.write(JOURNAL, &[directory.read(JOURNAL), vec![1; 9]].concat());
        let (before, error) = (directory.files(), Db::open(&directory.root).err().expect("a refusal"));
        let Error::Open { source, .. } = &error else { panic!("{error}") };
        let names_the_log = match kind {
            Kind::Logged => matches!(source.downcast_ref(), Some(OpenError::LogBehind { .. })),
            Kind::Direct => matches!(error.mismatch(), Some(Mismatch::SequencerBehind { .. })),
        };
        assert!(names_the_log, "{source}");
        assert!(directory.files() == before, "{kind:?}, flushed: {is_flushed}");
    }
}

#[test]
fn compacted_removals_are_not_taken_for_lost_data() {
    let root = tempfile::tempdir().unwrap();
    let store = FjallStore::open(&root, Durability::Sync).unwrap();
    store.put(b"row", WritePointer(1), None).and(store.remove(b"row", WritePointer(1))).unwrap();
    drop(store);
    assert_opens_empty_after_compaction(root);
}

#[test]
fn removals_of_an_earlier_release_are_not_taken_for_lost() {
    let root = tempfile::tempdir().unwrap();
    let database = fjall::Database::builder(&root).open().unwrap();
    let rows = database.keyspace("seriatim_rows", Default::default).unwrap();
    rows.insert([7; 9], [0]).and_then(|()| rows.remove([7; 9])).unwrap();
    drop((rows, database));
    drop(FjallStore::open(&root, Durability::Sync).unwrap());
    assert_opens_empty_after_compaction(root);
}

fn assert_opens_empty_after_compaction(root: TempDir) {
    let database = fjall::Database::builder(&root).open().unwrap();
    let rows = database.keyspace("seriatim_rows", Default::default).unwrap();
    rows.rotate_memtable_and_wait().and_then(|()| rows.major_compact()).unwrap();
    drop((rows, database));
    // As fjall replaces a full journal.
    fs::remove_file(root.path().join("0.jnl")).and(fs::write(root.path().join("1.jnl"), "")).unwrap();
    let store = FjallStore::open(&root, Durability::Sync).unwrap();
    assert_eq!(store.scan(b"", &[0xff; 64], WritePointer::MAX, PageLimits::default()).unwrap().rows, []);
}
