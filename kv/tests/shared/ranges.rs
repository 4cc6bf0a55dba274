//! Reverse scans, counts and deletions of ranges, in every store.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use seriatim_kv::store::partitions::Store;
use seriatim_kv::{Db, Error, Scan, Table, Tx, View};

use crate::support::{Sequencer, once};

crate::on_every_store!(ranges_agree_with_a_model, large_values_come_in_reverse);

type Model = BTreeMap<Vec<u8>, Vec<u8>>;
type Bounds = (Bound<Vec<u8>>, Bound<Vec<u8>>);

/// Several times the rows of a scan's first page.
const KEYS: u16 = 300;
const DAY: Duration = Duration::from_secs(86_400);

/// Processes that share a store and a sequencer.
pub struct Site<S> {
    pub store: Arc<S>,
    pub sequencer: Arc<Sequencer>,
}

impl<S: Store> Site<S> {
    pub fn new(store: S) -> Site<S> {
        let site = Site { store: Arc::new(store), sequencer: Arc::default() };
        site.open().init_logged_with(3).unwrap();
        site
    }

    /// As a new process opens the database, with an empty cache.
    pub fn open(&self) -> Db {
        Db::new(Arc::clone(&self.store), Arc::clone(&self.sequencer)).independent()
    }

    /// A view whose versions stay in the store.
    pub fn view(&self, db: &Db) -> View {
        let view = db.snapshot().unwrap();
        self.sequencer.add_reader(view.snapshot());
        view
    }
}

/// Some keys are prefixes of others, and many have zero bytes, which a row escapes.
pub fn key(number: u16) -> Vec<u8> {
    let mut key = (number / 3).to_be_bytes().to_vec();
    key.extend([&[][..], &[0], &[0xff]][usize::from(number % 3)]);
    key
}

fn any_bounds(random: &mut fastrand::Rng, width_max: u16) -> Bounds {
    let low = random.u16(..KEYS);
    let high = (low + random.u16(..width_max)).saturating_sub(2);
    let [low, high] = [low, high].map(|number| match random.u8(..5) {
        0 if width_max == KEYS => Bound::Unbounded,
        0..=2 => Bound::Included(key(number)),
        _ => Bound::Excluded(key(number)),
    });
    (low, high)
}

fn descending(model: &Model, bounds: &Bounds) -> Vec<(Vec<u8>, Vec<u8>)> {
    let within = model.iter().rev().filter(|(key, _)| RangeBounds::<Vec<u8>>::contains(bounds, *key));
    within.map(|(key, value)| (key.clone(), value.clone())).collect()
}

pub fn entries(scan: Result<Scan<'_>, Error>) -> Vec<(Vec<u8>, Vec<u8>)> {
    scan.unwrap().map(Result::unwrap).map(|entry| (entry.key, entry.value)).collect()
}

/// Makes one random write in both the transaction and the model.
fn write(tx: &mut Tx<'_>, table: &Table, model: &mut Model, random: &mut fastrand::Rng) -> Result<(), Error> {
    let (key, amount) = (key(random.u16(..KEYS)), random.i64(1..1_000));
    match random.u8(..40) {
        0 => {
            let bounds = any_bounds(random, 30);
            let before = model.len();
            model.retain(|key, _| !RangeBounds::<Vec<u8>>::contains(&bounds, key));
            assert_eq!(tx.delete_range(table, bounds)?, (before - model.len()) as u64);
        }
        1..=4 => {
            tx.delete(table, &key)?;
            model.remove(&key);
        }
        5..=30 if table.is_counters() => {
            tx.add(table, &key, amount)?;
            let before = model.get(&key).map_or(0, |value| i64::from_be_bytes(value[..].try_into().unwrap()));
            model.insert(key, (before + amount).to_be_bytes().to_vec());
        }
        _ => {
            tx.put(table, &key, &amount.to_be_bytes())?;
            model.insert(key, amount.to_be_bytes().to_vec());
        }
    }
    Ok(())
}

/// One reader keeps its cache of ranges, which scans in both directions fill, and the other has no cache.
fn ranges_agree_with_a_model(store: impl Store) {
    let site = Site::new(store);
    // `Site::view` keeps the versions of each view. The age of a view would only measure the speed of the machine.
    site.sequencer.script().snapshot_age = Some(DAY);
    let mut random = fastrand::Rng::with_seed(1);
    let [db, uncached] = [(); 2].map(|()| site.open());
    uncached.set_cache_bytes(0);
    let expiring = Table::new("expiring").with_time_to_live(DAY);
    for table in [Table::new("plain"), Table::new("counters").with_adds(), expiring] {
        let mut model = Model::new();
        let mut views = Vec::new();
        for round in 0..8 {
            let done = db.run_with(once(), |tx| {
                for _ in 0..if round == 0 { KEYS } else { 40 } {
                    write(tx, &table, &mut model, &mut random)?;
                }
                let bounds = any_bounds(&mut random, KEYS);
                let expected = descending(&model, &bounds);
                assert_eq!(entries(tx.scan_reverse(&table, bounds.clone())), expected, "{table:?} {bounds:?}");
                assert_eq!(tx.count(&table, bounds)?, expected.len() as u64);
                Ok(())
            });
            done.unwrap();
            if round % 2 == 0 {
                db.catch_up().unwrap();
            }
            views.push(([site.view(&db), site.view(&uncached)], model.clone()));
            for (pair, then) in [&views[round], &views[random.usize(..=round)]] {
                for view in pair {
                    let bounds = any_bounds(&mut random, KEYS);
                    let expected = descending(then, &bounds);
                    assert_eq!(entries(view.scan_reverse(&table, bounds.clone())), expected, "{table:?} {bounds:?}");
                    let bounds = any_bounds(&mut random, KEYS);
                    let ascending = entries(view.scan(&table, bounds.clone()));
                    assert!(ascending.iter().rev().eq(&descending(then, &bounds)), "{table:?} {bounds:?}");
                }
            }
        }
        let view = site.open().snapshot().unwrap();
        assert_eq!(view.count(&table, ..).unwrap(), model.len() as u64);
        assert_eq!(entries(view.scan_reverse(&table, ..)), Vec::from_iter(model.into_iter().rev()));
    }
}

/// The values exceed a partition's share of a page, a whole page, and what the cache takes.
fn large_values_come_in_reverse(store: impl Store) {
    let site = Site::new(store);
    let lengths = [3 << 20, 1, 400_000, 400_000, 0, 1_200_000, 9, 9, 200_000, 2 << 20, 5];
    let (db, table) = (site.open(), Table::new("t"));
    let model = Model::from_iter((0..).zip(lengths).map(|(number, len)| (key(number), vec![number as u8; len])));
    db.run(|tx| model.iter().try_for_each(|(key, value)| tx.put(&table, key, value))).unwrap();
    let expected = Vec::from_iter(model.into_iter().rev());
    assert!(entries(db.snapshot().unwrap().scan_reverse(&table, ..)) == expected);
    db.catch_up().unwrap();
    let view = site.open().snapshot().unwrap();
    // The second scan finds the small values in the cache.
    for _ in 0..2 {
        assert!(entries(view.scan_reverse(&table, ..)) == expected);
    }
}
