//! The calls with which an operator's command uses the server's stores.

use std::io::Write as _;
use std::sync::Arc;

use seriatim_client::tables::{StoreCall, Tables};
use seriatim_client::{Client, ClientOptions};
use seriatim_kit::{Fault, Proxy, TIMEOUT, wait_until};
use seriatim_kv::running::RunningServer;
use seriatim_kv::{Db, MemoryStore, StoreName, Table};
use seriatim_net::{Authenticator, Tokens};
use seriatim_tables::TableLimits;
use seriatim_wire::tables::store_calls::{StorePiece, decode_answer};
use seriatim_wire::tables::{FailureKind, TableOp};
use seriatim_wire::{Hello, Role};

use crate::support::{Peer, Served, logged, options, sequencer};

/// The call that lists the stores.
const LIST: &[u8] = &[3, 0];

/// Opens the server's database as a command does. No cache answers in place of the stores.
fn open(served: &Served) -> Db {
    let tables = Tables::open(served.address, ClientOptions::default()).unwrap();
    let sequencer = Client::connect_via_tables(served.address, ClientOptions::default()).unwrap();
    let db = RunningServer { tables, sequencer }.open().unwrap();
    db.set_cache_bytes(0);
    db
}

fn send(peer: &mut Peer, piece: StorePiece<'_>) -> Result<Vec<u8>, FailureKind> {
    let mut out = Vec::new();
    let mut frame = TableOp::Store.request(&mut out, 2);
    piece.put(frame.body());
    frame.finish();
    peer.stream.write_all(&out).unwrap();
    let body = peer.receive().unwrap();
    decode_answer(&body).unwrap().map(<[u8]>::to_vec).map_err(|failure| failure.kind)
}

fn whole(bytes: &[u8]) -> StorePiece<'_> {
    StorePiece { call: 1, offset: 0, is_last: true, bytes }
}

#[test]
fn values_beyond_a_frame_and_beyond_an_answer_get_through() {
    let mut options = options();
    options.limits.body_bytes_max = 256 << 10;
    let served = Served::with(logged(MemoryStore::new(), sequencer()), &options, TableLimits::default());
    let table = Table::new("files");
    let keys = Vec::from_iter((0..6).map(|key| [key]));
    let value_of = |key: &[u8; 1]| vec![key[0]; 1 << 20];
    let writer = open(&served);
    for key in &keys {
        writer.run(|tx| tx.put(&table, key, &value_of(key))).unwrap();
    }
    writer.catch_up().unwrap();
    // The end of a command leaves a database in memory to its server.
    drop(writer);
    let values = open(&served).run(|tx| tx.get_many(&table, &keys)).unwrap();
    assert!(values == Vec::from_iter(keys.iter().map(|key| Some(value_of(key)))));
    assert!(served.db.verify().is_ok());
}

#[test]
fn store_that_joins_later_is_found_by_an_open_command() {
    let oslo = StoreName::new("oslo").unwrap();
    let store = Arc::new(MemoryStore::new());
    let connect = move |name: &StoreName| Ok((name.as_str() == "oslo").then(|| Arc::clone(&store).into()));
    let db = Db::new(MemoryStore::new(), sequencer()).with_connector(connect);
    db.init_logged_with(2).unwrap();
    let served = Served::of(db);
    let table = Table::new("accounts");
    let earlier = open(&served);
    earlier.run(|tx| (0..8).try_for_each(|key| tx.put(&table, &[key], b"100"))).unwrap();
    let mover = open(&served);
    let unknown = mover.add_store(&StoreName::new("rome").unwrap()).unwrap_err();
    assert!(unknown.mismatch().is_some(), "{unknown}");
    assert!(mover.add_store(&oslo).unwrap().is_done);
    assert_eq!(earlier.run(|tx| tx.scan(&table, ..)?.collect::<Result<Vec<_>, _>>()).unwrap().len(), 8);
    assert!(earlier.verify().unwrap().shards.contains(&oslo));
}

#[test]
fn call_whose_answer_is_lost_is_repeated_only_if_it_may_be() {
    let served = Served::start();
    let proxy = Proxy::to(served.address).unwrap();
    let tables = Tables::open(proxy.address(), ClientOptions::default()).unwrap();
    for is_repeatable in [true, false] {
        proxy.fault(Fault::LoseReply);
        let answer = tables.call_store(StoreCall { bytes: LIST, is_repeatable, timeout: TIMEOUT });
        assert_eq!(answer.is_ok(), is_repeatable);
    }
}

#[test]
fn pieces_count_as_memory_until_their_call_fails_or_ends() {
    let served = Served::limited(|limits| limits.buffer_bytes_max = 100_000);
    let counted = |what, is_enough: fn(u64) -> bool| wait_until(what, || is_enough(served.counts.buffered_bytes.get()));
    let first = StorePiece { call: 7, offset: 0, is_last: false, bytes: &[0; 50_000] };
    let mut peer = served.connect();
    for (offset, failure) in [(50_000, FailureKind::Invalid), (1, FailureKind::Again)] {
        assert_eq!(send(&mut peer, first), Ok(Vec::new()));
        counted("the piece is counted", |bytes| bytes >= 50_000);
        assert!(send(&mut peer, whole(LIST)).is_ok());
        assert_eq!(send(&mut peer, StorePiece { offset, ..first }), Err(failure));
        counted("the failure has freed the piece", |bytes| bytes == 0);
    }
    assert_eq!(send(&mut peer, first), Ok(Vec::new()));
    counted("the piece is counted", |bytes| bytes >= 50_000);
    drop(peer);
    counted("the connection's end has freed the piece", |bytes| bytes == 0);
}

#[test]
fn call_of_another_release_is_refused() {
    let served = Served::start();
    let mut peer = served.connect();
    for call in [&[][..], &[2, 0], &[4, 0], &[3, 99], &[3, 7, 5, b's']] {
        assert_eq!(send(&mut peer, whole(call)), Err(FailureKind::Invalid), "{call:?}");
    }
}

#[test]
fn only_an_admin_may_call_a_store() {
    let mut options = options();
    let lines = [Tokens::line(Role::Admin, "operator", "first"), Tokens::line(Role::Client, "app", "second")];
    options.gate = Some(Authenticator::new(Tokens::parse(&lines.join("\n")).unwrap()));
    let served = Served::with(logged(MemoryStore::new(), sequencer()), &options, TableLimits::default());
    let greet = |credentials: &'static [u8]| served.greet(Hello { credentials, ..Hello::new(1) }).unwrap();
    assert!(send(&mut greet(b"first"), whole(LIST)).is_ok());
    for is_last in [true, false] {
        assert_eq!(send(&mut greet(b"second"), StorePiece { is_last, ..whole(LIST) }), Err(FailureKind::Forbidden));
    }
}
