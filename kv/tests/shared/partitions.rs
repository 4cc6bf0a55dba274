//! The partitions of every store: the rules of a step, pages, scans, creation, and concurrent appliers.

use std::cell::Cell;
use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use seriatim_kv::core::feed::Timeline;
use seriatim_kv::core::{CommitNumber, WritePointer};
use seriatim_kv::store::partitions::{
    Header, Order, Partition, Position, Put, Query, Reach, Read, Removal, Scanned, Step, Store, StoreScan,
    scan_each_partition,
};
use seriatim_kv::{MemoryStore, Page, PageLimits, VALUE_BYTES_MAX};

crate::on_every_store!(
    steps_follow_their_rules,
    random_steps_match_the_model,
    creation_is_once,
    pages_are_bounded_and_miss_no_version,
    long_rows_count_towards_a_page,
    hot_row_is_read_and_cleared_at_any_version,
    concurrent_appliers_keep_reads_atomic,
    overwrites_follow_their_rules,
    row_read_honours_its_limit_beyond_the_newest,
    reads_pass_over_many_rows_of_other_partitions,
);

/// The partitions that [`create`] gives a store.
pub const PARTITIONS: [Partition; 3] = [0, 1, Partition::MAX];

/// Numbers from here on are not exact as floats, and soon carry into their upper half.
const HIGH: u64 = (1 << 62) - 5;
const TIMELINE: Timeline = Timeline(u64::MAX - 1);

/// A row, a version and its value.
pub type Stored = (Vec<u8>, u64, Option<Vec<u8>>);

pub fn position(csn: u64) -> Position {
    Position { csn: CommitNumber(csn), writes: 0 }
}

pub fn header(csn: u64) -> Header {
    Header { timeline: TIMELINE, position: position(csn), bound: WritePointer(0), undoing: None }
}

/// Creates the [`PARTITIONS`].
pub fn create(store: &impl Store) -> &dyn Store {
    assert_eq!(store.create(b"manifest", &PARTITIONS, header(0)).unwrap(), b"manifest");
    store
}

pub fn put<'a>(row: &'a [u8], version: u64, value: Option<&'a [u8]>) -> Put<'a> {
    Put { row, version: WritePointer(version), value }
}

pub fn removal(row: &[u8], version: u64, reach: Reach) -> Removal<'_> {
    Removal { row, version: WritePointer(version), reach }
}

/// A step of partition 0.
pub fn step<'a>(from: u64, to: u64, puts: &[Put<'a>], removals: &[Removal<'a>]) -> Step<'a> {
    let (from, to, bound) = (position(from), position(to), WritePointer(0));
    Step {
        partition: 0,
        timeline: TIMELINE,
        from,
        to,
        puts: puts.into(),
        overwrites: Vec::new(),
        removals: removals.into(),
        bound,
    }
}

/// The step that writes version `csn` of one row.
pub fn entry(csn: u64) -> [Step<'static>; 1] {
    [step(csn - 1, csn, &[put(b"row", csn, Some(b"value"))], &[])]
}

pub fn header_of(partitions: &dyn Store, partition: Partition) -> Option<Header> {
    partitions.read(&[Read { partition, query: Query::Header }]).unwrap()[0].header
}

/// The versions in partition 0.
pub fn pointers(partitions: &dyn Store) -> Vec<u64> {
    walk(partitions, 0, WritePointer::MAX, PageLimits::default()).iter().map(|stored| stored.1).collect()
}

/// The bytes of each version in a page. Checks the page's numbers of rows and versions.
fn sizes_in(page: &Page, limits: PageLimits) -> Vec<usize> {
    assert!(page.rows.len() <= limits.rows);
    let mut sizes = Vec::new();
    for found in &page.rows {
        assert!((1..=limits.versions).contains(&found.versions.newest.len()));
        for version in &found.versions.newest {
            sizes.push(found.row.len() + version.value.as_ref().map_or(0, Vec::len));
        }
    }
    sizes
}

/// A scan of all table rows of these partitions.
pub fn whole_scan(partitions: &[Partition]) -> StoreScan<'_> {
    let limits = PageLimits { rows: 1024, versions: 4 };
    let (order, at_most) = (Order::Ascending, WritePointer::MAX);
    StoreScan { partitions, start: b"", end: &[0xff], order, at_most, limits, bytes: 1 << 20 }
}

/// The newest version of each row in all pages of an ascending scan. Checks that a descending scan finds the same,
/// also if the scan is made of reads of single partitions.
pub fn newest_versions(partitions: &dyn Store, scan: StoreScan<'_>) -> Vec<Stored> {
    let whole = |scan: &StoreScan<'_>| partitions.scan_partitions(scan).unwrap();
    let by_partition = |scan: &StoreScan<'_>| scan_each_partition(scan, |reads| partitions.read(reads)).unwrap();
    let ascending = all_pages(partitions, scan, whole);
    let reverse = StoreScan { order: Order::Descending, ..scan };
    assert!(all_pages(partitions, reverse, whole).iter().rev().eq(&ascending), "{reverse:?}");
    // Each partition may return one large version, so the merged page has no limit of bytes.
    let unlimited = StoreScan { bytes: usize::MAX, ..reverse };
    assert!(all_pages(partitions, unlimited, by_partition).iter().rev().eq(&ascending), "{unlimited:?}");
    ascending
}

/// The newest version of each row in all pages that `page_of` returns for a scan. Checks the limits, the bounds and the
/// headers of each page on the way.
fn all_pages(partitions: &dyn Store, scan: StoreScan<'_>, page_of: impl Fn(&StoreScan<'_>) -> Scanned) -> Vec<Stored> {
    let headers = Vec::from_iter(scan.partitions.iter().map(|partition| header_of(partitions, *partition)));
    let mut all = Vec::new();
    let mut unread = Some(scan.start.to_vec()..scan.end.to_vec());
    while let Some(rows) = unread {
        let (start, end) = (&rows.start[..], &rows.end[..]);
        let scanned = page_of(&StoreScan { start, end, ..scan });
        assert_eq!(scanned.headers, headers);
        assert!(sizes_in(&scanned.page, scan.limits).iter().skip(1).sum::<usize>() <= scan.bytes);
        let covered = scan.order.covered(start..end, scanned.page.next.as_deref());
        assert!(scanned.page.next.is_none() || !covered.is_empty(), "a page must advance");
        for mut found in scanned.page.rows {
            assert!(covered.contains(&&found.row[..]));
            let newest = found.versions.newest.remove(0);
            all.push((found.row, newest.pointer.0, newest.value));
        }
        unread = scanned.page.next.map(|next| scan.order.rest(rows, next));
    }
    all
}

/// Every version up to a pointer. Checks the limits of each page on the way.
fn walk(partitions: &dyn Store, partition: Partition, at_most: WritePointer, limits: PageLimits) -> Vec<Stored> {
    let read = |query| {
        let page = partitions.read(&[Read { partition, query }]).unwrap().remove(0).page;
        let sizes = sizes_in(&page, limits);
        assert!(sizes.iter().sum::<usize>() <= 1 << 20 || sizes.len() == 1);
        page
    };
    let (mut all, mut next) = (Vec::<Stored>::new(), Some(Vec::new()));
    while let Some(start) = next {
        let page = read(Query::Range { start: start.clone(), end: vec![0xff; 16], at_most, limits, share: None });
        for first in page.rows {
            let mut found = Some(first);
            while let Some(seriatim_kv::Row { row, versions }) = found {
                all.extend(versions.newest.into_iter().map(|version| (row.clone(), version.pointer.0, version.value)));
                let older = all[all.len() - 1].1.checked_sub(1).filter(|_| versions.more).map(WritePointer);
                found = older.and_then(|at_most| read(Query::Row { row, at_most, limit: limits.versions }).rows.pop());
            }
        }
        assert!(page.next.as_ref().is_none_or(|next| *next > start));
        next = page.next;
    }
    all
}

fn steps_follow_their_rules(store: impl Store) {
    let partitions = create(&store);
    let check = |step: Step<'_>, after: Header, versions: &[u64]| {
        assert_eq!(partitions.apply(std::slice::from_ref(&step)).unwrap(), [Some(after)], "{step:?}");
        assert_eq!(pointers(partitions), versions, "{step:?}");
    };
    let puts = [3, 9, 1, 0, 7, 5, 8].map(|version| put(b"row", version, (version != 5).then_some(b"")));
    let (all, late) = ([9, 8, 7, 5, 3, 1, 0], [put(b"row", 20, None)]);
    let remove = |version, reach| step(2, 2, &[], &[removal(b"row", version, reach)]);
    check(step(0, 2, &puts, &[]), header(2), &all);
    check(step(3, 4, &late, &[removal(b"row", 9, Reach::UpTo)]), header(2), &all);
    check(Step { timeline: Timeline(1), ..step(2, 3, &late, &[]) }, header(2), &all);
    check(step(0, 2, &late, &[]), header(2), &all);
    check(remove(6, Reach::Hidden), header(2), &all);
    check(remove(0, Reach::Hidden), header(2), &all);
    check(remove(0, Reach::Below), header(2), &all);
    check(step(0, 1, &late, &[removal(b"row", 1, Reach::Hidden)]), header(2), &all[..6]);
    check(remove(9, Reach::Only), header(2), &all[1..6]);
    check(remove(2, Reach::UpTo), header(2), &all[1..5]);
    check(remove(5, Reach::Hidden), header(2), &[8, 7]);
    check(remove(7, Reach::Below), header(2), &[8, 7]);
    check(remove(8, Reach::Below), header(2), &[8]);
    check(step(1, 1, &late, &[]), header(2), &[20, 8]);
    check(remove(20, Reach::Only), header(2), &[8]);
    let bounded = Header { bound: WritePointer(HIGH), ..header(2) };
    check(Step { bound: bounded.bound, ..step(2, 2, &[], &[]) }, bounded, &[8]);
    check(step(1, 3, &late, &[removal(b"row", 20, Reach::Hidden)]), Header { position: position(3), ..bounded }, &[]);
    for wrong in [put(b"", 1, None), put(b"row", u64::MAX, None)] {
        assert!(partitions.apply(&[step(3, 4, &[], &[]), step(4, 5, &[wrong], &[])]).unwrap_err().is_definite());
    }
    assert_eq!(header_of(partitions, 0).unwrap().position, position(3));
    assert!(partitions.apply(&[]).unwrap().is_empty() && partitions.read(&[]).unwrap().is_empty());
}

pub fn random_steps_match_the_model(store: impl Store) {
    const ROWS: [&[u8]; 5] = [b"\0\0", b"a\0\x01", b"a\0\xff", b"\xff\xff\xff\xff\xff\xff\xff\xffg", b"[z"];
    const NUMBERS: [Partition; 4] = [0, 1, Partition::MAX, 7];
    const RESERVED_ROW: usize = 3;
    // A table's row belongs to one partition, so it ends with that partition's index. All have the reserved row.
    let row_of = |index: u8, at: usize| [ROWS[at], &[if at == RESERVED_ROW { 0 } else { index }]].concat();
    let rows = [0, 1, 2, 3].map(|index| [0, 1, 2, 3, 4].map(|at| row_of(index, at)));
    let rows = &rows;
    // The versions rise slowly. An overwrite takes the highest version so far, because it never replaces a newer one.
    let highest = Cell::new(HIGH + 9);
    let (memory, mut rng) = (MemoryStore::new(), fastrand::Rng::with_seed(1));
    let (partitions, model) = (create(&store), create(&memory));
    let version = |rng: &mut fastrand::Rng| if rng.u8(..20) == 0 { 0 } else { highest.get() - rng.u64(..10) };
    let any_step = |rng: &mut fastrand::Rng| {
        let index = rng.usize(..4);
        let partition = NUMBERS[index];
        let rows = &rows[index];
        let now = header_of(model, partition).unwrap_or(header(0));
        let mut near = |below: u64| {
            let csn = (now.position.csn.0 + rng.u64(..3)).saturating_sub(below);
            Position { csn: CommitNumber(csn), writes: [0, 0, 1, u32::MAX][rng.usize(..4)] }
        };
        let (from, to) = (near(2), near(0));
        let values = [None, Some(&b""[..]), Some(b"\0"), Some(b"\xff\xff")];
        let puts = (0..rng.u8(..8)).map(|_| put(&rows[rng.usize(..5)], version(rng), values[rng.usize(..4)]));
        let puts: Vec<_> = puts.collect();
        let mut overwrites = Vec::new();
        for (at, row) in rows.iter().enumerate().rev() {
            let is_allowed = at != RESERVED_ROW && to > from && puts.iter().all(|put| put.row != &row[..]);
            if is_allowed && rng.bool() {
                overwrites.push(put(row, highest.get(), values[rng.usize(..4)]));
            }
        }
        let reaches = [Reach::Only, Reach::Only, Reach::Hidden, Reach::Hidden, Reach::UpTo];
        let removals = (0..rng.u8(..5)).map(|_| removal(&rows[rng.usize(..5)], version(rng), reaches[rng.usize(..5)]));
        let removals = removals.collect();
        let timeline = if rng.u8(..10) == 0 { Timeline(now.timeline.0 ^ 1) } else { now.timeline };
        Step { partition, timeline, from, to, puts, overwrites, removals, bound: WritePointer(version(rng)) }
    };
    for round in 0..150 {
        highest.set(HIGH + 9 + round / 5);
        let steps: Vec<_> = (0..rng.u8(1..6)).map(|_| any_step(&mut rng)).collect();
        assert_eq!(partitions.apply(&steps).unwrap(), model.apply(&steps).unwrap(), "{steps:?}");
        let partition = steps[0].partition;
        if round % 5 == 0 {
            let old = header_of(model, partition).filter(|_| rng.bool()).unwrap_or(header(1));
            let new = Header {
                timeline: Timeline(rng.u64(..)),
                undoing: rng.bool().then(|| Timeline(rng.u64(..))),
                ..header(HIGH)
            };
            let [found, expected] = [partitions, model].map(|it| it.replace_header(partition, old, new).unwrap());
            assert_eq!(found, expected);
        }
        let limits = PageLimits { rows: rng.usize(1..4), versions: rng.usize(1..4) };
        for at_most in [WritePointer::MAX, WritePointer(version(&mut rng))] {
            assert_eq!(
                walk(partitions, partition, at_most, limits),
                walk(model, partition, at_most, limits),
                "{steps:?}"
            );
        }
        let scan = StoreScan {
            start: [&b""[..], &rows[1][1][..]][rng.usize(..2)],
            end: [&[0xff_u8][..], &rows[2][2][..]][rng.usize(..2)],
            at_most: WritePointer(version(&mut rng)),
            limits: PageLimits { rows: 2 * limits.rows, ..limits },
            ..whole_scan(&NUMBERS[rng.usize(..2)..])
        };
        assert_eq!(newest_versions(partitions, scan), newest_versions(model, scan), "{scan:?}");
        let any_read = |_| {
            let index = rng.usize(..4);
            let (row, end) = (rows[index][rng.usize(..5)].clone(), rows[index][rng.usize(..5)].clone());
            let query = match rng.u8(..4) {
                0 => Query::Header,
                1 => Query::Range { start: row, end, at_most: WritePointer::MAX, limits, share: None },
                _ => Query::Row { row, at_most: WritePointer(version(&mut rng)), limit: limits.versions },
            };
            Read { partition: NUMBERS[index], query }
        };
        let reads: Vec<_> = (0..6).map(any_read).collect();
        let (found, mut expected) = (partitions.read(&reads).unwrap(), model.read(&reads).unwrap());
        // The versions of a single row may end early.
        for ((read, found), expected) in reads.iter().zip(&found).zip(&mut expected) {
            if let (Query::Row { .. }, [found], [expected]) =
                (&read.query, &found.page.rows[..], &mut expected.page.rows[..])
                && found.versions.more
            {
                expected.versions.newest.truncate(found.versions.newest.len().max(1));
                expected.versions.more = true;
            }
            // A page of a range may end early too, and at a row of another partition.
            if let (Query::Range { start, .. }, Some(next)) = (&read.query, &found.page.next) {
                assert!(next > start && expected.page.next.as_ref().is_none_or(|expected| next <= expected));
                expected.page.rows.retain(|expected| expected.row < *next);
                expected.page.next = Some(next.clone());
            }
        }
        assert_eq!(found, expected, "{reads:?}");
    }
    let [found, expected] = [partitions, model].map(|it| it.confirm(&NUMBERS, 0, &|| Duration::from_secs(30)).unwrap());
    assert_eq!((found.headers, found.confirmed), (expected.headers, found.replicas));
}

fn creation_is_once(store: impl Store) {
    let (partitions, start) = (&store, Barrier::new(3));
    assert_eq!((partitions.manifest().unwrap(), header_of(partitions, 0)), (None, None));
    assert_eq!(partitions.apply(&entry(1)).unwrap(), [None]);
    assert_eq!(partitions.confirm(&[0], 0, &|| Duration::ZERO).unwrap().headers, [None]);
    let create = |own: u8| {
        start.wait();
        partitions.create(&[own, 0xff, b'\''], &[own.into()], header(own.into())).unwrap()
    };
    let all = thread::scope(|scope| [0, 1, 2].map(|own| scope.spawn(move || create(own))).map(|it| it.join().unwrap()));
    assert!(all.iter().all(|manifest| partitions.manifest().unwrap().as_ref() == Some(manifest)));
    for own in 0..3 {
        assert_eq!(header_of(partitions, own.into()), (own == all[0][0]).then(|| header(own.into())));
    }
}

fn long_rows_count_towards_a_page(store: impl Store) {
    let rows: Vec<_> = (0..500_u16).map(|number| [&[b'k'; 2_500][..], &number.to_be_bytes()].concat()).collect();
    let puts = Vec::from_iter(rows.iter().map(|row| put(row, 1, Some(b""))));
    create(&store).apply(&[step(0, 1, &puts, &[])]).unwrap();
    let found = walk(&store, 0, WritePointer::MAX, PageLimits { rows: 1024, versions: 16 });
    assert!(found.into_iter().map(|stored| stored.0).eq(rows));
}

fn pages_are_bounded_and_miss_no_version(store: impl Store) {
    let (partitions, bytes) = (create(&store), vec![7; VALUE_BYTES_MAX]);
    // The lengths of each row's values, oldest first.
    let lengths: [&[usize]; 5] = [&[300_000; 6], &[5, 1 << 20, 0, 5], &[9; 20], &[600_000], &[VALUE_BYTES_MAX, 1]];
    let rows = [b"a".to_vec(), b"b".to_vec(), vec![b'c'; LONG_ROW_BYTES], b"d".to_vec(), b"e".to_vec()];
    let puts = rows.iter().zip(lengths).flat_map(|(row, lengths)| {
        lengths.iter().enumerate().rev().map(|(at, length)| put(row, at as u64 + 1, Some(&bytes[..*length])))
    });
    let puts: Vec<_> = puts.collect();
    partitions.apply(&[step(0, 1, &puts, &[])]).unwrap();
    for at_most in [100, 2].map(WritePointer) {
        let found = walk(partitions, 0, at_most, PageLimits { rows: 1024, versions: 16 });
        let found = found.iter().map(|(row, version, value)| put(row, *version, value.as_deref()));
        assert!(found.eq(puts.iter().copied().filter(|put| put.version <= at_most)));
        let mut newest = Vec::from_iter(puts.iter().copied().filter(|put| put.version <= at_most));
        newest.dedup_by_key(|put| put.row);
        let found = newest_versions(partitions, StoreScan { at_most, bytes: 700_000, ..whole_scan(&PARTITIONS) });
        assert!(found.iter().map(|(row, version, value)| put(row, *version, value.as_deref())).eq(newest));
    }
}

/// The longest row that every store takes.
const LONG_ROW_BYTES: usize = 2_600;

fn hot_row_is_read_and_cleared_at_any_version(store: impl Store) {
    let partitions = create(&store);
    let puts: Vec<_> = (1..=3_000).map(|version| put(b"row", version, Some(b"value"))).collect();
    partitions.apply(&[step(0, 1, &puts, &[])]).unwrap();
    let all = walk(partitions, 0, WritePointer(2_500), PageLimits { rows: usize::MAX, versions: usize::MAX });
    assert!(all.iter().map(|stored| stored.1).eq((1..=2_500).rev()));
    for (at_most, newest) in [(0, None), (3, Some(3)), (2_500, Some(2_500)), (9_000, Some(3_000))] {
        let found = newest_versions(partitions, StoreScan { at_most: WritePointer(at_most), ..whole_scan(&[0]) });
        assert_eq!(Vec::from_iter(found.iter().map(|stored| stored.1)), Vec::from_iter(newest));
    }
    let removals: Vec<_> = (1..=2_998).map(|version| removal(b"row", version, Reach::Hidden)).collect();
    partitions.apply(&[step(1, 1, &[], &removals)]).unwrap();
    assert_eq!(pointers(partitions), [3_000, 2_999, 2_998]);
}

/// Each step replaces the only version of two rows. The appliers name the partitions in opposite orders.
pub fn concurrent_appliers_keep_reads_atomic(store: impl Store) {
    const LAST: u64 = 100;
    const ROWS: [[&[u8]; 2]; 2] = [[b"a", b"b"], [b"c", b"d"]];
    let partitions = create(&store);
    let step_of = |partition: Partition, csn: u64| {
        let [first, second] = ROWS[usize::from(partition)];
        let puts = [first, second].map(|row| put(row, csn, Some(b"")));
        let removals = [removal(first, csn, Reach::Hidden), removal(second, csn, Reach::Below)];
        if csn.is_multiple_of(2) {
            Step { partition, ..overwrite(csn - 1, csn, &puts) }
        } else {
            Step { partition, ..step(csn - 1, csn, &puts, &removals) }
        }
    };
    let apply = |order: [Partition; 2]| {
        for csn in 1..=LAST {
            let steps = order.map(|partition| step_of(partition, csn));
            assert!(partitions.apply(&steps).unwrap().iter().all(|after| after.unwrap().position >= position(csn)));
        }
    };
    let at_most = WritePointer::MAX;
    let reads = [
        Read { partition: 0, query: Query::Row { row: b"b".into(), at_most, limit: 4 } },
        Read {
            partition: 1,
            query: Query::Range {
                start: vec![],
                end: b"z".into(),
                at_most,
                limits: PageLimits::default(),
                share: None,
            },
        },
    ];
    thread::scope(|scope| {
        let appliers = [[0, 1], [1, 0], [1, 0]].map(|order| scope.spawn(move || apply(order)));
        while !appliers.iter().all(|applier| applier.is_finished()) {
            for (answer, rows) in partitions.read(&reads).unwrap().into_iter().zip([1, 2]) {
                let csn = answer.header.unwrap().position.csn.0;
                let found = answer.page.rows.iter().flat_map(|found| &found.versions.newest);
                assert_eq!(
                    Vec::from_iter(found.map(|version| version.pointer.0)),
                    vec![csn; rows * usize::from(csn > 0)]
                );
            }
            let scanned = partitions.scan_partitions(&whole_scan(&[0, 1])).unwrap();
            let mut expected = Vec::new();
            for (header, rows) in scanned.headers.iter().zip(ROWS) {
                let csn = header.unwrap().position.csn.0;
                let is_in_page = |row: &&[u8]| scanned.page.next.as_deref().is_none_or(|next| *row < next);
                expected.extend(rows.into_iter().filter(is_in_page).filter(|_| csn > 0).map(|row| (row, csn)));
            }
            let found = scanned.page.rows.iter().map(|found| (&found.row[..], found.versions.newest[0].pointer.0));
            assert_eq!(Vec::from_iter(found), expected);
            thread::yield_now();
        }
    });
    assert_eq!(pointers(partitions), [LAST, LAST]);
}

/// A step of partition 0 that only overwrites.
pub fn overwrite<'a>(from: u64, to: u64, overwrites: &[Put<'a>]) -> Step<'a> {
    Step { overwrites: overwrites.into(), ..step(from, to, &[], &[]) }
}

fn all_versions(partitions: &dyn Store, partition: Partition) -> Vec<Stored> {
    walk(partitions, partition, WritePointer::MAX, PageLimits::default())
}

fn overwrites_follow_their_rules(store: impl Store) {
    let partitions = create(&store);
    let check = |step: Step<'_>, csn: u64, versions: &[u64]| {
        assert_eq!(partitions.apply(std::slice::from_ref(&step)).unwrap(), [Some(header(csn))], "{step:?}");
        assert_eq!(pointers(partitions), versions, "{step:?}");
    };
    let value = |version| put(b"row", version, Some(b"value"));
    let deletion = |version| put(b"row", version, None);
    check(overwrite(0, 1, &[deletion(1)]), 1, &[]);
    check(overwrite(1, 2, &[value(2)]), 2, &[2]);
    check(overwrite(2, 3, &[value(3)]), 3, &[3]);
    // A step that is late, early or on another timeline overwrites nothing.
    check(overwrite(1, 2, &[value(2)]), 3, &[3]);
    check(overwrite(0, 3, &[deletion(1)]), 3, &[3]);
    check(overwrite(4, 5, &[value(5)]), 3, &[3]);
    check(Step { timeline: Timeline(1), ..overwrite(3, 4, &[value(4)]) }, 3, &[3]);
    // The older versions stay below an overwrite, and come back when it is removed.
    check(step(3, 4, &[value(4), deletion(5)], &[]), 4, &[5, 4, 3]);
    check(overwrite(4, 6, &[value(6)]), 6, &[6, 4, 3]);
    check(step(6, 6, &[], &[removal(b"row", 6, Reach::Only)]), 6, &[4, 3]);
    check(Step { overwrites: vec![value(7)], ..step(6, 7, &[], &[removal(b"row", 7, Reach::Only)]) }, 7, &[3]);
    check(step(7, 8, &[value(8)], &[]), 8, &[8, 3]);
    check(overwrite(8, 9, &[value(9)]), 9, &[9, 3]);
    check(overwrite(9, 10, &[deletion(10)]), 10, &[]);
    check(step(10, 11, &[value(11)], &[]), 11, &[11]);
    let wrong_steps = [
        overwrite(11, 11, &[value(12)]),
        overwrite(11, 12, &[put(&[0xff; 9], 12, Some(b""))]),
        overwrite(11, 12, &[put(b"", 12, Some(b""))]),
        overwrite(11, 12, &[value(u64::MAX)]),
    ];
    for wrong in wrong_steps {
        assert!(partitions.apply(&[wrong]).unwrap_err().is_definite());
    }
    assert_eq!((header_of(partitions, 0), pointers(partitions)), (Some(header(11)), vec![11]));
}

fn row_read_honours_its_limit_beyond_the_newest(store: impl Store) {
    let partitions = create(&store);
    let puts = Vec::from_iter((1..=9).map(|version| put(b"row", version, Some(b"value"))));
    partitions.apply(&[step(0, 1, &puts, &[])]).unwrap();
    let read = |at_most, limit| {
        let query = Query::Row { row: b"row".to_vec(), at_most: WritePointer(at_most), limit };
        let mut answers = partitions.read(&[Read { partition: 0, query }]).unwrap();
        let versions = answers.remove(0).page.rows.remove(0).versions;
        assert!(versions.more);
        Vec::from_iter(versions.newest.iter().map(|version| version.pointer.0))
    };
    assert_eq!(read(100, 6), [9, 8, 7, 6, 5, 4]);
    assert_eq!(read(8, 3), [8, 7, 6]);
}

fn reads_pass_over_many_rows_of_other_partitions(store: impl Store) {
    let partitions = create(&store);
    let others = Vec::from_iter((0..5_000_u16).map(|number| [&b"m"[..], &number.to_be_bytes()].concat()));
    let others = Vec::from_iter(others.iter().map(|row| put(row, 1, Some(b""))));
    let own = [put(b"a", 1, Some(b"")), put(b"z", 1, Some(b""))];
    partitions.apply(&[overwrite(0, 1, &own), Step { partition: 1, ..overwrite(0, 1, &others) }]).unwrap();
    let expected = [b"a", b"z"].map(|row| (row.to_vec(), 1_u64, Some(Vec::<u8>::new())));
    assert_eq!(all_versions(partitions, 0), expected);
    assert_eq!(newest_versions(partitions, whole_scan(&[0])), expected);
    assert_eq!(newest_versions(partitions, whole_scan(&PARTITIONS)).len(), 5_002);
}
