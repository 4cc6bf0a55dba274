//! What reads cost: transactions at the sequencer, and calls to the stores.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use seriatim_client::{Client, ClientOptions};
use seriatim_kit::wait_until;
use seriatim_kv::store::partitions::{Query, Read};
use seriatim_kv::testing::{Intercepted, Interceptor, PartitionCall};
use seriatim_kv::{Db, MemoryStore, StoreError, StoreName, Table};
use seriatim_net::Server;
use seriatim_wire::tables::Action::{Abort, Commit, Count, Get, Scan};
use seriatim_wire::tables::Write::{Add, Delete, Put};
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{Begin, FailureKind, Part, PartResult, Range, Selection, Target};

use crate::support::{Running, Served, ascending, bare, keys, logged, new, once, options, sequencer, values, whole};

/// Counts a store's calls that read the table `t`, and makes them wait while `gate` is locked.
#[derive(Default)]
struct Meter {
    row_calls: AtomicUsize,
    range_calls: AtomicUsize,
    gate: RwLock<()>,
}

struct Metered(Arc<Meter>);

impl Interceptor for Metered {
    fn intercept_partitions<T>(
        &self,
        call: PartitionCall<'_>,
        forward: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let calls = match call {
            PartitionCall::Read([Read { query: Query::Row { row, .. }, .. }, ..]) if row[0] == b't' => {
                &self.0.row_calls
            }
            PartitionCall::Scan(scan) if scan.start.starts_with(b"t") => &self.0.range_calls,
            _ => return forward(),
        };
        calls.fetch_add(1, Ordering::SeqCst);
        drop(self.0.gate.read());
        forward()
    }
}

fn metered() -> (Arc<Meter>, Intercepted<MemoryStore, Metered>) {
    let meter = Arc::<Meter>::default();
    (Arc::clone(&meter), Intercepted::new(MemoryStore::new(), Metered(meter)))
}

fn page(entries: &[(&str, &str)], has_more: bool) -> Found {
    Found::Page(entries.iter().map(|(key, value)| (Vec::from(*key), Vec::from(*value))).collect(), has_more)
}

#[test]
fn single_reads_begin_nothing_and_miss_no_commit() {
    let server = Server::start(options()).unwrap();
    let address = server.address();
    let _running = Running::new(server.stop_handle(), move || server.run().unwrap());
    let (remote_store, local_store, local) = (Arc::new(MemoryStore::new()), Arc::new(MemoryStore::new()), sequencer());
    let remote = || logged(Arc::clone(&remote_store), Client::connect(address, ClientOptions::default()).unwrap());
    let embedded = || logged(Arc::clone(&local_store), local.clone());
    for databases in [[remote(), remote()], [embedded(), embedded()]] {
        let [writing, reading] = databases.map(Served::of);
        let (mut writer, mut reader) = (writing.connect(), reading.connect());
        for round in 1..20 {
            let value = round.to_string();
            writer.write(&[Put("t", b"a", value.as_bytes()), Add("c", b"a", 1)]).unwrap();
            assert_eq!(reader.read(Get(keys("t", &["a"]))), values(&[Some(&value)]));
            assert_eq!(reader.read(Count(keys("c", &["a"]))), Found::Counters(vec![round]));
        }
        // The first read of a table takes a transaction, because the length of its values is still unknown.
        assert_eq!(reading.counts.begun.get(), 1);
    }
}

#[test]
fn values_expire_for_a_client_that_only_reads() {
    let served = Served::start();
    let table = Table::new("t").with_time_to_live(Duration::from_millis(200));
    served.db.run(|tx| tx.put(&table, b"a", b"1")).unwrap();
    let mut peer = served.connect();
    wait_until("the value has expired", || peer.read(Get(keys("t", &["a"]))) == values(&[None]));
}

#[test]
fn reader_of_an_expired_lease_conflicts_with_its_holder() {
    let serializable = Target::New(Begin { is_serializable: true, ..Begin::default() });
    for read in [Get(keys("leases", &["a"])), Scan(whole("leases"))] {
        let served = Served::start();
        let (mut holder, mut successor) = (served.connect(), served.connect());
        holder.write(&[Put("guarded", b"k", b"")]).unwrap();
        let leases = Table::new("leases");
        let holding = loop {
            served.db.run(|tx| tx.put_expiring(&leases, b"a", b"1", Duration::from_millis(100))).unwrap();
            let (tx, found) = holder.step(serializable, &[], Get(keys("leases", &["a"]))).unwrap();
            // On a busy machine, the holder may have begun too late.
            if found == values(&[Some("1")]) {
                break tx;
            }
        };
        // These reads also bring the row and the range into the cache.
        wait_until("the lease has expired", || {
            successor.read(Scan(whole("leases"))) == Found::Page(Vec::new(), false)
                && successor.read(Get(keys("leases", &["a"]))) == values(&[None])
        });
        let (succeeding, _) = successor.step(serializable, &[], read).unwrap();
        // The commit is refused if the server has deleted the lease meanwhile, and then so is the holder's.
        drop(successor.commit(succeeding, &[Delete("guarded", b"k")]));
        let refusal = holder.commit(holding, &[Put("leases", b"a", b"renewed")]).unwrap_err();
        assert!(matches!(refusal.kind, FailureKind::Conflict(_)), "{refusal}");
    }
}

#[test]
fn waiting_misses_share_calls_and_keep_their_snapshots() {
    let (meter, store) = metered();
    let served = Served::of(logged(store, sequencer()));
    let (mut peer, mut early) = (served.connect(), served.connect());
    let names = Vec::from_iter((0..200).map(|number| number.to_string()));
    let puts = |value| Vec::from_iter(names.iter().map(|name| Put("t", name.as_bytes(), value)));
    // The second commit finds the table's kind, and notes the length of its values.
    (0..2).for_each(|_| drop(peer.write(&puts(b"old")).unwrap()));
    let before = Target::Open(early.begin(&[]));
    peer.write(&puts(b"new")).unwrap();
    served.db.catch_up().unwrap();

    let hanging = meter.gate.write();
    names.iter().for_each(|name| peer.send_step(once(), &[], Get(keys("t", &[name]))));
    early.send_step(before, &[], Get(keys("t", &["7", "8"])));
    wait_until("all reads wait", || served.counts.pending.get() == 201);
    drop(hanging);
    names.iter().for_each(|_| assert_eq!(peer.answer(Get(keys("t", &[""]))).unwrap().1, values(&[Some("new")])));
    assert_eq!(early.answer(Get(keys("t", &["", ""]))).unwrap().1, values(&[Some("old"); 2]));
    let calls = meter.row_calls.load(Ordering::SeqCst);
    assert!(calls <= 10, "{calls}");
}

#[test]
fn store_that_hangs_delays_only_its_own_rows() {
    let [(hung, first), (_, second)] = [metered(), metered()];
    let stores = [("first", first), ("second", second)].map(|(name, store)| (StoreName::new(name).unwrap(), store));
    let db = Db::sharded(stores, sequencer());
    db.init_logged().unwrap();
    db.set_cache_bytes(0);
    let served = Served::of(db);
    let (mut stuck, mut other) = (served.connect(), served.connect());
    (0..2).for_each(|_| drop(other.write(&[Put("t", b"a", b"1")]).unwrap()));
    let (own_keys, other_keys): (Vec<_>, Vec<_>) = (0..40).map(|number| number.to_string()).partition(|key| {
        let before = hung.row_calls.load(Ordering::SeqCst);
        other.read(Get(keys("t", &[key])));
        hung.row_calls.load(Ordering::SeqCst) > before
    });

    let hanging = hung.gate.write();
    for _ in 0..100 {
        stuck.send_step(new(), &[], Get(keys("t", &[&own_keys[0]])));
        stuck.send_step(new(), &[], Scan(whole("t")));
    }
    wait_until("all threads for scans wait", || served.counts.threads.get() > 64);
    assert_eq!(other.read(Get(keys("t", &[&other_keys[0]]))), values(&[None]));
    other.write(&[Put("t", b"a", b"2"), Put("a new table", b"a", &[0; 200_000])]).unwrap();
    drop(hanging);
}

#[test]
fn scanned_range_is_cached_and_follows_later_commits() {
    let (meter, store) = metered();
    let served = Served::of(logged(store, sequencer()));
    let (mut peer, mut early) = (served.connect(), served.connect());
    peer.write(&[Put("t", b"a", b"1"), Put("t", b"c", b"1")]).unwrap();
    let before = Target::Open(early.begin(&[]));
    let first = page(&[("a", "1"), ("c", "1")], false);
    assert_eq!(peer.read(Scan(whole("t"))), first);
    let calls = || [&meter.row_calls, &meter.range_calls].map(|calls| calls.load(Ordering::SeqCst));
    let calls_before = calls();

    peer.write(&[Delete("t", b"a"), Put("t", b"b\0", b"2"), Put("t", b"c", b"2"), Put("u", b"a", b"2")]).unwrap();
    assert_eq!(peer.read(Scan(whole("t"))), page(&[("b\0", "2"), ("c", "2")], false));
    assert_eq!(peer.read(Scan(Range { limit: 1, ..whole("t") })), page(&[("b\0", "2")], true));
    assert_eq!(peer.read(Get(keys("t", &["a", "c", "d"]))), values(&[None, Some("2"), None]));
    assert_eq!(early.step(before, &[], Scan(whole("t"))).unwrap().1, first);
    let with_own_write = early.step(before, &[Put("t", b"b", b"3")], Scan(whole("t"))).unwrap().1;
    assert_eq!(with_own_write, page(&[("a", "1"), ("b", "3"), ("c", "1")], false));
    assert_eq!(calls(), calls_before);
}

#[test]
fn query_pages_in_reverse_with_and_without_the_cache() {
    let (meter, store) = metered();
    let served = Served::of(logged(store, sequencer()));
    let mut peer = served.connect();
    peer.write(&[Put("t", b"a", b"1"), Put("t", b"b", b"2"), Put("t", b"c", b"3")]).unwrap();
    let last_two = Selection { is_reverse: true, ..ascending(Range { limit: 2, ..whole("t") }) };
    let entry = |key: &str, value: &str| (key.as_bytes().to_vec(), value.as_bytes().to_vec());
    let first_page = peer.query(once(), &[Part::Entries(last_two)]).unwrap().1;
    let [PartResult::Entries(entries, cursor)] = &first_page[..] else { panic!("{first_page:?}") };
    assert_eq!(entries[..], [entry("c", "3"), entry("b", "2")]);

    let calls = meter.range_calls.load(Ordering::SeqCst);
    assert_eq!(peer.query(once(), &[Part::Entries(last_two)]).unwrap().1, first_page);
    peer.write(&[Delete("t", b"b"), Put("t", b"aa", b"4")]).unwrap();
    let parts = [Part::Entries(Selection { cursor, ..last_two }), Part::Keys(ascending(whole("t")))];
    let expected = [
        PartResult::Entries(vec![entry("aa", "4"), entry("a", "1")], String::new()),
        PartResult::Keys(vec![b"a".to_vec(), b"aa".to_vec(), b"c".to_vec()], String::new()),
    ];
    assert_eq!(peer.query(once(), &parts).unwrap().1, expected);
    assert_eq!(meter.range_calls.load(Ordering::SeqCst), calls);

    let tx = peer.begin(&[Put("t", b"d", b"5")]);
    let with_own_write = peer.query(Target::Open(tx), &[Part::Entries(last_two)]).unwrap().1;
    let expected = [entry("d", "5"), entry("c", "3")];
    assert!(matches!(&with_own_write[..], [PartResult::Entries(entries, _)] if entries[..] == expected));
}

#[test]
fn abort_is_answered_while_the_next_request_hangs() {
    let (meter, store) = metered();
    let served = Served::of(logged(store, sequencer()));
    let mut peer = served.connect();
    peer.write(&[Put("t", b"a", b"1")]).unwrap();
    let tx = peer.begin(&[]);
    let hanging = meter.gate.write();
    peer.send_together(&[bare(Target::Open(tx), Abort), bare(new(), Scan(whole("t")))]);
    assert_eq!(peer.answer(Abort).unwrap(), (tx, Found::Nothing));
    drop(hanging);
    assert_eq!(peer.answer(Scan(whole("t"))).unwrap().1, page(&[("a", "1")], false));
}

#[test]
fn serializable_reads_from_memory_still_conflict() {
    let served = Served::start();
    let (mut reader, mut writer) = (served.connect(), served.connect());
    writer.write(&[Put("t", b"a", b"1")]).unwrap();
    let serializable = Target::New(Begin { is_serializable: true, ..Begin::default() });
    for (read, written) in [(Get(keys("t", &["a"])), b"a"), (Scan(whole("t")), b"b")] {
        reader.read(read.clone());
        let tx = reader.step(serializable, &[], read).unwrap().0;
        let other = writer.step(serializable, &[Put("t", written, b"2")], seriatim_wire::tables::Action::Write);
        writer.commit(other.unwrap().0, &[]).unwrap();
        let refused = reader.step(Target::Open(tx), &[Put("t", b"z", b"1")], Commit).unwrap_err();
        assert!(matches!(refused.kind, FailureKind::Conflict(_)), "{refused:?}");
    }
}

#[test]
fn count_of_large_values_takes_several_requests() {
    let served = Served::start();
    let value = vec![0; 1 << 20];
    served.db.run(|tx| (0..40).try_for_each(|key| tx.put(&Table::new("t"), &[key], &value))).unwrap();
    let mut peer = served.connect();
    let (tx, first) = peer.query(new(), &[Part::Size(ascending(whole("t")))]).unwrap();
    let [PartResult::Count(32, cursor)] = &first[..] else { panic!("{first:?}") };
    let (_, rest) = peer.query(Target::Open(tx), &[Part::Size(Selection { cursor, ..ascending(whole("t")) })]).unwrap();
    assert_eq!(rest, [PartResult::Count(8, String::new())]);
}
