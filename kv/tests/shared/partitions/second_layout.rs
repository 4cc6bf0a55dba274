//! The second layout in every store: the cases of the first layout again, overwrites, and the stages of the upgrade.

use std::time::Duration;

use seriatim_kv::core::WritePointer;
use seriatim_kv::core::feed::Timeline;
use seriatim_kv::store::partitions::{
    Header, Layout, Partition, Partitions, Put, Query, Reach, Read, Step, StoreScan, UpgradeStage,
};
use seriatim_kv::{PageLimits, Store, StoreError};

use super::{
    LAYOUT, PARTITIONS, Stored, create_in, entry, header, header_of, newest_versions, pointers, put, removal, step,
    walk, whole_scan,
};

/// Defines a case that runs another case in the second layout.
macro_rules! in_second_layout {
    ($($name:ident = $case:ident,)*) => {
        $(pub fn $name(store: impl Store) {
            let before = LAYOUT.replace(Layout::Two);
            super::$case(store);
            LAYOUT.set(before);
        })*
    };
}

in_second_layout!(
    layout_two_steps_follow_their_rules = steps_follow_their_rules,
    layout_two_random_steps_match_the_model = random_steps_match_the_model,
    layout_two_creation_is_once_and_ends_direct_calls = creation_is_once_and_ends_direct_calls,
    layout_two_creation_refuses_a_direct_store = creation_refuses_a_direct_store,
    layout_two_creation_and_first_put_exclude_each_other = creation_and_first_put_exclude_each_other,
    layout_two_pages_are_bounded_and_miss_no_version = pages_are_bounded_and_miss_no_version,
    layout_two_hot_row_is_read_and_cleared_at_any_version = hot_row_is_read_and_cleared_at_any_version,
    layout_two_concurrent_appliers_keep_reads_atomic = concurrent_appliers_keep_reads_atomic,
);

/// A step of partition 0 that only overwrites.
pub fn overwrite<'a>(from: u64, to: u64, overwrites: &[Put<'a>]) -> Step<'a> {
    Step { overwrites: overwrites.into(), ..step(from, to, &[], &[]) }
}

fn all_versions(partitions: &dyn Partitions, partition: Partition) -> Vec<Stored> {
    walk(partitions, partition, WritePointer::MAX, PageLimits::default())
}

pub fn overwrites_follow_their_rules(store: impl Store) {
    let partitions = create_in(&store, Layout::Two);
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

pub fn row_read_honours_its_limit_beyond_the_newest(store: impl Store) {
    let partitions = create_in(&store, Layout::Two);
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

pub fn reads_pass_over_many_rows_of_other_partitions(store: impl Store) {
    let partitions = create_in(&store, Layout::Two);
    let others = Vec::from_iter((0..5_000_u16).map(|number| [&b"m"[..], &number.to_be_bytes()].concat()));
    let others = Vec::from_iter(others.iter().map(|row| put(row, 1, Some(b""))));
    let own = [put(b"a", 1, Some(b"")), put(b"z", 1, Some(b""))];
    partitions.apply(&[overwrite(0, 1, &own), Step { partition: 1, ..overwrite(0, 1, &others) }]).unwrap();
    let expected = [b"a", b"z"].map(|row| (row.to_vec(), 1_u64, Some(Vec::<u8>::new())));
    assert_eq!(all_versions(partitions, 0), expected);
    assert_eq!(newest_versions(partitions, whole_scan(&[0])), expected);
    assert_eq!(newest_versions(partitions, whole_scan(&PARTITIONS)).len(), 5_002);
}

#[track_caller]
fn assert_upgrading<T: std::fmt::Debug>(result: Result<T, StoreError>) {
    let error = result.unwrap_err();
    assert!(error.to_string().contains("being upgraded"), "{error}");
}

pub fn upgrade_goes_through_its_stages(store: impl Store) {
    let partitions = create_in(&store, Layout::One);
    let upgrade = partitions.upgradable().unwrap();
    let reserved = put(b"\xff\xff\xff\xff\xff\xff\xff\xffg", 2, Some(b"record"));
    let other = Step { partition: Partition::MAX, ..step(0, 2, &[put(b"other", 2, None), reserved], &[]) };
    partitions.apply(&[entry(1), entry(2), [other]].concat()).unwrap();
    let rows = PARTITIONS.map(|partition| all_versions(partitions, partition));
    let headers = PARTITIONS.map(|partition| header_of(partitions, partition));

    assert!(partitions.apply(&[overwrite(2, 3, &[put(b"row", 3, None)])]).unwrap_err().is_definite());
    upgrade.drop_old(0).unwrap_err();
    upgrade.side(Layout::One).read(&[Read { partition: 0, query: Query::Header }]).unwrap_err();
    assert_eq!(upgrade.stage().unwrap(), UpgradeStage::NotBegun);

    for _ in 0..2 {
        upgrade.fence(&PARTITIONS).unwrap();
        assert_eq!(upgrade.stage().unwrap(), UpgradeStage::Fenced);
    }
    assert_eq!(partitions.manifest().unwrap().unwrap(), b"manifest");
    assert_upgrading(partitions.apply(&entry(3)));
    assert_upgrading(partitions.read(&[Read { partition: 0, query: Query::Header }]));
    assert_upgrading(partitions.scan_partitions(&whole_scan(&PARTITIONS)));
    assert_upgrading(partitions.layout());

    let old = upgrade.side(Layout::One);
    let new = upgrade.side(Layout::Two);
    for ((partition, rows), whole) in PARTITIONS.into_iter().zip(&rows).zip(headers) {
        assert_eq!((header_of(&*old, partition), &all_versions(&*old, partition)), (whole, rows));
        assert_eq!(header_of(&*new, partition), None);
        let draft = Header::draft(Timeline(7));
        assert_eq!(new.add(partition, draft).unwrap(), Some(draft));
        let puts = Vec::from_iter(rows.iter().map(|(row, version, value)| put(row, *version, value.as_deref())));
        new.apply(&[Step { partition, timeline: draft.timeline, ..step(0, 0, &puts, &[]) }]).unwrap();
        assert_eq!(new.replace_header(partition, draft, whole.unwrap()).unwrap(), whole);
        assert_eq!(new.confirm(&[partition], 0, &|| Duration::ZERO).unwrap().headers, [whole]);
        for _ in 0..2 {
            upgrade.drop_old(partition).unwrap();
            assert_eq!(header_of(&*old, partition), None);
        }
    }

    for _ in 0..2 {
        upgrade.finish().unwrap();
        upgrade.fence(&PARTITIONS).unwrap();
        assert_eq!(upgrade.stage().unwrap(), UpgradeStage::Done);
    }
    assert_eq!(partitions.layout().unwrap(), Some(Layout::Two));
    assert_eq!(partitions.manifest().unwrap().unwrap(), b"manifest");
    assert_eq!(PARTITIONS.map(|partition| header_of(partitions, partition)), headers);
    assert_eq!(PARTITIONS.map(|partition| all_versions(partitions, partition)), rows);
    partitions.apply(&[overwrite(2, 3, &[put(b"row", 3, Some(b"new"))])]).unwrap();
    assert_eq!(pointers(partitions), [3, 1]);
    let scan = StoreScan { at_most: WritePointer(2), ..whole_scan(&[0]) };
    assert_eq!(newest_versions(partitions, scan), rows[0][1..]);
}
