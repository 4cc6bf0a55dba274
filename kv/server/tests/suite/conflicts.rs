//! What a remote transaction has read, whether its reads are answered from memory or by a thread.

use std::ops::Range;
use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_kit::wait_until;
use seriatim_kv::{MemoryStore, Table};
use seriatim_net::Embedded;
use seriatim_wire::tables::Action::{Get, Scan};
use seriatim_wire::tables::Write::{Delete, Put};
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{self, Begin, FailureKind, Part, Selection, Target};

use crate::support::{Peer, Served, ascending, keys, logged, options, values, whole};

fn serializable() -> Target<'static> {
    Target::New(Begin { is_serializable: true, ..Begin::default() })
}

fn has_lost(peer: &mut Peer, tx: WritePointer) -> bool {
    let refusal = peer.commit(tx, &[Put("summaries", b"summary", b"")]).err();
    refusal.inspect(|refusal| assert!(matches!(refusal.kind, FailureKind::Conflict(_)), "{refusal}")).is_some()
}

/// Asserts the keys below 10 whose put, and those whose deletion, makes the transaction that `read` begins lose. The table
/// has the even keys.
fn assert_reads(read: impl Fn(&mut Peer) -> WritePointer, puts: Range<u8>, deletes: &[u8]) {
    let all: Vec<[u8; 1]> = (0..10).map(|key| [key]).collect();
    let write =
        |key: u8, is_put| if is_put { Put("t", &all[key as usize], b"") } else { Delete("t", &all[key as usize]) };
    // A table with a time to live is always scanned by a thread, and a plain table from memory once its range is cached.
    for table in [Table::new("t"), Table::new("t").with_time_to_live(Duration::from_secs(3_600))] {
        let served = Served::start();
        let (mut reader, mut writer) = (served.connect(), served.connect());
        served.db.create_table(&table).unwrap();
        let found = [true, false].map(|is_put| {
            let is_read = |changed: &u8| {
                writer.write(&Vec::from_iter((0..10).map(|key| write(key, key % 2 == 0)))).unwrap();
                writer.read(Scan(whole("t")));
                let tx = read(&mut reader);
                writer.write(&[write(*changed, is_put)]).unwrap();
                has_lost(&mut reader, tx)
            };
            Vec::from_iter((0..10).filter(is_read))
        });
        // A value that can expire is always checked as a key.
        let puts = if table == Table::new("t") { puts.clone().collect() } else { deletes.to_vec() };
        assert_eq!(found, [puts, deletes.to_vec()], "{table:?}");
    }
}

#[test]
fn scan_has_read_its_range_up_to_its_limit() {
    let range = tables::Range { start: &[1], end: Some(&[8]), ..whole("t") };
    let scan = |limit| {
        move |peer: &mut Peer| peer.step(serializable(), &[], Scan(tables::Range { limit, ..range })).unwrap().0
    };
    assert_reads(scan(2), 1..5, &[1, 2, 3, 4]);
    assert_reads(scan(3), 1..7, &[1, 2, 3, 4, 5, 6]);
    assert_reads(scan(4), 1..8, &[1, 2, 3, 4, 5, 6, 7]);
}

/// A cursor tells that a further key exists, and the lack of a cursor that none does.
#[test]
fn query_has_also_read_whether_a_further_key_exists() {
    let query = |limit, is_reverse| {
        let range = tables::Range { start: &[1], end: Some(&[8]), limit, ..whole("t") };
        let parts = [Part::Entries(Selection { is_reverse, ..ascending(range) }), Part::Values(keys("t", &["absent"]))];
        move |peer: &mut Peer| peer.query(serializable(), &parts).unwrap().0
    };
    assert_reads(query(1, false), 1..3, &[1, 2, 4]);
    assert_reads(query(2, true), 4..8, &[2, 4, 5, 6, 7]);
    assert_reads(query(3, false), 1..8, &[1, 2, 3, 4, 5, 6, 7]);
}

#[test]
fn query_with_a_limit_mark_has_read_only_up_to_its_limits() {
    let query = |part: fn(Selection<'static>) -> Part<'static>, limit, is_reverse| {
        let range = tables::Range { start: &[1], end: Some(&[8]), limit, ..whole("t") };
        let selection = Selection { is_reverse, ..ascending(range) };
        let parts = [Part::limit_mark("t"), part(selection), Part::Values(keys("t", &["absent"]))];
        move |peer: &mut Peer| peer.query(serializable(), &parts).unwrap().0
    };
    assert_reads(query(Part::Keys, 1, false), 1..3, &[1, 2]);
    assert_reads(query(Part::Entries, 2, true), 4..8, &[4, 5, 6, 7]);
    assert_reads(query(Part::Size, 3, false), 1..7, &[1, 2, 3, 4, 5, 6]);
    assert_reads(query(Part::Keys, 4, false), 1..8, &[1, 2, 3, 4, 5, 6, 7]);
}

#[test]
fn scan_from_memory_loses_to_the_reader_of_an_expiry() {
    let served = Served::start();
    let (mut holder, mut successor) = (served.connect(), served.connect());
    let holding = loop {
        served.db.run(|tx| tx.put_expiring(&Table::new("leases"), b"a", b"1", Duration::from_millis(100))).unwrap();
        holder.read(Scan(whole("leases")));
        let (tx, found) = holder.step(serializable(), &[], Scan(whole("leases"))).unwrap();
        // On a busy machine, the holder may have begun too late.
        if found != Found::Page(Vec::new(), false) {
            break tx;
        }
    };
    wait_until("the lease has expired", || successor.read(Get(keys("leases", &["a"]))) == values(&[None]));
    let (succeeding, _) = successor.step(serializable(), &[], Get(keys("leases", &["a"]))).unwrap();
    // The commit is refused if the server has deleted the lease meanwhile, and then so is the holder's.
    drop(successor.commit(succeeding, &[Put("guarded", b"k", b"")]));
    assert!(has_lost(&mut holder, holding));
}

#[test]
fn commit_that_the_index_has_forgotten_is_validated() {
    let (directory, mut forgetful) = (tempfile::tempdir().unwrap(), options().pipeline);
    forgetful.limits.conflict_index_bytes = 64;
    let served = Served::of(logged(MemoryStore::new(), Embedded::open(directory.path(), &forgetful).unwrap()));
    let (mut slow, mut other) = (served.connect(), served.connect());
    let unrelated: Vec<[u8; 1]> = (0..20).map(|key| [key]).collect();
    other.write(&[Put("t", b"own", b""), Put("summaries", b"summary", b"")]).unwrap();
    for (changed, is_conflict) in [("other", false), ("own", true)] {
        let tx = slow.begin(&[Put("t", b"own", b"")]);
        other.write(&[Put("t", changed.as_bytes(), b"")]).unwrap();
        other.write(&Vec::from_iter(unrelated.iter().map(|key| Put("t", key, b"")))).unwrap();
        assert_eq!(has_lost(&mut slow, tx), is_conflict);
    }
}
