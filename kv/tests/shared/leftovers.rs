//! The search for the rows of ended generations, on every store.

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_kv::store::partitions::{Partition, Put, Query, Read, Step, Store};
use seriatim_kv::{PageLimits, Row, Table};

use super::observer::{HOUR, Observer, tag_of};

crate::tests_of_cases!(search_removes_only_the_rows_of_ended_generations);

/// The rows of all generations in both partitions, with their records of expiring versions and their horizons.
fn rows_of_generations(store: &dyn Store) -> Vec<(Partition, Row)> {
    let mut rows = Vec::new();
    for partition in 0..2 {
        let mut next = Some(Vec::new());
        while let Some(start) = next {
            let (end, limits) = (vec![0xff; 9], PageLimits::default());
            let query = Query::Range { start, end, at_most: WritePointer::MAX, limits, share: None };
            let page = store.read(&[Read { partition, query }]).unwrap().remove(0).page;
            rows.extend(page.rows.into_iter().map(|row| (partition, row)));
            next = page.next;
        }
    }
    rows.retain(|(_, found)| matches!(tag_of(&found.row), None | Some(b'e' | b'f')));
    rows
}

fn put_back(store: &dyn Store, partition: Partition, Row { row, versions }: &Row) {
    let header = store.read(&[Read { partition, query: Query::Header }]).unwrap()[0].header.unwrap();
    let newest = &versions.newest[0];
    let step = Step {
        partition,
        timeline: header.timeline,
        from: header.position,
        to: header.position,
        puts: vec![Put { row, version: newest.pointer, value: newest.value.as_deref() }],
        overwrites: Vec::new(),
        removals: Vec::new(),
        bound: WritePointer(0),
    };
    store.apply(&[step]).unwrap();
}

fn search_removes_only_the_rows_of_ended_generations(store: impl Store) {
    let (observer, db) = Observer::start_on(Arc::new(store));
    let visits = Table::new("visits").with_adds();
    let sessions = Table::new("sessions").with_time_to_live(Duration::from_secs(HOUR));
    // These are more tables than one turn of the search looks up.
    let plain = Vec::from_iter((0..40).map(|number| Table::new(&format!("t{number}"))));
    let fill = || {
        let writer = observer.other_process();
        writer.run(|tx| plain.iter().chain([&sessions]).try_for_each(|table| tx.put(table, b"k", b"v"))).unwrap();
        // The removal of a deleted counter gives the table a horizon.
        writer.run(|tx| tx.add(&visits, b"k", 1)).and_then(|()| writer.run(|tx| tx.delete(&visits, b"k"))).unwrap();
        drop(writer);
        observer.maintain_for(&db, 80);
        rows_of_generations(observer.store())
    };
    let mut leftovers = fill();
    for table in ["visits", "sessions", "t0", "t9"] {
        assert!(observer.other_process().empty_table(table).unwrap());
    }
    leftovers.retain(|(_, found)| {
        tag_of(&found.row).is_some() || found.row.starts_with(b"t0") || found.row.starts_with(b"t9")
    });
    assert_eq!(leftovers.len(), 2 + 1 + 2, "two keys, a record of expiring versions, and each partition's horizon");
    let needed = fill();
    for (partition, row) in &leftovers {
        put_back(observer.store(), *partition, row);
    }
    assert_eq!(rows_of_generations(observer.store()).len(), needed.len() + leftovers.len());

    observer.now.set(Duration::from_secs(HOUR));
    observer.maintain_for(&db, 30);
    assert_eq!(rows_of_generations(observer.store()), needed);
}
