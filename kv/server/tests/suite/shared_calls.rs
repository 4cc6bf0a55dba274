//! The parts of a query, and many counters, share their calls to a store.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use seriatim_kit::wait_until;
use seriatim_kv::store::partitions::{Query, Read};
use seriatim_kv::testing::{Intercepted, Interceptor, PartitionCall};
use seriatim_kv::{Db, Error, MemoryStore, StoreError, Table};
use seriatim_wire::tables::Action::{Count, Get, Scan};
use seriatim_wire::tables::Write::{Add, Delete, Put, Set};
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{Begin, FailureKind, Keys, Part, PartResult, Range, Selection, Target};

use crate::support::{Served, ascending, keys, new, once, sequencer, whole};

/// Counts a store's calls that read tables whose names start with `t`. Scans wait while `scan_gate` is locked.
#[derive(Default)]
pub struct Meter {
    reads: AtomicUsize,
    scans: AtomicUsize,
    scan_gate: RwLock<()>,
}

impl Meter {
    /// Returns the result of `work`, and the numbers of reads and of scans that the store has got meanwhile.
    pub fn during<T>(&self, work: impl FnOnce() -> T) -> (T, [usize; 2]) {
        let take = || [&self.reads, &self.scans].map(|calls| calls.swap(0, Ordering::SeqCst));
        take();
        (work(), take())
    }
}

struct Metered(Arc<Meter>);

impl Interceptor for Metered {
    fn intercept_partitions<T>(
        &self,
        call: PartitionCall<'_>,
        forward: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let is_counted = |read: &Read| match &read.query {
            Query::Row { row, .. } | Query::Range { start: row, .. } | Query::ReverseRange { start: row, .. } => {
                row.starts_with(b"t")
            }
            Query::Header => false,
        };
        match call {
            PartitionCall::Read(reads) if reads.iter().any(is_counted) => {
                self.0.reads.fetch_add(1, Ordering::SeqCst);
            }
            PartitionCall::Scan(scan) if scan.start.starts_with(b"t") => {
                self.0.scans.fetch_add(1, Ordering::SeqCst);
                drop(self.0.scan_gate.read());
            }
            _ => {}
        }
        forward()
    }
}

pub fn metered() -> (Arc<Meter>, Db) {
    let meter = Arc::<Meter>::default();
    let db = Db::new(Intercepted::<_, Metered>::new(MemoryStore::new(), Metered(Arc::clone(&meter))), sequencer());
    db.init_logged_with(4).unwrap();
    (meter, db)
}

/// Gives 10 groups of 6 keys, from `00` to `95`, to each of the tables `t1`, `t2`, `timed` and `tally`. Each value is
/// its key, and each counter is its key's number.
fn fill(db: &Db) {
    let timed = Table::new("timed").with_time_to_live(Duration::from_secs(3_600));
    let (tables, tally) = ([Table::new("t1"), Table::new("t2"), timed], Table::new("tally").with_adds());
    db.run(|tx| {
        for number in (0..100).filter(|number| number % 10 < 6) {
            let key = format!("{number:02}").into_bytes();
            for table in &tables {
                tx.put(table, &key, &key)?;
            }
            if number % 2 == 0 { tx.add(&tally, &key, number) } else { tx.put(&tally, &key, &number.to_be_bytes()) }?;
        }
        Ok::<_, Error>(())
    })
    .unwrap();
    db.catch_up().unwrap();
}

const GROUPS: [&str; 10] = ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"];
const FIRST_KEYS: [&str; 10] = ["00", "10", "20", "30", "40", "50", "60", "70", "80", "90"];

fn group<'a>(table: &'a str, prefix: &'a str, limit: u64) -> Selection<'a> {
    ascending(Range { prefix: prefix.as_bytes(), limit, ..whole(table) })
}

fn gets<'a>(tables: &[&'a str]) -> Vec<Part<'a>> {
    tables.iter().flat_map(|table| FIRST_KEYS.map(|key| Part::Values(keys(table, &[key, "absent"])))).collect()
}

fn results_of_gets(tables: usize) -> Vec<PartResult> {
    (0..tables).flat_map(|_| FIRST_KEYS.map(|key| PartResult::Values(vec![Some(key.into()), None]))).collect()
}

#[test]
fn gets_of_several_tables_share_calls_without_a_cache() {
    let (meter, db) = metered();
    db.set_cache_bytes(0);
    fill(&db);
    let served = Served::of(db);
    let mut peer = served.connect();
    // The first query does not know yet how long the values are, and so takes a thread and smaller calls.
    for calls_max in [4, 1] {
        let (results, [reads, _]) = meter.during(|| peer.query(once(), &gets(&["t1", "t2", "timed"])).unwrap().1);
        assert_eq!(results, results_of_gets(3));
        assert!(reads <= calls_max, "{reads} calls");
    }
}

#[test]
fn query_of_gets_and_cached_ranges_needs_no_thread() {
    let (meter, db) = metered();
    fill(&db);
    let served = Served::of(db);
    let (mut peer, mut stuck) = (served.connect(), served.connect());
    peer.read(Scan(whole("t1")));
    for table in ["t1", "t2"] {
        peer.read(Get(keys(table, &["01"])));
    }
    let hanging = meter.scan_gate.write();
    for _ in 0..100 {
        stuck.send_step(new(), &[], Scan(whole("timed")));
    }
    wait_until("all threads for scans wait", || meter.scans.load(Ordering::SeqCst) > 64);

    let mut parts = gets(&["t1", "t2"]);
    parts.extend([Part::Size(group("t1", "3", 0)), Part::Keys(group("t1", "45", 0))]);
    let mut expected = results_of_gets(2);
    expected.extend([PartResult::Count(6, String::new()), PartResult::Keys(vec![b"45".to_vec()], String::new())]);
    for calls in [1, 0] {
        let (results, [reads, _]) = meter.during(|| peer.query(once(), &parts).unwrap().1);
        assert_eq!((&results, reads), (&expected, calls));
    }
    drop(hanging);
}

#[test]
fn cached_counters_need_no_thread_and_still_conflict() {
    let (meter, db) = metered();
    fill(&db);
    let served = Served::of(db);
    let (mut peer, mut writer, mut stuck) = (served.connect(), served.connect(), served.connect());
    let tally = || keys("tally", &["10", "11", "12", "absent"]);
    assert_eq!(peer.read(Count(tally())), Found::Counters(vec![10, 11, 12, 0]));
    writer.write(&[Add("tally", b"10", 5), Set("tally", b"11", 1), Delete("tally", b"12")]).unwrap();
    let hanging = meter.scan_gate.write();
    for _ in 0..100 {
        stuck.send_step(new(), &[], Scan(whole("timed")));
    }
    wait_until("all threads for scans wait", || meter.scans.load(Ordering::SeqCst) >= 64);

    let (tx, [reads, _]) = meter.during(|| {
        assert_eq!(peer.read(Count(tally())), Found::Counters(vec![15, 1, 0, 0]));
        let values = [Some(15_i64), Some(1), None, None].map(|number| Some(number?.to_be_bytes().to_vec()));
        assert_eq!(peer.read(Get(tally())), Found::Values(values.to_vec()));
        let own = [Add("tally", b"10", 1), Set("tally", b"11", 2), Add("tally", b"absent", 3)];
        let (tx, found) = peer.step(new(), &own, Count(tally())).unwrap();
        assert_eq!(found, Found::Counters(vec![16, 2, 0, 3]));
        writer.write(&[Add("tally", b"10", 100)]).unwrap();
        let (_, results) = peer.query(Target::Open(tx), &[Part::Counters(tally())]).unwrap();
        assert_eq!(results, [PartResult::Counters(vec![16, 2, 0, 3])]);
        tx
    });
    assert_eq!(reads, 0);
    drop(hanging);
    let lost = peer.commit(tx, &[]).unwrap_err();
    assert!(matches!(lost.kind, FailureKind::Conflict(_)), "{lost:?}");
}

#[test]
fn parts_of_every_kind_share_calls_and_keep_their_results() {
    let (meter, db) = metered();
    db.set_cache_bytes(0);
    fill(&db);
    let served = Served::of(db);
    let mut peer = served.connect();
    let mut parts = Vec::new();
    for (prefix, key) in GROUPS.into_iter().zip(FIRST_KEYS) {
        for table in ["t1", "timed", "tally"] {
            parts.push(Part::Entries(group(table, prefix, 2)));
            parts.push(Part::Entries(Selection { is_reverse: true, ..group(table, prefix, 3) }));
            parts.push(Part::Size(group(table, prefix, 0)));
            parts.push(Part::Delete(group(table, prefix, 1)));
            parts.push(Part::Keys(group(table, prefix, 5)));
            parts.push(Part::Values(keys(table, &[key, "15", "25"])));
        }
        parts.push(Part::Counters(keys("tally", &[key, "12", "15", "absent"])));
    }
    let own = [
        Put("t1", b"15", b"own"),
        Delete("t1", b"21"),
        Delete("t1", b"22"),
        Add("tally", b"12", 1),
        Add("tally", b"17", 1),
        Set("tally", b"15", 7),
        Delete("tally", b"25"),
    ];
    let [alone, together] = [(); 2].map(|()| Target::Open(peer.begin(&own)));
    let mut expected = Vec::new();
    for part in parts.chunks(1) {
        expected.extend(peer.query(alone, part).unwrap().1);
    }
    assert_eq!(expected[18], PartResult::Counters(vec![0, 13, 7, 0]));
    let (results, [reads, _]) = meter.during(|| peer.query(together, &parts).unwrap().1);
    assert_eq!(results, expected);
    // Scans are not counted: a store in memory has no round trips to save, and takes each scan alone.
    assert!(reads <= 50, "{reads} reads");
}

#[test]
fn parts_beyond_a_full_reply_do_not_count_as_read() {
    let served = Served::start();
    let (mut reader, mut writer) = (served.connect(), served.connect());
    writer.write(&[Put("t1", b"a", b"1"), Put("t2", b"a", b"1")]).unwrap();
    served.db.run(|tx| tx.put(&Table::new("large"), b"a", &vec![0; 2 << 20])).unwrap();
    let serializable = Target::New(Begin { is_serializable: true, ..Begin::default() });
    let parts =
        [Part::Values(keys("large", &["a"])), Part::Values(keys("t1", &["a"])), Part::Size(ascending(whole("t2")))];
    // The last part keeps the query from being tried from memory.
    let (tx, results) =
        reader.query(serializable, &[&parts[..], &[Part::Counters(keys("c", &["a"]))]].concat()).unwrap();
    assert_eq!(results.len(), 1);
    let (other, _) =
        writer.step(serializable, &[Put("t1", b"a", b"2"), Put("t2", b"a", b"2")], Get(keys("u", &["a"]))).unwrap();
    writer.commit(other, &[]).unwrap();
    reader.commit(tx, &[Put("u", b"b", b"1")]).unwrap();
}

#[test]
fn counters_share_calls_in_every_kind_of_read() {
    // With 60 adds, a counter needs more than the first page of its adds.
    for adds in [1, 60] {
        let (meter, db) = metered();
        let table = Table::new("tally").with_adds();
        let names = Vec::from_iter((0..100_u8).map(|number| [number]));
        for _ in 0..adds {
            db.run(|tx| names.iter().try_for_each(|name| tx.add(&table, name, name[0].into()))).unwrap();
        }
        db.catch_up().unwrap();
        let sums = Vec::from_iter((0..100).map(|number: i64| number * adds));
        let stored = Vec::from_iter(sums.iter().map(|sum| Some(sum.to_be_bytes().to_vec())));
        let check = |read: &mut dyn FnMut() -> Vec<Option<Vec<u8>>>| {
            db.set_cache_bytes(1 << 20);
            let (values, [reads, scans]) = meter.during(read);
            assert_eq!(values, stored);
            assert!(reads <= 20 && scans <= 40, "{adds} adds: {reads} reads, {scans} scans");
        };
        let view = db.snapshot().unwrap();
        let values_of = |scan: seriatim_kv::Scan<'_>| Vec::from_iter(scan.map(|entry| Some(entry.unwrap().value)));
        check(&mut || view.get_many(&table, &names).unwrap());
        check(&mut || values_of(view.scan(&table, ..).unwrap()));
        check(&mut || values_of(view.scan_reverse(&table, ..).unwrap()).into_iter().rev().collect());

        let served = Served::of(db.clone());
        let mut peer = served.connect();
        // Only the shorter read does without a transaction.
        for count in [7, 100] {
            let keys = Keys { table: "tally", keys: names[..count].iter().map(|name| &name[..]).collect() };
            db.set_cache_bytes(1 << 20);
            let (found, [reads, _]) = meter.during(|| peer.read(Count(keys)));
            assert_eq!(found, Found::Counters(sums[..count].to_vec()));
            assert!(reads <= 6, "{reads} reads");
        }
    }
}
