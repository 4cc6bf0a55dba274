//! Tests of the mirror.

use seriatim_core::SnapshotId;

use super::*;
use crate::store::partitions::Position;

const FIRST: Timeline = Timeline(1);
const BOOT: u64 = 5;

fn limits_of(bound: u64, time_max: Duration) -> Limits {
    Limits { bound: WritePointer(bound), folded_to: WritePointer::MAX, time_max, bytes_max: usize::MAX }
}

/// An entry that writes the row `r`. The write's version is ten times the commit number.
fn entry(csn: u64) -> Decoded {
    let tx = WritePointer(10 * csn);
    let write = Write { kind: Kind::Plain, row: b"r", version: tx, value: None, partition: Some(0) };
    Decoded::of(CommitNumber(csn), tx, &[write]).unwrap()
}

fn end(timeline: Timeline, last: u64) -> FeedPage {
    let last = CommitNumber(last);
    FeedPage { timeline, start: CommitNumber(0), last, complete_to: last, pieces: Vec::new() }
}

fn mirror(last: u64, bytes_max: usize) -> Mirror {
    let mut mirror = Mirror::new(2, &Settings { mirror_bytes: bytes_max, ..Settings::default() });
    mirror.restart(0, &end(FIRST, last));
    mirror.admit(FIRST, BOOT);
    mirror
}

fn append(mirror: &mut Mirror, after: u64, to: u64) {
    let position = FeedPosition { timeline: FIRST, csn: CommitNumber(after) };
    mirror.append(position, (after + 1..=to).map(entry).collect(), CommitNumber(to));
}

fn header(csn: u64) -> Option<Header> {
    let position = Position { csn: CommitNumber(csn), writes: 0 };
    Some(Header { timeline: FIRST, position, bound: WritePointer(0), undoing: None })
}

/// The mirror's `start`, its `complete_to`, and all versions of the row `r` that a search of its entries finds.
fn shape(mirror: &mut Mirror) -> (u64, u64, Vec<u64>) {
    let has = |tx: &u64| mirror.recent.newest(b"r", WritePointer::MAX, |stamp| stamp.version.0 == *tx).is_some();
    let versions = (0..100).filter(has).collect();
    (mirror.start.0, mirror.complete_to.0, versions)
}

#[test]
fn replies_and_own_commits_join_in_any_order() {
    let mut mirror = mirror(2, 1 << 20);
    mirror.note(BOOT, entry(5));
    mirror.note(BOOT + 1, entry(3));
    append(&mut mirror, 3, 4);
    assert_eq!(mirror.covers(BOOT, CommitNumber(3)), Err(Lack::Entries));
    append(&mut mirror, 2, 4);
    append(&mut mirror, 2, 3);
    mirror.prepend(CommitNumber(1), (2..=4).map(entry).collect());
    assert_eq!(shape(&mut mirror), (1, 5, vec![20, 30, 40, 50]));
    let in_progress = [WritePointer(40)].into_iter().collect();
    let snapshot = Snapshot { read_pointer: WritePointer(45), in_progress, ..Snapshot::default() };
    assert_eq!(mirror.version(b"r", WritePointer::MAX, &snapshot).unwrap().pointer.0, 30);
}

#[test]
fn memory_is_bounded_and_follows_the_answering_stores() {
    let mut mirror = mirror(0, 3 * entry(1).bytes());
    append(&mut mirror, 0, 5);
    assert_eq!(shape(&mut mirror), (2, 5, vec![30, 40, 50]));
    assert!(mirror.hear(0, header(4)).is_some() && mirror.hear(1, header(3)).is_some());
    mirror.trim(Duration::ZERO, Duration::ZERO);
    assert_eq!(shape(&mut mirror), (3, 5, vec![40, 50]));
    mirror.forget(&[1]);
    let second = Duration::from_secs(1);
    let starts = [1, 1, 2].map(|now| {
        mirror.trim(now * second, second);
        mirror.start.0
    });
    assert_eq!(starts, [3, 3, 4]);
}

#[test]
fn mirror_is_nearly_full_only_beyond_three_quarters() {
    let mut mirror = mirror(0, 8 * entry(1).bytes());
    append(&mut mirror, 0, 6);
    assert!(!mirror.is_nearly_full());
    append(&mut mirror, 6, 7);
    assert!(mirror.is_nearly_full());
}

#[test]
fn long_trim_is_spread_over_new_entries_and_the_next_trim() {
    let mut mirror = mirror(0, 1 << 20);
    append(&mut mirror, 0, 200);
    assert!(mirror.hear(0, header(200)).is_some());
    mirror.trim(Duration::ZERO, Duration::ZERO);
    append(&mut mirror, 200, 210);
    assert_eq!(mirror.start.0, (POPS_PER_TRIM + 10 * POPS_PER_PUSH) as u64);
    mirror.trim(Duration::ZERO, Duration::ZERO);
    assert_eq!(mirror.start.0, 200);
}

#[test]
fn reader_drops_old_entries_that_no_read_has_needed() {
    let mut mirror = mirror(0, 1 << 20);
    let mut start_after = |period: u32, heard: Option<u64>| {
        if let Some(csn) = heard {
            assert!(mirror.hear(0, header(csn)).is_some());
        }
        mirror.trim_as_reader(period * READING_PERIOD);
        append(&mut mirror, (10 * period).into(), (10 * period + 10).into());
        mirror.start.0
    };
    assert_eq!([0, 1, 2].map(|period| start_after(period, None)), [0, 0, 10]);
    assert_eq!([3, 4].map(|period| start_after(period, Some(15))), [15, 15]);
    assert_eq!(start_after(5, None), 35, "each new entry takes two old ones away");
}

#[test]
fn entries_wait_for_the_bound_within_limits() {
    let second = Duration::from_secs(1);
    let limits = |bound| limits_of(bound, 2 * second);
    let mut mirror = mirror(1, 10 * entry(1).bytes());
    append(&mut mirror, 1, 4);
    assert_eq!([0, 25].map(|bound| mirror.due(limits(bound), Duration::ZERO).0), [1, 2]);
    append(&mut mirror, 4, 5);
    assert_eq!([1, 2].map(|now| mirror.due(limits(25), now * second).0), [2, 5], "the bound is too far behind");
    append(&mut mirror, 5, 6);
    assert_eq!(mirror.due(limits(40), 2 * second).0, 5, "it is near again");
    append(&mut mirror, 6, 30);
    assert_eq!(mirror.due(limits(40), 2 * second).0, 25, "half of the mirror");
    assert_eq!(mirror.due(Limits { bytes_max: entry(1).bytes(), ..limits(40) }, 2 * second).0, 29);
}

#[test]
fn new_process_holds_back_the_entries_that_it_finds() {
    let second = Duration::from_secs(1);
    let limits = limits_of(30, 2 * second);
    let mut mirror = mirror(5, 1 << 20);
    mirror.prepend(CommitNumber(2), (3..=5).map(entry).collect());
    assert_eq!(mirror.due(limits, Duration::ZERO).0, 3);
    mirror.prepend(CommitNumber(0), (1..=5).map(entry).collect());
    assert_eq!([1, 2].map(|now| mirror.due(limits, now * second).0), [3, 5]);
}

#[test]
fn entries_before_a_due_entry_do_not_wait() {
    let limits = |bound| limits_of(bound, Duration::MAX);
    let mut mirror = mirror(5, 1 << 20);
    mirror.prepend(CommitNumber(2), (3..=5).map(entry).collect());
    mirror.make_older_due();
    mirror.prepend(CommitNumber(0), (1..=5).map(entry).collect());
    append(&mut mirror, 5, 7);
    assert_eq!([0, 60, 70].map(|bound| mirror.due(limits(bound), Duration::ZERO).0), [5, 6, 7]);
}

#[test]
fn cached_row_outlives_entries_but_not_a_gap() {
    let at = |csn| Snapshot {
        id: SnapshotId { boot: BOOT, ..SnapshotId::default() },
        csn: CommitNumber(csn),
        read_pointer: WritePointer(10 * csn),
        ..Snapshot::default()
    };
    let cached =
        |mirror: &mut Mirror| [0, 1, 2, 3].map(|csn| Some(mirror.cached(b"r", &at(csn))?.map(|v| v.pointer.0)));
    let mut mirror = mirror(0, 2 * entry(1).bytes());
    append(&mut mirror, 0, 1);
    mirror.keep(b"r", &at(0), None);
    assert_eq!(cached(&mut mirror)[..2], [None, Some(Some(10))]);
    append(&mut mirror, 1, 3);
    mirror.keep(b"r", &at(0), None);
    assert_eq!(cached(&mut mirror), [None, None, Some(Some(20)), Some(Some(30))]);
    mirror.restart(mirror.generation, &end(FIRST, 9));
    assert!(mirror.cached(b"r", &at(9)).is_none());
}

#[test]
fn other_timeline_drops_entries_snapshots_and_late_replies() {
    let mut mirror = mirror(0, 1 << 20);
    append(&mut mirror, 0, 3);
    assert_eq!(mirror.hear(0, header(4)), None, "it may be ahead");
    let generation = mirror.generation;
    mirror.restart(generation, &end(Timeline(2), 3));
    mirror.restart(generation, &end(FIRST, 9));
    append(&mut mirror, 3, 4);
    assert_eq!(shape(&mut mirror), (3, 3, vec![]));
    assert_eq!((mirror.covers(BOOT, CommitNumber(0)), mirror.hear(0, header(1))), (Err(Lack::Timeline), None));
}
