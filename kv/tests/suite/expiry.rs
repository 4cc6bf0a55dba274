//! Times to live of keys and of tables: what readers see, and the commits that delete expired values.
//!
//! Most tests move the sequencer's clock themselves. They keep the background threads from the store, and let
//! `Db::clean` do the reaper's work.

use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_core::Isolation;
use seriatim_kit::wait_until;
use seriatim_kv::{
    ChangeKind, Coordinator, Db, Error, FollowOptions, Follower, RetryPolicy, RunOptions, Table, Tx, VALUE_BYTES_MAX,
    View, replication, transfer,
};
use seriatim_net::Embedded;

use super::programs::forgetful;
use crate::shared::bank::{Bank, Node};
use crate::shared::rows::copy_rows;
use crate::support::{Sequencer, expiry_index, name, version_count, version_count_where};

const MINUTE: Duration = Duration::from_secs(60);

/// A database whose time passes only when the test says so.
#[derive(Clone)]
struct Clocked {
    sequencer: Arc<Sequencer>,
    node: Node,
    db: Db,
}

impl Clocked {
    fn new() -> Clocked {
        let (sequencer, node) = (Arc::<Sequencer>::default(), Node::default());
        node.stop_appliers();
        let db = Db::sharded([(name("a"), node.clone())], Arc::clone(&sequencer)).independent();
        db.init_logged().unwrap();
        Clocked { sequencer, node, db }
    }

    fn pass(&self, seconds: u64) {
        self.sequencer.pass_ms(1_000 * seconds);
    }

    fn reap(&self) {
        self.db.clean(&name("test")).unwrap();
    }

    fn put(&self, table: &Table, key: &str, time_to_live: Option<Duration>) {
        let put = self.db.run(|tx| match time_to_live {
            Some(time) => tx.put_expiring(table, key.as_bytes(), b"value", time),
            None => tx.put(table, key.as_bytes(), b"value"),
        });
        put.unwrap();
    }

    /// Those of the keys `a` to `d` that exist. Every way of reading must agree on them. The view comes first, so that
    /// no transaction has shown it the time.
    fn keys(&self, table: &Table) -> String {
        let view = self.db.snapshot().unwrap();
        let keys = keys_in(&view, table);
        let expected = ["a", "b", "c", "d"].map(|key| keys.contains(key).then(|| b"value".to_vec()));
        assert_eq!(view.get_many(table, &["a", "b", "c", "d"]).unwrap(), expected);
        let checked = self.db.run(|tx| {
            assert_eq!(tx.get_many(table, &["a", "b", "c", "d"])?, expected);
            assert_eq!(tx.get(table, b"a")?, expected[0]);
            let scanned = tx.scan(table, ..)?.map(|entry| entry.unwrap().value);
            assert!(scanned.eq(expected.iter().flatten().cloned()));
            Ok(())
        });
        checked.unwrap();
        keys
    }

    fn reminders(&self) -> usize {
        self.db.snapshot().unwrap().scan(&expiry_index(), ..).unwrap().count()
    }

    fn follow(&self) -> Follower {
        self.db.follow(FollowOptions { holder: Some(name("consumer")), ..FollowOptions::default() }).unwrap()
    }
}

fn keys_in(view: &View, table: &Table) -> String {
    view.scan(table, ..).unwrap().map(|entry| String::from_utf8(entry.unwrap().key).unwrap()).collect()
}

/// The keys that the reaper has deleted since the last call, in ascending order.
fn reaped(follower: &mut Follower) -> Vec<String> {
    let polls = std::iter::repeat_with(|| follower.poll(Duration::ZERO).unwrap());
    let mut keys = Vec::new();
    for commit in polls.take_while(|commits| !commits.is_empty()).flatten() {
        assert!(commit.changes.iter().all(|change| change.table != expiry_index().name()));
        // The test's own sequencer keeps no labels, and these tests delete nothing else that the follower gets.
        let deletes = commit.changes.into_iter().filter(|change| change.kind == ChangeKind::Delete);
        keys.extend(deletes.map(|change| String::from_utf8(change.key).unwrap()));
    }
    keys.sort();
    keys
}

/// Returns once the transaction that has just begun has this age. It measures its age by this process's clock.
fn wait_for_age(age: Duration) {
    let began = Instant::now();
    wait_until("the transaction is old enough", || began.elapsed() >= age);
}

fn plain() -> Table {
    Table::new("codes")
}

fn passing() -> Table {
    Table::new("sessions").with_time_to_live(MINUTE)
}

#[test]
fn values_expire_while_idle_and_beside_an_open_transaction() {
    for (table, own_time) in [(plain(), Some(MINUTE)), (passing(), None)] {
        let it = Clocked::new();
        Coordinator::begin(&*it.sequencer, Default::default()).unwrap();
        it.put(&table, "a", own_time);
        it.pass(59);
        it.put(&table, "b", own_time);
        assert_eq!(it.keys(&table), "ab");
        it.pass(2);
        assert_eq!(it.keys(&table), "b");
        it.pass(59);
        assert_eq!(it.keys(&table), "");
    }
}

#[test]
fn time_to_live_of_a_table_counts_from_the_put() {
    const SLOW_MS: u64 = 50;
    for (own_time, life_ms) in
        [(None, 60_000), (Some(2 * MINUTE), 60_000), (Some(Duration::from_millis(59_990)), 59_990)]
    {
        let it = Clocked::new();
        let put = it.db.run(|tx| {
            wait_for_age(Duration::from_millis(SLOW_MS));
            it.sequencer.pass_ms(SLOW_MS);
            match own_time {
                Some(time) => tx.put_expiring(&passing(), b"a", b"value", time),
                None => tx.put(&passing(), b"a", b"value"),
            }
        });
        put.unwrap();
        it.sequencer.pass_ms(life_ms - 10);
        it.put(&plain(), "tick", None);
        it.reap();
        assert_eq!(it.keys(&passing()), "a", "{own_time:?}");
        it.pass(60);
        assert_eq!(it.keys(&passing()), "");
        (0..2).for_each(|_| it.reap());
        assert_eq!(version_count_where(&it.node, |row| passing().key_of(row).is_some()), 0);
    }
}

#[test]
fn pointers_that_a_crash_skips_expire_nothing() {
    for (table, own_time) in [(plain(), Some(MINUTE)), (passing(), None)] {
        let it = Clocked::new();
        it.put(&table, "a", own_time);
        it.pass(59);
        it.put(&Table::new("other"), "before", None);
        it.sequencer.crash_skipping_ms(2_000);
        it.put(&Table::new("other"), "after", None);
        it.reap();
        assert_eq!(it.keys(&table), "a");
        it.pass(1);
        assert_eq!(it.keys(&table), "");
    }
}

#[test]
fn reads_of_one_reader_are_repeatable() {
    let it = Clocked::new();
    it.put(&plain(), "a", Some(MINUTE));
    let view = it.db.snapshot().unwrap();
    it.sequencer.add_reader(view.snapshot());
    assert_eq!(keys_in(&view, &plain()), "a");
    let seen = it.db.run(|tx| {
        it.pass(61);
        it.reap();
        tx.get(&plain(), b"a")
    });
    assert_eq!(seen.unwrap(), Some(b"value".to_vec()));
    assert_eq!(keys_in(&view.clone(), &plain()), "a");
    assert_eq!(it.keys(&plain()), "");
}

fn serializable_once() -> RunOptions {
    RunOptions { isolation: Isolation::Serializable, retry: RetryPolicy::once(), ..RunOptions::default() }
}

/// Whether a transaction finds the key `a/1`, in one of the ways of reading.
type Finds = fn(&Tx<'_>, &Table) -> Result<bool, Error>;
const FINDS: [Finds; 4] = [
    |tx, table| Ok(tx.get(table, b"a/1")?.is_some()),
    |tx, table| Ok(tx.get_many(table, &["a/1", "a/2"])?[0].is_some()),
    |tx, table| Ok(tx.scan_reverse(table, "a/".."a0")?.next().is_some()),
    |tx, table| Ok(tx.count(table, "a/".."a0")? > 0),
];

/// Runs a holder that finds its lease alive, and uses the lease after `meanwhile`, which runs past the lease's end.
fn use_lease(it: &Clocked, table: &Table, finds: Finds, meanwhile: impl Fn()) -> Result<(), Error> {
    let outcome = it.db.run_with(serializable_once(), |tx| {
        assert!(finds(tx, table)?);
        it.pass(11);
        meanwhile();
        tx.put(&Table::new("guarded"), b"by the holder", b"")
    });
    outcome.map(drop)
}

fn act_on_expiry(it: &Clocked, table: &Table, finds: Finds) {
    let outcome = it.db.run_with(serializable_once(), |tx| {
        assert!(!finds(tx, table)?);
        assert_eq!(tx.get(&Table::new("guarded"), b"by the holder")?, None);
        tx.put(&Table::new("guarded"), b"by the successor", b"")
    });
    outcome.unwrap();
}

/// A database in which the table `guarded` exists, so that its first writers do not conflict over its kind.
fn with_lease(table: &Table, own_time: Option<Duration>) -> Clocked {
    let it = Clocked::new();
    it.put(&Table::new("guarded"), "first", None);
    it.put(table, "a/1", own_time);
    it
}

#[test]
fn serializable_writers_agree_on_an_expiry() {
    for (table, own_time) in [(plain(), Some(MINUTE / 6)), (plain().with_time_to_live(MINUTE / 6), None)] {
        for (holder_finds, successor_finds) in FINDS.into_iter().flat_map(|first| FINDS.map(|second| (first, second))) {
            for is_reaped in [false, true] {
                let it = with_lease(&table, own_time);
                let used = use_lease(&it, &table, holder_finds, || {
                    if is_reaped {
                        it.reap();
                    }
                    act_on_expiry(&it, &table, successor_finds);
                });
                assert!(used.as_ref().is_err_and(Error::is_conflict), "{table:?}, reaped: {is_reaped}: {used:?}");
            }
        }
    }
}

/// This sequencer has no ranges, so `phantoms.rs` has the case of a scan.
#[test]
fn expiry_of_other_keys_is_no_conflict() {
    for finds in FINDS.into_iter().take(2) {
        let it = with_lease(&plain(), None);
        it.put(&plain(), "b/1", Some(MINUTE / 6));
        let used = use_lease(&it, &plain(), finds, || {
            act_on_expiry(&it, &plain(), |tx, table| Ok(tx.get(table, b"b/1")?.is_some()));
            it.reap();
        });
        used.unwrap();
    }
}

#[test]
fn scan_of_many_expired_values_conflicts_in_a_small_commit() {
    let it = with_lease(&plain(), Some(MINUTE / 6));
    let mut earlier_keys = (0..66_000).map(|number| format!("a/0{number}"));
    // The deadline is fixed, because a time to live would count from the last of these many puts.
    let put = it.db.run(|tx| {
        let end_ms = Some(tx.write_pointer().ms_since_epoch() + 10_000);
        earlier_keys.try_for_each(|key| transfer::put(tx, &plain(), key.as_bytes(), b"", end_ms))
    });
    put.unwrap();
    let used = use_lease(&it, &plain(), FINDS[0], || act_on_expiry(&it, &plain(), FINDS[3]));
    let Err(Error::RetriesExhausted { last, .. }) = used else { panic!("{used:?}") };
    assert!(matches!(*last, Error::RangeConflict { ref prefix, .. } if prefix.is_empty()), "{last:?}");
}

#[test]
fn view_that_reads_late_goes_by_the_time_of_its_begin() {
    let db = Bank::new().open();
    let is_alive = || db.run(|tx| tx.get(&plain(), b"a")).unwrap().is_some();
    let view = loop {
        db.run(|tx| tx.put_expiring(&plain(), b"a", b"value", Duration::from_secs(2))).unwrap();
        let began = Instant::now();
        let view = db.snapshot().unwrap();
        // On a busy machine, the view may have begun too late.
        if is_alive() && began.elapsed() < Duration::from_millis(500) {
            break view;
        }
    };
    wait_until("the value has expired", || !is_alive());
    assert_eq!(keys_in(&view, &plain()), "a");
}

#[test]
fn times_of_a_long_transaction_count_from_its_last_put() {
    let it = Clocked::new();
    let pause = Duration::from_millis(50);
    let began = it.db.run(|tx| {
        tx.put_expiring(&plain(), b"a", b"value", MINUTE)?;
        tx.put_expiring(&plain(), b"c", b"value", Duration::MAX)?;
        tx.put(&plain(), b"d", b"value")?;
        wait_for_age(pause);
        tx.put_expiring(&plain(), b"b", b"value", MINUTE)?;
        Ok(tx.write_pointer())
    });
    let earliest_ms = began.unwrap().ms_since_epoch() + (pause + MINUTE).as_millis() as u64;
    let found = it.db.run(|tx| transfer::get_many(tx, &plain(), &[b"a", b"b", b"c", b"d"])).unwrap();
    let ends: Vec<_> = found.into_iter().map(|timed| timed.unwrap().1.own_end_ms()).collect();
    assert!(ends[1] >= Some(earliest_ms), "{ends:?} against {earliest_ms}");
    assert_eq!(ends, [ends[1], ends[1], None, None]);
    it.pass(120);
    assert_eq!(it.keys(&plain()), "cd");
}

#[test]
fn later_write_replaces_the_time_and_the_earlier_end_counts() {
    let it = Clocked::new();
    let mut follower = it.follow();
    for key in ["a", "b", "c"] {
        it.put(&plain(), key, Some(MINUTE));
    }
    it.put(&plain(), "a", None);
    it.put(&plain(), "b", Some(3 * MINUTE));
    it.put(&plain(), "d", Some(Duration::MAX));
    it.put(&passing(), "a", Some(MINUTE / 2));
    it.put(&passing(), "b", Some(3 * MINUTE));
    it.pass(31);
    assert_eq!([it.keys(&plain()), it.keys(&passing())], ["abcd", "b"]);
    it.pass(30);
    assert_eq!([it.keys(&plain()), it.keys(&passing())], ["abd", ""]);
    it.reap();
    assert_eq!(reaped(&mut follower), ["a", "b", "c"]);
    assert_eq!(it.keys(&plain()), "abd");
    it.pass(120);
    it.reap();
    assert_eq!((it.keys(&plain()), reaped(&mut follower), it.reminders()), ("ad".into(), vec!["b".into()], 0));
}

#[test]
fn no_reader_or_consumer_sees_an_envelope() {
    let it = Clocked::new();
    it.put(&plain(), "a", Some(Duration::ZERO));
    let row = replication::row(&plain(), b"a").unwrap();
    let envelope = copy_rows(&it.db).into_iter().find(|(copied, _)| *copied == row).unwrap().1.value.unwrap();
    assert!(envelope.len() > b"value".len() && envelope.ends_with(b"value"), "a backup keeps the deadline");

    // An application's value may look like the envelope of an expired value.
    let mut follower = it.follow();
    let values = [envelope.clone(), envelope, Vec::new(), vec![7; VALUE_BYTES_MAX]];
    let written = it.db.run(|tx| {
        tx.put(&plain(), b"a", &values[0])?;
        for (key, value) in ["b", "c", "d"].iter().zip(&values[1..]) {
            tx.put_expiring(&plain(), key.as_bytes(), value, MINUTE)?;
        }
        assert!(tx.get(&plain(), b"b")?.as_ref() == Some(&values[1]));
        assert!(tx.scan(&plain(), ..)?.map(|entry| entry.unwrap().value).eq(values.iter().cloned()));
        Ok(())
    });
    written.unwrap();
    let changes = follower.poll(Duration::ZERO).unwrap().remove(0).changes;
    assert!(changes.into_iter().map(|change| change.kind).eq(values.iter().cloned().map(ChangeKind::Put)));
    it.db.catch_up().unwrap();
    let view = it.db.snapshot().unwrap();
    assert!(view.scan(&plain(), ..).unwrap().map(|entry| entry.unwrap().value).eq(values));
}

#[test]
fn counter_cannot_expire() {
    let put = Db::in_memory().unwrap().run(|tx| tx.put_expiring(&Table::new("n").with_adds(), b"k", &[0; 8], MINUTE));
    assert!(matches!(put, Err(Error::AddsWithTimeToLive { .. })));
}

#[test]
fn idle_process_deletes_expired_values_and_frees_the_space() {
    let bank = Bank::on(Embedded::in_memory(&forgetful(300)).unwrap());
    let db = bank.open();
    let time = Duration::from_millis(200);
    let brief = Table::new("brief").with_time_to_live(time);
    let options = FollowOptions { holder: Some(name("consumer")), ..FollowOptions::default() };
    let mut follower = db.follow(options).unwrap();
    db.run(|tx| tx.put_expiring(&plain(), b"a", b"1", time).and_then(|()| tx.put(&brief, b"b", b"2"))).unwrap();
    let mut commits = Vec::new();
    wait_until("the consumer has got the deletes", || {
        commits.extend(follower.poll(Duration::from_millis(100)).unwrap());
        commits.len() == 2
    });
    assert_eq!(commits[1].label.as_deref(), Some("seriatim.expiry"));
    let changes = Vec::from_iter(commits[1].changes.iter().map(|change| (&change.key[..], &change.kind)));
    assert_eq!(changes, [(&b"b"[..], &ChangeKind::Delete), (b"a", &ChangeKind::Delete)]);
    wait_until("the stores are empty", || [&bank.a, &bank.b].map(|it| version_count_where(it, |_| true)) == [0, 0]);
}

#[test]
fn value_that_is_renewed_during_its_deletion_stays() {
    let it = Clocked::new();
    it.put(&plain(), "a", Some(MINUTE));
    it.put(&plain(), "b", Some(MINUTE));
    let mut follower = it.follow();
    it.pass(61);
    let application = it.clone();
    it.sequencer.script().before_commit = Some(Box::new(move || application.put(&plain(), "a", None)));
    it.reap();
    assert_eq!((it.keys(&plain()), reaped(&mut follower), it.reminders()), ("a".into(), vec!["b".into()], 0));
}

#[test]
fn slow_writer_does_not_lose_its_reminder_to_the_reaper() {
    let it = Clocked::new();
    it.put(&plain(), "a", Some(MINUTE));
    let mut follower = it.follow();
    let mut attempts = 0;
    let renewed = it.db.run(|tx| {
        tx.put_expiring(&plain(), b"a", b"value", MINUTE)?;
        attempts += 1;
        if attempts == 1 {
            it.sequencer.pass_ms(59_999);
            it.reap();
        }
        Ok(())
    });
    renewed.unwrap();
    it.pass(61);
    it.reap();
    assert_eq!((reaped(&mut follower), it.reminders()), (vec!["a".into()], 0));
}

#[test]
fn two_reapers_delete_each_value_once() {
    let it = Clocked::new();
    it.put(&passing(), "a", None);
    it.put(&plain(), "b", Some(MINUTE));
    let mut follower = it.follow();
    it.pass(61);
    let other = Db::sharded([(name("a"), it.node.clone())], Arc::clone(&it.sequencer));
    it.sequencer.script().before_commit = Some(Box::new(move || _ = other.clean(&name("test")).unwrap()));
    it.reap();
    assert_eq!(reaped(&mut follower), ["a", "b"]);
}

#[test]
fn key_that_is_renewed_often_keeps_few_reminders() {
    let it = Clocked::new();
    let mut follower = it.follow();
    for second in 0..300 {
        it.put(&plain(), "a", Some(MINUTE));
        it.pass(1);
        if second % 5 == 0 {
            it.reap();
            assert!(it.reminders() <= 9, "{} after {second} s", it.reminders());
        }
    }
    assert!(reaped(&mut follower).is_empty());
    it.pass(61);
    it.reap();
    assert_eq!((reaped(&mut follower), it.reminders()), (vec!["a".into()], 0));
}

#[test]
fn large_commit_expires_in_bounded_batches() {
    let it = Clocked::new();
    let keys = Vec::from_iter((0..2_500).map(|number| format!("{number:02000}")));
    it.db.run(|tx| keys.iter().try_for_each(|key| tx.put_expiring(&plain(), key.as_bytes(), b"", MINUTE))).unwrap();
    assert_eq!(it.reminders(), 1, "the commit leaves its reminders to a search");
    it.pass(1);
    it.reap();
    assert_eq!(it.reminders(), keys.len());
    let mut follower = it.follow();
    it.pass(61);
    it.reap();
    let polls = std::iter::repeat_with(|| follower.poll(Duration::ZERO).unwrap());
    let sizes = polls.take_while(|commits| !commits.is_empty()).flatten().map(|commit| commit.changes.len());
    assert_eq!(Vec::from_iter(sizes), [1_000, 1_000, 500]);
}

#[test]
fn values_from_before_a_time_to_live_are_deleted_too() {
    let it = Clocked::new();
    it.put(&Table::new("sessions"), "a", None);
    it.db.alter_table(&passing()).unwrap();
    let mut follower = it.follow();
    it.pass(61);
    it.reap();
    assert_eq!(reaped(&mut follower), ["a"]);

    it.put(&passing(), "b", None);
    let longer = Table::new("sessions").with_time_to_live(3 * MINUTE);
    it.db.alter_table(&longer).unwrap();
    it.pass(61);
    it.reap();
    assert_eq!((it.keys(&longer), reaped(&mut follower)), ("b".into(), vec![]));
    it.pass(121);
    it.reap();
    assert_eq!((reaped(&mut follower), it.reminders()), (vec!["b".into()], 0));
}

#[test]
fn own_time_stays_when_the_table_loses_its_time() {
    let it = Clocked::new();
    let put = it.db.run(|tx| {
        let began = std::time::Instant::now();
        wait_until("the put has a delay", || began.elapsed() >= Duration::from_millis(2));
        tx.put_expiring(&passing(), b"a", b"value", 2 * MINUTE)
    });
    put.unwrap();
    let lasting = Table::new("sessions");
    it.db.alter_table(&lasting).unwrap();
    it.pass(61);
    assert_eq!(it.keys(&lasting), "a");
    it.pass(120);
    assert_eq!(it.keys(&lasting), "");
}

#[test]
fn consumer_learns_of_a_value_that_collection_took_first() {
    for is_restarted in [false, true] {
        let it = Clocked::new();
        let first_snapshot = Coordinator::snapshot(&*it.sequencer).unwrap();
        it.put(&passing(), "a", None);
        let mut follower = it.follow();
        it.pass(61);
        it.put(&plain(), "b", None);
        it.db.catch_up().and_then(|()| it.db.collect_due()).unwrap();
        assert_eq!(version_count(&it.node), 1);
        if is_restarted {
            // This takes the visibility bound back, as a restart of the sequencer does.
            it.sequencer.add_reader(&first_snapshot);
        }
        it.reap();
        assert_eq!(reaped(&mut follower), ["a"]);
    }
}

#[test]
fn key_that_an_application_has_deleted_is_not_deleted_again() {
    let it = Clocked::new();
    for (table, own_time) in [(plain(), Some(MINUTE)), (passing(), None)] {
        it.put(&table, "a", own_time);
        it.db.run(|tx| tx.delete(&table, b"a")).unwrap();
    }
    it.reap();
    assert_eq!(version_count(&it.node), 0);
    let mut follower = it.follow();
    it.pass(61);
    it.reap();
    assert_eq!((reaped(&mut follower), it.reminders()), (vec![], 0));
}

#[test]
fn reminders_of_an_emptied_table_spare_its_new_keys() {
    let it = Clocked::new();
    it.put(&plain(), "a", Some(MINUTE));
    it.db.empty_table("codes").unwrap();
    let mut follower = it.follow();
    it.put(&plain(), "a", None);
    it.put(&plain(), "b", Some(MINUTE));
    it.pass(61);
    it.reap();
    assert_eq!((it.keys(&plain()), reaped(&mut follower), it.reminders()), ("a".into(), vec!["b".into()], 0));
}
