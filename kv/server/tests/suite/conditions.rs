//! Commits with conditions that share a round, on one table server and on several.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use seriatim_client::ClientOptions;
use seriatim_client::tables::{ChangeKind, FollowOptions, Tables};
use seriatim_core::{StoreName, WritePointer};
use seriatim_kit::wait_until;
use seriatim_kv::store::partitions::{Query, Read};
use seriatim_kv::testing::{Intercepted, Interceptor, PartitionCall};
use seriatim_kv::{Db, MemoryStore, StoreError};
use seriatim_wire::tables::Write::{Add, AddWithin, Delete, Expect, Insert, Put, Set};
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{
    Action, Bounds, Call, Claim, Condition, Expected, FailureKind, Step, Target, Write, Writes,
};

use crate::support::{Answer, Peer, Served, keys, logged, new, sequencer, whole};

const NO_DEBT: Bounds = Bounds { floor: 0, ceiling: i64::MAX };

fn take(amount: i64) -> Write<'static> {
    AddWithin("balances", b"hot", -amount, NO_DEBT)
}

fn bank(balance: i64) -> (Served, Peer) {
    let served = Served::start();
    let mut peer = served.connect();
    peer.write(&[Set("balances", b"hot", balance), Put("ids", b"used", b"")]).unwrap();
    (served, peer)
}

fn balance(peer: &mut Peer) -> i64 {
    let Found::Counters(numbers) = peer.read(Action::Count(keys("balances", &["hot"]))) else { unreachable!() };
    numbers[0]
}

/// A commit, or the kind of its failure, with the number that a bound has found.
fn shown(answer: Answer) -> String {
    match answer.map_err(|failure| failure.kind) {
        Ok(_) => "committed".to_owned(),
        Err(FailureKind::ConditionFailed(failed)) => match failed.counter() {
            Some(number) => format!("{} at {number}", failed.condition.name()),
            None => failed.condition.name().to_owned(),
        },
        Err(FailureKind::Conflict(_)) => "conflict".to_owned(),
        Err(FailureKind::Store) => "store".to_owned(),
        Err(other) => panic!("{other:?}"),
    }
}

/// Sends the commits of open transactions so that they meet in one round, and returns their outcomes, sorted.
fn commit_together(peer: &mut Peer, commits: &[(WritePointer, &[Write<'_>])]) -> Vec<String> {
    let encode = |writes: &[Write<'_>]| {
        let mut bytes = Vec::new();
        writes.iter().for_each(|write| write.put(&mut bytes));
        bytes
    };
    let encoded = Vec::from_iter(commits.iter().map(|(tx, writes)| (*tx, encode(writes))));
    let calls = encoded.iter().map(|(tx, bytes)| Step::new(Target::Open(*tx), Writes(bytes), Action::Commit));
    peer.send_together(&Vec::from_iter(calls.map(Call::Transaction)));
    let mut outcomes = Vec::from_iter(commits.iter().map(|_| shown(peer.answer(Action::Commit))));
    outcomes.sort();
    outcomes
}

fn together(peer: &mut Peer, all: &[&[Write<'_>]]) -> Vec<String> {
    let commits = Vec::from_iter(all.iter().map(|writes| (peer.begin(&[]), *writes)));
    commit_together(peer, &commits)
}

#[test]
fn takes_of_one_round_never_lose_to_each_other() {
    let (served, mut peer) = bank(100);
    let outcomes = together(&mut peer, &[&[take(7)][..]; 20]);
    assert_eq!(outcomes, [["committed"; 14].as_slice(), &["floor at 2"; 6]].concat());
    assert_eq!((balance(&mut peer), served.failures()), (2, vec![("condition", 6)]));
}

#[test]
fn take_may_spend_an_earlier_add_of_its_round() {
    let (_served, mut peer) = bank(0);
    let deposit = [AddWithin("balances", b"other", 0, NO_DEBT), Add("balances", b"hot", 5)];
    assert_eq!(together(&mut peer, &[&deposit, &[take(5)]]), ["committed"; 2]);
    assert_eq!(balance(&mut peer), 0);
}

#[test]
fn take_never_spends_an_add_that_has_lost() {
    let (_served, mut peer) = bank(0);
    let (loser, taker) = (peer.begin(&[]), peer.begin(&[]));
    peer.write(&[Put("ids", b"used", b"changed")]).unwrap();
    let deposit = [AddWithin("balances", b"hot", 5, NO_DEBT), Put("ids", b"used", b"lost")];
    assert_eq!(commit_together(&mut peer, &[(loser, &deposit), (taker, &[take(5)])]), ["conflict", "floor at 0"]);
    assert_eq!(balance(&mut peer), 0);
}

#[test]
fn take_is_never_refused_for_a_take_that_has_lost() {
    let (_served, mut peer) = bank(5);
    let (loser, taker) = (peer.begin(&[]), peer.begin(&[]));
    peer.write(&[Put("ids", b"used", b"changed")]).unwrap();
    let lost = [take(5), Put("ids", b"used", b"lost")];
    assert_eq!(commit_together(&mut peer, &[(loser, &lost), (taker, &[take(5)])]), ["committed", "conflict"]);
    assert_eq!(balance(&mut peer), 0);
}

#[test]
fn repeated_payment_is_told_of_its_id_and_not_of_the_floor() {
    let (_served, mut peer) = bank(5);
    let payment = [take(5), Insert("ids", b"new", b"")];
    assert_eq!(together(&mut peer, &[&payment, &payment]), ["committed", "insert"]);
}

#[test]
fn old_transaction_is_decided_against_the_newest_state() {
    let (_served, mut peer) = bank(0);
    let [taker, inserter, after_set, checker] = [(); 4].map(|()| peer.begin(&[]));
    peer.write(&[Add("balances", b"hot", 10), Put("ids", b"late", b"first")]).unwrap();
    assert_eq!(shown(peer.commit(taker, &[take(5)])), "committed");
    let FailureKind::ConditionFailed(failed) = peer.commit(inserter, &[Insert("ids", b"late", b"")]).unwrap_err().kind
    else {
        panic!("the insert has not failed");
    };
    assert_eq!((failed.condition, failed.found), (Condition::Insert, Some(b"first".to_vec())));
    assert_eq!(shown(peer.commit(checker, &[Expect("ids", b"late", Expected::Present)])), "committed");
    peer.write(&[Set("balances", b"hot", 50)]).unwrap();
    assert_eq!(shown(peer.commit(after_set, &[take(5)])), "conflict");
    assert_eq!(balance(&mut peer), 50);
}

/// The outcome of writes to one counter, and its value afterwards, by the rules of the handbook.
fn by_the_rules(before: Option<i64>, writes: &[Write<'_>]) -> (String, Option<i64>) {
    let (mut value, mut failed_expect, mut failed_bound) = (before, None, None);
    for write in writes {
        let number = value.unwrap_or(0);
        match *write {
            Expect(.., Expected::Absent) if value.is_some() => _ = failed_expect.get_or_insert("absent".to_owned()),
            Expect(.., Expected::Present) if value.is_none() => _ = failed_expect.get_or_insert("present".to_owned()),
            AddWithin(_, _, amount, _) if number + amount < 0 => {
                _ = failed_bound.get_or_insert(format!("floor at {number}"))
            }
            _ => {}
        }
        value = match *write {
            Add(.., amount) | AddWithin(_, _, amount, _) => Some(number + amount),
            Set(.., number) => Some(number),
            Delete(..) => None,
            _ => value,
        };
    }
    failed_expect.or(failed_bound).map_or(("committed".to_owned(), value), |failure| (failure, before))
}

#[test]
fn any_three_writes_to_a_counter_follow_the_rules() {
    let (served, mut peer) = bank(0);
    let (table, key) = (served.db.table("balances").with_adds(), b"hot");
    let all = [
        take(4),
        Add("balances", key, 3),
        Add("balances", key, -2),
        Set("balances", key, 4),
        Delete("balances", key),
        Expect("balances", key, Expected::Absent),
        Expect("balances", key, Expected::Present),
    ];
    for before in [None, Some(5)] {
        for writes in all.iter().flat_map(|a| all.iter().flat_map(move |b| all.map(|c| [*a, *b, c]))) {
            peer.write(&[before.map_or(Delete("balances", key), |number| Set("balances", key, number))]).unwrap();
            let outcome = shown(peer.write(&writes));
            let stored = served.db.snapshot().unwrap().get(&table, key).unwrap();
            let after = stored.map(|number| i64::from_be_bytes(number.try_into().unwrap()));
            assert_eq!((outcome, after), by_the_rules(before, &writes), "{writes:?} after {before:?}");
        }
    }
}

/// A refusal would rest on a state that its reads have not seen. After a claim, it would hide that the payment has committed.
#[test]
fn reader_runs_again_instead_of_being_refused_for_a_newer_state() {
    let (_served, mut peer) = bank(0);
    let claim = Action::Claim(Claim { key: b"payment", fingerprint: None, result: b"" });
    let reads =
        [Action::Get(keys("ids", &["used"])), Action::Scan(whole("ids")), Action::Count(keys("balances", &["hot"]))];
    // The second read of each kind is answered from the cache.
    for read in reads.iter().chain(&reads).chain([&claim]) {
        peer.write(&[Set("balances", b"hot", 5)]).unwrap();
        let [first, second] = [(); 2].map(|()| peer.step(new(), &[], read.clone()).unwrap().0);
        assert_eq!([first, second].map(|tx| shown(peer.commit(tx, &[take(5)]))), ["committed", "conflict"], "{read:?}");
    }
}

/// Validation against the feed could not tell that such a transaction has acted on the expiry.
#[test]
fn transaction_older_than_a_deadline_cannot_expect_expiry() {
    let (served, mut peer) = bank(0);
    let older = peer.begin(&[]);
    let (ids, lease) = (served.db.table("ids"), Duration::from_millis(1));
    served.db.run(|tx| tx.put_expiring(&ids, b"lease", b"", lease)).unwrap();
    wait_until("the expiry", || served.db.run(|tx| tx.get(&ids, b"lease")).unwrap().is_none());
    let alone = [Expect("ids", b"lease", Expected::Absent)];
    assert_eq!(shown(peer.commit(older, &alone)), "conflict");
    assert_eq!(shown(peer.write(&alone)), "committed");
}

/// Fails the reads of the table `ids` while its flag is set.
struct Outage(Arc<AtomicBool>);

impl Interceptor for Outage {
    fn intercept_partitions<T>(
        &self,
        call: PartitionCall<'_>,
        forward: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let is_of_ids = |read: &Read| matches!(&read.query, Query::Row { row, .. } if row.starts_with(b"ids"));
        if self.0.load(Ordering::SeqCst) && matches!(call, PartitionCall::Read(reads) if reads.iter().any(is_of_ids)) {
            return Err(StoreError::Corrupt { what: "row", bytes: Vec::new() });
        }
        forward()
    }
}

#[test]
fn unreadable_row_fails_only_its_own_transaction() {
    let fails = Arc::new(AtomicBool::new(false));
    let served =
        Served::of(logged(Intercepted::<_, Outage>::new(MemoryStore::new(), Outage(fails.clone())), sequencer()));
    let mut peer = served.connect();
    peer.write(&[Set("balances", b"hot", 5), Put("ids", b"used", b"")]).unwrap();
    fails.store(true, Ordering::SeqCst);
    assert_eq!(together(&mut peer, &[&[Insert("ids", b"new", b""), take(5)], &[take(5)]]), ["committed", "store"]);
}

#[test]
fn large_transaction_and_new_table_follow_the_same_rules() {
    let (_served, mut peer) = bank(5);
    let large = vec![0; 256 << 10];
    let mut commit = |writes: &[Write<'_>]| shown(peer.write(writes));
    assert_eq!(commit(&[take(6), Put("ids", b"large", &large)]), "floor at 5");
    assert_eq!(commit(&[take(5), Insert("ids", b"large", &large)]), "committed");
    assert_eq!(commit(&[AddWithin("new counters", b"n", -1, NO_DEBT)]), "floor at 0");
    assert_eq!(commit(&[Expect("new counters", b"n", Expected::Absent), Set("new counters", b"n", 1)]), "committed");
    assert_eq!(commit(&[Expect("new counters", b"n", Expected::Absent), Set("new counters", b"n", 2)]), "absent");
    let FailureKind::ConditionFailed(failed) = peer.write(&[Insert("ids", b"large", b"")]).unwrap_err().kind else {
        panic!("the insert has not failed");
    };
    assert_eq!((failed.exists, failed.found), (true, None), "the value is too long to be shown");
}

/// Each ID is tried by two callers at different servers, while others refill the account without a bound.
#[test]
fn three_servers_on_one_account_keep_its_floor() {
    const CALLERS: usize = 12;
    const PAYMENTS: usize = 40;
    let (store, sequencer) = (Arc::new(MemoryStore::new()), sequencer());
    logged(store.clone(), sequencer.clone());
    let servers = [(); 3].map(|()| Served::of(Db::new(store.clone(), sequencer.clone())));
    let clients = servers.each_ref().map(|it| Tables::open(it.address, ClientOptions::default()).unwrap());
    let holder = Some(StoreName::new("books").unwrap());
    let mut follower = clients[0].follow(FollowOptions { holder, after: None }).unwrap();
    clients[0].run(|tx| tx.add("balances", "hot", 100).and_then(|()| tx.put("ids", "first", ""))).unwrap();
    let call = |caller: usize| {
        let (db, mut paid) = (&clients[caller % clients.len()], Vec::new());
        for payment in 0..PAYMENTS {
            let id = format!("{} {payment}", caller / 2);
            match db.run(|tx| tx.insert("ids", &id, "").and_then(|()| tx.add_within("balances", "hot", -3, 0..))) {
                Ok(()) => paid.push(id),
                Err(error) => {
                    let failed = error.failed_condition().unwrap_or_else(|| panic!("{error}"));
                    assert!(failed.condition == Condition::Insert || (0..3).contains(&failed.counter().unwrap()));
                }
            }
            if payment % 10 == 0 {
                db.add("balances", "hot", 7).unwrap();
            }
        }
        paid
    };
    let paid = thread::scope(|scope| {
        let callers = Vec::from_iter((0..CALLERS).map(|caller| scope.spawn(move || call(caller))));
        Vec::from_iter(callers.into_iter().flat_map(|caller| caller.join().unwrap()))
    });
    assert_eq!(BTreeSet::from_iter(&paid).len(), paid.len(), "an ID was paid twice");
    clients[0].put("ids", "last", "").unwrap();

    let (mut total, mut puts) = (0, BTreeMap::new());
    while !puts.contains_key(&b"last"[..]) {
        for change in follower.poll(seriatim_kit::TIMEOUT).unwrap().into_iter().flat_map(|commit| commit.changes) {
            match change.kind {
                ChangeKind::Add(amount) => total += amount,
                _ => assert_eq!(puts.insert(change.key, ()), None),
            }
            assert!(total >= 0, "the account has passed its floor");
        }
    }
    assert_eq!((puts.len() - 2, clients[1].counter("balances", "hot").unwrap()), (paid.len(), total));
    assert_eq!(total, 100 + 7 * (CALLERS * PAYMENTS / 10) as i64 - 3 * paid.len() as i64);
}
