//! Tests of the worker's jobs when room is short, or when a job fails again and again.

use super::super::super::damage::spare::SpareKeys;
use super::super::requests::{Compacted, Job};
use super::super::schedule::REFUSING_TABLES;
use super::*;
use crate::partitions::Volume;

const LARGE: Sizes = Sizes { memtable_bytes: 8 << 20, ..SIZES };

/// Flushes one table that has these keys. Returns the table's ID.
fn flush_table(worker: &Worker, tree: &Tree, keys: impl Iterator<Item = u32>, value: &[u8]) -> TableId {
    keys.for_each(|key| put(tree, key, value));
    worker.flush().unwrap();
    tree.view().tables.ids()[0]
}

fn flip_middle(keyspace: &Path, table: TableId) {
    let mut content = fs::read(table_path(keyspace, table)).unwrap();
    let middle = content.len() / 2;
    content[middle] ^= 1;
    fs::write(table_path(keyspace, table), content).unwrap();
}

/// A tree without a thread, in a folder in which a loss can raise the fence. Its only table is damaged.
fn with_damaged_table(store: &Path) -> (PathBuf, Arc<Worker>, Tree, TableId) {
    let (keyspace, _) = open_in_store(store);
    let (worker, tree) = open_without_thread(&keyspace, LARGE);
    let damaged = flush_table(&worker, &tree, 0..300, &[1; 400]);
    flip_middle(&keyspace, damaged);
    (keyspace, worker, tree, damaged)
}

#[test]
fn compaction_without_room_is_tried_again_after_a_rest() {
    let (mut written, mut unwritten) = (Requests::new(0), Requests::new(0));
    written.note_write(1);
    assert_eq!(written.take_job(false), Job::Compact);
    for requests in [&mut unwritten, &mut written] {
        requests.scrub_at += Duration::from_secs(3_600);
        requests.note_compaction(&Ok(Compacted::NoRoom));
    }
    let job = written.take_job(false);
    assert!(matches!(job, Job::Wait(rest) if rest <= Duration::from_secs(1)), "{job:?}");
    wait_until("the compaction is tried again", || written.take_job(false) == Job::Compact);
    assert!(matches!(unwritten.take_job(false), Job::Wait(rest) if rest > Duration::from_secs(60)));
}

#[test]
fn flush_updates_the_spare_keys_without_reading_tables() {
    let directory = tempfile::tempdir().unwrap();
    // No block fits into this cache, so each read goes to the file.
    let (worker, tree) = open_without_thread(directory.path(), Sizes { cache_bytes: 1024, ..LARGE });
    let record = |number: u8| [&crate::RESERVED[..], &[number; 9]].concat();
    tree.write([1, 2, 3].map(|number| KeyChange::insert(record(number), [1; 2_000])));
    worker.flush().unwrap();
    // A read of this table would fail.
    let first = tree.view().tables.ids()[0];
    fs::write(table_path(directory.path(), first), []).unwrap();
    tree.write([KeyChange::insert(record(1), "older"), KeyChange::remove(record(2))]);
    tree.write([KeyChange::insert(record(1), "newest"), KeyChange::insert([1; 9], "not vital")]);
    let position = worker.flush().unwrap();
    let spare = SpareKeys::read(directory.path()).unwrap();
    let values = Vec::from_iter(spare.entries.iter().map(|entry| (entry.is_tombstone(), entry.value.len())));
    assert_eq!((spare.position, values), (position, vec![(false, 6), (true, 0), (false, 2_000)]));
}

#[test]
fn writer_does_not_wait_for_the_end_of_a_long_purge() {
    let directory = tempfile::tempdir().unwrap();
    let (worker, tree) = open_without_thread(directory.path(), LARGE);
    while admission(&tree.view(), LARGE, &lock(&tree.shared.requests), false, 1) != Admission::Stopped {
        tree.write([KeyChange::insert([1], "")]);
        worker.flush().unwrap();
    }
    tree.space().set_purging(true);
    tree.admit(1).expect("the tables of level 0 only delay a writer during a purge");
    assert!(worker.purge().unwrap());
    tree.admit(1).unwrap();
}

#[test]
fn stopped_writer_gives_up_only_if_the_flush_lacks_room() {
    let directory = tempfile::tempdir().unwrap();
    let (worker, tree) = open_without_thread(directory.path(), SIZES);
    // A purge has to copy these two tables, and so goes on once there is room.
    flush_table(&worker, &tree, 0..10, &[1; 400]);
    flush_table(&worker, &tree, 0..10, &[2; 400]);
    put(&tree, 0, &vec![0; 2 * SIZES.memtable_bytes as usize]);
    worker.room_max.store(1_000, Ordering::Relaxed);
    worker.purge().unwrap();
    let began = Instant::now();
    assert_eq!(tree.admit(1).unwrap_err().kind(), io::ErrorKind::StorageFull);
    let patience = began.elapsed();

    worker.room_max.store(u64::MAX, Ordering::Relaxed);
    worker.purge().unwrap();
    put(&tree, 0, &vec![0; 2 * SIZES.memtable_bytes as usize]);
    // The purge is busy with one table for longer than the writer has waited above.
    tree.space().set_purging(true);
    thread::scope(|scope| {
        let writer = scope.spawn(|| tree.admit(1));
        wait_until("the writer has waited for long", || writer.is_finished() || began.elapsed() > 3 * patience);
        worker.flush().unwrap();
        writer.join().unwrap().unwrap();
    });
}

#[test]
fn purge_compacts_a_level_0_that_is_filling_up() {
    let directory = tempfile::tempdir().unwrap();
    let (worker, tree) = open_without_thread(directory.path(), SIZES);
    // The tables overlap, but none has an obsolete row, and no two fit into one group. So no copy shortens level 0.
    for first in 0..12 {
        flush_table(&worker, &tree, (first..360).step_by(12), &[1; 400]);
    }
    let before = content(&tree);
    assert!(worker.purge().unwrap());
    assert_eq!((tree.view().tables.flushed_count(), content(&tree)), (0, before));
}

#[test]
fn purge_without_room_is_repeated_only_with_room() {
    let directory = tempfile::tempdir().unwrap();
    let (worker, tree) = open_without_thread(directory.path(), LARGE);
    let old = flush_table(&worker, &tree, 0..300, &[1; 400]);
    flush_table(&worker, &tree, 0..100, &[2; 400]);
    worker.room_max.store(1_000, Ordering::Relaxed);
    assert!(!worker.purge().unwrap());
    // A purge that read the tables again would meet this damage.
    flip_middle(directory.path(), old);
    assert!(!worker.purge().unwrap());
    flip_middle(directory.path(), old);
    worker.room_max.store(1 << 20, Ordering::Relaxed);
    assert!(worker.purge().unwrap());
}

#[test]
fn purge_goes_on_after_a_failed_group() {
    for is_damaged in [true, false] {
        let directory = tempfile::tempdir().unwrap();
        let (worker, tree) = open_without_thread(directory.path(), Sizes { memtable_bytes: 150 << 10, ..SIZES });
        let first = flush_table(&worker, &tree, 0..300, &[1; 400]);
        let second = flush_table(&worker, &tree, 300..600, &[1; 400]);
        let last = flush_table(&worker, &tree, (0..600).step_by(2), &[2; 400]);
        match is_damaged {
            true => flip_middle(directory.path(), first),
            // The first copy cannot be written.
            false => fs::write(table_path(directory.path(), last + 1), "").unwrap(),
        }
        let error = worker.purge().unwrap_err();
        let ids = tree.view().tables.ids();
        assert_eq!((ids.contains(&first), ids.contains(&second), table_files(directory.path())), (true, false, 3));
        assert_eq!(failure::suspects_in(&error) == [first], is_damaged);
    }
}

#[test]
fn purge_takes_no_more_than_the_room() {
    for (key_bytes, value_bytes) in [(4, 0), (4, 400), (1_000, 10), (5_000, 5_000)] {
        let directory = tempfile::tempdir().unwrap();
        let (worker, tree) = open_without_thread(directory.path(), LARGE);
        let mut random = fastrand::Rng::with_seed(1);
        for _table in 0..2 {
            for _row in 0..100 {
                let key = Vec::from_iter((0..key_bytes).map(|_| random.u8(..0xf0)));
                write(&tree, KeyChange::insert(key, vec![1; value_bytes])).unwrap();
            }
            worker.flush().unwrap();
        }
        let tables = Arc::clone(&tree.view().tables);
        let expected = purge::Group::find(&tables, &tables.ids()).unwrap().copy_bytes().unwrap().unwrap();
        drop(tables);
        assert!(worker.purge().unwrap());
        let bytes = table_path(directory.path(), tree.view().tables.ids()[0]).metadata().unwrap().len();
        assert!((bytes..bytes * 3 / 2 + (16 << 10)).contains(&expected), "{expected} expected, {bytes} written");
    }
}

#[test]
fn salvage_waits_for_room() {
    let store = tempfile::tempdir().unwrap();
    let (_, worker, tree, damaged) = with_damaged_table(store.path());
    worker.room_max.store(100_000, Ordering::Relaxed);
    let error = worker.examine(damaged).unwrap_err();
    assert!(error.kind() == io::ErrorKind::StorageFull && error.to_string().contains("make room"), "{error}");
    worker.room_max.store(200_000, Ordering::Relaxed);
    assert!(worker.examine(damaged).unwrap());
    assert_eq!(tree.losses().0.len(), 1);
}

#[test]
fn failed_replacements_leave_one_record_of_their_loss() {
    for obstacle in ["v2", "damaged/replacement.tmp"] {
        let store = tempfile::tempdir().unwrap();
        let (keyspace, worker, tree, damaged) = with_damaged_table(store.path());
        fs::create_dir_all(keyspace.join(obstacle)).unwrap();
        for _ in 0..3 {
            worker.files.with_cleanup(|| worker.examine(damaged)).unwrap_err();
        }
        fs::remove_dir(keyspace.join(obstacle)).unwrap();
        let files = || keyspace.join("damaged").read_dir().unwrap().count();
        assert_eq!(files(), if obstacle == "v2" { 2 } else { 0 });
        assert!(worker.examine(damaged).unwrap());
        assert_eq!(files(), 2);
        tree.end_loss(&tree.losses().0[0]).unwrap();
        assert_eq!(files(), 0);
    }
}

#[test]
fn new_loss_never_gets_the_number_of_an_ended_loss() {
    let store = tempfile::tempdir().unwrap();
    let (keyspace, worker, tree, damaged) = with_damaged_table(store.path());
    worker.examine(damaged).unwrap();
    let ended = Arc::clone(&tree.losses().0[0]);
    tree.end_loss(&ended).unwrap();
    let copy = tree.view().tables.ids()[0];
    flip_middle(&keyspace, copy);
    worker.examine(copy).unwrap();
    assert!(tree.losses().0[0].number > ended.number);
}

#[test]
fn purge_is_repeated_without_a_compaction_that_has_failed() {
    let directory = tempfile::tempdir().unwrap();
    let (worker, tree) = open_without_thread(directory.path(), SIZES);
    let obsolete = flush_table(&worker, &tree, (0..360).step_by(12), &[1; 400]);
    let tables = Vec::from_iter((0..12).map(|first| flush_table(&worker, &tree, (first..360).step_by(12), &[2; 400])));
    flip_middle(directory.path(), tables[5]);
    let failed = worker.files.with_cleanup(|| worker.purge()).map(|_| Compacted::Some);
    assert!(failed.is_err() && tree.view().tables.ids().contains(&obsolete));
    lock(&tree.shared.requests).note_compaction(&failed);
    worker.compact().unwrap_err();
    assert!(!tree.view().tables.ids().contains(&obsolete));
}

#[test]
fn long_level_0_without_room_refuses_rows_until_deletes_come() {
    let directory = tempfile::tempdir().unwrap();
    let (worker, tree) = open_without_thread(directory.path(), SIZES);
    // The room would do for any one table, but no two tables fit into one group of a purge.
    let room_bytes = 100_000;
    let keys = 0..REFUSING_TABLES as u32;
    let is_full_with_room_after_flush = |key: u32| {
        worker.room_max.store(room_bytes, Ordering::Relaxed);
        tree.write([KeyChange::insert(key.to_be_bytes(), [1; 10_000]), KeyChange::insert([0xff; 8], "")]);
        worker.flush().unwrap();
        // Only the last two tables decide, and each earlier purge would take long.
        if key + 2 >= keys.end {
            assert_eq!(worker.compact().unwrap(), Compacted::NoRoom);
        }
        let volume = tree.space().measure().unwrap();
        let usual_reserve_bytes = Volume { compaction_bytes: 0, ..volume }.reserve_bytes();
        Volume { free_bytes: usual_reserve_bytes + room_bytes, ..volume }.is_full()
    };
    assert_eq!(keys.clone().position(is_full_with_room_after_flush), Some(REFUSING_TABLES - 1));

    tree.write((0..5_u32).map(|key| KeyChange::remove(key.to_be_bytes())).chain([KeyChange::insert([0xff; 8], "")]));
    worker.flush().unwrap();
    assert!(worker.purge().unwrap());
    assert_eq!((tree.space().measure().unwrap().compaction_bytes, content(&tree).len()), (0, REFUSING_TABLES - 5));
}

#[test]
fn flush_without_room_starts_a_purge_in_a_new_process() {
    let directory = tempfile::tempdir().unwrap();
    let (worker, tree) = open_without_thread(directory.path(), LARGE);
    let obsolete = flush_table(&worker, &tree, 0..300, &[1; 400]);
    flush_table(&worker, &tree, 0..300, &[2; 400]);
    drop((worker, tree));
    let (worker, tree) = open_without_thread(directory.path(), SIZES);
    worker.room_max.store(1_000, Ordering::Relaxed);
    put(&tree, 0, &[3; 2_000]);
    let next_job = || lock(&tree.shared.requests).take_job(false);
    assert_eq!(next_job(), Job::Compact);

    // After a long pause of this thread, the flush would be due again.
    wait_until("the failed flush is followed by a compaction", || {
        worker.report_flush(&worker.flush());
        next_job() == Job::Compact
    });
    worker.compact().unwrap();
    assert!(!tree.view().tables.ids().contains(&obsolete));
}

#[test]
fn flush_needs_no_room_for_overwritten_values() {
    let directory = tempfile::tempdir().unwrap();
    let (worker, tree) = open_without_thread(directory.path(), LARGE);
    (0..200).for_each(|round| put(&tree, 0, &[round; 10_000]));
    worker.room_max.store(10_000, Ordering::Relaxed);
    assert_eq!(worker.flush().unwrap_err().kind(), io::ErrorKind::StorageFull);
    worker.room_max.store(20_000, Ordering::Relaxed);
    worker.flush().unwrap();
    assert!(tree.view().tables.bytes > 10_000 && content(&tree)[&0] == [199; 10_000]);
}

#[test]
fn caller_of_a_flush_does_not_wait_for_the_end_of_a_purge() {
    let directory = tempfile::tempdir().unwrap();
    let (worker, tree) = open_without_thread(directory.path(), SIZES);
    flush_table(&worker, &tree, 0..10, &[1; 400]);
    put(&tree, 0, &[0; SIZES.memtable_bytes as usize]);
    worker.room_max.store(1_000, Ordering::Relaxed);
    worker.purge().unwrap();
    let flushing = thread::spawn(move || tree.flush());
    wait_until("the caller gives up", || flushing.is_finished());
    assert_eq!(flushing.join().unwrap().unwrap_err().kind(), io::ErrorKind::StorageFull);
}

#[test]
fn failed_merge_suspects_only_its_inputs() {
    let directory = tempfile::tempdir().unwrap();
    let (worker, tree) = open_without_thread(directory.path(), SIZES);
    flush_table(&worker, &tree, 0..50, &[1; 400]);
    worker.merge_all().unwrap();
    let untouched = tree.view().tables.ids()[0];
    let flushed = [(); 4].map(|()| flush_table(&worker, &tree, 1_000..1_020, &[1; 400]));
    flip_middle(directory.path(), flushed[0]);
    let error = worker.compact().unwrap_err();
    let suspects = failure::suspects_in(&error);
    assert!(suspects.contains(&flushed[0]) && !suspects.contains(&untouched), "{suspects:?}");
}

#[test]
fn failed_examination_is_repeated_and_hides_no_other_suspect() {
    let mut requests = Requests::new(0);
    requests.scrub_at += Duration::from_secs(3_600);
    requests.suspect(&[1]);
    assert_eq!(requests.take_job(false), Job::Examine(1));
    requests.note_examination(&Err(io::ErrorKind::StorageFull.into()));
    requests.postpone(2);
    for (table, rest_secs) in [(1, 5), (2, 10), (1, 20)] {
        let job = requests.take_job(false);
        assert!(matches!(job, Job::Wait(rest) if rest.as_secs() <= rest_secs), "{job:?}");
        requests.postponed_until = Instant::now();
        assert_eq!(requests.take_job(false), Job::Examine(table));
        requests.note_examination(&Err(io::ErrorKind::StorageFull.into()));
    }
}
