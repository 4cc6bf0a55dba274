//! Stores that are too full to take further entries.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use seriatim_kv::{Db, Table};

use crate::shared::bank::Node;
use crate::shared::rows::{contents, delete_all, put_all};
use crate::support::serving::embedded;

#[test]
fn full_store_is_read_with_more_entries_than_a_mirror_holds() {
    let (node, sequencer) = (Node::default(), embedded());
    let (table, visits) = (Table::new("t"), Table::new("visits").with_adds());
    let db = Db::new(node.clone(), sequencer.clone());
    let visit = || db.run(|tx| tx.add(&visits, b"home", 1)).unwrap();
    db.init_logged_with(2).unwrap();
    let second = Db::new(node.clone(), sequencer);
    for db in [&db, &second] {
        db.set_mirror_bytes(32 << 20).unwrap();
    }
    put_all(&db, &table, 0..1_000, &[1]);
    visit();
    db.catch_up().unwrap();

    node.0.refuses_steps.store(true, Ordering::SeqCst);
    put_all(&db, &table, 500..2_000, &[2]);
    delete_all(&db, &table, 400..600);
    visit();
    let earlier = db.snapshot().unwrap();
    (0..34).for_each(|key| put_all(&db, &table, 3_000 + key..3_001 + key, &vec![3; 1 << 20]));
    put_all(&db, &table, 590..610, &[4]);
    visit();

    let mut model = BTreeMap::from_iter((0..400).map(|key| (key, 1)).chain((600..2_000).map(|key| (key, 2))));
    assert_eq!(contents(&earlier, &table), model);
    model.extend((3_000..3_034).map(|key| (key, 3)).chain((590..610).map(|key| (key, 4))));
    for view in [db.snapshot().unwrap(), second.snapshot().unwrap()] {
        for key in [0u16, 450, 550, 595, 1_999, 2_000, 3_033] {
            assert_eq!(view.get(&table, &key.to_be_bytes()).unwrap().map(|value| value[0]), model.get(&key).copied());
        }
        assert_eq!(contents(&view, &table), model);
        assert_eq!(view.get(&visits, b"home").unwrap().unwrap(), 3i64.to_be_bytes());
        let counters = view.get_many(&visits, &["a", "b", "c", "home", "w", "x", "y", "z"]).unwrap();
        assert_eq!(counters, [None, None, None, Some(3i64.to_be_bytes().to_vec()), None, None, None, None]);
    }
}
