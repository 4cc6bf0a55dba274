//! Consumers of the feed, and messages.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::feed::{FeedError, HolderLimits};
use seriatim_kv::{
    Change, ChangeKind, Committed, Db, Error, FeedPosition, FollowOptions, Follower, MemoryStore, Message,
    TOPIC_BYTES_MAX, Table, VALUE_BYTES_MAX,
};

use crate::shared::bank::{Bank, tail_bytes};
use crate::support::accounts::{accounts, set};
use crate::support::serving::Serving;
use crate::support::{name, once};

const LONG: Duration = Duration::from_secs(60);

fn held() -> FollowOptions {
    FollowOptions { holder: Some(name("consumer")), ..FollowOptions::default() }
}

/// Everything that is committed.
fn drain(follower: &mut Follower) -> Vec<Committed> {
    let polls = std::iter::repeat_with(|| follower.poll(Duration::ZERO).unwrap());
    polls.take_while(|some| !some.is_empty()).flatten().collect()
}

fn change(table: &str, key: &[u8], kind: ChangeKind) -> Change {
    Change { table: table.into(), key: key.into(), kind }
}

fn message(topic: &str, payload: &[u8]) -> Message {
    Message { topic: topic.into(), payload: payload.into() }
}

#[test]
fn follower_gets_whole_transactions_in_commit_order() {
    let db = Bank::new().open();
    let (mut follower, counters) = (db.follow(held()).unwrap(), db.table("counters").with_adds());
    let mut inner = None;
    let outer = db.with_label("orders").run_with(once(), |tx| {
        tx.put(&accounts(), b"k\0", b"first").and_then(|()| tx.put(&accounts(), b"k\0", b""))?;
        tx.delete(&accounts(), b"gone")?;
        tx.add(&counters, b"added", 2).and_then(|()| tx.add(&counters, b"added", -5))?;
        tx.add(&counters, b"put", 1).and_then(|()| tx.put(&counters, b"put", &7_i64.to_be_bytes()))?;
        tx.add(&counters, b"deleted", 1).and_then(|()| tx.delete(&counters, b"deleted"))?;
        tx.emit("z", b"1").and_then(|()| tx.emit("a", b"2"))?;
        inner = Some(db.run_with(once(), |other| other.emit("alone", b""))?);
        Ok(())
    });
    db.run(|tx| tx.emit("aborted", b"").and(Err::<(), _>(Error::abort("no")))).unwrap_err();
    let (inner, outer, all) = (inner.unwrap(), outer.unwrap(), drain(&mut follower));
    let heads: Vec<_> = all.iter().map(|it| (it.tx, Some(it.position.csn), it.label.as_deref())).collect();
    assert_eq!(heads, [(inner.tx, inner.csn, None), (outer.tx, outer.csn, Some("orders"))]);
    assert!(all.iter().all(|it| it.at_ms.abs_diff(it.tx.ms_since_epoch()) < 60_000));
    assert_eq!((&all[0].changes[..], &all[0].messages[..]), (&[][..], &[message("alone", b"")][..]));
    assert_eq!(all[1].messages, [message("z", b"1"), message("a", b"2")]);
    let expected = [
        change("accounts", b"gone", ChangeKind::Delete),
        change("accounts", b"k\0", ChangeKind::Put(vec![])),
        change("counters", b"deleted", ChangeKind::Delete),
        change("counters", b"put", ChangeKind::Put(7_i64.to_be_bytes().into())),
        change("counters", b"added", ChangeKind::Add(-3)),
    ];
    assert_eq!(all[1].changes, expected);
}

#[test]
fn messages_obey_savepoints_and_limits() {
    let db = Bank::new().open();
    let (mut follower, large) = (db.follow(held()).unwrap(), vec![0; VALUE_BYTES_MAX + 1]);
    let emitted = db.run(|tx| {
        tx.emit("kept", b"")?;
        assert!(matches!(tx.emit(&"t".repeat(TOPIC_BYTES_MAX + 1), b""), Err(Error::TopicTooLong { .. })));
        assert!(matches!(tx.emit("t", &large), Err(Error::ValueTooLong { .. })));
        let savepoint = tx.checkpoint();
        for _ in 0..2 {
            (0..3).try_for_each(|_| tx.emit("undone", &large[1..]))?;
            assert!(matches!(tx.emit("t", &large[1..]), Err(Error::TransactionTooLarge { .. })));
            assert!(matches!(tx.put(&accounts(), b"k", &large[1..]), Err(Error::TransactionTooLarge { .. })));
            tx.roll_back_to(savepoint)?;
        }
        tx.emit("last", b"!")
    });
    emitted.unwrap();
    let undone = db.run_with(once(), |tx| {
        let savepoint = tx.checkpoint();
        tx.emit("undone", b"").and_then(|()| tx.roll_back_to(savepoint))
    });
    assert_eq!(undone.unwrap().csn, None);
    let all: Vec<_> = drain(&mut follower).into_iter().map(|it| it.messages).collect();
    assert_eq!(all, [[message("kept", b""), message("last", b"!")]]);
}

#[test]
fn consumer_resumes_from_its_holder_or_its_position() {
    let bank = Bank::new();
    let db = bank.open();
    drop(db.follow(held()).unwrap());
    (1..=4).for_each(|coins| set(&db, coins).unwrap());
    db.catch_up().unwrap();
    let from = |options| drain(&mut bank.open().follow(options).unwrap());
    let all = from(held());
    assert_eq!((all.len(), from(held())), (4, all.clone()));
    db.follow(held()).unwrap().acknowledge(all[0].position).unwrap();
    assert_eq!(from(held()), all[1..]);
    let after = Some(all[2].position.to_string().parse::<FeedPosition>().unwrap());
    assert_eq!(from(FollowOptions { after, ..held() }), all[3..]);
    assert_eq!(from(FollowOptions { after, ..FollowOptions::default() }), all[3..]);
    assert_eq!(from(FollowOptions::default()), []);

    let store = FollowOptions { holder: Some(name("a")), ..FollowOptions::default() };
    for result in [db.follow(store).map(drop), db.remove_holder(&name("a"))] {
        assert!(matches!(result, Err(Error::Feed(FeedError::WrongKind(_)))), "{result:?}");
    }
    db.remove_holder(&name("consumer")).unwrap();
    let late = db.follow(FollowOptions { after, ..FollowOptions::default() }).unwrap().poll(LONG);
    assert!(matches!(late, Err(Error::Feed(FeedError::BeforeTail { .. }))), "{late:?}");
    let foreign = Bank::on(bank.sequencer.clone()).open().follow(FollowOptions { after, ..held() }).map(drop);
    assert!(matches!(foreign, Err(Error::Feed(FeedError::UnknownTimeline(_)))), "{foreign:?}");
}

#[test]
fn stopped_consumer_is_dropped_told_and_starts_over() {
    let db = Bank::new().open();
    let options = FollowOptions { limits: Some(HolderLimits { age_ms: 60_000, bytes: 5_000 }), ..held() };
    let mut follower = db.follow(options.clone()).unwrap();
    (1..=20).for_each(|coins| set(&db, coins).unwrap());
    db.catch_up().unwrap();
    assert_eq!(tail_bytes(&db), 0);
    assert!(matches!(follower.poll(LONG), Err(Error::Feed(FeedError::BeforeTail { .. }))));
    for result in [follower.acknowledge(follower.position()), db.follow(options).map(drop)] {
        assert!(matches!(result, Err(Error::Feed(FeedError::Dropped { .. }))), "{result:?}");
    }
    assert_eq!(follower.first_copy().unwrap().get(&accounts(), &[0]).unwrap(), Some(vec![20]));
    set(&db, 21).and_then(|()| db.catch_up()).unwrap();
    assert_eq!(drain(&mut follower).len(), 1);
}

#[test]
fn position_advances_while_only_others_commit() {
    let bank = Bank::new();
    let (db, other) = (bank.open(), Db::new(MemoryStore::new(), bank.sequencer.clone()));
    let mut follower = db.follow(held()).unwrap();
    db.alter_table(&accounts()).unwrap();
    let done = other.run_with(once(), |tx| tx.put(&accounts(), b"k", b"")).unwrap();
    assert_eq!(follower.poll(Duration::from_millis(5)).unwrap(), []);
    assert_eq!(Some(follower.position().csn), done.csn);
}

#[test]
fn waiting_follower_gets_a_commit_at_once() {
    let server = Serving::start();
    let db = Db::new(MemoryStore::new(), server.client());
    db.init_logged().unwrap();
    let (mut follower, began) = (db.follow(held()).unwrap(), Instant::now());
    for coins in 0..20 {
        thread::scope(|scope| {
            scope.spawn(|| set(&db, coins).unwrap());
            assert_eq!(follower.poll(Duration::MAX).unwrap().len(), 1);
        });
    }
    assert!(began.elapsed() < Duration::from_secs(10), "a request has waited to its end");
}

#[test]
fn first_copy_and_its_feed_give_the_tables() {
    let bank = Bank::on(seriatim_net::Embedded::in_memory(&super::programs::forgetful(2_000)).unwrap());
    let (db, table) = (bank.open(), Table::new("counters").with_adds());
    let write = |count| {
        for _ in 0..count {
            let key = [fastrand::u8(..20)];
            let written = db.run(|tx| match fastrand::u8(..8) {
                0 => tx.delete(&table, &key),
                1 => tx.put(&table, &key, &100_i64.to_be_bytes()),
                _ => tx.add(&table, &key, 1),
            });
            written.unwrap();
        }
    };
    let number = |value: Vec<u8>| i64::from_be_bytes(value.try_into().unwrap());
    let rows = |view: seriatim_kv::View| -> BTreeMap<_, _> {
        view.scan(&table, ..).unwrap().map(|entry| entry.unwrap()).map(|it| (it.key, number(it.value))).collect()
    };
    write(100);
    let (mut follower, mut copy) = thread::scope(|scope| {
        (0..2).for_each(|_| drop(scope.spawn(|| write(200))));
        let mut follower = db.follow(held()).unwrap();
        let copy = rows(follower.first_copy().unwrap());
        (follower, copy)
    });
    let before = db.snapshot().unwrap().snapshot().csn;
    seriatim_kit::wait_until("a fold has committed", || {
        db.clean(&name("bank")).unwrap();
        db.snapshot().unwrap().snapshot().csn > before
    });
    for Change { key, kind, .. } in drain(&mut follower).into_iter().flat_map(|it| it.changes) {
        match kind {
            ChangeKind::Put(value) => drop(copy.insert(key, number(value))),
            ChangeKind::Delete => drop(copy.remove(&key)),
            ChangeKind::Add(amount) => *copy.entry(key).or_default() += amount,
        }
    }
    assert_eq!(copy, rows(db.snapshot().unwrap()));
}

#[test]
fn restart_after_a_first_copy_repeats_nothing() {
    let (db, table) = (Bank::new().open(), Table::new("counters").with_adds());
    let add = |amount| db.run(|tx| tx.add(&table, b"k", amount)).unwrap();
    // The first round has a new holder. The second has the one that a consumer left when it died in its copy.
    for copied in [1, 12] {
        let mut follower = db.follow(held()).unwrap();
        add(1);
        assert_eq!(follower.first_copy().unwrap().counter(&table, b"k").unwrap(), copied);
        add(10);
        db.catch_up().unwrap();
        for after in [None, Some(follower.position())] {
            let all = drain(&mut db.follow(FollowOptions { after, ..held() }).unwrap());
            let changes: Vec<_> = all.into_iter().flat_map(|it| it.changes).collect();
            assert_eq!(changes, [change("counters", b"k", ChangeKind::Add(10))]);
        }
    }
}

#[test]
fn routine_release_leaves_followers_a_second() {
    let db = Bank::new().open();
    let before = Instant::now();
    set(&db, 1).unwrap();
    seriatim_kit::wait_until("the release", || tail_bytes(&db) == 0);
    assert!(before.elapsed() >= Duration::from_secs(1), "{:?}", before.elapsed());
}
