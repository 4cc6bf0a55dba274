//! Reads, writes, kinds of tables and queues.

use std::time::Duration;

use seriatim_core::feed::{FeedPosition, Timeline};
use seriatim_core::{ChangeSet, CommitNumber, WritePointer};
use seriatim_kit::wait_until;
use seriatim_kv::backup::{BackupSource, EachEntry, EachRow, Extent, Restoration, new_identity};
use seriatim_kv::store::Version;
use seriatim_kv::{BoxError, Db, MemoryStore, Table};
use seriatim_wire::tables::Action::{self, Count, Get, Scan};
use seriatim_wire::tables::Write::{Add, Delete, Emit, Put, Set};
use seriatim_wire::tables::replies::{Followed, Found, Reply};
use seriatim_wire::tables::{Begin, Call, FailureKind, Follow, FollowAction, Range, Target};

use crate::support::{Served, keys, new, sequencer, values, whole};

#[test]
fn remote_and_local_programs_share_tables_of_every_kind() {
    let served = Served::start();
    let (mut peer, db) = (served.connect(), served.db.with_label("local"));
    let (brief, views) =
        (Table::new("brief").with_time_to_live(Duration::from_secs(900)), Table::new("views").with_adds());
    db.run(|tx| tx.put(&brief, b"a", b"1").and(tx.add(&views, b"a", 2))).unwrap();
    let (tx, found) = peer.step(new(), &[Put("brief", b"b", b"2")], Get(keys("brief", &["a", "b", "c"]))).unwrap();
    assert_eq!(found, values(&[Some("1"), Some("2"), None]));
    peer.commit(tx, &[Add("views", b"a", -7), Set("views", b"b", 9)]).unwrap();
    assert_eq!(peer.read(Count(keys("views", &["a", "b", "c"]))), Found::Counters(vec![-5, 9, 0]));
    assert_eq!(db.snapshot().unwrap().get(&brief, b"b").unwrap().unwrap(), b"2");

    let tx = peer.begin(&[Delete("brief", b"a")]);
    let winner = db.run(|tx| tx.put(&brief, b"a", b"3").map(|()| tx.write_pointer())).unwrap();
    let FailureKind::Conflict(it) = peer.commit(tx, &[]).unwrap_err().kind else { panic!() };
    assert_eq!((&it.table[..], &it.key[..], it.winner, &it.label[..]), ("brief", &b"a"[..], Some(winner), "local"));
}

#[test]
fn server_creates_the_database_in_an_empty_store() {
    let served = Served::of(Db::new(MemoryStore::new(), sequencer()));
    assert!(served.db.exists().unwrap());
    assert_eq!(served.connect().read(Get(keys("t", &["a"]))), values(&[None]));
}

#[test]
fn refused_write_ends_the_transaction() {
    let (served, long) = (Served::start(), "x".repeat(20_000));
    let mut peer = served.connect();
    peer.write(&[Put("plain", b"n", b"12345678"), Delete("views", b"a"), Add("views", b"a", 1)]).unwrap();
    for bad in [
        Add("plain", b"a", 1),
        Set("plain", b"a", 1),
        Put("views", b"a", b"1"),
        Delete(&long, b""),
        Delete("seriatim.batches", b""),
        Delete("plain", long.as_bytes()),
        Emit(&long, b""),
    ] {
        let tx = peer.begin(&[Put("plain", b"a", b"1")]);
        let failure = peer.step(Target::Open(tx), &[bad], Action::Write).unwrap_err();
        assert_eq!((failure.kind, failure.is_retryable), (FailureKind::Invalid, false));
        assert_eq!(peer.commit(tx, &[]).unwrap_err().kind, FailureKind::Lost);
    }
    assert_eq!(peer.step(new(), &[], Count(keys("plain", &["n"]))).unwrap_err().kind, FailureKind::Invalid);
    assert_eq!(peer.read(Get(keys("plain", &["a"]))), values(&[None]));
}

#[test]
fn limit_that_was_checked_in_a_new_table_holds() {
    let served = Served::start();
    let mut peer = served.connect();
    for (table, read) in [("a", Get(keys("a", &["k"]))), ("b", Count(keys("b", &["k"]))), ("c", Scan(whole("c")))] {
        let [first, second] = [(); 2].map(|()| peer.step(new(), &[], read.clone()).unwrap().0);
        peer.commit(first, &[Add(table, b"k", 1)]).unwrap();
        assert!(matches!(peer.commit(second, &[Add(table, b"k", 1)]).unwrap_err().kind, FailureKind::Conflict(_)));
    }
}

#[test]
fn scan_has_the_keys_with_its_prefix_within_its_bounds() {
    let served = Served::start();
    let (mut peer, all) = (served.connect(), [&b""[..], b"\0", b"a", b"a\xff", b"a\xff\0", b"b", b"\xff", b"\xff\xff"]);
    peer.write(&all.map(|key| Put("t", key, b""))).unwrap();
    for case in 0..8 * 8 * 9 * 2 {
        let (prefix, start, end, excludes_start) =
            (all[case % 8], all[case / 8 % 8], all.get(case / 64 % 9).copied(), case >= 576);
        let is_in = |key: &&[u8]| {
            key.starts_with(prefix)
                && (*key > start || *key == start && !excludes_start)
                && end.is_none_or(|end| *key < end)
        };
        let expected = all.into_iter().filter(is_in).map(|key| (key.to_vec(), Vec::new())).collect();
        assert_eq!(
            peer.read(Scan(Range { prefix, start, end, excludes_start, ..whole("t") })),
            Found::Page(expected, false),
            "{case}"
        );
    }
}

#[test]
fn losers_of_a_hot_key_wait_without_a_thread_each() {
    let served = Served::start();
    let (mut reader, get) = (served.connect(), Get(keys("t", &["hot"])));
    let attempt = Target::New(Begin { run: 1, ..Begin::default() });
    reader.write(&[Put("t", b"hot", b"")]).unwrap();
    let most = std::thread::scope(|scope| {
        let increment = || {
            let mut peer = served.connect();
            (1..).find(|_| {
                let Ok((tx, Found::Values(found))) = peer.step(attempt, &[], get.clone()) else { panic!() };
                peer.commit(tx, &[Put("t", b"hot", &[found[0].as_deref().unwrap(), b"x"].concat())]).is_ok()
            })
        };
        Vec::from_iter((0..200).map(|_| scope.spawn(increment))).into_iter().filter_map(|it| it.join().unwrap()).max()
    });
    assert_eq!(reader.read(get), values(&[Some(&"x".repeat(200))]));
    assert!(
        most <= Some(12) && served.counts.threads.get() < 100,
        "{most:?} attempts, {:?} threads",
        served.counts.threads
    );
}

#[test]
fn waiting_polls_get_a_commit_through_any_server() {
    let first = Served::start();
    let second = Served::of(first.db.clone());
    let (mut peer, mut polling) = (first.connect(), second.connect());
    let open = Call::Follow(Follow::new("mail", b"", FollowAction::Open("")));
    peer.send(&open);
    let opened = peer.receive().unwrap();
    let Ok(Reply::Follow(cursor, Ok(_))) = Reply::decode(&open, &opened) else { panic!() };
    let poll = Call::Follow(Follow::new("mail", cursor, FollowAction::Poll(u64::MAX)));
    (0..300).for_each(|_| polling.send(&poll));
    wait_until("all wait", || second.counts.pending.get() == 300);
    let writes = [Put("t", b"a", b"1"), Emit("sent", b"a")];
    let tx = peer.write(&writes).unwrap().0;
    for _ in 0..300 {
        let body = polling.receive().unwrap();
        let Ok(Reply::Follow(_, Ok((_, Followed::Commits(commits))))) = Reply::decode(&poll, &body) else { panic!() };
        assert_eq!((commits.len(), commits[0].tx, &commits[0].writes[..]), (1, tx, &writes[..]));
    }
    assert!(second.counts.threads.get() <= 18);
}

#[test]
fn text_never_passes_for_a_counter() {
    let served = Served::start();
    let mut peer = served.connect();
    peer.write(&[Add("views", b"a", 1)]).unwrap();
    assert_eq!(peer.write(&[Put("views", b"a", b"12345678")]).unwrap_err().kind, FailureKind::Invalid);
    assert_eq!(
        peer.step(new(), &[Put("new", b"a", b"12345678")], Count(keys("new", &["a"]))).unwrap_err().kind,
        FailureKind::Invalid
    );
}

/// A backup whose only row has the length of a counter, and whose table has no kind. A migration can write such a backup.
struct RowWithoutKind {
    version: WritePointer,
}

impl BackupSource for RowWithoutKind {
    fn extent(&self) -> Extent {
        let start = FeedPosition { timeline: Timeline(1), csn: CommitNumber(0) };
        Extent { database: 1, partitions: 1, copied_at: start, end: start, newest: self.version }
    }

    fn read_rows(&mut self, each: EachRow<'_>) -> Result<(), BoxError> {
        let row = seriatim_kv::replication::row(&Table::new("old"), b"a")?;
        each(&row, &Version { pointer: self.version, value: Some(b"12345678".to_vec()) })
    }

    fn read_entries(&mut self, _: EachEntry<'_>) -> Result<(), BoxError> {
        Ok(())
    }
}

#[test]
fn row_without_a_kind_never_passes_for_a_counter() {
    let sequencer = sequencer();
    let version = sequencer.begin(&Default::default()).unwrap().first;
    sequencer.commit(version, &ChangeSet::of_writes([&b"a"[..]])).unwrap();
    let db = Db::new(MemoryStore::new(), sequencer.clone());
    let mut restore = Restoration::start(&db, new_identity(&db, sequencer.sequencer_id()), 1).unwrap();
    restore.load_source(&mut RowWithoutKind { version }, &Default::default(), &mut |_| Ok(())).unwrap();
    restore.finish().unwrap();

    let served = Served::of(db);
    assert_eq!(served.connect().read(Get(keys("old", &["a"]))), values(&[Some("12345678")]));
    assert_eq!(served.connect().step(new(), &[], Count(keys("old", &["a"]))).unwrap_err().kind, FailureKind::Invalid);
    assert_eq!(served.connect().write(&[Add("old", b"b", 1)]).unwrap_err().kind, FailureKind::Invalid);
}
