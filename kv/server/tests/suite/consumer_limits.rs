//! Consumers whose work is too much for one transaction, as the server sees them.

use std::collections::BTreeSet;
use std::path::Path;

use seriatim_core::WritePointer;
use seriatim_kv::{Db, FollowOptions, StoreName, Table};
use seriatim_wire::tables::replies::{Commit, Effect, Followed, Piece, Reply};
use seriatim_wire::tables::{
    Action, Begin, Call, Consume, Failure, FailureKind, Filter, Follow, FollowAction, Selector, Target, Write,
};

use crate::support::{Peer, Served};

const NO_TICKET: &[u8] = b"-";

struct Work {
    tx: WritePointer,
    /// The key of each change, and the payload of each message.
    items: Vec<String>,
    /// The position of each commit.
    positions: Vec<String>,
    piece: Option<Piece>,
    ticket: Vec<u8>,
}

fn ask(peer: &mut Peer, cursor: &[u8]) -> Result<Option<Work>, Failure> {
    ask_with(peer, cursor, Filter { accepts_pieces: true, ..Filter::default() })
}

fn ask_with(peer: &mut Peer, cursor: &[u8], flags: Filter<'_>) -> Result<Option<Work>, Failure> {
    let selectors = vec![Selector::Prefix("a", b""), Selector::Prefix("z", b""), Selector::Topic("topic")];
    let action =
        FollowAction::Consume(Consume { begin: Begin::default(), wait_ms: 0, batch: 128, rebuilt: Vec::new() });
    let request = Call::Follow(Follow { holder: "c", cursor, filter: Some(Filter { selectors, ..flags }), action });
    peer.send(&request);
    let body = peer.receive().unwrap();
    let Ok(Reply::Follow(ticket, result)) = Reply::decode(&request, &body) else { panic!("no reply") };
    let (_, Followed::Work(tx, commits)) = result? else { panic!("no work") };
    let items = commits.iter().flat_map(|commit| &commit.writes).map(|write| match *write {
        Write::Put(_, text, _) | Write::Emit(_, text) => String::from_utf8(text.to_vec()).unwrap(),
        other => panic!("{other:?}"),
    });
    let piece = if let [Commit { effect: Some(Effect::Piece(piece)), .. }] = commits[..] { Some(piece) } else { None };
    let positions = commits.iter().map(|commit| commit.position.to_string()).collect();
    Ok(tx.map(|tx| Work { tx, items: items.collect(), positions, piece, ticket: ticket.to_vec() }))
}

fn next(peer: &mut Peer, cursor: &[u8]) -> Work {
    ask(peer, cursor).unwrap().expect("there is work")
}

/// Commits all further work, and returns the items of each transaction that has any.
fn finish(peer: &mut Peer, cursor: &[u8]) -> Vec<Vec<String>> {
    let mut all = Vec::new();
    while let Some(work) = ask(peer, cursor).unwrap() {
        peer.commit(work.tx, &[]).unwrap();
        all.extend((!work.items.is_empty()).then_some(work.items));
    }
    all
}

/// Commits a new consumer's first record, and its search of a feed without earlier messages.
fn start(peer: &mut Peer) {
    for _ in 0..2 {
        let work = next(peer, NO_TICKET);
        assert!(work.items.is_empty());
        peer.commit(work.tx, &[]).unwrap();
    }
}

/// Gives up the next work as a client does whose writes are over the limit, and returns the work after that.
fn overflow(peer: &mut Peer) -> Work {
    let work = next(peer, NO_TICKET);
    peer.step(Target::Open(work.tx), &[], Action::Abort).unwrap();
    next(peer, &work.ticket)
}

fn put(key: &str) -> Write<'_> {
    Write::Put("a", key.as_bytes(), b"")
}

fn names(count: usize) -> Vec<String> {
    Vec::from_iter((0..count).map(|number| format!("{number:03}")))
}

#[test]
fn consumer_gets_smaller_batches_and_then_larger_ones() {
    let served = Served::limited(|limits| limits.buffer_bytes_max = 1 << 20);
    let (mut peer, keys) = (served.connect(), names(120));
    finish(&mut peer, NO_TICKET);
    for key in &keys {
        peer.write(&[put(key)]).unwrap();
    }
    let work = next(&mut peer, NO_TICKET);
    assert!(!work.ticket.is_empty());
    let failure = peer.commit(work.tx, &[Write::Put("effects", b"k", &vec![0; 1 << 20])]).unwrap_err();
    assert_eq!((failure.kind, failure.is_retryable), (FailureKind::Lost, true));
    let work = next(&mut peer, NO_TICKET);
    let failure = peer.commit(work.tx, &[Write::Put("effects", b"k", &vec![0; 1 << 20])]).unwrap_err();
    assert_eq!((work.items.len(), failure.kind), (1, FailureKind::Invalid), "work that cannot shrink");

    let batches = finish(&mut peer, NO_TICKET);
    assert_eq!(batches.concat(), keys);
    assert_eq!(Vec::from_iter(batches.iter().map(Vec::len)), [&[1; 16][..], &[4, 16, 64, 20]].concat());
}

#[test]
fn restarted_consumer_gets_less_of_its_first_copy() {
    let (served, keys) = (Served::start(), names(30));
    let mut peer = served.connect();
    peer.write(&Vec::from_iter(keys.iter().map(|key| put(key)))).unwrap();
    start(&mut peer);
    assert_eq!(next(&mut peer, NO_TICKET).items.len(), 16);
    drop(peer);
    seriatim_kit::wait_until("the end of the connection", || served.counts.abandoned.get() == 1);
    let batches = finish(&mut served.connect(), NO_TICKET);
    assert_eq!((batches[0].len(), batches.concat()), (1, keys));
}

#[test]
fn pieces_go_on_at_another_server_and_count_once() {
    let served = Served::start();
    let other_server = Served::of(served.db.clone());
    let (mut peer, mut rival) = (served.connect(), other_server.connect());
    finish(&mut peer, NO_TICKET);
    let unselected = [Write::Put("b", b"left out", b""), Write::Emit("other", b"left out")];
    let messages = [Write::Emit("topic", b"m1"), Write::Emit("topic", b"m2")];
    peer.write(&[&[put("1"), put("2"), put("3"), put("4")], &messages[..], &unselected].concat()).unwrap();
    let first = overflow(&mut peer);
    assert_eq!((first.items.concat(), first.piece), ("1".into(), Some(Piece { number: 1, is_last: false })));
    peer.commit(first.tx, &[]).unwrap();
    peer.write(&[put("later")]).unwrap();

    let format = || served.db.run(|tx| tx.get(&Table::new("seriatim.consumers"), b"c")).unwrap().unwrap()[0];
    assert_eq!(format(), 2);
    let refusal = ask_with(&mut peer, NO_TICKET, Filter::default()).err().unwrap();
    assert!(refusal.kind == FailureKind::Invalid && refusal.message.contains("`pieces`"), "{refusal:?}");

    let (lost, won) = (next(&mut peer, NO_TICKET), next(&mut rival, NO_TICKET));
    assert_eq!((lost.items.concat(), won.items.concat()), ("234m1".into(), "2".into()));
    rival.commit(won.tx, &[]).unwrap();
    assert!(matches!(peer.commit(lost.tx, &[]).unwrap_err().kind, FailureKind::Conflict(_)));
    let last = next(&mut peer, NO_TICKET);
    assert_eq!((last.items.concat(), last.piece), ("34m1m2".into(), Some(Piece { number: 3, is_last: true })));
    peer.commit(last.tx, &[]).unwrap();
    assert_eq!(format(), 1);
    assert_eq!(finish(&mut peer, NO_TICKET), [["later"]]);
}

#[test]
fn pieces_during_a_first_copy_repeat_no_row() {
    let (served, keys) = (Served::start(), names(20));
    let mut peer = served.connect();
    peer.write(&Vec::from_iter(keys.iter().map(|key| put(key)))).unwrap();
    peer.write(&[Write::Add("z", b"counter", 1)]).unwrap();
    start(&mut peer);
    let Work { tx, items: got, .. } = next(&mut peer, NO_TICKET);
    peer.commit(tx, &[]).unwrap();
    // The first key is copied already, and the counter is left to the copy.
    peer.write(&[put("000"), put("018"), put("new"), Write::Add("z", b"counter", 1)]).unwrap();
    let whole = overflow(&mut peer);
    assert_eq!((whole.items.concat(), whole.piece), ("000018new".into(), None), "the commit without further rows");
    peer.step(Target::Open(whole.tx), &[], Action::Abort).unwrap();
    let first = next(&mut peer, &whole.ticket);
    assert_eq!(first.items, ["000"]);
    peer.commit(first.tx, &[]).unwrap();
    let rest = finish(&mut peer, NO_TICKET).concat();
    assert_eq!((got.len(), rest.join(" ")), (16, "018 new 016 017 019 counter".into()));
}

#[test]
fn operator_can_skip_the_rest_of_a_split_commit() {
    let served = Served::start();
    let mut peer = served.connect();
    // This follower moves the consumer's holder as `seriatim feed ack` does.
    let holder = Some(StoreName::new("c@consumer").unwrap());
    let operator = served.db.follow(FollowOptions { holder, ..FollowOptions::default() }).unwrap();
    finish(&mut peer, NO_TICKET);
    peer.write(&[put("1"), put("2")]).unwrap();
    let first = overflow(&mut peer);
    peer.commit(first.tx, &[]).unwrap();
    operator.acknowledge(served.db.follow(FollowOptions::default()).unwrap().position()).unwrap();
    peer.write(&[put("3"), put("4")]).unwrap();
    assert_eq!(finish(&mut peer, NO_TICKET), [["3", "4"]]);
}

#[test]
fn commit_is_split_only_for_a_consumer_that_asks() {
    let served = Served::start();
    let mut peer = served.connect();
    finish(&mut peer, NO_TICKET);
    peer.write(&[put("1"), put("2")]).unwrap();
    for _ in 0..2 {
        let whole = ask_with(&mut peer, NO_TICKET, Filter::default()).unwrap().unwrap();
        assert_eq!((whole.items.concat(), whole.piece), ("12".into(), None));
        peer.step(Target::Open(whole.tx), &[], Action::Abort).unwrap();
        let refusal = ask_with(&mut peer, &whole.ticket, Filter::default()).err().unwrap();
        assert!(refusal.kind == FailureKind::Invalid && refusal.message.contains("`pieces`"), "{refusal:?}");
    }
    assert_eq!(overflow(&mut peer).piece, Some(Piece { number: 1, is_last: false }));
}

#[test]
fn rows_of_a_first_copy_have_positions_of_their_own() {
    let (served, keys) = (Served::start(), names(100));
    let mut peer = served.connect();
    peer.write(&Vec::from_iter(keys.iter().map(|key| put(key)))).unwrap();
    start(&mut peer);
    let mut positions = Vec::new();
    for _ in 0..2 {
        peer.write(&[put("000")]).unwrap();
        let work = next(&mut peer, NO_TICKET);
        peer.commit(work.tx, &[]).unwrap();
        positions.extend(work.positions);
    }
    assert_eq!(BTreeSet::from_iter(&positions).len(), 4, "two commits and two parts of the copy: {positions:?}");
}

/// A database with a history, in which three messages lie between changes, a drop and rows that are still there.
fn with_earlier_messages(directory: &Path) -> Served {
    let served = Served::of(Db::open(directory).unwrap());
    let mut peer = served.connect();
    peer.write(&[put("dropped"), Write::Emit("topic", b"m1"), Write::Emit("topic", b"m2")]).unwrap();
    served.db.drop_table("a").unwrap();
    peer.write(&[put("row"), Write::Emit("other", b"left out"), Write::Emit("topic", b"m3")]).unwrap();
    served
}

#[test]
fn new_consumer_gets_earlier_messages_and_then_its_copy() {
    let directory = tempfile::tempdir().unwrap();
    let served = with_earlier_messages(directory.path());
    let mut peer = served.connect();
    let first = next(&mut peer, NO_TICKET);
    peer.commit(first.tx, &[]).unwrap();
    peer.write(&[put("later"), Write::Emit("topic", b"m4")]).unwrap();
    assert_eq!(finish(&mut peer, NO_TICKET).concat(), ["m1", "m2", "m3", "later", "m4", "row"]);
}

#[test]
fn earlier_messages_can_come_in_pieces() {
    let directory = tempfile::tempdir().unwrap();
    let served = with_earlier_messages(directory.path());
    let mut peer = served.connect();
    let first = next(&mut peer, NO_TICKET);
    peer.commit(first.tx, &[]).unwrap();
    let whole = overflow(&mut peer);
    peer.step(Target::Open(whole.tx), &[], Action::Abort).unwrap();
    let piece = next(&mut peer, &whole.ticket);
    assert_eq!((piece.items.concat(), piece.piece), ("m1".into(), Some(Piece { number: 1, is_last: false })));
    peer.commit(piece.tx, &[]).unwrap();
    assert_eq!(finish(&mut peer, NO_TICKET).concat(), ["m2", "m3", "row"]);
}

#[test]
fn consumer_without_a_first_copy_starts_at_the_end() {
    let directory = tempfile::tempdir().unwrap();
    let served = with_earlier_messages(directory.path());
    let mut peer = served.connect();
    let first = ask_with(&mut peer, NO_TICKET, Filter { skips_copy: true, ..Filter::default() }).unwrap().unwrap();
    peer.commit(first.tx, &[]).unwrap();
    peer.write(&[Write::Emit("topic", b"m4")]).unwrap();
    assert_eq!(finish(&mut peer, NO_TICKET), [["m4"]]);
}
