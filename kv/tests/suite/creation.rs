//! The first transaction creates the database, and only stores that are really new pass for empty.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::Duration;

use seriatim_core::feed::{FeedId, FeedReply, FeedRequest};
use seriatim_kv::testing::{CoordinatorInterceptor, Intercepted, InterceptedCoordinator, Interceptor, PartitionCall};
use seriatim_kv::{
    Coordinator, Db, Error, FeedFailure, FollowOptions, Mismatch, StoreError, Table, TransportError, Tx,
};

use crate::recognition::feeds;
use crate::shared::bank::{Bank, Node};
use crate::support::accounts::{accounts, assert_mismatch, assert_refused, set, sum};
use crate::support::{last_error, name, once};

#[track_caller]
fn assert_untouched(bank: &Bank) {
    assert_eq!(bank.open().identities().unwrap(), [(name("a"), None), (name("b"), None)]);
    assert_eq!((feeds(&bank.sequencer), bank.sequencer.registry().unwrap()), (0, vec![]));
}

fn partitions(db: &Db) -> usize {
    db.feed_report().unwrap().stores.iter().map(|store| store.partitions.len()).sum()
}

#[test]
fn program_without_init_refuses_phantoms_and_has_a_feed() {
    let db = Db::in_memory().unwrap();
    let book = |tx: &mut Tx<'_>, guest: &[u8]| match tx.scan(&accounts(), ..)?.count() {
        0 => tx.put(&accounts(), guest, b""),
        _ => Ok(()),
    };
    let first = db.run_with(once(), |tx| {
        book(tx, b"ann")?;
        db.independent().run(|other| book(other, b"ben"))
    });
    assert!(last_error(first).is_conflict());
    assert_eq!(db.snapshot().unwrap().count(&accounts(), ..).unwrap(), 1);

    let mut follower = db.follow(FollowOptions::default()).unwrap();
    db.run(|tx| tx.put(&accounts(), b"cleo", b"")).unwrap();
    let changes = follower.poll(Duration::ZERO).unwrap().into_iter().flat_map(|commit| commit.changes);
    assert_eq!(Vec::from_iter(changes.map(|change| change.key)), [b"cleo"]);
    assert_eq!(partitions(&db), 16);
}

#[test]
fn racing_first_transactions_create_one_database() {
    let views = Table::new("views").with_adds();
    for _ in 0..30 {
        let (bank, start) = (Bank::empty(), Barrier::new(12));
        let programs = [(); 4].map(|()| bank.open());
        thread::scope(|scope| {
            for (key, db) in (0..).zip(programs.iter().cycle().take(12)) {
                let (start, views) = (&start, &views);
                scope.spawn(move || {
                    start.wait();
                    if key % 5 == 0 {
                        assert!(db.snapshot().unwrap().counter(views, b"home").unwrap() < 12);
                    }
                    db.run(|tx| tx.add(views, b"home", 1).and_then(|()| tx.put(&accounts(), &[key], &[1]))).unwrap();
                });
            }
        });
        let db = bank.open();
        assert_eq!((sum(&db).unwrap(), db.snapshot().unwrap().counter(&views, b"home").unwrap()), (12, 12));
        assert_eq!((feeds(&bank.sequencer), bank.sequencer.pruning().unwrap().stores.len()), (1, 1));
    }
}

#[test]
fn view_of_empty_stores_writes_nothing_and_stays_empty() {
    let bank = Bank::empty();
    let (db, counters) = (bank.open(), Table::new("n").with_adds());
    let view = db.snapshot().unwrap();
    let assert_empty = || {
        assert_eq!((view.get(&accounts(), &[0]).unwrap(), view.counter(&counters, b"n").unwrap()), (None, 0));
        assert_eq!(view.get_many(&accounts(), &[[0], [1]]).unwrap(), [None, None]);
        let scans = [view.scan(&accounts(), ..), view.scan_reverse(&accounts(), ..)];
        assert_eq!((scans.map(|scan| scan.unwrap().count()), view.count(&accounts(), ..).unwrap()), ([0, 0], 0));
    };
    assert_empty();
    assert_eq!((db.exists().unwrap(), db.examine().unwrap(), db.tables().unwrap()), (false, None, vec![]));
    assert_eq!(db.catch_up().and_then(|()| db.clean(&name("bank"))).unwrap().rows, 0);
    assert!(matches!(db.feed_report(), Err(Error::NoDatabase { .. })));
    assert_untouched(&bank);

    let other = bank.open();
    set(&other, 1).and_then(|()| other.run(|tx| tx.add(&counters, b"n", 1))).and_then(|()| other.catch_up()).unwrap();
    assert_empty();
    assert_eq!((sum(&db).unwrap(), db.exists().unwrap()), (60, true));
    assert_empty();
}

#[test]
fn number_of_partitions_can_be_chosen_after_a_view() {
    let db = Bank::empty().open();
    assert_eq!(sum(&db).unwrap(), 0);
    db.init_logged_with(5).and_then(|_| set(&db, 1)).unwrap();
    assert_eq!((partitions(&db), sum(&db).unwrap()), (5, 60));
}

/// Lets a number of calls to the stores and to the feed pass, and fails all others, as if the program had died.
#[derive(Clone)]
struct Lifespan(Arc<AtomicUsize>);

impl Lifespan {
    fn has_ended(&self) -> bool {
        self.0.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_err()
    }

    fn open(calls: usize, bank: &Bank) -> Db {
        let lifespan = Lifespan(Arc::new(calls.into()));
        let store =
            |listed, node: &Node| (name(listed), Intercepted::<_, Lifespan>::new(node.clone(), lifespan.clone()));
        let sequencer = InterceptedCoordinator::new(bank.sequencer.clone(), lifespan.clone());
        Db::sharded([store("a", &bank.a), store("b", &bank.b)], sequencer)
    }
}

impl Interceptor for Lifespan {
    fn intercept_metadata<T>(&self, forward: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        if self.has_ended() { Err(StoreError::refused("answer", "injected")) } else { forward() }
    }

    fn intercept_partitions<T>(
        &self,
        _: PartitionCall<'_>,
        forward: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.intercept_metadata(forward)
    }
}

impl CoordinatorInterceptor for Lifespan {
    fn feed(
        &self,
        request: FeedRequest,
        forward: impl FnOnce(FeedRequest) -> Result<FeedReply, FeedFailure>,
    ) -> Result<FeedReply, FeedFailure> {
        if self.has_ended() { Err(TransportError::new("injected", false).into()) } else { forward(request) }
    }
}

#[test]
fn creation_that_ends_at_any_call_is_completed() {
    for begins_with_view in [false, true] {
        // For each state that a creator has left: the stores with a manifest, the feeds, and the registered databases.
        let mut states = Vec::new();
        for calls in 0.. {
            let bank = Bank::empty();
            if Lifespan::open(calls, &bank).init_logged_with(3).is_ok() {
                break;
            }
            let db = bank.open();
            let manifests = db.identities().unwrap().iter().filter(|(_, record)| record.is_some()).count();
            states.push((manifests, feeds(&bank.sequencer), bank.sequencer.pruning().unwrap().stores.len()));
            if begins_with_view {
                // A cleaner may meet the unfinished creation too.
                if calls % 2 == 0 {
                    db.clean(&name("bank")).unwrap();
                }
                assert_eq!(sum(&db).unwrap(), 0, "{states:?}");
            }
            set(&db, 1).unwrap();
            assert_eq!((sum(&bank.open()).unwrap(), feeds(&bank.sequencer)), (60, 1), "{states:?}");
            assert_eq!(partitions(&db), if manifests == 0 { 16 } else { 3 });
        }
        states.dedup();
        assert_eq!(states, [(0, 0, 0), (1, 0, 0), (2, 0, 0), (2, 1, 0), (2, 1, 1)]);
    }
}

#[test]
fn creation_waits_until_the_sequencer_has_room_for_its_feed() {
    let bank = Bank::empty();
    let request = |request| drop(Coordinator::feed(&bank.sequencer, request).unwrap());
    (0..256).for_each(|number| request(FeedRequest::Create { feed: FeedId(number), stores: vec![] }));
    let db = bank.open();
    for refused in [set(&db, 1), sum(&db).map(drop)] {
        assert!(matches!(refused, Err(Error::Feed(_))), "{refused:?}");
    }
    request(FeedRequest::Remove(FeedId(0)));
    set(&db, 1).unwrap();
    assert_eq!(sum(&bank.open()).unwrap(), 60);
}

#[test]
fn used_database_without_its_registration_or_feed_is_refused() {
    // If the stores have not got the commit yet, they look like those of an interrupted creation.
    for is_applied in [true, false] {
        let bank = Bank::empty();
        bank.stop_appliers();
        let db = bank.open();
        let identity = db.verify().unwrap();
        [&bank.a, &bank.b].iter().for_each(|node| node.0.refuses_steps.store(!is_applied, SeqCst));
        set(&db, 1).unwrap();
        assert_eq!(db.catch_up().is_ok(), is_applied);
        drop(db);
        [&bank.a, &bank.b].iter().for_each(|node| node.0.refuses_steps.store(false, SeqCst));

        bank.sequencer.remove_store(&identity.registration).unwrap();
        assert_refused!(bank.open(), Mismatch::Unregistered { .. });
        bank.sequencer.register_store(&identity.registration).unwrap();
        Coordinator::feed(&bank.sequencer, FeedRequest::Remove(identity.feed)).unwrap();
        assert_refused!(bank.open(), Mismatch::NoFeed { .. });
        if is_applied {
            bank.sequencer.remove_store(&identity.registration).unwrap();
            assert_refused!(bank.open(), Mismatch::NoFeed { .. });
        }
        assert_eq!(feeds(&bank.sequencer), 0);
    }
}

#[test]
fn store_that_is_down_never_passes_for_empty() {
    let assert_fails = |db: &Db| {
        let calls = [set(db, 1), sum(db).map(drop), db.exists().map(drop), db.tables().map(drop), db.catch_up()];
        for result in calls.into_iter().chain([db.init_logged().map(drop), db.examine().map(drop)]) {
            assert!(matches!(result, Err(Error::Store(_))), "{result:?}");
        }
    };
    let bank = Bank::empty();
    for node in [&bank.a, &bank.b] {
        node.set_down(true);
        assert_fails(&bank.open());
        node.set_down(false);
        assert_untouched(&bank);
    }

    // The only store that has the database is down, and the other is yet to be added.
    set(&Db::sharded([(name("b"), bank.b.clone())], bank.sequencer.clone()), 1).unwrap();
    bank.b.set_down(true);
    assert_fails(&bank.open());
    bank.b.set_down(false);
    assert_eq!((sum(&bank.open()).unwrap(), feeds(&bank.sequencer)), (60, 1));
}

#[test]
fn store_that_is_listed_twice_gets_no_database_from_a_run() {
    let bank = Bank::empty();
    bank.b.replace(bank.a.rows().unwrap());
    assert_mismatch!(set(&bank.open(), 1), Mismatch::ListedTwice { .. });
    assert_untouched(&bank);
}

#[cfg(feature = "fjall")]
#[test]
fn wiped_embedded_store_never_passes_for_new() {
    let root = tempfile::tempdir().unwrap();
    set(&Db::open(&root).unwrap(), 1).unwrap();
    let store = root.path().join("store");
    std::fs::remove_dir_all(&store).unwrap();
    assert!(Db::open(&root).is_err());
    drop(seriatim_kv::FjallStore::open(&store, seriatim_kv::Durability::Sync).unwrap());
    let refusal = Db::open(&root).err().expect("a refusal").to_string();
    assert!(refusal.contains("seriatim tables rebuild"), "{refusal}");
}
