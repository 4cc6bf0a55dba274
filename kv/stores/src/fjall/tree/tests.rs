//! Tests of the tree with its worker.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::RangeBounds;
use std::sync::atomic::{AtomicBool, Ordering};

use seriatim_kit::wait_until;

use super::super::keys::record_key;
use super::super::manifest::{Manifest, manifest_path, table_path};
use super::*;

mod older;
mod shortage;

const SIZES: Sizes = Sizes { cache_bytes: 1 << 20, memtable_bytes: 16 << 10, machine_bytes: 1 << 30 };

fn space_of(directory: &Path) -> Arc<Space> {
    Arc::new(Space::new(directory.into()))
}

fn open(directory: &Path, sizes: Sizes) -> Tree {
    Tree::open(directory, sizes, space_of(directory), Box::new(|_| Ok(()))).unwrap()
}

/// The test's thread does the worker's jobs.
fn open_without_thread(directory: &Path, sizes: Sizes) -> (Arc<Worker>, Tree) {
    let worker = Worker::open(directory, sizes, space_of(directory), Box::new(|_| Ok(()))).unwrap();
    let tree = Tree { shared: worker.shared(), worker: None };
    (worker, tree)
}

/// Writes the change, together with the insert that every batch needs.
fn write(tree: &Tree, change: KeyChange) -> io::Result<()> {
    tree.admit(change.bytes())?;
    tree.write([change, KeyChange::insert([0xff; 8], "")]);
    Ok(())
}

fn put(tree: &Tree, key: u32, value: &[u8]) {
    write(tree, KeyChange::insert(key.to_be_bytes(), value)).unwrap();
}

fn content(tree: &Tree) -> BTreeMap<u32, Vec<u8>> {
    let entries = tree.range((Unbounded, Unbounded)).map(Result::unwrap);
    entries.filter_map(|(key, value)| Some((u32::from_be_bytes(key[..].try_into().ok()?), value.to_vec()))).collect()
}

fn table_files(directory: &Path) -> usize {
    directory.join("tables").read_dir().unwrap().count()
}

#[test]
fn reads_match_a_model_through_compactions_and_openings() {
    let directory = tempfile::tempdir().unwrap();
    let mut tree = open(directory.path(), SIZES);
    let mut model = BTreeMap::new();
    let mut random = fastrand::Rng::with_seed(1);
    for step in 1..=3_000_u32 {
        let key = random.u32(..1_000);
        if random.u8(..5) == 0 {
            write(&tree, KeyChange::remove(key.to_be_bytes())).unwrap();
            model.remove(&key);
        } else {
            let value = step.to_be_bytes().repeat(100);
            put(&tree, key, &value);
            model.insert(key, value);
        }
        let probe = random.u32(..1_000);
        assert_eq!(tree.get(&probe.to_be_bytes()).unwrap().as_deref(), model.get(&probe).map(Vec::as_slice));
        if step % 1_000 == 0 {
            drop(tree);
            tree = open(directory.path(), SIZES);
        }
        if step % 250 == 0 {
            assert!(content(&tree) == model, "after step {step}");
        }
    }
    let levels = tree.view().tables.level_bytes();
    assert!(levels[1..].iter().filter(|bytes| **bytes > 0).count() >= 2, "{levels:?}");
}

#[test]
fn ranges_match_a_model_for_all_bounds_in_both_orders() {
    let directory = tempfile::tempdir().unwrap();
    let (worker, tree) = open_without_thread(directory.path(), SIZES);
    let mut model = BTreeMap::new();
    let mut random = fastrand::Rng::with_seed(1);
    for round in 0..6_u8 {
        // The first round's rows fill several tables. The later rounds also overwrite rows within a memtable.
        for step in 0..if round == 0 { 3_000_u16 } else { 60 } {
            let key = vec![random.u8(..12), random.u8(..12)][..random.usize(1..=2)].to_vec();
            let value = (random.u8(..4) > 0)
                .then(|| [&[round; 20_000][..random.usize(..20_000)], &step.to_be_bytes()].concat());
            tree.write([KeyChange { key: key.as_slice().into(), value: value.as_deref().map(Slice::from) }]);
            model.insert(key, value);
        }
        match round {
            0 => assert!(worker.flush().is_ok() && worker.merge_all().unwrap()),
            1..=3 => drop(worker.flush().unwrap()),
            4 => {
                worker.room_max.store(0, Ordering::Relaxed);
                worker.flush().unwrap_err();
            }
            _ => {}
        }
    }
    let view = tree.view();
    assert!(view.sealed.is_some() && view.tables.run_count() == 4 && view.tables.runs[3].len() > 1);
    for _ in 0..1_000 {
        let keys = [(); 2].map(|()| vec![random.u8(..13), random.u8(..13)][..random.usize(..=2)].to_vec());
        let [lower, upper] =
            keys.each_ref().map(|key| [Included(&key[..]), Excluded(&key[..]), Unbounded][random.usize(..3)]);
        for order in [Order::Ascending, Order::Descending] {
            let found = tree.range_in(order, (lower, upper)).map(Result::unwrap);
            let within = model.iter().filter(|(key, _)| RangeBounds::<[u8]>::contains(&(lower, upper), &key[..]));
            let expected = order
                .arrange(within)
                .filter_map(|(key, value)| Some((key.as_slice().into(), value.as_deref()?.into())));
            assert!(found.eq(expected), "{lower:?} {upper:?} {order:?}");
        }
    }
}

#[test]
fn store_gets_a_base_only_above_twice_the_size_of_a_base() {
    let sizes = Sizes { memtable_bytes: 256 << 10, ..SIZES };
    let lower_levels_after_overwrites = |memtables: u32, room_memtables: u64| {
        let directory = tempfile::tempdir().unwrap();
        let (worker, tree) = open_without_thread(directory.path(), sizes);
        let rows = 16 * memtables;
        let flush_rows = |keys: &mut dyn Iterator<Item = u32>| {
            tree.write(keys.map(|key| KeyChange::insert(key.to_be_bytes(), [0; 16 << 10])));
            worker.flush().unwrap();
        };
        flush_rows(&mut (0..rows));
        worker.merge_all().unwrap();
        (0..4).for_each(|first| flush_rows(&mut (first..rows).step_by(memtables as usize)));
        worker.room_max.store(room_memtables * sizes.memtable_bytes, Ordering::Relaxed);
        while worker.compact().unwrap() == requests::Compacted::Some {}
        assert_eq!((tree.view().tables.flushed_count(), content(&tree).len()), (0, rows as usize));
        tree.view().tables.lower_levels()
    };
    assert_eq!(lower_levels_after_overwrites(6, 100), 1);
    assert_eq!(lower_levels_after_overwrites(9, 100), 2);
    // A new base needs less space than a merge with the whole store.
    assert_eq!(lower_levels_after_overwrites(6, 5), 2);
}

#[test]
fn small_flushes_leave_the_lower_levels_alone() {
    let directory = tempfile::tempdir().unwrap();
    let tree = open(directory.path(), Sizes { memtable_bytes: 1 << 20, ..SIZES });
    (0..500).for_each(|key| put(&tree, key, &[0; 1_000]));
    tree.begin_rewrite();
    tree.await_rewrite(&mut || false);
    let last_table = || tree.view().tables.iter().last().unwrap().id();
    let before = last_table();
    for round in 0..10 {
        put(&tree, 250, &[round]);
        tree.flush().unwrap();
    }
    wait_until("the small tables are merged", || tree.view().tables.flushed_count() < 4);
    assert_eq!(last_table(), before);
    assert_eq!(content(&tree)[&250], [9]);
}

#[test]
fn reads_and_writes_go_on_while_the_worker_waits_for_a_disk() {
    let directory = tempfile::tempdir().unwrap();
    let (release, released) = std::sync::mpsc::channel::<()>();
    let is_waiting = Arc::new(AtomicBool::new(false));
    let waits = Arc::clone(&is_waiting);
    let hang = move |_| {
        waits.store(true, Ordering::SeqCst);
        released.recv().ok();
        Ok(())
    };
    let tree = Tree::open(directory.path(), SIZES, space_of(directory.path()), Box::new(hang)).unwrap();
    put(&tree, 1, &[1; 16 << 10]);
    wait_until("the flush hangs", || is_waiting.load(Ordering::SeqCst));
    put(&tree, 2, b"later");
    assert_eq!(Vec::from_iter(content(&tree).into_keys()), [1, 2]);
    drop(release);
    tree.flush().unwrap();
}

#[test]
fn failed_flush_keeps_its_rows_and_is_tried_again() {
    let directory = tempfile::tempdir().unwrap();
    let tree = open(directory.path(), SIZES);
    // The flush fails after it has written its table.
    let obstacle = directory.path().join("v1");
    fs::create_dir(&obstacle).unwrap();
    put(&tree, 0, b"first");
    tree.flush().unwrap_err();
    assert_eq!(table_files(directory.path()), 0);
    let is_taken = |key: &u32| write(&tree, KeyChange::insert(key.to_be_bytes(), [0; 1_000])).is_ok();
    let taken = (1..100).take_while(is_taken).count();
    assert!((20..40).contains(&taken), "the memtables hold 32 KiB, and have taken {taken} rows");
    assert_eq!(content(&tree).len(), 1 + taken);

    fs::remove_dir(obstacle).unwrap();
    wait_until("a flush succeeds", || tree.flush().is_ok());
    put(&tree, 100, b"last");
    drop(tree);
    assert_eq!(content(&open(directory.path(), SIZES)).len(), 2 + taken);
}

/// A failed sync may leave the file `current` naming a manifest that the tree has not taken over.
#[test]
fn failed_flush_takes_its_manifest_back() {
    let directory = tempfile::tempdir().unwrap();
    let tree = open(directory.path(), SIZES);
    put(&tree, 0, b"flushed");
    tree.flush().unwrap();
    wait_until("the table is in the last level", || tree.view().tables.flushed_count() == 0);
    let current = directory.path().join("current");
    let before = fs::read(&current).unwrap();
    fs::create_dir(directory.path().join("v3")).unwrap();
    fs::write(&current, [9; 25]).unwrap();
    put(&tree, 1, b"unflushed");
    tree.flush().unwrap_err();
    assert_eq!(fs::read(&current).unwrap(), before);
}

#[test]
fn failed_report_of_a_flush_is_tried_again() {
    let directory = tempfile::tempdir().unwrap();
    let (report, reports) = std::sync::mpsc::channel();
    let mut failure = Some(io::Error::other("injected"));
    let listener = move |position| failure.take().map_or_else(|| report.send(position).or(Ok(())), Err);
    let tree = Tree::open(directory.path(), SIZES, space_of(directory.path()), Box::new(listener)).unwrap();
    put(&tree, 1, &[1; 16 << 10]);
    assert_eq!(reports.recv_timeout(Duration::from_secs(60)), Ok(1));
}

#[test]
fn flush_passes_a_long_compaction() {
    let directory = tempfile::tempdir().unwrap();
    let sizes = Sizes { memtable_bytes: 8 << 20, ..SIZES };
    let tree = open(directory.path(), sizes);
    (0..40).for_each(|key| put(&tree, key, &[0; 100_000]));
    drop(tree);
    let (worker, tree) = open_without_thread(directory.path(), sizes);
    put(&tree, 7, b"newer");
    let position = *lock(&tree.shared.next_number);
    lock(&tree.shared.requests).ask_for_flush(position);
    assert!(worker.merge_all().unwrap());
    assert!(lock(&tree.shared.requests).is_flushed_to(position));
    assert_eq!((tree.view().tables.flushed_count(), table_files(directory.path())), (1, 2));
    assert_eq!((content(&tree).len(), &content(&tree)[&7][..]), (40, &b"newer"[..]));

    // A rewrite that gives up leaves no table behind.
    lock(&tree.shared.requests).close(position);
    assert_eq!(worker.files.with_cleanup(|| worker.merge_all()).unwrap_err().kind(), io::ErrorKind::Interrupted);
    assert_eq!((content(&tree).len(), table_files(directory.path())), (40, 2));
}

#[test]
fn flush_passes_a_rewrite_of_removed_rows() {
    let directory = tempfile::tempdir().unwrap();
    let (worker, tree) = open_without_thread(directory.path(), SIZES);
    let keys = || (0..40_u32).map(u32::to_be_bytes);
    tree.write(keys().map(|key| KeyChange::insert(key, [0; 100_000])));
    worker.flush().unwrap();
    tree.write(keys().map(KeyChange::remove).chain([KeyChange::insert([0xff; 8], "")]));
    worker.flush().unwrap();
    put(&tree, 7, b"newer");
    let position = *lock(&tree.shared.next_number);
    lock(&tree.shared.requests).ask_for_flush(position);
    worker.merge_all().unwrap();
    assert!(lock(&tree.shared.requests).is_flushed_to(position));
    assert_eq!(content(&tree), BTreeMap::from([(7, b"newer".to_vec())]));
}

#[test]
fn flush_passes_an_ordinary_merge_of_removed_rows() {
    let directory = tempfile::tempdir().unwrap();
    let (worker, tree) = open_without_thread(directory.path(), SIZES);
    let keys = |table: u32| (10 * table..10 * table + 10).map(u32::to_be_bytes);
    let flush = |changes: Vec<KeyChange>| {
        tree.write(changes.into_iter().chain([KeyChange::insert([0xff; 8], "")]));
        worker.flush().unwrap();
    };
    for table in 0..4 {
        flush(keys(table).map(|key| KeyChange::insert(key, [1; 10_000])).collect());
    }
    // The last row keeps its table from being obsolete.
    flush((0..4).flat_map(keys).take(39).map(KeyChange::remove).collect());
    put(&tree, 7, b"newer");
    let position = *lock(&tree.shared.next_number);
    lock(&tree.shared.requests).ask_for_flush(position);
    worker.compact().unwrap();
    assert!(lock(&tree.shared.requests).is_flushed_to(position));
    assert_eq!(tree.replacements(), 1, "the three obsolete tables go together");
    assert_eq!(table_files(directory.path()), 3);
    drop((worker, tree));
    let content = content(&open(directory.path(), SIZES));
    assert_eq!(content, BTreeMap::from([(7, b"newer".to_vec()), (39, vec![1; 10_000])]));
}

#[test]
fn closing_spares_another_store_at_the_same_path() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("tree");
    let moved = open(&directory, SIZES);
    put(&moved, 1, b"moved");
    fs::rename(&directory, parent.path().join("moved")).unwrap();
    put(&open(&directory, SIZES), 2, b"other");
    drop(moved);
    assert_eq!(Vec::from_iter(content(&open(&directory, SIZES)).into_keys()), [2]);
}

#[test]
fn reader_changes_no_file() {
    let directory = tempfile::tempdir().unwrap();
    let tree = open(directory.path(), SIZES);
    tree.replay(7, [KeyChange::insert(1_u32.to_be_bytes(), [0; 20 << 10])]);
    assert_eq!(content(&tree).len(), 1);
    drop(tree);
    assert_eq!(table_files(directory.path()), 0);
}

#[test]
fn purge_frees_what_is_obsolete_and_keeps_every_value() {
    let directory = tempfile::tempdir().unwrap();
    let sizes = Sizes { memtable_bytes: 64 << 10, ..SIZES };
    let tree = open(directory.path(), sizes);
    let mut model = BTreeMap::from_iter((0..1_000_u32).map(|key| (key, vec![1; 500])));
    model.iter().for_each(|(key, value)| put(&tree, *key, value));
    tree.begin_rewrite();
    tree.await_rewrite(&mut || false);
    drop(tree);

    let (worker, tree) = open_without_thread(directory.path(), sizes);
    for key in 0..900 {
        if key % 10 == 0 {
            put(&tree, key, b"small");
            model.insert(key, b"small".to_vec());
        } else {
            write(&tree, KeyChange::remove(key.to_be_bytes())).unwrap();
            model.remove(&key);
        }
        if key % 100 == 99 {
            worker.flush().unwrap();
        }
    }
    assert!(worker.purge().unwrap());
    let tables = Arc::clone(&tree.view().tables);
    assert!(tables.bytes < 56_000, "100 rows of 500 bytes remain, and take {}", tables.bytes);
    assert_eq!((tables.flushed_count(), tables.iter().map(|table| table.metadata.tombstone_count).sum()), (1, 0));
    assert_eq!(table_files(directory.path()), tables.iter().count());
    assert!(content(&tree) == model && !worker.purge().unwrap());
    drop((tree, worker));
    assert!(content(&open(directory.path(), sizes)) == model);
}

#[test]
fn scrub_suspects_only_the_damaged_table() {
    let directory = tempfile::tempdir().unwrap();
    let (worker, tree) = open_without_thread(directory.path(), Sizes { memtable_bytes: 8 << 20, ..SIZES });
    for round in 0..3 {
        (0..15).for_each(|key| put(&tree, key, &[round; 100_000]));
        worker.flush().unwrap();
    }
    let damaged = directory.path().join("tables/1");
    let mut bytes = fs::read(&damaged).unwrap();
    bytes[1_200_000] ^= 1;
    fs::write(damaged, bytes).unwrap();
    let mut scrub = scrub::Scrub::default();
    let mut suspects = Vec::from_iter(scrub.read_portion(&tree.view().tables).suspect);
    while !scrub.is_between_passes() {
        suspects.extend(scrub.read_portion(&tree.view().tables).suspect);
    }
    assert_eq!(suspects, [1]);
}

/// Opens a tree in a folder in which a loss can raise the fence.
fn open_in_store(store: &Path) -> (PathBuf, Tree) {
    let keyspace = store.join("keyspaces/1");
    fs::create_dir_all(&keyspace).unwrap();
    fs::write(store.join("version"), "SRT2").unwrap();
    (keyspace.clone(), open(&keyspace, SIZES))
}

#[test]
fn emptied_neighbours_cost_no_row_of_another_table() {
    let store = tempfile::tempdir().unwrap();
    let (keyspace, tree) = open_in_store(store.path());
    (0..300).for_each(|key| put(&tree, key, &[1; 400]));
    tree.begin_rewrite();
    assert!(tree.await_rewrite(&mut || false));
    let run = Vec::from_iter(tree.view().tables.iter().cloned());
    let key_of = |key: &Slice| u32::from_be_bytes(key[..].try_into().unwrap());
    let lost = key_of(run[1].metadata.key_range.min())..=key_of(run[2].metadata.key_range.max());
    run[1..3].iter().for_each(|table| fs::write(table_path(&keyspace, table.id()), "").unwrap());
    drop(run);
    tree.verify().unwrap();
    assert!((0..300_u32).all(|key| tree.get(&key.to_be_bytes()).is_err() || !lost.contains(&key)));
    tree.losses().0.iter().for_each(|loss| tree.end_loss(loss).unwrap());
    assert!((0..300_u32).all(|key| tree.get(&key.to_be_bytes()).unwrap().is_some() != lost.contains(&key)));
}

#[test]
fn damage_brings_no_removed_record_back() {
    let store = tempfile::tempdir().unwrap();
    let (keyspace, tree) = open_in_store(store.path());
    for change in [KeyChange::insert(record_key(b"u"), "begun"), KeyChange::remove(record_key(b"u"))] {
        write(&tree, change).unwrap();
        tree.flush().unwrap();
    }
    let newer = table_path(&keyspace, tree.view().tables.ids()[0]);
    let mut content = fs::read(&newer).unwrap();
    content[40] ^= 1;
    fs::write(newer, content).unwrap();
    tree.verify().unwrap();
    assert_eq!((tree.damage_found_at().is_some(), tree.get(&record_key(b"u")).unwrap()), (true, None));
}

#[test]
fn failed_job_leaves_a_damaged_manifest_recognisable() {
    let directory = tempfile::tempdir().unwrap();
    let (worker, tree) = open_without_thread(directory.path(), SIZES);
    put(&tree, 1, b"value");
    worker.flush().unwrap();
    let manifest = worker.files.manifest().unwrap();
    let checksum = manifest.tables().next().unwrap().checksum().to_le_bytes();
    let mut content = manifest.bytes.clone();
    let offset = content.windows(16).position(|bytes| bytes == checksum).unwrap();
    content[offset] ^= 1;
    fs::write(manifest_path(directory.path(), manifest.version), content).unwrap();
    assert!(worker.files.with_cleanup(|| worker.files.manifest()).is_err());
    assert!(Manifest::read_current(directory.path()).unwrap().is_none());
}
