//! The layouts of new stores, and the upgrade to the second layout, with a kill or a rival at each of its calls.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seriatim_core::feed::{FeedError, FeedPosition, FeedRequest, Release};
use seriatim_core::{CommitNumber, WritePointer};
use seriatim_kv::store::partitions::{
    Answer, Header, Layout, Partition, Partitions, Put, Query, Reach, Read, Removal, Step,
};
use seriatim_kv::testing::{Intercepted, Interceptor, PartitionCall, StoreCall};
use seriatim_kv::upgrade::{self, Options, UpgradeStage};
use seriatim_kv::{
    Db, Error, MemoryStore, Moved, PageLimits, Row, StoreChange, StoreError, StoreName, Table, UpgradeError,
};
use seriatim_net::Embedded;

use super::{accounts, set, sum};
use crate::support::serving::embedded;
use crate::support::{is_applier, last_error, name, once};

const PARTITIONS: u16 = 4;
const IMPATIENT: Options = Options { force: false, patience: Duration::ZERO };

/// Runs after each call to a store. If it breaks, that reply is lost and no further call arrives.
type Hook = Box<dyn FnMut(PartitionCall<'_>) -> ControlFlow<()> + Send>;

/// The faults of one process. Its background threads reach no store, so a store changes only when a test says so.
#[derive(Clone, Default)]
struct Faults {
    hook: Arc<Mutex<Option<Hook>>>,
    is_dead: Arc<AtomicBool>,
}

impl Faults {
    fn new(hook: impl FnMut(PartitionCall<'_>) -> ControlFlow<()> + Send + 'static) -> Faults {
        let hook: Hook = Box::new(hook);
        Faults { hook: Arc::new(Mutex::new(Some(hook))), ..Faults::default() }
    }

    /// Runs `act` once, after the first step that copies versions.
    fn after_first_copy(act: impl FnOnce(&Step<'_>) + Send + 'static) -> Faults {
        let mut act = Some(act);
        Faults::new(move |call| {
            if let PartitionCall::Apply([step]) = call
                && !step.puts.is_empty()
                && let Some(act) = act.take()
            {
                act(step);
            }
            ControlFlow::Continue(())
        })
    }
}

impl Interceptor for Faults {
    fn intercept<T>(&self, _: StoreCall, forward: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        forward()
    }

    fn intercept_partitions<T>(
        &self,
        call: PartitionCall<'_>,
        forward: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        if !is_applier() && !self.is_dead.load(Ordering::SeqCst) {
            let answer = forward();
            if self.hook.lock().unwrap().as_mut().is_none_or(|hook| hook(call).is_continue()) {
                return answer;
            }
            self.is_dead.store(true, Ordering::SeqCst);
        }
        Err(StoreError::Doubtful { action: "answer", source: "injected".into() })
    }
}

/// A database in the stores `a` and `b`, and the spare store `c`.
#[derive(Clone)]
struct Site {
    sequencer: Embedded,
    stores: [Arc<MemoryStore>; 3],
}

/// A partition's header and all its rows.
type Contents = (Option<Header>, Vec<Row>);

fn contents_of(store: &dyn Partitions, partition: Partition) -> Contents {
    let limits = PageLimits { rows: 1 << 20, versions: 1 << 20 };
    let query = Query::Range { start: Vec::new(), end: vec![0xff; 9], at_most: WritePointer::MAX, limits, share: None };
    let Answer { header, page } = store.read(&[Read { partition, query }]).unwrap().remove(0);
    assert_eq!(page.next, None);
    (header, page.rows)
}

impl Site {
    /// A database of the first layout with old versions, a tombstone, a counter, and a row with many versions.
    fn filled() -> Site {
        let site = Site { sequencer: embedded(), stores: Default::default() };
        let db = site.open();
        db.init_logged_in_first_layout(PARTITIONS).unwrap();
        set(&db, 1).unwrap();
        set(&db, 2).unwrap();
        for round in 0..10 {
            db.run(|tx| {
                tx.put(&Table::new("hot"), b"often", &[round])?;
                tx.delete(&Table::new("hot"), b"gone")?;
                tx.add(&Table::new("visits").with_adds(), b"home", 1)
            })
            .unwrap();
        }
        db.catch_up().unwrap();
        site
    }

    /// Opens the database with the first `count` stores.
    fn open_with(&self, count: usize, faults: &Faults) -> Db {
        let intercepted = |rows: &Arc<MemoryStore>| Intercepted::<_, Faults>::new(Arc::clone(rows), faults.clone());
        let stores = ["a", "b", "c"].map(name).into_iter().zip(self.stores.iter().map(intercepted));
        Db::sharded(stores.take(count), self.sequencer.clone())
    }

    fn open(&self) -> Db {
        self.open_with(2, &Faults::default())
    }

    fn upgrade(&self, faults: &Faults) -> Result<Vec<StoreName>, Error> {
        upgrade::upgrade(&self.open_with(2, faults), &IMPATIENT, &mut |_| {})
    }

    fn layouts(&self) -> Vec<Layout> {
        self.stores.iter().filter_map(|store| store.layout().unwrap()).collect()
    }

    fn contents(&self) -> Vec<Contents> {
        let of_store =
            |store: usize| (0..PARTITIONS).map(move |partition| contents_of(&*self.stores[store], partition));
        (0..2).flat_map(of_store).collect()
    }

    /// One side of the store `a`, which an upgrade takes first.
    fn side(&self, layout: Layout) -> Box<dyn Partitions + '_> {
        self.stores[0].upgradable().unwrap().side(layout)
    }
}

/// For each call that an upgrade makes, upgrades a new database and runs `act` after that call. `then` gets the result
/// of the upgrade, and has to leave the database upgraded.
fn at_every_call(act: fn(&Site) -> ControlFlow<()>, then: impl Fn(&Site, Result<Vec<StoreName>, Error>)) {
    for chosen in 1.. {
        let site = Site::filled();
        let expected = site.contents();
        let calls = Arc::new(AtomicUsize::new(0));
        let (counted, same_site) = (Arc::clone(&calls), site.clone());
        let result = site.upgrade(&Faults::new(move |_| {
            let number = counted.fetch_add(1, Ordering::SeqCst) + 1;
            if number == chosen { act(&same_site) } else { ControlFlow::Continue(()) }
        }));
        if calls.load(Ordering::SeqCst) < chosen {
            assert!(chosen > 50, "an upgrade makes fewer than {chosen} calls: {result:?}");
            return;
        }
        then(&site, result);
        assert_eq!(site.layouts(), [Layout::Two; 2], "after call {chosen}");
        assert!(site.contents() == expected, "after call {chosen}");
    }
}

#[test]
fn upgrade_that_is_killed_at_any_call_can_be_repeated() {
    at_every_call(
        |_| ControlFlow::Break(()),
        |site, result| {
            result.unwrap_err();
            site.upgrade(&Faults::default()).unwrap();
        },
    );
}

#[test]
fn upgrade_that_stalls_at_any_call_does_no_harm_to_a_rival() {
    let rival = |site: &Site| {
        site.upgrade(&Faults::default()).unwrap();
        ControlFlow::Continue(())
    };
    at_every_call(rival, |_, result| drop(result.unwrap()));
}

#[test]
fn original_stays_if_its_copy_differs() {
    let site = Site::filled();
    let expected = site.contents();
    let same_site = site.clone();
    let garbling = Faults::after_first_copy(move |step| {
        let puts = vec![Put { value: Some(b"garbled"), ..step.puts[0] }];
        same_site.side(Layout::Two).apply(&[Step { from: step.to, puts, ..step.clone() }]).unwrap();
    });
    let error = site.upgrade(&garbling).unwrap_err();
    let differs = UpgradeError::Differs { store: name("a"), partition: 0 };
    assert!(matches!(&error, Error::Upgrade(why) if **why == differs), "{error}");
    assert!(contents_of(&*site.side(Layout::One), 0) == expected[0]);

    assert_eq!(site.upgrade(&Faults::default()).unwrap(), ["a", "b"].map(name));
    assert!(site.contents() == expected);
    assert!(site.open().upgrade_stores().unwrap().is_empty());
}

#[test]
fn original_stays_while_a_replica_is_absent() {
    let site = Site::filled();
    let expected = site.contents();
    let info = site.open().feed_report().unwrap().feed;
    let sequencer = site.sequencer.clone();
    let losing_replica = Faults::after_first_copy(move |_| {
        let to = FeedPosition { timeline: info.timeline, csn: CommitNumber(0) };
        let release = Release { feed: info.feed, holder: name("b"), to, replicas: 1, confirmed: 1, map: 0 };
        sequencer.feed(FeedRequest::Release(release)).unwrap();
    });
    let is_absent = |error: Error| matches!(error, Error::Feed(FeedError::ReplicasAbsent { .. }));
    assert!(is_absent(site.upgrade(&losing_replica).unwrap_err()));
    assert_eq!(site.layouts(), [Layout::Two, Layout::One], "the store without its replica stays in service");

    let steps = site.stores[1].upgradable().unwrap();
    steps.fence(&[0, 1, 2, 3]).unwrap();
    assert!(is_absent(site.upgrade(&Faults::default()).unwrap_err()));
    assert!(contents_of(&*steps.side(Layout::One), 1) == expected[usize::from(PARTITIONS) + 1]);
}

#[test]
fn upgrade_copies_again_if_a_failover_loses_a_step() {
    let site = Site::filled();
    let expected = site.contents();
    let same_site = site.clone();
    let failing_over = Faults::after_first_copy(move |step| {
        let new = same_site.side(Layout::Two);
        let removals = step.puts.iter().map(|put| Removal { row: put.row, version: put.version, reach: Reach::Only });
        let undoing = Step { puts: Vec::new(), removals: removals.collect(), ..step.clone() };
        let header = new.apply(&[undoing]).unwrap()[0].unwrap();
        new.replace_header(step.partition, header, Header { position: step.from, ..header }).unwrap();
    });
    site.upgrade(&failing_over).unwrap();
    assert!(site.contents() == expected);
}

/// Upgrades the database. Returns the number of partitions in each wait for durability while the store `a` is fenced.
fn waits_of_upgrade(site: &Site) -> Vec<usize> {
    let waits = Arc::new(Mutex::new(Vec::new()));
    let (noted, store) = (Arc::clone(&waits), Arc::clone(&site.stores[0]));
    let noting = Faults::new(move |call| {
        if let PartitionCall::Confirm(partitions) = call
            && store.upgradable().unwrap().stage().unwrap() == UpgradeStage::Fenced
        {
            noted.lock().unwrap().push(partitions.len());
        }
        ControlFlow::Continue(())
    });
    site.upgrade(&noting).unwrap();
    waits.lock().unwrap().clone()
}

#[test]
fn small_partitions_share_a_wait_and_a_large_one_does_not() {
    // The last wait is for the drops.
    assert_eq!(waits_of_upgrade(&Site::filled()), [2, 2]);

    let site = Site::filled();
    let Header { timeline, position, bound, .. } = site.contents()[0].0.unwrap();
    let large = vec![0; 5 << 20];
    let puts = vec![Put { row: b"large", version: WritePointer(1), value: Some(&large) }];
    let step = Step {
        partition: 0,
        timeline,
        from: position,
        to: position,
        puts,
        overwrites: vec![],
        removals: vec![],
        bound,
    };
    site.stores[0].apply(&[step]).unwrap();
    assert_eq!(waits_of_upgrade(&site), [1, 1, 2]);
}

#[test]
fn original_stays_if_a_failover_loses_its_waiting_copy() {
    let site = Site::filled();
    let expected = site.contents();
    let same_site = site.clone();
    let mut first_draft = None;
    let mut has_failed_over = false;
    // When the copy of partition 2 begins, partition 0 goes back to being a draft.
    let failing_over = Faults::new(move |call| {
        let new = same_site.side(Layout::Two);
        match call {
            PartitionCall::Apply(_) if first_draft.is_none() => first_draft = contents_of(&*new, 0).0,
            PartitionCall::ReplaceHeader(2) if !has_failed_over => {
                has_failed_over = true;
                new.replace_header(0, contents_of(&*new, 0).0.unwrap(), first_draft.unwrap()).unwrap();
            }
            _ => {}
        }
        ControlFlow::Continue(())
    });
    site.upgrade(&failing_over).unwrap();
    assert!(site.contents() == expected);
}

#[test]
fn fenced_store_takes_commits_and_refuses_reads_and_moves() {
    let site = Site::filled();
    let db = site.open_with(3, &Faults::default());
    site.stores[0].upgradable().unwrap().fence(&[0, 1, 2, 3]).unwrap();
    assert_eq!(upgrade::fenced(&db), [name("a")]);

    set(&db, 3).unwrap();
    let error = last_error(db.run_with(once(), |tx| tx.scan(&accounts(), ..)?.next().transpose()));
    assert!(error.is_retryable() && error.to_string().contains("seriatim tables upgrade"), "{error}");
    let error = db.add_store(&name("c")).unwrap_err();
    assert!(matches!(&error, Error::Store(cause) if cause.is_upgrading()), "{error}");

    site.open().upgrade_stores().unwrap();
    db.catch_up().unwrap();
    assert_eq!([sum(&db).unwrap(), sum(&site.open()).unwrap()], [180; 2]);
}

#[test]
fn upgrade_waits_for_a_move_whose_store_gets_the_old_layout() {
    let site = Site::filled();
    let db = site.open_with(3, &Faults::default());
    let change = StoreChange::Add(name("c"));
    let mut until_copying =
        |moved: &Moved| if moved.copied > 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
    assert!(!db.change_stores(&change, &mut until_copying).unwrap().is_done);
    let error = db.upgrade_stores().unwrap_err();
    assert!(matches!(&error, Error::Upgrade(why) if **why == UpgradeError::Moving(change.clone())), "{error}");
    assert_eq!(site.layouts(), [Layout::One; 3]);
}

#[test]
fn upgrade_keeps_the_remains_of_a_move() {
    let site = Site::filled();
    let db = site.open_with(3, &Faults::default());
    db.add_store(&name("c")).unwrap();
    db.catch_up().unwrap();
    let expected = site.contents();
    assert!(expected.iter().any(|(header, _)| header.is_some_and(|header| header.is_draft())));
    db.upgrade_stores().unwrap();
    assert_eq!(site.layouts(), [Layout::Two; 3]);
    assert!(site.contents() == expected);
    assert_eq!(sum(&site.open_with(3, &Faults::default())).unwrap(), 120);
}

#[test]
fn new_database_and_its_added_store_get_the_second_layout() {
    let site = Site { sequencer: embedded(), stores: Default::default() };
    site.open().init_logged_with(PARTITIONS).unwrap();
    site.open().init_logged_in_first_layout(PARTITIONS).unwrap();
    site.open_with(3, &Faults::default()).add_store(&name("c")).unwrap();
    assert_eq!(site.layouts(), [Layout::Two; 3]);
}
