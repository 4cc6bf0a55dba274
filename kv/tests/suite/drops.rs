//! Tables that are emptied or dropped while stores fail, move or are full, and what consumers see of that.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_kit::wait_until;
use seriatim_kv::salvage::Remains;
use seriatim_kv::store::AnyStore;
use seriatim_kv::store::partitions::{Put, Query, Read, Step, Store};
use seriatim_kv::{Coordinator, Db, Error, FollowOptions, Table, replication};

use super::failures::image_of;
use super::restores::{bank_keeping_versions, restore};
use crate::shared::bank::{Bank, Node};
use crate::shared::rows::{count, fill};
use crate::support::accounts::{accounts, set, sharded, sum};
use crate::support::{Sequencer, name, version_count};

/// A database in one store that only the test maintains. Its garbage is due at once.
struct Site {
    node: Node,
    sequencer: Arc<Sequencer>,
}

impl Site {
    fn new(partitions: u16) -> Site {
        let site = Site { node: Node::default(), sequencer: Arc::default() };
        site.node.stop_appliers();
        site.open().init_logged_with(partitions).unwrap();
        site
    }

    fn open(&self) -> Db {
        Db::new(self.node.clone(), Arc::clone(&self.sequencer))
    }

    /// The reserved rows of the first partition, each as its tag.
    fn reserved_tags(&self) -> Vec<u8> {
        let (start, end) = (vec![0xff; 8], vec![0xff; 9]);
        let query = Query::Range { start, end, at_most: WritePointer::MAX, limits: Default::default(), share: None };
        let page = self.node.read(&[Read { partition: 0, query }]).unwrap().remove(0).page;
        page.rows.iter().map(|found| found.row[8]).collect()
    }
}

fn collect_until_empty(db: &Db, node: &Node, versions_left: usize) {
    wait_until("the old rows are removed", || {
        db.catch_up().and_then(|()| db.collect_due()).unwrap();
        version_count(node) == versions_left
    });
}

#[test]
fn drop_and_later_scans_read_none_of_the_old_rows() {
    let site = Site::new(4);
    fill(&site.open(), &accounts(), 3_000, &[1; 100]);
    site.open().catch_up().unwrap();
    let (db, read_before) = (site.open(), site.node.0.bytes_read.load(Ordering::SeqCst));
    assert!(db.empty_table("accounts").unwrap());
    assert_eq!(count(&db, &accounts()), 0);
    let bytes_read = site.node.0.bytes_read.load(Ordering::SeqCst) - read_before;
    assert!(bytes_read < 100, "{bytes_read} bytes");
    assert_eq!(version_count(&site.node), 3_000);
}

#[test]
fn dropped_table_leaves_only_its_generation_record() {
    let site = Site::new(1);
    let (db, visits) = (site.open(), Table::new("visits").with_adds());
    db.run(|tx| tx.add(&visits, b"k", 1)).and_then(|()| db.run(|tx| tx.delete(&visits, b"k"))).unwrap();
    collect_until_empty(&db, &site.node, 0);
    fill(&db, &Table::new("sessions").with_time_to_live(Duration::from_secs(3_600)), 10, b"v");
    db.catch_up().and_then(|()| db.collect_due()).unwrap();
    assert_eq!(site.reserved_tags(), b"efttt", "the third kind is that of the index of expiries");

    assert!(db.drop_table("visits").unwrap() && db.drop_table("sessions").unwrap());
    collect_until_empty(&db, &site.node, 0);
    assert_eq!(site.reserved_tags(), b"cctx", "the last row remembers the time to live");
}

#[test]
fn salvage_remembers_that_a_dropped_table_had_a_time_to_live() {
    let site = Site::new(1);
    let db = site.open();
    let salvaged_tags = || {
        db.catch_up().unwrap();
        let (stores, mut tags) = ([(name("a"), AnyStore::from(site.node.clone()))], Vec::new());
        let remains = Remains::survey(&stores).unwrap();
        let read = remains.read(&mut |row, _| {
            tags.extend(row.strip_prefix(&[0xff_u8; 8]).map(|rest| rest[0]).filter(|tag| b"cx".contains(tag)));
            Ok(())
        });
        read.unwrap();
        tags
    };
    fill(&db, &Table::new("sessions").with_time_to_live(Duration::from_secs(3_600)), 10, b"v");
    assert!(db.drop_table("sessions").unwrap());
    assert_eq!(salvaged_tags(), b"cx", "the generation, and the note that names it");
    assert!(db.create_table(&Table::new("sessions")).unwrap());
    assert_eq!(salvaged_tags(), b"", "a table that exists starts in its first generation");
}

#[test]
fn removal_goes_on_after_a_kill_and_after_a_failover() {
    let site = Site::new(2);
    let db = site.open();
    fill(&db, &accounts(), 3_000, b"v");
    db.catch_up().and_then(|()| db.collect_due()).unwrap();
    db.empty_table("accounts").unwrap();
    fill(&db, &accounts(), 5, b"new");
    db.catch_up().unwrap();
    let replica = site.node.replica();

    // The store fails as soon as a page of rows is gone.
    fn fail_after_removals(node: Node) {
        let again = node.clone();
        *node.0.before_read.lock().unwrap() = Some(Box::new(move || match again.rows().unwrap().version_count() {
            3_005.. => fail_after_removals(again),
            _ => again.set_down(true),
        }));
    }
    fail_after_removals(site.node.clone());
    assert!(db.collect_due().is_err());
    drop(db);
    site.node.set_down(false);
    assert!((6..3_005).contains(&version_count(&site.node)));
    collect_until_empty(&site.open(), &site.node, 5);

    site.node.replace(replica);
    assert_eq!((version_count(&site.node), count(&site.open(), &accounts())), (3_005, 5));
    collect_until_empty(&site.open(), &site.node, 5);
}

#[test]
fn sweep_removes_old_rows_that_no_record_lists() {
    let site = Site::new(1);
    let db = site.open();
    fill(&db, &accounts(), 1, b"v");
    db.drop_table("accounts").unwrap();
    collect_until_empty(&db, &site.node, 0);

    let header = site.node.read(&[Read { partition: 0, query: Query::Header }]).unwrap()[0].header.unwrap();
    let row = replication::row(&accounts(), b"stray").unwrap();
    let step = Step {
        partition: 0,
        timeline: header.timeline,
        from: header.position,
        to: header.position,
        puts: vec![Put { row: &row, version: WritePointer(1), value: Some(b"v") }],
        overwrites: Vec::new(),
        removals: Vec::new(),
        bound: WritePointer(0),
    };
    site.node.apply(&[step]).unwrap();
    assert_eq!((count(&site.open(), &accounts()), version_count(&site.node)), (0, 1));
    db.clean(&name("cleaner")).unwrap();
    assert_eq!(version_count(&site.node), 0);
}

#[test]
fn moved_partitions_take_the_removal_along() {
    let (sequencer, old, new) = (Arc::new(Sequencer::default()), Node::default(), Node::default());
    Db::sharded([(name("a"), old.clone())], Arc::clone(&sequencer)).init_logged_with(2).unwrap();
    let db = Db::sharded([(name("a"), old.clone()), (name("b"), new.clone())], Arc::clone(&sequencer));
    set(&db, 1).unwrap();
    let reader = Coordinator::snapshot(&*sequencer).unwrap();
    sequencer.add_reader(&reader);
    db.empty_table("accounts").and_then(|_| set(&db, 2)).unwrap();
    assert!(db.add_store(&name("b")).unwrap().is_done);
    db.catch_up().unwrap();
    assert_eq!((sum(&db).unwrap(), version_count(&old) + version_count(&new)), (120, 120));

    sequencer.remove_reader(&reader);
    wait_until("the old rows are removed", || {
        db.catch_up().and_then(|()| db.collect_due()).unwrap();
        version_count(&old) + version_count(&new) == 60
    });
    assert_eq!(sum(&db).unwrap(), 120);
}

#[test]
fn restore_of_the_sequencer_undoes_a_recent_drop() {
    let bank = bank_keeping_versions();
    set(&bank.open(), 1).unwrap();
    let (db, image) = (bank.open(), image_of(&bank.sequencer));
    db.drop_table("accounts").unwrap();
    db.run(|tx| tx.add(&accounts().with_adds(), b"k", 1)).and_then(|()| db.catch_up()).unwrap();
    drop(db);

    let (bank, _directory) = restore(bank, &image);
    let db = bank.open();
    assert_eq!((sum(&db).unwrap(), db.tables().unwrap()), (60, vec![accounts()]));
    // The next generation has the number of the undone generation, and none of its rows.
    db.drop_table("accounts").unwrap();
    assert_eq!(count(&db, &accounts().with_adds()), 0);
}

/// The writer's mirror skips the drop, because the writer has been idle for longer than `Settings::idle_after`.
#[test]
fn idle_writer_learns_of_a_drop_while_all_stores_are_down() {
    let bank = Bank::new();
    bank.stop_appliers();
    let (writer, other) = (sharded(&bank.sequencer, &[("a", &bank.a), ("b", &bank.b)]), Table::new("other"));
    assert_eq!(writer.run(|tx| tx.get(&other, b"k")).unwrap(), None);
    fill(&bank.open(), &other, 1, b"v");
    assert_eq!(count(&writer, &other), 1);
    set(&bank.open(), 1).unwrap();
    assert!(bank.open().empty_table("accounts").unwrap());
    writer.set_mirror_idle().unwrap();

    [&bank.a, &bank.b].iter().for_each(|store| store.set_down(true));
    fill(&writer, &other, 2, b"v");
    [&bank.a, &bank.b].iter().for_each(|store| store.set_down(false));
    assert_eq!((sum(&writer).unwrap(), count(&writer, &other)), (0, 2));
}

#[test]
fn follower_passes_a_drop_only_if_it_accepts_drops() {
    let db = Site::new(1).open();
    let follow = || db.follow(FollowOptions::default()).unwrap();
    let [mut unaware, mut copying] = [follow(), follow()];
    db.create_table(&accounts()).and_then(|_| set(&db, 1)).unwrap();
    db.empty_table("accounts").and_then(|_| set(&db, 2)).and_then(|()| db.drop_table("accounts")).unwrap();

    for follower in [&mut unaware, &mut copying] {
        assert_eq!(follower.poll(Duration::ZERO).unwrap().len(), 1);
        for _ in 0..2 {
            let refused = follower.poll(Duration::ZERO).unwrap_err();
            assert!(matches!(&refused, Error::TableCleared { table, .. } if table == "accounts"), "{refused:?}");
        }
    }
    let commits = unaware.accept_drops().poll(Duration::ZERO).unwrap();
    let shown = commits.iter().map(|commit| {
        (commit.cleared.as_ref().map(|cleared| (&cleared.table[..], cleared.is_dropped)), commit.changes.len())
    });
    assert_eq!(Vec::from_iter(shown), [(Some(("accounts", false)), 0), (None, 60), (Some(("accounts", true)), 0)]);
    assert!(commits[1].changes.iter().all(|change| change.table == "accounts"));

    assert_eq!(copying.first_copy().unwrap().scan(&accounts(), ..).unwrap().count(), 0);
    assert_eq!(copying.poll(Duration::ZERO).unwrap(), []);
}
