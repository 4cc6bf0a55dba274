//! Tests of what damaged files cost a store, and of their repair.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use seriatim_core::WritePointer;
use seriatim_core::feed::Timeline;

use super::super::FjallStore;
use super::super::tests::{files_in, open, put_back};
use crate::partitions::{Header, LocalFiles, Order, Position, Put, Query, Read, Step, Store, StoreScan};
use crate::{Durability, PageLimits, RESERVED, StoreError};

const ROWS: u16 = 400;
const KIND: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xfft";

type Model = BTreeMap<Vec<u8>, (WritePointer, Vec<u8>)>;

fn header(store: &FjallStore) -> Header {
    store.read(&[Read { partition: 0, query: Query::Header }]).unwrap()[0].header.unwrap()
}

/// Applies one step, which gives each of these rows a new value, or deletes it.
fn apply(store: &FjallStore, model: &mut Model, rows: impl Iterator<Item = u16>, deletes: impl Fn(u16) -> bool) {
    let Header { timeline, position: from, bound, .. } = header(store);
    let to = Position { writes: from.writes + 1, ..from };
    let version = WritePointer(to.writes.into());
    let value = [to.writes as u8; 200];
    let rows = Vec::from_iter(rows.map(|number| (number.to_be_bytes(), !deletes(number))));
    let overwrites =
        Vec::from_iter(rows.iter().map(|(row, is_put)| Put { row, version, value: is_put.then_some(&value[..]) }));
    for Put { row, value, .. } in &overwrites {
        match value {
            Some(value) => model.insert(row.to_vec(), (version, value.to_vec())),
            None => model.remove(*row),
        };
    }
    let puts = vec![Put { row: KIND, version, value: Some(b"kind") }];
    store.apply(&[Step { partition: 0, timeline, from, to, puts, overwrites, removals: Vec::new(), bound }]).unwrap();
}

/// A closed store with three tables, of which the newer two overwrite and delete rows of the oldest.
fn create(directory: &Path) -> Model {
    let store = open(directory);
    let first = Header { timeline: Timeline(1), position: Position::default(), bound: WritePointer(0), undoing: None };
    store.create(b"manifest", &[0], first).unwrap();
    let mut model = Model::new();
    for every in [1, 3, 7] {
        apply(&store, &mut model, (0..ROWS).step_by(every), |number| every > 1 && number % 5 == 0);
        store.flush();
    }
    model
}

fn get(store: &FjallStore, row: &[u8]) -> Result<Option<(WritePointer, Vec<u8>)>, StoreError> {
    let query = Query::Row { row: row.to_vec(), at_most: WritePointer::MAX, limit: 1 };
    let found = store.read(&[Read { partition: 0, query }])?.remove(0).page.rows.pop();
    Ok(found.and_then(|found| found.versions.newest.first().map(|it| (it.pointer, it.value.clone().unwrap()))))
}

/// The rows that a scan gets, and its error if it does not reach its end.
fn scan(store: &FjallStore, order: Order) -> (Model, Option<StoreError>) {
    let (mut found, mut range) = (Model::new(), Vec::new()..RESERVED.to_vec());
    loop {
        let (start, end, limits) = (&range.start[..], &range.end[..], PageLimits::default());
        let scan =
            StoreScan { partitions: &[0], start, end, order, at_most: WritePointer::MAX, limits, bytes: 1 << 20 };
        let page = match store.scan_partitions(&scan) {
            Ok(scanned) => scanned.page,
            Err(error) => return (found, Some(error)),
        };
        for row in page.rows {
            found.insert(row.row, (row.versions.newest[0].pointer, row.versions.newest[0].value.clone().unwrap()));
        }
        let Some(next) = page.next else { return (found, None) };
        *(if order == Order::Ascending { &mut range.start } else { &mut range.end }) = next;
    }
}

/// Asserts that each read gives the right value, or names a range with its row. Returns the number of failed reads.
fn check_reads(store: &FjallStore, model: &Model, case: &str) -> usize {
    assert_eq!(
        (header(store).position.writes, store.manifest().unwrap().unwrap()),
        (3, b"manifest".to_vec()),
        "{case}"
    );
    assert_eq!(get(store, KIND).unwrap().unwrap().0, WritePointer(3), "{case}");
    let mut failed = 0;
    for row in (0..ROWS).map(|number| number.to_be_bytes().to_vec()) {
        match get(store, &row) {
            Ok(found) => assert_eq!(found.as_ref(), model.get(&row), "{case}: row {row:?}"),
            Err(error) => {
                let range = error.lost_range().unwrap_or_else(|| panic!("{case}: {error}"));
                assert!(range.first.as_ref().is_none_or(|first| *first <= row), "{case}");
                assert!(range.last.as_ref().is_none_or(|last| *last >= row), "{case}");
                failed += 1;
            }
        }
    }
    for order in [Order::Ascending, Order::Descending] {
        let (found, error) = scan(store, order);
        let skipped = if order == Order::Ascending { 0 } else { model.len() - found.len() };
        assert!(found.iter().eq(model.iter().skip(skipped).take(found.len())), "{case}");
        assert!(error.map_or(found.len() == model.len(), |error| error.lost_range().is_some()), "{case}");
    }
    failed
}

fn repair(store: &FjallStore, model: &Model) {
    let lost = model.iter().filter(|(row, _)| store.may_have_lost(0, row));
    let puts = Vec::from_iter(lost.map(|(row, (version, value))| Put { row, version: *version, value: Some(value) }));
    assert!(store.restore(0, header(store), &puts).unwrap());
    for range in store.damage().lost {
        store.remove_unrestored(range.loss).unwrap();
        store.end_loss(range.loss).unwrap();
    }
}

/// Damages one of the store's files in each round, and takes the way out. Returns the most rows that a round has lost.
fn damage_and_repair(rounds: usize, damage: impl Fn(&mut Vec<u8>, &mut fastrand::Rng)) -> usize {
    let directory = tempfile::tempdir().unwrap();
    let model = create(directory.path());
    let files = files_in(directory.path());
    let is_table = |path: &Path| path.parent().unwrap().ends_with("1/tables");
    // A damaged digit in `version` may name a later format, which must be refused.
    let targets = files.iter().filter(|(path, content)| !content.is_empty() && !path.ends_with("version"));
    let targets = Vec::from_iter(targets.flat_map(|file| vec![file; if is_table(&file.0) { 4 } else { 1 }]));
    let mut random = fastrand::Rng::with_seed(1);
    let mut most_lost = 0;
    for (round, (path, content)) in targets.into_iter().cycle().take(rounds).enumerate() {
        put_back(directory.path(), &files);
        let mut content = content.clone();
        damage(&mut content, &mut random);
        fs::write(path, content).unwrap();
        let case = format!("round {round}, {}", path.display());
        let mut store =
            FjallStore::open(directory.path(), Durability::Sync).unwrap_or_else(|why| panic!("{case}: {why}"));
        most_lost = most_lost.max(check_reads(&store, &model, &case));
        store.verify().unwrap();
        if round % 2 == 0 {
            drop(store);
            store = open(directory.path());
            check_reads(&store, &model, &case);
        }
        repair(&store, &model);
        assert_eq!(
            (check_reads(&store, &model, &case), scan(&store, Order::Ascending).0.len()),
            (0, model.len()),
            "{case}"
        );
    }
    most_lost
}

#[test]
fn flipped_bit_in_any_file_costs_at_most_one_block() {
    let flip = |content: &mut Vec<u8>, random: &mut fastrand::Rng| {
        // Half of the bits are at the end, where a table has its index, its filter and its properties.
        let from = if random.bool() { content.len().saturating_sub(3_000) } else { 0 };
        let offset = random.usize(from..content.len());
        content[offset] ^= 1 << random.u8(..8);
    };
    // A block has 20 values, and beside them up to 5 deletes.
    assert!((15..=30).contains(&damage_and_repair(100, flip)));
}

#[test]
fn zeroed_sector_or_lost_end_gives_no_wrong_value() {
    let spoil = |content: &mut Vec<u8>, random: &mut fastrand::Rng| {
        let start = random.usize(..content.len()) / 4096 * 4096;
        match random.bool() {
            true => content[start..].iter_mut().take(4096).for_each(|byte| *byte = 0),
            false => content.truncate(start),
        }
    };
    assert!(damage_and_repair(50, spoil) > 0);
}

/// Flips a bit in the middle of the largest table, and has the store find that.
fn open_damaged(directory: &Path) -> FjallStore {
    flip_in_largest(directory);
    let store = open(directory);
    store.verify().unwrap();
    store
}

fn flip_in_largest(directory: &Path) {
    let (path, mut content) = files_in(directory).into_iter().max_by_key(|(_, content)| content.len()).unwrap();
    let middle = content.len() / 2;
    content[middle] ^= 1;
    fs::write(path, content).unwrap();
}

#[test]
fn lost_row_can_be_written_but_has_no_older_version() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = create(directory.path());
    let store = open_damaged(directory.path());
    let lost = (0..ROWS).find(|number| get(&store, &number.to_be_bytes()).is_err()).unwrap();
    let before = header(&store);
    apply(&store, &mut model, [lost].into_iter(), |_| false);
    assert_eq!(get(&store, &lost.to_be_bytes()).unwrap().as_ref(), model.get(&lost.to_be_bytes()[..]));
    let query = Query::Row { row: lost.to_be_bytes().to_vec(), at_most: WritePointer(3), limit: 1 };
    assert!(store.read(&[Read { partition: 0, query }]).unwrap_err().lost_range().is_some());
    assert!(!store.restore(0, before, &[]).unwrap(), "the partition has gone on since this header");
}

#[test]
fn accepted_loss_keeps_the_other_rows_for_good() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = create(directory.path());
    let store = open_damaged(directory.path());
    let damage = store.damage();
    let ([range], Some(_)) = (&damage.lost[..], damage.found_at) else { panic!("{damage:?}") };
    model.retain(|row, _| get(&store, row).is_ok());
    let fence = || fs::read(directory.path().join("version")).unwrap();
    assert_eq!(fence(), b"SRTD", "a program that knows no losses would take the lost rows for absent");
    store.end_loss(range.loss).unwrap();
    assert_eq!(fence(), b"SRT2");
    drop(store);
    let store = open(directory.path());
    assert!(store.damage().lost.is_empty() && scan(&store, Order::Ascending).0 == model);
}

#[test]
fn damaged_fence_is_mended_unless_it_names_a_later_format() {
    let directory = tempfile::tempdir().unwrap();
    let model = create(directory.path());
    fs::write(directory.path().join("version"), b"SRT3").unwrap();
    assert!(FjallStore::open(directory.path(), Durability::Sync).is_err());
    fs::write(directory.path().join("version"), b"SSS2").unwrap();
    assert_eq!(check_reads(&open(directory.path()), &model, "fence"), 0);
}
