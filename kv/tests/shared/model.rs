//! Random histories against a map per snapshot: every view ever taken must go on reading what its map holds.

use std::collections::BTreeMap;
use std::ops::Bound;

use seriatim_kv::store::partitions::Store;
use seriatim_kv::{Error, Scan, StoreName, Table, View};

use crate::support::{CommitFault, Harness, Op, once, steps};

crate::on_every_store!(every_view_agrees_with_the_model, every_view_agrees_with_the_model_while_the_store_is_cleaned,);

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

const STEPS: u64 = 133;
const VIEWS_KEPT: usize = 12;

/// Keys of up to three letters, zero bytes among them, so that prefixes and escapes are common.
fn key(random: &mut fastrand::Rng) -> Vec<u8> {
    (0..random.usize(0..4)).map(|_| random.choice([0x00, 0x01, 0x61, 0xff]).unwrap()).collect()
}

fn bound(random: &mut fastrand::Rng) -> Bound<Vec<u8>> {
    match random.u8(0..5) {
        0 => Bound::Unbounded,
        1 | 2 => Bound::Included(key(random)),
        _ => Bound::Excluded(key(random)),
    }
}

fn in_range(model: &Model, low: &Bound<Vec<u8>>, high: &Bound<Vec<u8>>) -> Vec<(Vec<u8>, Vec<u8>)> {
    let range = (low.clone(), high.clone());
    let inside = |key: &Vec<u8>| std::ops::RangeBounds::<Vec<u8>>::contains(&range, key);
    model.iter().filter(|(key, _)| inside(key)).map(|(key, value)| (key.clone(), value.clone())).collect()
}

fn collect(scan: Scan<'_>) -> Vec<(Vec<u8>, Vec<u8>)> {
    scan.map(|entry| entry.unwrap()).map(|entry| (entry.key, entry.value)).collect()
}

fn every_view_agrees_with_the_model(store: impl Store) {
    views_agree(store, false);
}

fn every_view_agrees_with_the_model_while_the_store_is_cleaned(store: impl Store) {
    views_agree(store, true);
}

/// Runs a cleaning pass, with a fault in half of the calls.
fn clean(harness: &Harness<impl Store>, random: &mut fastrand::Rng) {
    let name = StoreName::new("model").unwrap();
    match random.u8(0..6) {
        0 => harness.store.fail_from(Op::Write, random.usize(1..4), random.bool()),
        1 => harness.store.fail_from(Op::Confirm, random.usize(1..3), random.bool()),
        2 => harness.sequencer.script().drops_store_reports = true,
        _ => {}
    }
    let cleaned = harness.db.clean(&name);
    harness.store.unhook();
    harness.sequencer.script().drops_store_reports = false;
    if let Ok(cleaned) = cleaned {
        assert!(harness.sequencer.invalid().iter().all(|tx| *tx > cleaned.bounds.clean));
    }
}

fn views_agree(store: impl Store, cleans: bool) {
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    let harness = Harness::new(store);
    let table = Table::new("model");
    let mut model = Model::new();
    let mut views: Vec<(View, Model)> = Vec::new();
    for step in 0..steps(STEPS) {
        let mut after = model.clone();
        // Some transactions meet a failing store, or do not commit.
        let fate = random.u8(0..16);
        match fate {
            0 => harness.store.fail_from(Op::Write, random.usize(1..4), random.bool()),
            1 => harness.store.fail_from(Op::Confirm, 1, random.bool()),
            2 => harness.sequencer.script().faults.push_back(CommitFault::RequestLost),
            3 => harness.sequencer.script().faults.push_back(CommitFault::Ended),
            _ => harness.store.unhook(),
        }
        let done = harness.db.run_with(once(), |tx| {
            for _ in 0..random.usize(0..6) {
                let key = key(&mut random);
                if random.u8(0..3) == 0 {
                    tx.delete(&table, &key)?;
                    after.remove(&key);
                } else {
                    let value = step.to_le_bytes().to_vec();
                    tx.put(&table, &key, &value)?;
                    after.insert(key, value);
                }
                let (low, high) = (bound(&mut random), bound(&mut random));
                let expected = in_range(&after, &low, &high);
                assert_eq!(collect(tx.scan(&table, (low, high))?), expected, "own scan at step {step}");
            }
            if fate == 4 { Err(Error::abort("changed its mind")) } else { Ok(()) }
        });
        match done {
            Ok(_) => model = after,
            Err(_) => assert!(fate < 5, "step {step}"),
        }
        harness.sequencer.script().faults.clear();
        harness.store.unhook();
        let view = harness.db.snapshot().unwrap();
        harness.sequencer.add_reader(view.snapshot());
        views.push((view, model.clone()));
        if views.len() > VIEWS_KEPT {
            let (view, _) = views.swap_remove(random.usize(0..VIEWS_KEPT));
            harness.sequencer.remove_reader(view.snapshot());
        }
        if cleans && random.u8(0..4) == 0 {
            clean(&harness, &mut random);
        }
        let (view, then) = &views[random.usize(0..views.len())];
        let (low, high) = (bound(&mut random), bound(&mut random));
        let expected = in_range(then, &low, &high);
        if step % 2 == 0 {
            let descending = collect(view.scan_reverse(&table, (low, high)).unwrap());
            assert!(descending.iter().rev().eq(&expected), "a view's reverse scan at step {step}");
        } else {
            assert_eq!(collect(view.scan(&table, (low, high)).unwrap()), expected, "a view's scan at step {step}");
        }
        let key = key(&mut random);
        assert_eq!(view.get(&table, &key).unwrap(), then.get(&key).cloned(), "{key:02x?} at step {step}");
    }
    assert_eq!(harness.sequencer.unended().len(), 0);
    if cleans {
        views.iter().for_each(|(view, _)| harness.sequencer.remove_reader(view.snapshot()));
        harness.db.clean(&StoreName::new("model").unwrap()).unwrap();
        assert_eq!(harness.versions(), model.len(), "one version of each key that is there");
        assert_eq!(harness.sequencer.invalid(), []);
        assert_eq!(collect(harness.db.snapshot().unwrap().scan(&table, ..).unwrap()), Vec::from_iter(model));
    }
}
