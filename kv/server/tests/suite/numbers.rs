//! The totals of adds and the keys of appends, which are decided at the commit.

use std::sync::Arc;
use std::thread;

use seriatim_client::ClientOptions;
use seriatim_client::tables::{Selection, Tables};
use seriatim_core::{WritePointer, tuple};
use seriatim_kv::{Db, MemoryStore};
use seriatim_wire::tables::Write::{Add, AddAndGet, Append, Delete, Emit, Put, Set};
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{Action, FailureKind, ITEMS_MAX, Target, Write};

use crate::support::{ANY_TOTAL, Peer, Served, logged, numbers_in, sequencer, whole};

fn next(amount: i64) -> Write<'static> {
    AddAndGet("tickets", b"desk", amount, ANY_TOTAL)
}

fn append(value: &str) -> Write<'_> {
    Append("entries", b"", value.as_bytes())
}

fn commit(peer: &mut Peer, writes: &[Write<'_>]) -> Vec<i64> {
    let tx = peer.begin(&[]);
    peer.numbers(tx, writes).unwrap()
}

/// A server whose tables exist, so that small commits join rounds. The counter is at 10.
fn warm() -> (Served, Peer) {
    let served = Served::start();
    let mut peer = served.connect();
    let first = commit(&mut peer, &[Set("tickets", b"desk", 10), Put("other", b"key", b""), append("first")])[0];
    peer.write(&[Delete("entries", &tuple::pack((first,)))]).unwrap();
    (served, peer)
}

fn entries(peer: &mut Peer) -> Vec<(i64, String)> {
    let Found::Page(entries, false) = peer.read(Action::Scan(whole("entries"))) else { panic!("no whole page") };
    let decode = |(key, value)| (tuple::unpack::<(i64,)>(key).unwrap().0, String::from_utf8(value).unwrap());
    entries.into_iter().map(decode).collect()
}

/// Sends the commits so that they meet in one round. Returns the numbers of those that commit, in the order of their commits.
fn together(peer: &mut Peer, commits: &[(WritePointer, &[Write<'_>])]) -> Vec<Vec<i64>> {
    let steps = Vec::from_iter(commits.iter().map(|(tx, writes)| (Target::Open(*tx), *writes)));
    peer.send_extended(&steps, &Action::Commit);
    let mut committed = Vec::from_iter(commits.iter().filter_map(|_| match peer.extended_answer(Action::Commit) {
        Ok((_, found @ Found::CommittedAt(csn, ..))) => Some((csn, numbers_in(found))),
        Err(failure) if matches!(failure.kind, FailureKind::Conflict(_)) => None,
        other => panic!("{other:?}"),
    }));
    committed.sort();
    committed.into_iter().map(|(_, numbers)| numbers).collect()
}

#[test]
fn total_has_earlier_own_writes_and_no_later_one() {
    let (_served, mut peer) = warm();
    let more = Add("tickets", b"desk", 100);
    assert_eq!(commit(&mut peer, &[next(1), more, next(2), more]), [11, 113]);
    assert_eq!(commit(&mut peer, &[next(0), Set("tickets", b"desk", 5), next(1), next(1)]), [213, 6, 7]);
    assert_eq!(commit(&mut peer, &[Delete("tickets", b"desk"), next(-1)]), [-1]);
    assert_eq!(commit(&mut peer, &[AddAndGet("new counters", b"n", 3, ANY_TOTAL), next(0)]), [3, -1]);
}

#[test]
fn numbers_of_one_round_follow_the_order_of_its_commits() {
    let (_served, mut peer) = warm();
    let writes = [next(1), append("a"), append("b")];
    let commits = [(); 20].map(|()| (peer.begin(&[]), &writes[..]));
    let numbers = together(&mut peer, &commits);
    assert_eq!(Vec::from_iter(numbers.iter().map(|it| it[0])), Vec::from_iter(11..31));
    let appended = numbers.iter().flat_map(|it| [(it[1], "a".to_owned()), (it[2], "b".to_owned())]);
    assert_eq!(entries(&mut peer), Vec::from_iter(appended));
}

/// The second commit is first sent with numbers that count the loser's, and then decided and encoded again.
#[test]
fn commit_after_a_loser_is_numbered_again_and_stays_whole() {
    let (served, mut peer) = warm();
    let mut follower = served.db.follow(Default::default()).unwrap();
    let (loser, winner) = (peer.begin(&[]), peer.begin(&[]));
    peer.write(&[Put("other", b"key", b"changed")]).unwrap();
    let lost = [next(5), append("lost"), Put("other", b"key", b"lost")];
    let numbers = together(&mut peer, &[(loser, &lost), (winner, &[next(1), append("won"), Emit("mail", b"sent")])]);
    assert_eq!((numbers.len(), numbers[0][0]), (1, 11));
    assert_eq!(entries(&mut peer), [(numbers[0][1], "won".to_owned())]);
    assert_eq!(peer.numbers(winner, &[]).unwrap(), numbers[0]);
    let in_feed = loop {
        let commits = follower.poll(std::time::Duration::from_secs(10)).unwrap();
        if let Some(commit) = commits.into_iter().find(|commit| commit.tx == winner) {
            break commit;
        }
    };
    assert_eq!(Vec::from_iter(in_feed.changes.iter().map(|change| &change.table[..])), ["entries", "tickets"]);
    assert_eq!(in_feed.messages.len(), 1);
}

#[test]
fn another_server_has_the_numbers_of_a_large_commit() {
    let (served, mut peer) = warm();
    let large = vec![7; 3 << 20];
    let mut writes = vec![next(1); ITEMS_MAX - 1];
    writes.push(Append("entries", b"", &large));
    let tx = peer.begin(&[]);
    let numbers = peer.numbers(tx, &writes).unwrap();
    assert_eq!(numbers[..ITEMS_MAX - 1], Vec::from_iter(11..10 + ITEMS_MAX as i64));
    assert_eq!(Served::of(served.db.clone()).connect().numbers(tx, &[]).unwrap(), numbers);
}

#[test]
fn append_is_refused_where_a_put_is() {
    let (_served, mut peer) = warm();
    let long_prefix = vec![1; seriatim_kv::KEY_BYTES_MAX - 8];
    for write in
        [Append("tickets", b"", b"12345678"), Append("seriatim.order", b"", b""), Append("entries", &long_prefix, b"")]
    {
        assert_eq!(peer.write(&[write]).unwrap_err().kind, FailureKind::Invalid);
    }
    // An append makes a new table one of values, although its row is written only at the commit.
    let tx = peer.begin(&[Append("new", b"", b"")]);
    assert_eq!(peer.commit(tx, &[Add("new", b"n", 1)]).unwrap_err().kind, FailureKind::Invalid);
}

#[test]
fn reader_misses_no_append_of_three_servers_and_a_program() {
    const CALLERS: usize = 8;
    const APPENDS: usize = 40;
    let (store, sequencer) = (Arc::new(MemoryStore::new()), sequencer());
    let program = logged(store.clone(), sequencer.clone());
    let servers = [(); 3].map(|()| Served::of(Db::new(store.clone(), sequencer.clone())));
    let clients = servers.each_ref().map(|it| Tables::open(it.address, ClientOptions::default()).unwrap());
    let append = |caller: usize| match clients.get(caller % 4) {
        Some(db) => db.append("entries", ("alice",), "").unwrap(),
        None => program.run(|tx| tx.append(&program.table("entries"), ("alice",), b"")).unwrap().get().unwrap(),
    };
    let call = |caller: usize| Vec::from_iter((0..APPENDS).map(|_| append(caller)));
    let (mut appended, read) = thread::scope(|scope| {
        let callers = Vec::from_iter((0..CALLERS).map(|caller| scope.spawn(move || call(caller))));
        let mut read = Vec::new();
        loop {
            let is_last = callers.iter().all(|caller| caller.is_finished());
            let start = tuple::pack(("alice", read.last().map_or(0, |last| last + 1)));
            let keys = clients[0].keys(&Selection::table("entries").start(start)).unwrap();
            read.extend(keys.iter().map(|key| tuple::unpack::<(String, i64)>(key).unwrap().1));
            if is_last {
                break (Vec::from_iter(callers.into_iter().flat_map(|caller| caller.join().unwrap())), read);
            }
        }
    });
    appended.sort_unstable();
    assert_eq!(read, appended);
}

/// A consumer would take a conflict in one of the server's own tables for another process of the same consumer.
#[test]
fn large_append_loses_to_another_in_its_own_table() {
    let (_served, mut peer) = warm();
    let large = peer.begin(&[Append("entries", b"", &vec![7; 256 << 10])]);
    commit(&mut peer, &[append("small")]);
    let FailureKind::Conflict(conflict) = peer.commit(large, &[]).unwrap_err().kind else { panic!("no conflict") };
    assert_eq!((&conflict.table[..], entries(&mut peer).len()), ("entries", 1));
}
