//! Several groups in flight: when they may start, and what a crash, a failed sync or damage makes of them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seriatim_wal::{BLOCK_BYTES, FileName, Log, MemoryStorage, OpenError, Options, Pace, archive};

use crate::common::{Records, Writer, payload, small};
use crate::faults::{Faults, Faulty};
use crate::page_cache::{assert_tools_see, edit, go_on, on_disk, reopen};

/// The block of the first of three overlapping groups, each of one block, after a segment's first group.
const FIRST_BLOCK: usize = 2;

fn slow_volume() -> MemoryStorage {
    let storage = MemoryStorage::new();
    storage.assume_page_cache();
    storage.set_pace(Pace::of_slow_volume(Duration::from_millis(2), 3));
    storage
}

/// Appends a record, and returns whether its group has started.
fn start_group(writer: &mut Writer) -> bool {
    writer.append(1, &payload(writer.taken.len() as u64, 100)).unwrap();
    writer.log.submit_overlapping(&writer.stamp()).unwrap().is_some()
}

/// A log that ends with three groups which were in flight together.
fn with_three_in_doubt() -> (MemoryStorage, Writer) {
    let storage = slow_volume();
    let mut writer = reopen(&storage, &[]);
    writer.commit(1, b"first");
    assert_eq!([(); 3].map(|()| start_group(&mut writer)), [true; 3]);
    (0..3).for_each(|_| writer.settle());
    (storage, writer)
}

fn lose_blocks(storage: &MemoryStorage, segment: u64, blocks: impl Iterator<Item = usize>) {
    blocks.for_each(|block| edit(storage, segment, |file| file[block * BLOCK_BYTES..][..BLOCK_BYTES].fill(0)));
}

/// The places among `count` whose bit in `mask` is not set.
fn missing(mask: usize, count: usize) -> impl Iterator<Item = usize> {
    (0..count).filter(move |place| mask >> place & 1 == 0)
}

#[test]
fn groups_overlap_up_to_the_limit_and_within_a_segment() {
    let mut writer = reopen(&slow_volume(), &[]);
    assert_eq!([(); 2].map(|()| start_group(&mut writer)), [true, false], "a segment's first write is alone");
    writer.flush();
    assert_eq!([(); 4].map(|()| start_group(&mut writer)), [true, true, true, false]);
    writer.settle();
    assert_eq!(writer.log.submit(&writer.stamp()).unwrap(), None, "only the new call overlaps");
    writer.flush();
    // The segment has 16 blocks, of which 7 are used.
    writer.fill(7, 100);
    assert_eq!([(); 3].map(|()| start_group(&mut writer)), [true, true, false]);
    writer.flush();
}

#[test]
fn power_cut_keeps_the_groups_before_the_first_torn_one() {
    let (start, writer) = with_three_in_doubt();
    let taken = writer.end();
    for landed in 0..8_usize {
        let storage = start.fork();
        lose_blocks(&storage, 1, missing(landed, 3).map(|place| FIRST_BLOCK + place));
        let kept = taken[..1 + landed.trailing_ones() as usize].to_vec();
        assert_tools_see(&storage, tempfile::tempdir().unwrap().path(), &kept);
        reopen(&storage, &go_on(&storage, &kept));
    }
}

#[test]
fn later_group_proves_damage_to_each_overlapping_group() {
    let (start, mut writer) = with_three_in_doubt();
    writer.close();
    drop(writer);
    for block in FIRST_BLOCK..FIRST_BLOCK + 3 {
        let storage = start.fork();
        lose_blocks(&storage, 1, [block].into_iter());
        assert!(archive(on_disk(&storage).path(), tempfile::tempdir().unwrap().path()).is_err());
        let refused = Log::open(storage, small()).err().unwrap();
        assert!(
            matches!(refused, OpenError::Corrupt { offset, .. } if offset as usize == block * BLOCK_BYTES),
            "{refused}"
        );
    }
}

#[test]
fn start_writes_all_groups_in_doubt_again() {
    let (storage, writer) = with_three_in_doubt();
    let (digest, taken) = (writer.log.digest(), writer.end());
    let original = storage.file(FileName::Segment(1));
    assert_eq!(reopen(&storage, &taken).log.digest(), digest);
    assert_eq!(storage.file(FileName::Segment(2)).unwrap()[8], 3, "earlier releases must refuse this copy");
    assert_eq!(reopen(&storage, &taken).log.digest(), digest);
    let taken = go_on(&storage, &taken);
    // The cleanup is undone, and the originals have only ever been in the page cache.
    storage.set_file(FileName::Segment(1), original);
    lose_blocks(&storage, 1, FIRST_BLOCK..FIRST_BLOCK + 3);
    assert_tools_see(&storage, tempfile::tempdir().unwrap().path(), &taken);
    reopen(&storage, &taken);
}

/// A start whose copy fails. Of its four blocks those in the mask `landed` can be read afterwards.
fn fail_to_copy(storage: &MemoryStorage, landed: usize) {
    let faults = Arc::new(Faults::default());
    faults.write_fails_at.store(1, Ordering::Relaxed);
    let refused = Log::open(Faulty::boxed(storage, &faults), small()).err().unwrap();
    let OpenError::Io { file, .. } = refused else { panic!("{refused}") };
    lose_blocks(storage, file.rsplit('-').next().unwrap().parse().unwrap(), missing(landed, 4));
}

#[test]
fn torn_copies_of_several_groups_lose_no_original() {
    let (start, writer) = with_three_in_doubt();
    let taken: Records = writer.end();
    for landed in 0..256 {
        let storage = start.fork();
        fail_to_copy(&storage, landed % 16);
        if landed < 16 {
            assert_tools_see(&storage, tempfile::tempdir().unwrap().path(), &taken);
        }
        fail_to_copy(&storage, landed / 16);
        reopen(&storage, &go_on(&storage, &taken));
    }
}

#[test]
fn damage_to_any_copied_group_is_refused() {
    let (start, writer) = with_three_in_doubt();
    reopen(&start, &writer.end());
    for block in 1..=3 {
        let storage = start.fork();
        lose_blocks(&storage, 2, [block].into_iter());
        assert!(matches!(Log::open(storage, small()), Err(OpenError::Corrupt { .. })), "block {block}");
    }
}

#[test]
fn stopping_log_ends_its_overlaps_with_the_next_group() {
    let (_, mut writer) = with_three_in_doubt();
    assert!(!writer.log.end_overlaps());
    assert_eq!([(); 2].map(|()| start_group(&mut writer)), [true, false]);
    assert!(!writer.log.end_overlaps(), "that group may yet be torn");
    writer.settle();
    assert!(writer.log.end_overlaps());
}

#[test]
fn growing_log_copies_groups_that_exceed_its_first_segment() {
    let (storage, options) = (slow_volume(), Options::default());
    storage.set_initial_segment_bytes(64 << 10);
    let mut writer = Writer::reopen(storage.clone(), options.clone(), &[]);
    let start_large_group = |writer: &mut Writer| {
        writer.append(1, &payload(writer.taken.len() as u64, 80 << 10)).unwrap();
        writer.log.submit_overlapping(&writer.stamp()).unwrap().is_some()
    };
    // The segments grow until one has room for three such groups.
    while !(0..3).all(|_| start_large_group(&mut writer)) {
        writer.flush();
    }
    (0..3).for_each(|_| writer.settle());
    let taken = writer.end();
    (0..2).for_each(|_| _ = Writer::reopen(storage.clone(), options.clone(), &taken));
}
