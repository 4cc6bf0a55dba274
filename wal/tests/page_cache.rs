//! A last group that may exist in the page cache alone, and the copy that every start makes of it.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::common::{Records, Writer, payload, records, small};
use crate::faults::{Faults, Faulty};
use seriatim_wal::{BLOCK_BYTES, Fault, FileName, Files, Inspection, Log, MemoryStorage, OpenError, Options, archive};

/// Numbers of two-block groups, and whether a closing group follows. The last group is, in turn: the log's first, in
/// the middle of a segment, a closing group, a segment's last, and the second segment's first.
const ENDS: [(u64, bool); 5] = [(1, false), (3, false), (3, true), (7, false), (8, false)];

/// A directory, its records, and where its last write begins.
fn written((groups, is_closed): (u64, bool)) -> (MemoryStorage, Records, (u64, usize)) {
    let storage = MemoryStorage::new();
    storage.assume_page_cache();
    let mut writer = reopen(&storage, &[]);
    writer.fill(groups, 7000);
    if is_closed {
        writer.close();
    }
    let last = *writer.log.durable_group().unwrap().header();
    (storage, writer.taken, (last.segment, if last.block == 1 { 0 } else { last.block as usize * BLOCK_BYTES }))
}

pub fn reopen(storage: &MemoryStorage, taken: &[(u8, Vec<u8>)]) -> Writer {
    Writer::reopen(storage.clone(), small(), taken)
}

/// A run that adds one record.
pub fn go_on(storage: &MemoryStorage, taken: &[(u8, Vec<u8>)]) -> Records {
    let mut writer = reopen(storage, taken);
    writer.commit(2, b"next run");
    writer.taken
}

pub fn edit(storage: &MemoryStorage, segment: u64, change: impl FnOnce(&mut [u8])) {
    if let Some(mut file) = storage.file(FileName::Segment(segment)) {
        change(&mut file);
        storage.set_file(FileName::Segment(segment), Some(file));
    }
}

/// A start whose copy fails. Of its three blocks those in the mask `landed` can be read afterwards. Returns its segment.
fn fail_to_start(storage: &MemoryStorage, landed: u8) -> u64 {
    let faults = Arc::new(Faults::default());
    faults.write_fails_at.store(1, Ordering::Relaxed);
    let refused = Log::open(Faulty::boxed(storage, &faults), small()).err().unwrap();
    let OpenError::Io { action: "write the last group again to", file, .. } = refused else { panic!("{refused}") };
    let segment = file.rsplit('-').next().unwrap().parse().unwrap();
    for block in (0..3).filter(|block| landed >> block & 1 == 0) {
        edit(storage, segment, |file| file[block * BLOCK_BYTES..][..BLOCK_BYTES].fill(0));
    }
    segment
}

pub fn on_disk(storage: &MemoryStorage) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (name, _) in storage.clone().list().unwrap().files {
        std::fs::write(directory.path().join(name.to_string()), storage.file(name).unwrap()).unwrap();
    }
    directory
}

/// Checks that inspection and a further backup to `to` show every record exactly once.
pub fn assert_tools_see(storage: &MemoryStorage, to: &Path, taken: &Records) {
    let data = on_disk(storage);
    let mut inspection = Inspection::open(data.path()).unwrap();
    assert!(records(&inspection.recover().unwrap()) == *taken && records(&inspection.check_all().unwrap()) == *taken);
    let segments =
        inspection.segments().unwrap().into_iter().filter_map(|file| inspection.groups(file.segment).unwrap());
    let listed: usize = segments.map(|groups| groups.iter().flat_map(|(_, group)| group.records()).count()).sum();
    assert_eq!(listed, taken.len());
    archive(data.path(), to).unwrap();
    let mut archived = Inspection::open(to).unwrap();
    let stretches = archived.stretches().unwrap();
    assert_eq!((stretches.len(), archived.faults(&stretches).unwrap()), (1, vec![]));
    assert!(records(&archived.read_stretch(&stretches[0], None, |_, _| true).unwrap()) == *taken);
}

#[test]
fn failed_sync_then_restart_then_power_cut_loses_nothing() {
    for end in ENDS {
        let (storage, taken, (segment, offset)) = written(end);
        let taken = go_on(&storage, &taken);
        edit(&storage, segment, |file| file[offset..].fill(0));
        reopen(&storage, &taken);
    }
}

#[test]
fn torn_copies_never_lose_the_original() {
    for end in ENDS {
        let (start, taken, _) = written(end);
        for landed in 0..64 {
            let storage = start.fork();
            let copies = [fail_to_start(&storage, landed % 8), fail_to_start(&storage, landed / 8)];
            let lose = |storage| copies.iter().for_each(|copy| edit(storage, *copy, |file| file.fill(0)));
            // The cache is lost before the next start, or after it.
            let early = storage.fork();
            lose(&early);
            reopen(&early, &go_on(&early, &taken));
            let taken = go_on(&storage, &taken);
            // A segment without a trace of either header is used again.
            if landed & 0o30 != 0 && landed & 0o3 != 0 {
                lose(&storage);
            }
            reopen(&storage, &taken);
        }
    }
}

#[test]
fn crash_may_undo_the_cleanup_after_a_copy() {
    for (end, landed) in ENDS.into_iter().flat_map(|end| [1, 2, 3, 7].map(|landed| (end, landed))) {
        let (storage, taken, _) = written(end);
        let copy = fail_to_start(&storage, landed);
        let before = storage.fork();
        let taken = go_on(&storage, &taken);
        (1..=copy).map(FileName::Segment).for_each(|name| storage.set_file(name, before.file(name)));
        reopen(&storage, &go_on(&storage, &taken));
        assert_eq!(storage.file(FileName::Segment(copy)), None);
    }
}

#[test]
fn idle_starts_keep_size_stamp_and_digest() {
    let (storage, taken, _) = written((3, true));
    let look = || {
        let log = reopen(&storage, &taken).log;
        (log.digest(), log.last_stamp(), storage.used_bytes())
    };
    let first = look();
    (0..5).for_each(|_| assert_eq!(look(), first));
}

#[test]
fn damaged_copy_with_a_successor_is_refused() {
    let (storage, taken, _) = written((3, false));
    go_on(&storage, &taken);
    edit(&storage, 2, |file| file[5000] ^= 1);
    assert!(archive(on_disk(&storage).path(), tempfile::tempdir().unwrap().path()).is_err());
    let refused = Log::open(storage, small()).err().unwrap();
    assert!(matches!(refused, OpenError::Corrupt { offset: 4096, fault: Fault::Digest, .. }), "{refused}");
}

#[test]
fn damaged_copy_whose_original_was_cut_is_refused() {
    let (storage, taken, _) = written((3, false));
    reopen(&storage, &taken);
    edit(&storage, 2, |file| file[BLOCK_BYTES..].fill(0));
    assert!(matches!(Log::open(storage, small()), Err(OpenError::Corrupt { offset: 4096, .. })));
}

#[test]
fn superseded_segment_may_hold_a_torn_second_group() {
    let (storage, mut taken, (segment, offset)) = written((9, false));
    edit(&storage, segment, |file| file[offset + 512..].fill(0));
    taken.pop();
    let superseded = storage.file(FileName::Segment(segment));
    let taken = go_on(&storage, &taken);
    assert_eq!(storage.file(FileName::Segment(segment)), None);
    // A crash undoes the removal.
    storage.set_file(FileName::Segment(segment), superseded);
    assert_tools_see(&storage, tempfile::tempdir().unwrap().path(), &taken);
    reopen(&storage, &taken);
}

/// The first release would drop the original of an unfinished copy.
#[test]
fn only_a_copy_with_records_has_version_2() {
    for (is_closed, version) in [(true, 1), (false, 2)] {
        let (storage, ..) = written((3, is_closed));
        assert_eq!(storage.file(FileName::Segment(fail_to_start(&storage, 1))).unwrap()[8], version);
    }
}

#[test]
fn later_header_at_the_apparent_end_is_damage() {
    let (storage, _, (segment, closing)) = written((3, true));
    // The closing group lands on the group before it.
    edit(&storage, segment, |file| {
        file.copy_within(closing..closing + BLOCK_BYTES, closing - 2 * BLOCK_BYTES);
        file[closing..].fill(0);
    });
    assert!(archive(on_disk(&storage).path(), tempfile::tempdir().unwrap().path()).is_err());
    let refused = Log::open(storage, small()).err().unwrap();
    assert!(matches!(refused, OpenError::Corrupt { fault: Fault::Misplaced { block: 7 }, .. }), "{refused}");
}

#[test]
fn last_group_larger_than_the_new_segments_is_copied() {
    let (storage, taken, _) = written((1, false));
    let mut writer = Writer::reopen(storage.clone(), Options { segment_bytes: 1 << 20, ..small() }, &taken);
    writer.commit(1, &payload(1, 200_000));
    drop(writer.log);
    reopen(&storage, &go_on(&storage, &writer.taken));
}

#[test]
fn start_without_space_for_the_copy_is_refused() {
    let (storage, taken, _) = written((3, false));
    (2..5).for_each(|ready| storage.set_file(FileName::Segment(ready), None));
    storage.set_capacity_bytes(storage.used_bytes());
    let refused = Log::open(storage.clone(), small()).err().unwrap();
    assert!(matches!(&refused, OpenError::Io { source, .. } if source.kind() == std::io::ErrorKind::StorageFull));
    storage.set_capacity_bytes(u64::MAX);
    reopen(&storage, &taken);
}

#[test]
fn start_on_a_nearly_full_disk_takes_a_short_segment() {
    let (storage, mut taken, _) = written((3, false));
    let options = Options { segment_bytes: 4 << 20, ..small() };
    storage.set_capacity_bytes(2 << 20);
    for run in 0..4 {
        let mut writer = Writer::reopen(storage.clone(), options.clone(), &taken);
        assert!(writer.log.shortage().is_some());
        while writer.append(1, &payload(run, 7000)).is_ok() {
            writer.flush();
        }
        assert_eq!(writer.taken.len(), taken.len() + 32);
        if run == 3 {
            storage.set_capacity_bytes(u64::MAX);
            (0..2).for_each(|_| writer.settle());
            writer.commit(1, &payload(run, 1 << 20));
        }
        taken = writer.taken;
    }
    reopen(&storage, &taken);
}

#[test]
fn start_on_a_full_disk_removes_covered_segments() {
    let (storage, taken, _) = written((20, false));
    // One of two images that are to be kept frees nothing yet.
    reopen(&storage, &taken).save_image(b"state".to_vec());
    (5..9).for_each(|ready| storage.set_file(FileName::Segment(ready), None));
    storage.set_capacity_bytes(storage.used_bytes());
    Writer::reopen(storage, Options { images_kept: 1, ..small() }, &taken);
}

#[test]
fn log_of_an_earlier_version_wants_an_image() {
    // Without a page cache the bytes are those of the earlier version.
    let storage = MemoryStorage::new();
    let taken = go_on(&storage, &go_on(&storage, &[]));
    storage.assume_page_cache();
    // The image stays due after a run that ends without saving it.
    let taken = go_on(&storage, &taken);
    let mut writer = reopen(&storage, &taken);
    assert!(writer.log.wants_image(u64::MAX));
    writer.save_image(b"state".to_vec());
    drop(writer);
    edit(&storage, 1, |file| file[BLOCK_BYTES..].fill(0));
    assert!(!reopen(&storage, &go_on(&storage, &taken)).log.wants_image(u64::MAX));
}

#[test]
fn backup_and_inspection_see_a_copied_group_once() {
    for end in ENDS {
        let (storage, taken, _) = written(end);
        let to = tempfile::tempdir().unwrap();
        for landed in [1, 7] {
            fail_to_start(&storage, landed);
            assert_tools_see(&storage, to.path(), &taken);
        }
        assert_tools_see(&storage, to.path(), &go_on(&storage, &taken));
    }
}

#[test]
fn backup_resumes_after_an_archived_group_was_lost() {
    for end in [(3, false), (8, false)] {
        let (storage, taken, (segment, offset)) = written(end);
        let to = tempfile::tempdir().unwrap();
        assert_tools_see(&storage, to.path(), &taken);
        edit(&storage, segment, |file| file[offset..].fill(0));
        assert_tools_see(&storage, to.path(), &go_on(&storage, &taken[..taken.len() - 1]));
    }
}
